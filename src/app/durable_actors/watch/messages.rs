//! The wire form of a poll.

use serde::{Deserialize, Serialize};

use crate::{
    app::common::calls::Call,
    core::app::watches::{Answer, Question},
    net::wire::multiplex::ServiceCall,
};

#[derive(Serialize, Deserialize)]
pub(in crate::app::durable_actors) struct PollState(pub(super) Question);

#[derive(Serialize, Deserialize)]
pub(in crate::app::durable_actors) struct PollReply {
    pub(super) answer: Answer,
    /// How many actors are watched at the host, which stretches its time bounds.
    pub(super) watched: usize,
}

impl Call for PollState {
    type Reply = PollReply;
    const METHOD: &'static str = ServiceCall::LONG_POLL;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::common::calls::encode;

    #[test]
    fn the_wire_form_is_pinned() {
        let poll = PollState(Question { version: Some(7), is_fresh: false, streams: 2 });
        assert_eq!(encode(&poll), &b"\xa3gversion\x07his_fresh\xf4gstreams\x02"[..]);
        let reply = PollReply { answer: Answer::State { version: 8, record: Some("x".into()) }, watched: 1 };
        assert_eq!(encode(&reply), &b"\xa2fanswer\xa1eState\xa2gversion\x08frecordAxgwatched\x01"[..]);
    }
}
