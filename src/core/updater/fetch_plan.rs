//! Decides whether a key comes from a peer or the origin, and whom to wait for (pure). The origin gets one request,
//! however many nodes want the key.
//!
//! ```text
//!   no space --> stop    others fetch it --> wait     claim Fetching
//!   no node is ready, and the members are in doubt --> give way to elders
//!   a peer is ready --> copy --fails, and a request waits--> give way to elders --> copy again, if one is ready
//!   none is         --> the origin <------------------------------------------------------/ else
//! ```
//!
//! Three rules ensure that. A node that is not the key's leader gives the leader time to start. A node without a
//! `Fetching` claim waits for every node that has one. Among concurrent claims, only the oldest node proceeds.

use crate::{
    core::{
        balancer::DiskPressure,
        membership::{Member, View},
        registry::HolderState,
    },
    key::NodeName,
    provider::UpdateReason,
};

/// The parameters of a job.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FetchRequest {
    /// Whether the origin may be asked; otherwise only peers.
    pub(crate) from_origin: bool,
    pub(crate) reason: UpdateReason,
}

/// The current state of this node, and the claims of others for the key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Seen {
    /// Whether this node accepts new keys.
    pub(crate) accepts: bool,
    pub(crate) room: DiskPressure,
    /// Whether another node may consider itself the one that asks the origin: members come and go, a forget of the key
    /// spreads, or this node has waited for a fetch or for the leader, as others may have.
    pub(crate) in_doubt: bool,
    /// Whether this node is the leader of the key. Another node also gets requests, for example while it tries a copy.
    pub(crate) leads: bool,
}

/// How an update of the key ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ended {
    Well,
    /// The disk of this node is too small for it.
    NoRoom,
    /// The peer or the origin cannot be reached, or does not have it.
    Unavailable,
    /// The peers do not have it, because of a forget. This node may still see their claims.
    Forgotten,
    Failed,
}

/// Whether it is the first try, or one after the copies from peers failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Try {
    First,
    Again,
}

/// What the job did last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Did {
    Nothing,
    LetLeaderBegin,
    LetOthersFinish,
    /// It claimed that it fetches the key.
    Claimed,
    /// The job checked for an older node to yield to.
    Yielded(Try),
    Copied(Try, Ended),
    AskedOrigin(Ended),
}

/// What the job does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Wait for as long as a claim of the leader needs to arrive.
    LetLeaderBegin,
    /// Wait while other nodes fetch the key.
    LetOthersFinish,
    /// Claim that this node fetches it.
    Claim,
    /// Wait while older nodes fetch the key. After a failed copy, also wait for a holder to reconnect.
    Yield(Try),
    /// Copy it from one of these.
    Copy(Try, Vec<NodeName>),
    AskOrigin,
    /// The key is here: claim `Ready`.
    Publish,
    Stop(Stop),
}

/// Why the job ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    /// The key need not be here, and there is little space.
    Declined,
    /// This node accepts no new keys. Another one leads now.
    NoRoom,
    /// The node had to copy the key, and there is no node left to copy it from.
    NowhereReady,
    /// The nodes that claim the key are about to remove it.
    Forgotten,
    /// With the error of the last update.
    Failed,
}

/// Returns the step that follows `did`. `ready` lists the other holders, best first. It is called lazily, because
/// ranking them is costly.
pub(crate) fn next(wish: FetchRequest, did: Did, seen: Seen, ready: impl Fn() -> Vec<NodeName>) -> Step {
    match did {
        Did::Nothing => match refusal(wish, seen) {
            Some(stop) => Step::Stop(stop),
            None if wish.from_origin && !seen.leads && ready().is_empty() => Step::LetLeaderBegin,
            None if wish.from_origin => Step::LetOthersFinish,
            None => Step::Claim,
        },
        Did::LetLeaderBegin => Step::LetOthersFinish,
        Did::LetOthersFinish => Step::Claim,
        Did::Claimed | Did::Yielded(Try::First) => {
            let ready = ready();
            let has_rivals = seen.in_doubt || !seen.leads;
            match did {
                Did::Claimed if wish.from_origin && ready.is_empty() && has_rivals => Step::Yield(Try::First),
                // It may have filled up while this waited for others.
                _ if !seen.accepts => Step::Stop(Stop::NoRoom),
                _ if !ready.is_empty() => Step::Copy(Try::First, ready),
                _ if wish.from_origin => Step::AskOrigin,
                _ => Step::Stop(Stop::NowhereReady),
            }
        }
        Did::Yielded(Try::Again) if !seen.accepts => Step::Stop(Stop::NoRoom),
        // A node that lacks CPU time drops its connections, so one failed copy does not show that its data is lost.
        Did::Yielded(Try::Again) => match ready() {
            ready if ready.is_empty() => Step::AskOrigin,
            ready => Step::Copy(Try::Again, ready),
        },
        Did::Copied(_, Ended::Well) | Did::AskedOrigin(Ended::Well) => Step::Publish,
        Did::Copied(_, Ended::NoRoom) | Did::AskedOrigin(_) => Step::Stop(Stop::Failed),
        Did::Copied(Try::First, _) if wish.from_origin && wish.reason == UpdateReason::Request => {
            Step::Yield(Try::Again)
        }
        Did::Copied(Try::Again, _) => Step::AskOrigin,
        // The peers with the key have dropped it meanwhile.
        Did::Copied(Try::First, Ended::Unavailable | Ended::Forgotten) if !wish.from_origin && ready().is_empty() => {
            Step::Stop(Stop::NowhereReady)
        }
        Did::Copied(Try::First, Ended::Forgotten) => Step::Stop(Stop::Forgotten),
        Did::Copied(Try::First, _) => Step::Stop(Stop::Failed),
    }
}

