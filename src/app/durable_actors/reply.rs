//! A call between its handler and its reply, and the error that it gets if its [group commit](crate::core::app::commits) fails.

use tokio::sync::oneshot;
use tracing::Span;

use super::{
    definition::{DurableError, ReplyLine, Response},
    store::SaveError,
};
use crate::{
    app::key_actors::{Answer, Outcome},
    client::Opener,
    provider::reply_line,
};

/// A call that has been handled.
pub(super) struct Call {
    pub(super) port: Port,
    pub(super) result: Result<ReplyLine, DurableError>,
    pub(super) effect: Effect,
    /// Whether its handler may run again after a conflict, or a save with an unknown outcome.
    pub(super) is_repeatable: bool,
    /// Whether its handler may have changed another durable actor by a call.
    pub(super) has_changed_others: bool,
    pub(super) span: Span,
}

/// Who gets the response to a request.
pub(super) enum Port {
    Caller(Answer),
    /// The task that delivers a message or a timer.
    Delivery(oneshot::Sender<Response>),
}

pub(super) enum Effect {
    None,
    /// Later handlers wait for its save before they call others.
    Change(Opener),
}

impl Port {
    pub(super) fn send(self, response: Response) {
        match self {
            Self::Caller(answer) => respond(answer, response),
            Self::Delivery(port) => drop(port.send(response)),
        }
    }
}

fn respond(answer: Answer, Response { result, should_repeat }: Response) {
    let error = match result {
        Ok(ReplyLine(line)) => return answer.reply(line, None),
        Err(error) => error,
    };
    let reason = error.to_string();
    let line = reply_line(Ok(Outcome::Reply(Response::<()> { result: Err(error), should_repeat })), None);
    if should_repeat { answer.repeat(line) } else { answer.reply(line, Some(&reason)) }
}

impl Call {
    pub(super) fn reply(self) {
        if let Effect::Change(opener) = self.effect {
            opener.open();
        }
        self.port.send(Response { result: self.result, should_repeat: false });
    }

    /// Fails a call of a failed round.
    pub(super) fn fail(self, cause: &SaveError) {
        let may_be_saved = matches!((cause, &self.effect), (SaveError::Unknown(_), Effect::Change(_)));
        let reason = cause.to_string();
        let error = if may_be_saved { DurableError::Unknown(reason) } else { undone(reason, self.has_changed_others) };
        let may_help = may_be_saved || matches!(cause, SaveError::Conflict);
        let should_repeat = self.is_repeatable && may_help;
        self.port.send(Response { result: Err(error), should_repeat });
    }

    /// Fails a call that has built on a failed round.
    pub(super) fn abandon(self) {
        let error =
            undone("the store has not confirmed the state that it built on".to_owned(), self.has_changed_others);
        let should_repeat = self.is_repeatable;
        self.port.send(Response { result: Err(error), should_repeat });
    }
}

/// Returns the error of a call that has left its own actor unchanged, and has no outcome.
pub(super) fn undone(reason: String, has_changed_others: bool) -> DurableError {
    if has_changed_others {
        return DurableError::Unknown(format!(
            "{reason}; its own changes are undone, but not its calls to other actors"
        ));
    }
    DurableError::NotApplied(reason)
}
