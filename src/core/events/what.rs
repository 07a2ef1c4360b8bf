//! The kinds of events, and how they follow from changes of members and claims.

use crate::{
    core::{
        catalog::Intent,
        membership::{Member, MemberState},
        registry::{ClaimState, HolderState},
    },
    key::{Key, NodeName},
    provider::UpdateReason,
    util::plural::counted,
};

/// Something that just happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum What {
    /// This node began, with this version of the program.
    Started(String),
    /// This node is about to stop.
    Stopping,
    /// This node stops with keys that no remaining node holds. `first` is the most valuable one.
    NotHandedOff { keys: usize, pinned: usize, first: Key },
    /// This node has read its disk and found this many keys.
    Scanned(usize),
    /// This node accepts no new keys, or takes some again, because of its free disk space.
    Full(bool),
    /// Another member is in another state; `was` is what it was before, if it was known.
    Member { name: NodeName, state: MemberState, was: Option<MemberState> },
    /// Another member has another value of a setting that all have to share; `None` if that is over.
    Settings { name: NodeName, difference: Option<String> },
    /// Nothing is copied for the members that are gone, because there are too many of them; or enough are back.
    /// `expected` if those that are gone had announced it.
    Held { back: Option<String>, expected: bool },
    /// This node has the key now, or has a newer version of it.
    Gained(Key, Why),
    /// This node does not have the key any more.
    Lost(Key, Why),
    /// This node does not have the key, for this reason, and will try again.
    Failed(Key, String),
    /// The copy here could not be brought up to date.
    NotRefreshed(Key, String),
    /// An intent was recorded for a key, at this node or at another one.
    Intended { key: Key, intent: Intent, by: Option<NodeName> },
    /// A batch of this many intents was recorded.
    TakenOver(usize),
    /// An operator asked this node to change something.
    Asked { what: String, by: String, refused: Option<String> },
}

/// Why a node changes its claim on a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Why {
    /// The scan after a start found it.
    Scanned,
    /// It was on the disk although this node had not claimed it.
    Found,
    /// It came from its origin.
    Fetched(UpdateReason),
    /// It came from another node.
    Copied(UpdateReason),
    /// It was brought up to date, and has changed.
    Refreshed,
    /// Its version is known better; the data is the same.
    Checked,
    /// All its owners have it.
    Surplus,
    /// The disk is full, and another owner has it.
    NoRoom,
    /// The cache is full, and the last copy may go.
    LastCopy,
    /// A client had it forgotten.
    Forgotten,
    /// The data is not there.
    Missing,
    /// The data is damaged, and is replaced.
    Damaged,
}

/// Returns the event for a change of this node's claim on `key`, if it warrants one.
pub(crate) fn of_claim(key: &Key, before: Option<HolderState>, after: Option<&ClaimState>, why: Why) -> Option<What> {
    let had = before.is_some_and(HolderState::is_there);
    match after {
        _ if why == Why::Scanned => None,
        Some(ClaimState::Ready(_)) => (!had || why == Why::Refreshed).then(|| What::Gained(key.clone(), why)),
        Some(ClaimState::Failed(failure)) => Some(What::Failed(key.clone(), failure.reason().to_owned())),
        Some(ClaimState::Fetching) | None => had.then(|| What::Lost(key.clone(), why)),
    }
}

/// Returns the event for a change of another member, if it warrants one.
pub(crate) fn of_member(before: Option<&Member>, after: &Member) -> Option<What> {
    let life = |member: &Member| (member.state, member.incarnation);
    let was = before.map(|before| before.state);
    let changed = before.is_none_or(|before| is_news(life(before), life(after)));
    changed.then(|| What::Member { name: after.name.clone(), state: after.state, was })
}

/// Returns whether a member's change of state and incarnation is an event. A new start is one only when it counts as
/// alive.
fn is_news((was, before): (MemberState, u64), (state, incarnation): (MemberState, u64)) -> bool {
    was != state || before != incarnation && state.is_alive()
}

impl What {
    /// Returns whether an operator may have to look at it.
    pub(crate) fn is_trouble(&self) -> bool {
        matches!(
            self,
            Self::Member { state: MemberState::Dead, .. }
                | Self::Settings { difference: Some(_), .. }
                | Self::Held { back: Some(_), expected: false }
                | Self::NotHandedOff { .. }
                | Self::Lost(_, Why::Missing | Why::Damaged)
        )
    }

