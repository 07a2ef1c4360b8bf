//! The two ends of a call to an actor or a cache. A host pushes its reply to wherever the call came from.
//!
//! ```text
//!   Replies <- Inbox <--------------------------------------- Responder     a caller on this node, or a relay
//!   Replies <- Inbox <- reader <~~~ stream ~~~ writer <- queue <- Responder     a caller on another node
//! ```
//!
//! Invariant: every call that has started ends with [`ReplyPart::Last`], also if its host drops it.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use futures::Stream;

use super::deferred_task::DeferredTask;

/// What a host sends for a call.
pub(crate) enum ReplyPart {
    /// Reports progress. A later one replaces it.
    Interim(Bytes),
    /// The reply. It is empty if the host has dropped the call.
    Last(Bytes),
}

/// Takes the replies to the calls of one source. It must neither wait nor run the application's code.
pub(crate) trait ReplySink: Send + Sync {
    fn send(&self, call: u64, part: ReplyPart);
}

/// Tells a host that the caller has stopped waiting. It is dropped unused if the call ends first.
pub(crate) type Cancel = Box<dyn FnOnce() + Send>;

/// What a host returns for a call that it has taken.
#[derive(Default)]
pub(crate) struct Accepted {
    pub(crate) cancel: Option<Cancel>,
    /// The task to spawn for the call, unless the task that will handle it is already running.
    pub(crate) task: Option<DeferredTask>,
}

/// Where the reply to a call goes, if its host accepts it.
pub(crate) struct ReturnAddress {
    pub(crate) sink: Arc<dyn ReplySink>,
    pub(crate) call: u64,
}

/// The handle with which a host answers one accepted call.
pub(crate) struct Responder(Option<ReturnAddress>);

impl ReturnAddress {
    pub(crate) fn accept(self) -> Responder {
        Responder(Some(self))
    }
}

impl Responder {
    pub(crate) fn send_interim(&self, interim: Bytes) {
        if let Some(ReturnAddress { sink, call }) = &self.0 {
            sink.send(*call, ReplyPart::Interim(interim));
        }
    }

    pub(crate) fn reply(mut self, reply: Bytes) {
        self.end(reply);
    }

    fn end(&mut self, reply: Bytes) {
        if let Some(ReturnAddress { sink, call }) = self.0.take() {
            sink.send(call, ReplyPart::Last(reply));
        }
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.end(Bytes::new());
    }
}

/// Holds what has arrived for one call, until its caller reads it. `E` is an error of the transport.
pub(crate) struct Inbox<E>(Mutex<Arrived<E>>);

struct Arrived<E> {
    interim: Option<Bytes>,
    end: Option<Result<Bytes, E>>,
    reader: Option<Waker>,
}

impl<E> Inbox<E> {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(Arrived { interim: None, end: None, reader: None })))
    }

    pub(crate) fn put(&self, part: Result<ReplyPart, E>) {
        if let Some(reader) = self.put_silently(part) {
            reader.wake();
        }
    }

    /// Like [`Self::put`], but returns the reader that has to be woken.
    #[must_use]
    pub(crate) fn put_silently(&self, part: Result<ReplyPart, E>) -> Option<Waker> {
        let mut arrived = self.arrived();
        match part {
            Ok(ReplyPart::Interim(interim)) => arrived.interim = Some(interim),
            Ok(ReplyPart::Last(reply)) => arrived.end = Some(Ok(reply)),
            Err(error) => arrived.end = Some(Err(error)),
        }
        arrived.reader.take()
    }

    fn arrived(&self) -> MutexGuard<'_, Arrived<E>> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl<E: Send> ReplySink for Inbox<E> {
    fn send(&self, _: u64, part: ReplyPart) {
        self.put(Ok(part));
    }
}

/// The interim replies and the reply to one call. It ends without the latter if the host has dropped the call. Dropping it cancels
/// the call.
pub(crate) struct Replies<E> {
    /// `None` once the call has ended.
    inbox: Option<Arc<Inbox<E>>>,
    cancel: Option<Cancel>,
}

impl<E: Send + 'static> Replies<E> {
    pub(crate) fn new(inbox: Arc<Inbox<E>>, cancel: Option<Cancel>) -> Self {
        Self { inbox: Some(inbox), cancel }
    }

    /// Starts a call on this node with `start`.
    pub(crate) fn of_local<R>(start: impl FnOnce(ReturnAddress) -> Result<Accepted, R>) -> Result<Self, R> {
        let inbox = Inbox::new();
        let Accepted { cancel, task } = start(ReturnAddress { sink: inbox.clone(), call: 0 })?;
        drop(task);
        Ok(Self::new(inbox, cancel))
    }

    /// Returns the replies to a call that has failed at its start.
    pub(crate) fn failed(error: E) -> Self {
        let inbox = Inbox::new();
        inbox.put(Err(error));
        Self::new(inbox, None)
    }
}

impl<E> Stream for Replies<E> {
    type Item = Result<Bytes, E>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(inbox) = &self.inbox else { return Poll::Ready(None) };
        // A caller whose replies are always ready has to let other tasks run.
        let budget = std::task::ready!(tokio::task::coop::poll_proceed(cx));
        let mut arrived = inbox.arrived();
        if let Some(interim) = arrived.interim.take() {
            return Poll::Ready(Some(Ok(interim)));
        }
        let Some(end) = arrived.end.take() else {
            arrived.reader = Some(cx.waker().clone());
            return Poll::Pending;
        };
        drop(arrived);
        budget.made_progress();
        self.inbox = None;
        self.cancel = None;
        Poll::Ready(Some(end).filter(|end| !end.as_ref().is_ok_and(Bytes::is_empty)))
    }
}

impl<E> Drop for Replies<E> {
    fn drop(&mut self) {
        if let Some(cancel) = self.cancel.take() {
            cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use futures::{FutureExt, StreamExt};

    use super::*;

    /// Returns both ends of a call, and how often it has been cancelled.
    fn call() -> (Responder, Replies<()>, Arc<AtomicUsize>) {
        let cancelled = Arc::new(AtomicUsize::new(0));
        let count = cancelled.clone();
        let mut responder = None;
        let replies = Replies::of_local::<()>(|address| {
            responder = Some(address.accept());
            Ok(Accepted { cancel: Some(Box::new(move || count.store(count.load(Relaxed) + 1, Relaxed))), task: None })
        });
        (responder.unwrap(), replies.unwrap(), cancelled)
    }

    #[test]
    fn a_caller_gets_the_latest_interim_reply_and_then_the_last() {
        let (responder, mut replies, cancelled) = call();
        assert_eq!(replies.next().now_or_never(), None);
        responder.send_interim("1".into());
        responder.send_interim("2".into());
        assert_eq!(replies.next().now_or_never(), Some(Some(Ok("2".into()))));
        responder.reply("3".into());
        assert_eq!(replies.collect::<Vec<_>>().now_or_never(), Some(vec![Ok("3".into())]));
        assert_eq!(cancelled.load(Relaxed), 0);
    }

    #[test]
    fn each_end_of_a_call_notices_that_the_other_is_dropped() {
        let (responder, mut replies, _) = call();
        drop(responder);
        assert_eq!(replies.next().now_or_never(), Some(None));
        let (_responder, replies, cancelled) = call();
        drop(replies);
        assert_eq!(cancelled.load(Relaxed), 1);
    }
}
