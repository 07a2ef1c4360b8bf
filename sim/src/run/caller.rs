//! What a caller does at a node, by the kind of its request, and how that ends.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use bytes::{Bytes, BytesMut};
use datad_gossip::{
    Client, Member, MemberState,
    admin::{IntentAck, IntentError},
    key::{Key, NodeName},
    provider::{empty, full},
};
use http::{HeaderValue, Request, StatusCode, header};
use http_body_util::BodyExt;
use tower::ServiceExt;

#[cfg(feature = "gateway")]
use super::front;
use super::{
    counters::Counters,
    received::{Received, STEADY, note},
};
use crate::{
    cluster::{Cluster, Front},
    data::builtin::WRONG_PATH,
    model::{Answer, RequestKind, RequestKind as K},
};

/// A request may end this much after its deadline: the answer has to be read, perhaps through a
/// narrow link that many share.
const DEADLINE_SLACK: Duration = Duration::from_secs(60);
/// How long a slow reader waits after each piece.
const READER_PAUSE: Duration = Duration::from_millis(150);
/// Where a reader begins that wants only the rest: within short values, and beyond the shortest.
const SKIPPED_BYTES: usize = 700;

/// `request`: what gets the data, for the kinds that want it. `replicas`: the number in a pin.
#[cfg_attr(not(feature = "gateway"), expect(unused_variables, reason = "only HTTP clients use `front`"))]
pub(super) async fn answer(
    client: Client,
    (front, counters): (&Front, &Counters),
    id: u64,
    key: Key,
    (kind, request, replicas): (RequestKind, Request<Bytes>, Option<usize>),
    received: &Received,
) -> Answer {
    match kind {
        #[cfg(feature = "gateway")]
        K::Http1 | K::HttpAtLeast | K::HttpNewest | K::HttpAwaited => front::get(front, request, false, received).await,
        #[cfg(feature = "gateway")]
        K::Http2 => front::get(front, request, true, received).await,
        #[cfg(feature = "gateway")]
        K::HttpIfChanged => front::get_if_changed(front, request).await,
        #[cfg(feature = "gateway")]
        K::HttpSteady => front::get_steadily(front, request, received).await,
        #[cfg(feature = "gateway")]
        K::HttpStalled => front::stall(front, request, received).await,
        #[cfg(feature = "gateway")]
        K::HttpGivenUp => front::give_up(front, request, id).await,
        #[cfg(feature = "gateway")]
        K::HttpHeeding => front::heed(front, &key, id).await,
        #[cfg(feature = "gateway")]
        K::HttpReady => front::ready(front).await,
        #[cfg(feature = "gateway")]
        K::HttpPush => front::push(front, &key).await,
        #[cfg(feature = "gateway")]
        K::HttpBroken => front::send_broken(front, &key, id).await,
        K::Get | K::Once => get(client, key, request, received, 0, Duration::ZERO).await,
        K::GetWrongPath => match get(client, key, request, received, 0, Duration::ZERO).await {
            Answer::Body(_, bytes) if bytes == WRONG_PATH.as_str() => {
                Answer::Ended("the provider has no such path".into())
            }
            answer => answer,
        },
        K::GetSlowly => get(client, key, request, received, 0, READER_PAUSE).await,
        K::GetRest => get(client, key, request, received, SKIPPED_BYTES, READER_PAUSE).await,
        K::Update => update(&client, &key).await,
        K::Message | K::Actor => counters.ask(&client, id, &key, kind).await,
        K::Pin => {
            let replicas = replicas.map(|count| count + usize::from(key.as_str().contains('*')));
            recorded(&client, &key, true, client.pin(&key, replicas)).await
        }
        K::Unpin => recorded(&client, &key, false, client.unpin(&key)).await,
        K::Forget => recorded(&client, &key, false, client.forget(&key)).await,
        #[cfg(not(feature = "gateway"))]
        _ => Answer::BrokenOff("datad-sim was built without the `gateway` feature".to_owned()),
    }
}

