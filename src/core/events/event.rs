//! The single representation of an event: in the API, on disk and between nodes. Kinds are strings, so a node can
//! forward those that it does not know.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::key::{Key, NodeName};

/// Something that happened in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Event {
    /// Its sequence number at its node, which increases across restarts.
    pub id: u64,
    /// The node that reports it.
    pub node: NodeName,
    /// Its time on that node's clock, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// What kind of event it is. Later versions may add some.
    ///
    /// - A copy is new or updated: `fetched`, `copied`, `found`, `refreshed`
    /// - A copy is gone: `trimmed` (surplus), `evicted` (full disk), `forgotten`, `lost` (missing data)
    /// - A fetch or a refresh has failed, or a copy is damaged: `failed`, `refresh_failed`
    /// - Intents: `pin`, `unpin`, `forget`, `deny`, `undeny`, `intents_taken_over`
    /// - The origin lacks or denies a held key, or serves it again: `origin_removed`, `origin_restored`
    /// - An admin request, with its sender: `change`, `change_refused`
    /// - Members: `member_joining`, `member_serving`, `member_leaving`, `member_away`, `member_draining`, `member_left`, `member_dead`
    /// - The cluster: `repairs_held`, `repairs_resumed`, `settings_differ`, `settings_agree`
    /// - The node: `started`, `scanned`, `disk_full`, `disk_has_room`, `stopping`, `handoff_incomplete`
    pub event: Cow<'static, str>,
    /// The key that it is about, if it is about one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Key>,
    /// The member that it is about, if that is another one than the reporting node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<NodeName>,
    /// The description, which continues a sentence that starts with the key, member or node.
    pub text: String,
    /// The event that caused it, as far as the node knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub because: Option<Cause>,
}

/// An earlier event of the same node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Cause {
    /// Its number.
    pub id: u64,
    /// When it happened, as [`Event::at_ms`].
    pub at_ms: u64,
    /// The event as a sentence.
    pub text: String,
}

impl Event {
    /// Returns the event as a sentence, without its cause.
    #[must_use]
    pub fn sentence(&self) -> String {
        let subject = self.key.as_ref().map(Key::as_str).or(self.member.as_ref().map(NodeName::as_str));
        format!("{} {}", subject.unwrap_or(self.node.as_str()), self.text)
    }

    /// Returns the sentence, followed by its cause. The sentence of a forgotten key tells its cause by itself.
    pub(crate) fn with_cause(&self) -> String {
        match self.because.as_ref().filter(|_| self.event != "forgotten") {
            Some(cause) => format!("{}, because {}", self.sentence(), cause.text),
            None => self.sentence(),
        }
    }

    /// Returns whether the node has the key after this event; `None` if the event does not tell. The last event that
    /// does tells the present.
    #[must_use]
    pub fn holds(&self) -> Option<bool> {
        match &*self.event {
            "found" | "fetched" | "copied" | "refreshed" => Some(true),
            "trimmed" | "evicted" | "forgotten" | "lost" | "failed" => Some(false),
            _ => None,
        }
    }

    /// Serializes the event.
    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("it has only text and numbers")
    }

    pub(super) fn as_cause(&self) -> Cause {
        Cause { id: self.id, at_ms: self.at_ms, text: self.sentence() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_form_of_an_event_is_pinned_and_unknown_kinds_and_fields_are_no_error() {
        let golden = r#"{"id":7,"node":"n3","at_ms":5,"event":"copied","key":"a/b","text":"was copied here","because":{"id":6,"at_ms":4,"text":"n1 is dead"}}"#;
        let event: Event = serde_json::from_str(golden).unwrap();
        assert_eq!(serde_json::to_string(&event).unwrap(), golden);
        assert_eq!(event.sentence(), "a/b was copied here");
        assert_eq!(event.with_cause(), "a/b was copied here, because n1 is dead");
        let later = r#"{"id":8,"node":"n3","at_ms":5,"event":"painted","text":"was painted","colour":"red"}"#;
        assert_eq!(serde_json::from_str::<Event>(later).unwrap().sentence(), "n3 was painted");
    }
}
