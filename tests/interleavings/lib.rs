//! Tests the parts of a node that many threads use without a lock, or with several short ones, on a scheduler that
//! switches threads where it may do harm.
//!
//! These are the node's own source files. They import atomics from `std`, snapshots from `arc_swap` and maps from `papaya`;
//! here all three names mean this crate, whose `model` offers the same operations with a possible switch before and after
//! each. Every function below is one small race, with what has to hold in each of its interleavings; `tests.rs` runs it
//! thousands of times.

#![allow(dead_code, unreachable_pub, reason = "the node uses more of its files than these races")]

extern crate self as arc_swap;
extern crate self as papaya;
extern crate self as std;
extern crate std as real_std;

mod model;

#[path = "../../src/core/router/budget.rs"]
mod budget;
#[path = "../../src/provider/content.rs"]
mod content;
#[path = "../../src/core/registry/index.rs"]
mod index;
#[path = "../../src/core/registry/hash.rs"]
mod key_hasher;
#[path = "../../src/core/balancer/last_access.rs"]
mod last_access;
#[path = "../../src/core/registry/links.rs"]
mod links;
#[path = "../../src/app/key_actors/mailbox.rs"]
mod mailbox;
#[path = "../../src/util/published.rs"]
mod published;
#[path = "../../src/core/app/turns.rs"]
mod turns;

/// What the files above import from the rest of the node.
mod key {
    pub use datad_gossip::key::{Key, NodeName};
}
/// `std::hash` and the node's own hasher.
pub mod hash {
    pub use crate::key_hasher::KeyHasher;
    pub use real_std::hash::*;
}
mod core {
    pub mod app {
        pub(crate) use crate::turns;
    }
    pub mod registry {
        pub use crate::key_hasher::KeyHasher;
    }
}
mod provider {
    pub(crate) use crate::content;
}
mod claim {
    /// An index does not care what the states mean.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum HolderState {
        Fetching,
        Ready,
        Presumed,
        Failed,
        Stale,
    }

    impl HolderState {
        pub const ALL: [Self; 5] = [Self::Fetching, Self::Ready, Self::Presumed, Self::Failed, Self::Stale];

        pub fn has_it(self) -> bool {
            !matches!(self, Self::Fetching | Self::Failed)
        }
    }
}

use real_std::{
    sync::Arc,
    time::{Duration, Instant},
};

pub use model::*;

use self::{
    budget::RetryBudget,
    claim::HolderState,
    hash::KeyHasher,
    index::{Index, IndexWriter},
    key::{Key, NodeName},
    last_access::LastAccess,
    mailbox::{Mailbox, Need, Shift},
    published::Published,
};

fn key(text: &str) -> Key {
    Key::new(text).expect("a key")
}

fn node(text: &str) -> NodeName {
    NodeName::new(text).expect("a name")
}

fn holders(index: &Index) -> Vec<(String, HolderState)> {
    index.lookup(&key("k"), |holders| holders.map(|(node, state)| (node.to_string(), state)).collect())
}

/// While other nodes come and go, a reader sees each holder that stays, and none in a state that it never had.
pub fn a_reader_sees_every_holder_that_stays() {
    let mut writer = IndexWriter::new(KeyHasher::default());
    writer.set(&key("k"), &node("stays"), Some(HolderState::Ready));
    let index = writer.index();
    let reader = thread::spawn(move || {
        for _ in 0..2 {
            let seen = holders(&index);
            assert_eq!(seen.first(), Some(&("stays".to_owned(), HolderState::Ready)));
            let others = seen.iter().skip(1).map(|(name, state)| (name.as_str(), *state));
            let possible =
                [("comes", HolderState::Fetching), ("comes", HolderState::Ready), ("last", HolderState::Ready)];
            others.for_each(|other| assert!(possible.contains(&other), "{other:?}"));
        }
    });
    writer.set(&key("k"), &node("comes"), Some(HolderState::Fetching));
    writer.set(&key("k"), &node("comes"), Some(HolderState::Ready));
    writer.set(&key("k"), &node("comes"), None);
    writer.set(&key("k"), &node("last"), Some(HolderState::Ready));
    reader.join().expect("the reader ends");
    let expected = ["stays", "last"].map(|name| (name.to_owned(), HolderState::Ready));
    assert_eq!(holders(&writer.index()), expected);
}