async fn update(client: &Client, key: &Key) -> Answer {
    let mut unnamed: Vec<NodeName> = client.nodes_for_key(key).iter().cloned().collect();
    let replicas = match client.update(key).await {
        Ok(replicas) => replicas,
        Err(error) => return Answer::Error(error),
    };
    unnamed.retain(|name| replicas.iter().all(|replica| replica.node != *name));
    let (good, bad): (Vec<_>, Vec<_>) = replicas.into_iter().partition(|replica| replica.error.is_none());
    Answer::Updated(good.into_iter().map(|replica| replica.node).collect(), bad.len(), unnamed)
}

/// `pins`: whether `key` is to be among the pins then.
async fn recorded(
    client: &Client,
    key: &Key,
    pins: bool,
    intent: impl Future<Output = Result<IntentAck, IntentError>>,
) -> Answer {
    let members =
        || client.view().members().filter(|member| is_told(member)).map(|member| member.name.clone()).collect();
    let before: BTreeSet<NodeName> = members();
    let IntentAck { confirmed, pending, .. } = match intent.await {
        Ok(recorded) => recorded,
        Err(error) => return Answer::NotRecorded(error.to_string()),
    };
    let after: BTreeSet<NodeName> = members();
    let is_named = |name: &&NodeName| confirmed.contains(name) || pending.iter().any(|member| member.node == **name);
    let unnamed = before.intersection(&after).filter(|name| !is_named(name)).cloned().collect();
    let holds = client.pins().await.iter().any(|pin| pin.key == *key) == pins;
    Answer::Recorded { confirmed, unnamed, holds }
}

/// Whether intents are for this member.
fn is_told(member: &Member) -> bool {
    !member.observer && member.state != MemberState::Left
}

/// Gets the data from the byte `first` on, with a pause after each piece.
async fn get(
    client: Client,
    key: Key,
    request: Request<Bytes>,
    received: &Received,
    first: usize,
    pause: Duration,
) -> Answer {
    let whole = request.clone();
    let mut request = request.map(|body| if body.is_empty() { empty() } else { full(body) });
    if first > 0 {
        let range = HeaderValue::try_from(format!("bytes={first}-")).expect("digits are a value");
        request.headers_mut().insert(header::RANGE, range);
    }
    match client.transport_for_key(key.clone()).oneshot(request).await {
        Err(error) => Answer::Error(error),
        Ok(response) if first > 0 && unsatisfied_length(&response).is_some_and(|length| length <= first) => {
            drop(response);
            Box::pin(get(client, key, whole, received, 0, pause)).await
        }
        Ok(response) => {
            note(received, response.headers());
            let status = response.status();
            let mut body = response.into_body();
            let mut bytes = BytesMut::new();
            while let Some(frame) = body.frame().await {
                received.has_moved.store(true, Ordering::Relaxed);
                match frame {
                    Ok(frame) => bytes.extend_from_slice(&frame.into_data().unwrap_or_default()),
                    Err(error) => return Answer::BrokenOff(error.to_string()),
                }
                if !pause.is_zero() {
                    tokio::time::sleep(pause).await;
                }
            }
            let bytes = bytes.freeze();
            if status == StatusCode::PARTIAL_CONTENT { Answer::Rest(first, bytes) } else { Answer::Body(status, bytes) }
        }
    }
}

/// Returns the length of the value that a 416 response states.
fn unsatisfied_length<B>(response: &http::Response<B>) -> Option<usize> {
    response.headers().get(header::CONTENT_RANGE)?.to_str().ok()?.strip_prefix("bytes */")?.parse().ok()
}

/// How long any request may take.
#[must_use]
pub fn longest(cluster: &Cluster) -> Duration {
    let kinds = [RequestKind::Update, RequestKind::HttpSteady];
    kinds.map(|kind| patience(cluster, kind)).into_iter().max().unwrap_or_default() + Duration::from_secs(1)
}

/// How long a request may take. An update may first wait for the node that asks the upstream, then
/// for the others.
pub(super) fn patience(cluster: &Cluster, kind: RequestKind) -> Duration {
    let more = match kind {
        K::Update | K::HttpAtLeast | K::HttpNewest | K::HttpAwaited => 2 * cluster.config.update_timeout,
        K::HttpIfChanged => cluster.config.request_timeout,
        RequestKind::HttpSteady => STEADY + DEADLINE_SLACK,
        _ => Duration::ZERO,
    };
    cluster.config.request_timeout + more + DEADLINE_SLACK
}