    /// Returns whether a healthy cache does this all the time.
    pub(crate) fn is_routine(&self) -> bool {
        matches!(self, Self::Gained(..) | Self::Lost(_, Why::Surplus | Why::NoRoom | Why::LastCopy))
    }

    /// Returns the name of its kind.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Started(_) => "started",
            Self::Stopping => "stopping",
            Self::NotHandedOff { .. } => "handoff_incomplete",
            Self::Scanned(_) => "scanned",
            Self::Full(true) => "disk_full",
            Self::Full(false) => "disk_has_room",
            Self::Member { state, .. } => match state {
                MemberState::Joining => "member_joining",
                MemberState::Serving => "member_serving",
                MemberState::Leaving => "member_leaving",
                MemberState::Away => "member_away",
                MemberState::Draining => "member_draining",
                MemberState::Left => "member_left",
                MemberState::Dead => "member_dead",
            },
            Self::Settings { difference: Some(_), .. } => "settings_differ",
            Self::Settings { difference: None, .. } => "settings_agree",
            Self::Held { back: Some(_), .. } => "repairs_held",
            Self::Held { back: None, .. } => "repairs_resumed",
            Self::Gained(_, why) | Self::Lost(_, why) => match why {
                Why::Found | Why::Scanned => "found",
                Why::Fetched(_) => "fetched",
                Why::Copied(_) => "copied",
                Why::Refreshed | Why::Checked => "refreshed",
                Why::Surplus => "trimmed",
                Why::NoRoom | Why::LastCopy => "evicted",
                Why::Forgotten => "forgotten",
                Why::Missing | Why::Damaged => "lost",
            },
            Self::Failed(..) => "failed",
            Self::NotRefreshed(..) => "refresh_failed",
            Self::Intended { intent: Intent::Pin { .. }, .. } => "pin",
            Self::Intended { intent: Intent::Unpin, .. } => "unpin",
            Self::Intended { intent: Intent::Forget, .. } => "forget",
            Self::Intended { intent: Intent::Deny { .. }, .. } => "deny",
            Self::Intended { intent: Intent::Undeny, .. } => "undeny",
            Self::Intended { intent: Intent::Remove(_), .. } => "origin_removed",
            Self::Intended { intent: Intent::Restore, .. } => "origin_restored",
            Self::TakenOver(_) => "intents_taken_over",
            Self::Asked { refused: None, .. } => "change",
            Self::Asked { refused: Some(_), .. } => "change_refused",
        }
    }

    /// Returns the key that it is about.
    pub(super) fn key(&self) -> Option<&Key> {
        match self {
            Self::Gained(key, _)
            | Self::Lost(key, _)
            | Self::Failed(key, _)
            | Self::NotRefreshed(key, _)
            | Self::Intended { key, .. } => Some(key),
            _ => None,
        }
    }

    /// Returns the other member that it is about. That member reports it as well, or all members do, so only this
    /// node's own readers get the event.
    pub(super) fn member(&self) -> Option<&NodeName> {
        match self {
            Self::Member { name, .. } | Self::Settings { name, .. } => Some(name),
            Self::Intended { by, .. } => by.as_ref(),
            _ => None,
        }
    }

    /// Returns the description, without its subject.
    pub(super) fn text(&self) -> String {
        let came = |how: &str, reason: &UpdateReason| {
            let why = match reason {
                UpdateReason::Request => "for a client",
                UpdateReason::Repair => "to restore a replica",
                UpdateReason::Refresh => "to refresh it",
                _ => "to rebalance the cluster",
            };
            format!("was {how}, {why}")
        };
        match self {
            Self::Started(version) => format!("started (version {version})"),
            Self::Stopping => "is stopping".into(),
            Self::NotHandedOff { keys, pinned, first } => {
                format!("could not hand off {} ({pinned} pinned), such as {first}", counted(*keys, "key", "keys"))
            }
            Self::Scanned(keys) => format!("scanned its disk: {}", counted(*keys, "key", "keys")),
            Self::Full(true) => "stopped accepting new keys: its disk is full".into(),
            Self::Full(false) => "accepts new keys again".into(),
            Self::Member { state, was, .. } => member_text(*state, *was).into(),
            Self::Settings { difference: Some(difference), .. } => format!("has a different setting: {difference}"),
            Self::Settings { difference: None, .. } => "has the same settings again".into(),
            Self::Held { back: Some(why), .. } => format!("paused repairs: {why}"),
            Self::Held { back: None, .. } => "resumed repairs: enough members are back".into(),
            Self::Gained(_, why) | Self::Lost(_, why) => match why {
                Why::Found | Why::Scanned => "was found on disk".into(),
                Why::Fetched(reason) => came("fetched from its origin", reason),
                Why::Copied(reason) => came("copied from another node", reason),
                Why::Refreshed | Why::Checked => "was updated to a newer version".into(),
                Why::Surplus => "was trimmed: all its owners hold it".into(),
                Why::NoRoom => "was evicted: the disk is full and another owner holds it".into(),
                Why::LastCopy => "was evicted: the cache is full, and this was its last copy".into(),
                Why::Forgotten => "was removed by a forget".into(),
                Why::Missing => "is missing on disk".into(),
                Why::Damaged => "is damaged and will be replaced".into(),
            },
            Self::Failed(_, why) => format!("could not be fetched: {why}"),
            Self::NotRefreshed(_, why) => format!("could not be refreshed: {why}"),
            Self::Intended { intent, .. } => match intent {
                Intent::Pin { replicas } => format!("was pinned to {}", counted(*replicas, "node", "nodes")),
                Intent::Unpin => "was unpinned".into(),
                Intent::Forget => "was forgotten".into(),
                Intent::Deny { reason } if reason.is_empty() => "was denied".into(),
                Intent::Deny { reason } => format!("was denied: {reason}"),
                Intent::Undeny => "is no longer denied".into(),
                Intent::Remove(removal) => format!("is {removal}"),
                Intent::Restore => "no longer counts as removed".into(),
            },
            Self::TakenOver(count) => format!("recorded {}", counted(*count, "pin or forget", "pins and forgets")),
            Self::Asked { what, by, refused: None } => format!("accepted {what} from {by}"),
            Self::Asked { what, by, refused: Some(why) } => format!("refused {what} from {by}: {why}"),
        }
    }
}

