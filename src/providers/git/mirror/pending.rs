//! Mirrors that are being made, and what clients get from them meanwhile: the references of the
//! origin.
//!
//! ```text
//!   make:   clone ------------------------------------------- close --> sent more than was cloned? fetch it --> publish
//!   client:         what is there? --ls-remote, once--> sent
//! ```
//!
//! What must hold: a mirror that is published has the references that clients were sent while it
//! was made, unless the origin has removed them meanwhile. So clients are sent nothing after the
//! close, and what they were sent is compared with what was cloned.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, OnceLock},
};

use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    key::Key,
    providers::git::{origin::template::Remote, protocol::references::References},
};

/// The mirrors that are being made, at most one for each updater.
#[derive(Default)]
pub(crate) struct PendingClones(Mutex<BTreeMap<Key, Arc<Expected>>>);

impl fmt::Debug for PendingClones {
    /// Leaves out the remotes, which carry secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.lock().keys()).finish()
    }
}

/// What is known about a mirror that is being made.
struct Expected {
    remote: Remote,
    asking: OnceLock<Asking>,
}

/// The request to the origin, which goes on even if the clients that wait for it go away, but not
/// longer than the mirror is wanted.
struct Asking {
    /// The outer `None` while there is no answer.
    answer: watch::Receiver<Option<Option<Arc<Advertised>>>>,
    _task: AbortOnDropHandle<()>,
}

impl Asking {
    fn begin(ask: impl Future<Output = Option<Advertised>> + Send + 'static) -> Self {
        let (tell, answer) = watch::channel(None);
        let task = tokio::spawn(async move {
            let _ = tell.send(Some(ask.await.map(Arc::new)));
        });
        Self { answer, _task: AbortOnDropHandle::new(task) }
    }
}

/// The references that clients are sent.
#[derive(Debug)]
pub(crate) struct Advertised {
    pub(crate) references: References,
    /// A hash of git's output about them.
    pub(crate) digest: [u8; 32],
}

impl PendingClones {
    /// Registers a mirror of `remote` as being made, until the entry is closed or dropped.
    pub(crate) fn begin(&self, key: &Key, remote: &Remote) -> Entry<'_> {
        let expected = Arc::new(Expected { remote: remote.clone(), asking: OnceLock::new() });
        self.lock().insert(key.clone(), expected.clone());
        Entry { pending: self, key: key.clone(), expected }
    }

    /// The references that clients are sent for the mirror of `key`. `ask` requests them from its
    /// origin, once for all clients. `None`: it is not being made, or the origin's references are
    /// not known.
    pub(crate) async fn advertised<A>(&self, key: &Key, ask: impl FnOnce(Remote) -> A) -> Option<Arc<Advertised>>
    where
        A: Future<Output = Option<Advertised>> + Send + 'static,
    {
        let expected = self.lock().get(key)?.clone();
        let begin = || Asking::begin(ask(expected.remote.clone()));
        let mut answer = expected.asking.get_or_init(begin).answer.clone();
        let advertised = answer.wait_for(Option::is_some).await.ok()?.clone().flatten();
        // References that clients are sent after the close would not be compared with what was
        // cloned.
        advertised.filter(|_| self.lock().get(key).is_some_and(|open| Arc::ptr_eq(open, &expected)))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Arc<Expected>>> {
        self.0.lock().expect("no panic under this lock")
    }
}

/// A mirror that is being made.
pub(crate) struct Entry<'m> {
    pending: &'m PendingClones,
    key: Key,
    expected: Arc<Expected>,
}

impl Entry<'_> {
    /// Ends the entry. Returns the references that clients were sent, if any.
    pub(crate) fn close(self) -> Option<Arc<Advertised>> {
        self.remove();
        self.expected.asking.get().and_then(|asking| asking.answer.borrow().clone().flatten())
    }

    fn remove(&self) {
        let mut open = self.pending.lock();
        if open.get(&self.key).is_some_and(|open| Arc::ptr_eq(open, &self.expected)) {
            open.remove(&self.key);
        }
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.remove();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt;
    use tokio::sync::Notify;

    use super::*;
    use crate::providers::git::origin::template::Scheme;

    const HEAD: &str = "0123456789012345678901234567890123456789\tHEAD\n";

    fn remote() -> Remote {
        let (url, origin) = ("https://origin/a".to_owned(), "https://origin".to_owned());
        Remote {
            url,
            origin,
            authorization: None,
            scheme: Scheme::Https,
            addresses: Vec::new(),
            proxied: false,
            host_from_key: false,
        }
    }

    #[tokio::test]
    async fn a_client_that_leaves_causes_no_second_request_to_the_origin() {
        let (pending, key) = (PendingClones::default(), Key::new("a").unwrap());
        let entry = pending.begin(&key, &remote());
        let (asked, pack_cache) = (Arc::new(AtomicUsize::new(0)), Arc::new(Notify::new()));
        let advertised = || {
            let (asked, pack_cache) = (asked.clone(), pack_cache.clone());
            pending.advertised(&key, move |_| async move {
                asked.fetch_add(1, Ordering::Relaxed);
                pack_cache.notified().await;
                Some(Advertised { references: References::parse(HEAD)?, digest: [0; 32] })
            })
        };
        assert!(advertised().now_or_never().is_none());
        pack_cache.notify_one();
        assert!(advertised().await.is_some());
        assert_eq!(asked.load(Ordering::Relaxed), 1);
        assert!(entry.close().is_some());
        assert!(advertised().await.is_none(), "clients are sent nothing after the close");
    }
}