/// A reader that has begun before another writer takes over still finds the names of what it read.
pub fn a_new_writer_leaves_readers_their_names() {
    let mut writer = IndexWriter::new(KeyHasher::default());
    writer.set(&key("k"), &node("old"), Some(HolderState::Ready));
    let index = writer.index();
    drop(writer);
    let reader = thread::spawn({
        let index = index.clone();
        move || holders(&index)
    });
    let mut writer = IndexWriter::take_over(&index);
    writer.set(&key("k"), &node("new"), Some(HolderState::Presumed));
    let seen = reader.join().expect("the reader ends");
    let possible =
        [vec![("old".to_owned(), HolderState::Ready)], vec![], vec![("new".to_owned(), HolderState::Presumed)]];
    assert!(possible.contains(&seen), "{seen:?}");
}

/// Who waits for a value wakes when it is published, also if that happens while it looks; otherwise it waits for ever,
/// which the scheduler reports.
pub fn a_waiting_task_misses_no_publication() {
    let published = Arc::new(Published::new(0));
    let waiting = thread::spawn({
        let published = published.clone();
        move || shuttle::future::block_on(published.wait_for(|value| *value == 2))
    });
    published.publish(Arc::new(1));
    published.publish(Arc::new(2));
    assert_eq!(*waiting.join().expect("it ends"), 2);
}

/// Of uses of a new key at the same time, each counts, and the latest is its last.
pub fn every_use_of_a_key_counts() {
    let uses = Arc::new(LastAccess::new(KeyHasher::default()));
    let touch = |second| {
        let uses = uses.clone();
        thread::spawn(move || uses.touch(&key("k"), Duration::from_secs(second)))
    };
    let threads = [touch(9), touch(9), touch(7)];
    assert!(threads.into_iter().all(|thread| thread.join().is_ok_and(|uses| uses > 0)));
    assert_eq!(uses.last(&key("k")), Some(9));
    // Which of them came first decides whether the one of second 7 counts for second 9.
    let uses = uses.touch(&key("k"), Duration::from_secs(9));
    assert!((3..=4).contains(&uses), "{uses}");
}

/// Dropping one key loses no concurrent use of another.
pub fn pruning_keeps_concurrent_uses() {
    let uses = Arc::new(LastAccess::new(KeyHasher::default()));
    uses.touch(&key("a"), Duration::from_secs(1));
    let shared = uses.clone();
    let touching = thread::spawn(move || shared.touch(&key("b"), Duration::from_secs(2)));
    uses.retain(|other| *other != key("a"));
    assert_eq!(touching.join().expect("it ends"), 1);
    assert_eq!(["a", "b"].map(|text| uses.last(&key(text))), [None, Some(2)]);
}

/// Two requests do not pay with the same coin.
pub fn a_coin_is_spent_once() {
    let budget = Arc::new(RetryBudget::default());
    while budget.withdraw(Duration::ZERO) {}
    budget.give_back();
    let withdraw = || {
        let budget = budget.clone();
        thread::spawn(move || budget.withdraw(Duration::ZERO))
    };
    let threads = [withdraw(), withdraw()];
    let granted = threads.into_iter().filter_map(|thread| thread.join().ok()).filter(|granted| *granted).count();
    assert_eq!(granted, 1);
}

/// An actor's mailbox, and what has become of its calls.
struct Actor {
    mailbox: Mailbox<u8>,
    /// Each call that a worker has taken, with the number of its instance.
    handled: sync::Mutex<Vec<(u8, u8)>>,
    now: Instant,
}