fn member_text(state: MemberState, was: Option<MemberState>) -> &'static str {
    match (state, was) {
        (MemberState::Serving, Some(MemberState::Dead | MemberState::Away | MemberState::Left)) => "is back",
        (MemberState::Serving, Some(MemberState::Serving)) => "restarted",
        (MemberState::Serving, Some(MemberState::Leaving | MemberState::Draining)) => "is back in service",
        (MemberState::Serving, _) => "serves",
        (MemberState::Joining, _) => "joins",
        (MemberState::Leaving, _) => "is stopping temporarily",
        (MemberState::Away, _) => "stopped and is expected back",
        (MemberState::Draining, _) => "is draining",
        (MemberState::Left, _) => "has left",
        (MemberState::Dead, _) => "is dead",
    }
}

#[cfg(test)]
mod tests {
    use MemberState::{Dead, Joining, Serving};

    use super::*;

    #[test]
    fn a_crash_is_one_death_even_if_the_next_start_is_heard_of_before_it_counts_as_alive() {
        assert!(is_news((Serving, 1), (Dead, 1)));
        assert!(!is_news((Dead, 1), (Dead, 2)));
        assert!(is_news((Dead, 2), (Joining, 2)));
    }

    #[test]
    fn a_restart_is_news_even_if_no_death_was_noticed() {
        assert!(is_news((Serving, 1), (Serving, 2)));
        assert!(!is_news((Serving, 2), (Serving, 2)));
    }

    #[test]
    fn a_claim_tells_when_a_copy_comes_and_goes_and_nothing_in_between() {
        let key = Key::new("a/b").unwrap();
        let tells = |before, after: Option<ClaimState>, why| {
            of_claim(&key, before, after.as_ref(), why).map(|what| what.kind())
        };
        let ready = Some(HolderState::Ready);
        let copied = Why::Copied(UpdateReason::Repair);
        assert_eq!(tells(None, Some(ClaimState::Fetching), copied), None);
        assert_eq!(tells(Some(HolderState::Fetching), Some(ClaimState::READY), copied), Some("copied"));
        assert_eq!(tells(ready, Some(ClaimState::READY), Why::Checked), None);
        assert_eq!(tells(ready, Some(ClaimState::READY), Why::Refreshed), Some("refreshed"));
        assert_eq!(tells(Some(HolderState::Stale), None, Why::Surplus), Some("trimmed"));
        assert_eq!(tells(Some(HolderState::Fetching), None, Why::Missing), None);
        assert_eq!(tells(ready, Some(ClaimState::failed("no", 0)), Why::Missing), Some("failed"));
        assert_eq!(tells(None, Some(ClaimState::READY), Why::Scanned), None);
    }
}
