//! Notifies watchers of changes to a key's holders or replica count.
//!
//! Changes to one key are coalesced, and the watcher looks up the current state. A slow watcher therefore never misses
//! the latest state, and costs a few bytes per changed key.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard},
};

use tokio::sync::Notify;

use crate::{core::registry::Changes, key::Key, provider::content};

/// Concurrent watchers. Each change is matched against all of them.
const WATCHES_MAX: usize = 1_024;
/// The largest backlog of one watcher, in keys.
const BEHIND_MAX: usize = 65_536;

/// All readers of one node.
#[derive(Debug, Default)]
pub(crate) struct Watches(Mutex<Vec<Arc<Reader>>>);

#[derive(Debug)]
struct Reader {
    about: About,
    unread: Mutex<Unread>,
    news: Notify,
}

/// The keys that a reader watches.
#[derive(Debug, Clone)]
pub(crate) enum About {
    Key(Key),
    Prefix(String),
    /// The links to shared content.
    Links,
}

impl About {
    fn includes(&self, key: &Key) -> bool {
        match self {
            Self::Key(only) => key == only,
            Self::Links => content::parse_link(key).is_some(),
            Self::Prefix(prefix) => key.as_str().starts_with(prefix),
        }
    }
}

#[derive(Debug, Default)]
struct Unread {
    keys: BTreeSet<Key>,
    is_lost: bool,
}

/// A notification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum News {
    /// This key has changed.
    Key(Key),
    /// Any key may have changed.
    Lost,
}

/// A watcher's handle. Dropping it ends the watch.
#[derive(Debug)]
pub(crate) struct Watch {
    reader: Arc<Reader>,
    all: Arc<Watches>,
}

impl Watches {
    /// Begins to watch. What has changed before has to be looked up afterwards. `None` if there are too many readers.
    pub(crate) fn join(self: &Arc<Self>, about: About) -> Option<Watch> {
        let reader = Arc::new(Reader { about, unread: Mutex::default(), news: Notify::new() });
        let mut readers = self.readers();
        if readers.len() >= WATCHES_MAX {
            return None;
        }
        readers.push(reader.clone());
        Some(Watch { reader, all: self.clone() })
    }

    fn readers(&self) -> MutexGuard<'_, Vec<Arc<Reader>>> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl Changes for Watches {
    fn changed(&self, key: &Key) {
        for reader in self.readers().iter().filter(|reader| reader.about.includes(key)) {
            reader.tell(Some(key));
        }
    }

    fn all_changed(&self) {
        for reader in self.readers().iter() {
            reader.tell(None);
        }
    }
}

impl Reader {
    fn unread(&self) -> MutexGuard<'_, Unread> {
        self.unread.lock().expect("no panic under this lock")
    }

    fn tell(&self, key: Option<&Key>) {
        let mut unread = self.unread();
        match key {
            _ if unread.is_lost => {}
            Some(key) if unread.keys.len() < BEHIND_MAX => drop(unread.keys.insert(key.clone())),
            _ => *unread = Unread { keys: BTreeSet::new(), is_lost: true },
        }
        drop(unread);
        self.news.notify_one();
    }
}

impl Watch {
    /// Waits for the next change. Cancel safe.
    pub(crate) async fn next(&self) -> News {
        loop {
            if let Some(news) = self.take() {
                return news;
            }
            self.reader.news.notified().await;
        }
    }

    fn take(&self) -> Option<News> {
        let mut unread = self.reader.unread();
        if std::mem::take(&mut unread.is_lost) { Some(News::Lost) } else { unread.keys.pop_first().map(News::Key) }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.all.readers().retain(|reader| !Arc::ptr_eq(reader, &self.reader));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn key(text: impl ToString) -> Key {
        Key::new(text.to_string()).unwrap()
    }

    #[test]
    fn a_reader_is_told_of_its_keys_once_each() {
        let watches = Arc::new(Watches::default());
        let one = watches.join(About::Key(key("a"))).unwrap();
        let some = watches.join(About::Prefix("a".to_owned())).unwrap();
        for name in ["a/b", "a", "b", "a"] {
            watches.changed(&key(name));
        }
        assert_eq!((one.take(), one.take()), (Some(News::Key(key("a"))), None));
        assert_eq!(
            [some.take(), some.take(), some.take()],
            [Some(News::Key(key("a"))), Some(News::Key(key("a/b"))), None]
        );
        assert!(one.next().now_or_never().is_none());
    }

    #[test]
    fn a_reader_that_is_too_far_behind_is_told_so_and_goes_on() {
        let watches = Arc::new(Watches::default());
        let watch = watches.join(About::Prefix(String::new())).unwrap();
        for number in 0..=BEHIND_MAX + 1 {
            watches.changed(&key(number));
        }
        assert_eq!((watch.take(), watch.take()), (Some(News::Lost), None));
        watches.changed(&key("a"));
        assert_eq!(watch.take(), Some(News::Key(key("a"))));
    }

    #[test]
    fn places_of_readers_that_are_gone_are_free() {
        let watches = Arc::new(Watches::default());
        let join = |_| watches.join(About::Key(key("a")));
        let all: Vec<_> = (0..WATCHES_MAX).map(join).collect();
        assert!(all.iter().all(Option::is_some) && join(0).is_none());
        drop(all);
        assert!(join(0).is_some());
    }
}