impl Actor {
    fn closed() -> Arc<Self> {
        let now = tokio::time::Instant::now().into_std();
        Arc::new(Self { mailbox: Mailbox::new(now), handled: sync::Mutex::default(), now })
    }

    fn running() -> Arc<Self> {
        let actor = Self::closed();
        assert!(actor.mailbox.open(actor.now).is_none());
        actor
    }

    /// Enqueues a call on a new thread, which becomes the worker if the mailbox needs one.
    fn call(self: &Arc<Self>, call: u8) -> thread::JoinHandle<()> {
        let actor = self.clone();
        thread::spawn(move || {
            if let (_, Need::Worker(shift)) = actor.mailbox.push(actor.now, call) {
                actor.work(1, &shift);
            }
        })
    }

    fn work(&self, instance: u8, shift: &Shift) {
        while let Some(call) = self.mailbox.pop(self.now, shift) {
            self.handled.lock().expect("no panic").push((call, instance));
            if !self.mailbox.continues(self.now, shift) {
                return;
            }
        }
    }

    fn handled(&self) -> Vec<(u8, u8)> {
        let mut handled = self.handled.lock().expect("no panic").clone();
        handled.sort_unstable();
        handled
    }
}

fn join_all(threads: impl IntoIterator<Item = thread::JoinHandle<()>>) {
    for thread in threads {
        thread.join().expect("it ends");
    }
}

/// A call that arrives while the instance starts, or while its worker ends, is handled once.
pub fn no_call_stays_in_an_open_mailbox() {
    let actor = Actor::closed();
    let callers = [1, 2, 3].map(|call| actor.call(call));
    if let Some(shift) = actor.mailbox.open(actor.now) {
        actor.work(1, &shift);
    }
    join_all(callers);
    assert_eq!(actor.handled(), [(1, 1), (2, 1), (3, 1)]);
    assert!(actor.mailbox.idle_for(actor.now).is_some());
}

/// A call is either handled or given up, and the next one is handled in both cases.
pub fn a_call_that_is_given_up_is_not_handled() {
    let actor = Actor::running();
    let (ticket, Need::Worker(shift)) = actor.mailbox.push(actor.now, 1) else { panic!("it has no worker yet") };
    let worker = actor.clone();
    let threads = [thread::spawn(move || worker.work(1, &shift)), actor.call(2)];
    let is_given_up = actor.mailbox.give_up(actor.now, ticket).is_some();
    join_all(threads);
    assert_eq!(actor.handled(), if is_given_up { vec![(2, 1)] } else { vec![(1, 1), (2, 1)] });
}

/// The worker of an instance that has ended takes no call from its successor.
pub fn calls_after_a_restart_reach_the_new_instance() {
    let actor = Actor::running();
    let (_, Need::Worker(shift)) = actor.mailbox.push(actor.now, 1) else { panic!("it has no worker yet") };
    let worker = actor.clone();
    let first = thread::spawn(move || worker.work(1, &shift));
    actor.mailbox.close();
    let _ = actor.mailbox.push(actor.now, 2);
    actor.work(2, &actor.mailbox.open(actor.now).expect("a call waits"));
    join_all([first]);
    let handled = actor.handled();
    assert!(handled == [(1, 1), (2, 2)] || handled == [(1, 2), (2, 2)], "{handled:?}");
}

/// A call that races with the idle timeout is handled, or waits for the next instance.
pub fn an_idle_stop_loses_no_call() {
    let actor = Actor::running();
    let caller = actor.call(1);
    let is_closed = actor.mailbox.close_if_idle(actor.now, Duration::ZERO);
    join_all([caller]);
    let waiting = actor.mailbox.take_all();
    assert_eq!(actor.handled().len() + waiting.len(), 1);
    assert!(is_closed || waiting.is_empty());
}
