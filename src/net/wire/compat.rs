//! Carries the cause of a failure between nodes of any revision.
//!
//! Before [`REVISION_CAUSES`], nodes recognized causes by their wording, and sent a loop check as an HTTP request. Only this file
//! knows those forms, so messages elsewhere may be reworded freely.

use http::{HeaderMap, Request, Response, StatusCode};

use super::{calls::Reply, revision::REVISION_CAUSES};
use crate::{
    core::{membership::Obstacle, router::Validated, updater::Ensured},
    provider::{Body, empty, header_names::LOOP_CHECK, tier::Chain},
    route_error::FailureKind,
};

const NO_STORE: &str = "the origin forbids storing it (Cache-Control: no-store)";
const LOOP: &str = "the origins form a loop; check --git, --files and --mirror on each tier";
const SENTENCES: [(&str, FailureKind); 7] = [
    (NO_STORE, FailureKind::NoStore),
    (LOOP, FailureKind::Loop),
    ("this node's disk is full", FailureKind::NodeFull),
    ("this node accepts no new keys", FailureKind::NoRoom),
    ("none takes new keys", FailureKind::NoRoom),
    ("No space left", FailureKind::NoRoom),
    ("quota exceeded", FailureKind::NoRoom),
];
const OBSTACLES: [(&str, Obstacle); 12] = [
    ("another cluster key", Obstacle::ClusterKey),
    ("a cluster with another name", Obstacle::ClusterName),
    ("has expired or is not valid yet", Obstacle::Certificate),
    ("reject this node's", Obstacle::Certificate),
    ("cannot be resolved", Obstacle::Dns),
    ("is already called", Obstacle::NameInUse),
    ("another protocol", Obstacle::Protocol),
    ("no answer", Obstacle::Timeout),
    ("it is this node itself", Obstacle::OwnAddress),
    ("expected members", Obstacle::ExpectedMembers),
    ("disk space", Obstacle::DiskSpace),
    ("replicas is", Obstacle::Replicas),
];

/// Recognizes a message in the status of an older node.
pub(crate) fn obstacle(message: &str) -> Obstacle {
    OBSTACLES.iter().find(|(words, _)| message.contains(words)).map_or(Obstacle::Other, |(_, obstacle)| *obstacle)
}

/// Returns the kind to send after `reply`. For an older peer, it puts the kind into the reason instead.
pub(crate) fn outgoing(reply: &mut Reply, revision: u16) -> Option<FailureKind> {
    let (reason, kind) = failure(reply)?;
    match kind {
        _ if revision >= REVISION_CAUSES => return Some(*kind),
        FailureKind::NoStore => NO_STORE.clone_into(reason),
        FailureKind::Loop if !reason.contains(LOOP) => LOOP.clone_into(reason),
        _ => {}
    }
    None
}

/// Restores the kind of a peer's reply.
pub(crate) fn incoming((mut reply, sent): (Reply, FailureKind), revision: u16) -> Reply {
    if let Some((reason, kind)) = failure(&mut reply) {
        let worded = SENTENCES.iter().find(|(sentence, _)| revision < REVISION_CAUSES && reason.contains(sentence));
        *kind = worded.map_or(sent, |(_, kind)| *kind);
    }
    reply
}

fn failure(reply: &mut Reply) -> Option<(&mut String, &mut FailureKind)> {
    let (Reply::Ensured(ensured) | Reply::Validated(Validated::UpdateFailed(ensured))) = reply else { return None };
    match ensured {
        Ensured::Forbidden(reason, kind) => Some((reason, kind)),
        Ensured::Failed { reason, kind, .. } | Ensured::Later { reason, kind, .. } => Some((reason, kind)),
        Ensured::Ready(_) | Ensured::NotFound | Ensured::Pending => None,
    }
}

/// Builds the loop check for an older peer, which reports a loop with 508.
pub(crate) fn loop_check(chain: &Chain) -> Request<Body> {
    Request::head("/").header(LOOP_CHECK, chain.to_value()).body(empty()).expect("the request is valid")
}

/// Responds to an older peer's request if it is a loop check.
pub(crate) fn answer_loop_check(request: &HeaderMap, admit: impl FnOnce(&Chain) -> bool) -> Option<Response<Body>> {
    let is_admitted = admit(&Chain::parse(request, &LOOP_CHECK)?);
    let status = if is_admitted { StatusCode::NO_CONTENT } else { StatusCode::LOOP_DETECTED };
    Response::builder().status(status).body(empty()).ok()
}

#[cfg(test)]
mod tests {
    use super::{FailureKind::*, *};

    fn reply(reason: &str, kind: FailureKind) -> Reply {
        Reply::Ensured(Ensured::Forbidden(reason.to_owned(), kind))
    }

    #[test]
    fn only_older_peers_exchange_causes_as_sentences() {
        for (sentence, kind, is_sent) in [
            ("the origin forbids storing it (Cache-Control: no-store)", NoStore, true),
            ("the origins form a loop; check --git, --files and --mirror on each tier", Loop, true),
            ("this node's disk is full", NodeFull, false),
            ("all nodes are full: none takes new keys", NoRoom, false),
            ("No space left for 7 bytes", NoRoom, false),
        ] {
            assert_eq!(incoming((reply(sentence, Other), Other), 8), reply(sentence, kind));
            assert_eq!(incoming((reply(sentence, Other), Other), 9), reply(sentence, Other));
            let mut reworded = incoming((reply("reworded", Other), kind), 9);
            assert_eq!((outgoing(&mut reworded, 9), outgoing(&mut reworded, 8)), (Some(kind), None));
            assert_eq!(reworded, reply(if is_sent { sentence } else { "reworded" }, kind));
        }
    }
}