/// Returns the reason not to begin the job, if there is one. Refuses jobs that were queued before the disk filled up,
/// and jobs of nodes that do not know yet that it is full. Jobs that no request waits for are refused sooner.
fn refusal(wish: FetchRequest, seen: Seen) -> Option<Stop> {
    let moves_only = wish.reason == UpdateReason::Rebalance;
    match seen.room {
        DiskPressure::Full if wish.reason != UpdateReason::Request => Some(Stop::Declined),
        DiskPressure::High if moves_only => Some(Stop::Declined),
        _ => (!seen.accepts).then_some(Stop::NoRoom),
    }
}

/// Which fetching nodes to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Others {
    All,
    /// Nodes that started before this one; of those that started at the same time, the first by
    /// name.
    Elders,
}

/// Returns whether `others` fetch a key with these claims of live members. False once a node has it: then there is
/// nothing to wait for.
pub(crate) fn is_fetched(view: &View, holders: &[(NodeName, HolderState)], others: Others) -> bool {
    let age = |member: &Member| (member.incarnation, member.name.clone());
    let mine = view.member(view.me()).map(age);
    let counts = |name: &NodeName| {
        let member = view.member(name).filter(|member| member.name != *view.me());
        member.is_some_and(|member| others == Others::All || Some(age(member)) < mine)
    };
    !holders.iter().any(|(_, state)| state.is_there())
        && holders.iter().any(|(name, state)| *state == HolderState::Fetching && counts(name))
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Arc, time::Duration};

    use proptest::prelude::*;

    use super::*;
    use crate::core::{
        membership::MemberState,
        placement::{Ring, RingOptions},
    };

    fn name(number: usize) -> NodeName {
        NodeName::new(format!("n{number}")).unwrap()
    }

    /// Returns the view of node `me`: live members, each with this incarnation.
    fn view(me: usize, incarnations: &[u64]) -> View {
        let member = |(number, incarnation): (usize, &u64)| Member {
            incarnation: *incarnation,
            ..Member::example(name(number), MemberState::Serving)
        };
        let members: BTreeMap<NodeName, Member> =
            incarnations.iter().enumerate().map(|each| (name(each.0), member(each))).collect();
        View::new(name(me), members, Arc::new(Ring::build([], RingOptions::default())), Duration::ZERO)
    }

    const CALM: Seen = Seen { accepts: true, room: DiskPressure::Low, in_doubt: false, leads: true };
    const REQUEST: FetchRequest = FetchRequest { from_origin: true, reason: UpdateReason::Request };

    /// Returns the next step of a request's job while these nodes are ready.
    fn step(did: Did, seen: Seen, ready: &[usize]) -> Step {
        next(REQUEST, did, seen, || ready.iter().map(|number| name(*number)).collect())
    }

    #[test]
    fn a_job_that_no_request_waits_for_needs_more_space() {
        let first = |reason, room, accepts| {
            let seen = Seen { accepts, room, ..CALM };
            next(FetchRequest { from_origin: false, reason }, Did::Nothing, seen, || {
                unreachable!("nothing is copied yet")
            })
        };
        let declined = Step::Stop(Stop::Declined);
        assert_eq!(first(UpdateReason::Repair, DiskPressure::Full, false), declined);
        assert_eq!(first(UpdateReason::Rebalance, DiskPressure::High, true), declined);
        assert_eq!(first(UpdateReason::Repair, DiskPressure::High, true), Step::Claim);
        assert_eq!(first(UpdateReason::Request, DiskPressure::Full, false), Step::Stop(Stop::NoRoom));
        assert_eq!(first(UpdateReason::Request, DiskPressure::Full, true), Step::Claim);
    }

    #[test]
    fn a_request_goes_to_the_origin_only_after_a_second_failed_copy_or_without_a_holder() {
        let failed = Did::Copied(Try::First, Ended::Unavailable);
        assert_eq!(step(failed, CALM, &[1]), Step::Yield(Try::Again));
        assert_eq!(step(Did::Yielded(Try::Again), CALM, &[]), Step::AskOrigin);
        let copies = Step::Copy(Try::Again, vec![name(1)]);
        assert_eq!(step(Did::Yielded(Try::Again), CALM, &[1]), copies);
        assert_eq!(step(Did::Copied(Try::Again, Ended::Failed), CALM, &[1]), Step::AskOrigin);
    }

    #[test]
    fn the_claim_of_a_peer_that_has_forgotten_the_key_fails_no_repair_and_stops_no_request() {
        let repair = FetchRequest { from_origin: false, reason: UpdateReason::Repair };
        let after = |wish, ended| next(wish, Did::Copied(Try::First, ended), CALM, || vec![name(1)]);
        assert_eq!(after(repair, Ended::Unavailable), Step::Stop(Stop::Failed));
        assert_eq!(after(repair, Ended::Forgotten), Step::Stop(Stop::Forgotten));
        assert_eq!(after(REQUEST, Ended::Forgotten), Step::Yield(Try::Again));
    }

    #[test]
    fn only_the_leader_asks_the_origin_at_once() {
        let other = Seen { leads: false, ..CALM };
        let steps = |seen, ready| [Did::Nothing, Did::Claimed].map(|did| step(did, seen, ready));
        assert_eq!(steps(CALM, &[]), [Step::LetOthersFinish, Step::AskOrigin]);
        assert_eq!(steps(other, &[]), [Step::LetLeaderBegin, Step::Yield(Try::First)]);
        assert_eq!(steps(other, &[1]), steps(CALM, &[1]), "a copy waits for no leader");
    }

    #[test]
    fn of_two_nodes_that_fetch_at_once_the_younger_waits_and_the_elder_goes_on() {
        let both = [(name(0), HolderState::Fetching), (name(1), HolderState::Fetching)];
        for (incarnations, waits) in [([1, 2], [false, true]), ([2, 1], [true, false]), ([1, 1], [false, true])] {
            let each = [0, 1].map(|me| is_fetched(&view(me, &incarnations), &both, Others::Elders));
            assert_eq!(each, waits);
        }
        let ready = [(name(0), HolderState::Fetching), (name(1), HolderState::Ready)];
        assert!(!is_fetched(&view(1, &[1, 2]), &ready, Others::All), "there is nothing to wait for");
    }

    fn any_ended() -> impl Strategy<Value = Ended> {
        prop_oneof![
            Just(Ended::Well),
            Just(Ended::NoRoom),
            Just(Ended::Unavailable),
            Just(Ended::Forgotten),
            Just(Ended::Failed)
        ]
    }

    fn any_seen() -> impl Strategy<Value = (Seen, Vec<NodeName>)> {
        let room = prop_oneof![Just(DiskPressure::Low), Just(DiskPressure::High), Just(DiskPressure::Full)];
        (any::<bool>(), room, 0..3_usize, any::<[bool; 2]>()).prop_map(|(accepts, room, ready, [in_doubt, leads])| {
            (Seen { accepts, room, in_doubt, leads }, (1..=ready).map(name).collect())
        })
    }

    fn any_reason() -> impl Strategy<Value = UpdateReason> {
        use UpdateReason::{Rebalance, Refresh, Repair, Request};
        prop_oneof![Just(Request), Just(Repair), Just(Refresh), Just(Rebalance)]
    }

    proptest! {
        #[test]
        fn every_job_ends_and_asks_the_origin_only_if_it_may_and_after_its_claim(
            from_origin in any::<bool>(),
            reason in any_reason(),
            seen in proptest::collection::vec((any_seen(), any_ended()), 11),
        ) {
            let wish = FetchRequest { from_origin, reason };
            let mut did = Did::Nothing;
            let mut claimed = false;
            let mut has_ended = false;
            for ((seen, ready), ended) in seen {
                did = match next(wish, did, seen, || ready.clone()) {
                    Step::LetLeaderBegin => Did::LetLeaderBegin,
                    Step::LetOthersFinish => {
                        prop_assert!(!claimed);
                        Did::LetOthersFinish
                    }
                    Step::Claim => {
                        claimed = true;
                        Did::Claimed
                    }
                    Step::Yield(which) => {
                        prop_assert!(claimed && from_origin);
                        Did::Yielded(which)
                    }
                    Step::Copy(which, peers) => {
                        prop_assert!(claimed && seen.accepts);
                        prop_assert_eq!(&peers, &ready);
                        prop_assert!(!peers.is_empty());
                        Did::Copied(which, ended)
                    }
                    Step::AskOrigin => {
                        prop_assert!(claimed && from_origin);
                        Did::AskedOrigin(ended)
                    }
                    Step::Publish => {
                        prop_assert!(matches!(did, Did::Copied(_, Ended::Well) | Did::AskedOrigin(Ended::Well)));
                        has_ended = true;
                        break;
                    }
                    Step::Stop(stop) => {
                        prop_assert!(stop != Stop::NowhereReady || (!from_origin && ready.is_empty()));
                        prop_assert!(stop != Stop::Failed || matches!(did, Did::Copied(..) | Did::AskedOrigin(_)));
                        has_ended = true;
                        break;
                    }
                };
            }
            prop_assert!(has_ended, "it takes ten steps at most");
        }

        /// Several nodes that all consider themselves the one that asks the origin, their steps in
        /// any order. As in a cluster, a node that gives way first lets a moment pass, in which the
        /// nodes that saw no other fetch claim that they fetch.
        #[test]
        fn the_origin_is_asked_by_one_node_at_a_time_and_by_none_once_one_has_the_key(
            incarnations in proptest::collection::vec(1..3_u64, 2..5),
            turns in proptest::collection::vec((0..5_usize, any::<bool>()), 0..200),
        ) {
            let nodes = incarnations.len();
            let mut did = vec![Some(Did::Nothing); nodes];
            let mut asking = vec![false; nodes];
            let mut claims: Vec<Option<HolderState>> = vec![None; nodes];
            let in_the_end = (0..40 * nodes).map(|turn| (turn % nodes, true));
            for (node, goes_well) in turns.into_iter().filter(|(node, _)| *node < nodes).chain(in_the_end) {
                let Some(last) = did[node] else { continue };
                let holders: Vec<_> =
                    (0..nodes).filter_map(|number| Some((name(number), claims[number]?))).collect();
                let ready: Vec<usize> = (0..nodes)
                    .filter(|other| *other != node && claims[*other] == Some(HolderState::Ready))
                    .collect();
                let view = view(node, &incarnations);
                if asking[node] {
                    asking[node] = false;
                    did[node] = Some(Did::AskedOrigin(if goes_well { Ended::Well } else { Ended::Failed }));
                    continue;
                }
                match step(last, Seen { in_doubt: node == 0, leads: node == 0, ..CALM }, &ready) {
                    Step::LetLeaderBegin => did[node] = Some(Did::LetLeaderBegin),
                    Step::LetOthersFinish => {
                        if !is_fetched(&view, &holders, Others::All) {
                            did[node] = Some(Did::LetOthersFinish);
                        }
                    }
                    Step::Claim => {
                        claims[node] = Some(HolderState::Fetching);
                        did[node] = Some(Did::Claimed);
                    }
                    Step::Yield(which) => {
                        let moment_has_passed = !did.contains(&Some(Did::LetOthersFinish));
                        if moment_has_passed && !is_fetched(&view, &holders, Others::Elders) {
                            did[node] = Some(Did::Yielded(which));
                        }
                    }
                    Step::Copy(which, _) => did[node] = Some(Did::Copied(which, Ended::Well)),
                    Step::AskOrigin => {
                        prop_assert!(!asking.contains(&true), "another node asks at the moment");
                        prop_assert!(ready.is_empty(), "another node has the key");
                        asking[node] = true;
                    }
                    Step::Publish => {
                        claims[node] = Some(HolderState::Ready);
                        did[node] = None;
                    }
                    Step::Stop(_) => {
                        claims[node] = Some(HolderState::Failed);
                        did[node] = None;
                    }
                }
            }
            prop_assert!(did.iter().all(Option::is_none), "no two wait for each other");
        }
    }
}
