//! Measures the free space on the disk, and looks for keys to give up when it is full.
//!
//! ```text
//!  look --Looked--> search --Found--> the owners vouch, or the origin confirms --Vouched--> the actor drops the copy
//! ```
//!
//! At most one look and one search run at a time.

use std::{collections::BTreeSet, time::Duration};

use ractor::ActorRef;
use tracing::debug;

use super::{Parts, candidates, eviction, message::Message, vouching};
use crate::{
    core::balancer::{DiskPressure, DiskWatermarks, EvictionBackoff, EvictionReason},
    key::Key,
    operations::disk_watch::look,
    util::expiry_map::ExpiryMap,
};

/// How often the node measures the free space on its disk.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Relief {
    looking: bool,
    next_look: Duration,
    /// The free space at the last check.
    room: Option<DiskWatermarks>,
    pace: EvictionBackoff,
    /// Whether a task is looking for keys to give up, or asking their origins about them.
    finding: bool,
    /// The key after which the next search begins.
    after: Option<Key>,
    /// When this node last gave up a copy because only the origin has to have the key.
    evicted: Option<Duration>,
}

impl Relief {
    /// Measures the free space if that is due. [`Message::Looked`] follows.
    pub(super) fn look(&mut self, parts: &Parts, actor: &ActorRef<Message>) {
        if self.looking || parts.context.uptime() < self.next_look {
            return;
        }
        self.looking = true;
        let (context, parts, actor) = (&parts.context, parts.clone(), actor.clone());
        context.spawn(async move {
            look(&parts.context, &parts.disk, &parts.membership, false).await;
            let is_full = parts.disk.watermarks().pressure() == DiskPressure::Full;
            let held = if is_full { candidates::held(&parts).await } else { 0 };
            let _ = actor.send_message(Message::Looked { held });
        });
    }

    /// Ends a look. Returns whether the disk has space again for keys that were not copied.
    pub(super) fn looked(&mut self, parts: &Parts) -> bool {
        let room = parts.disk.watermarks();
        (self.looking, self.next_look) = (false, parts.context.uptime() + LOOK_INTERVAL);
        let before = self.room.replace(room).unwrap_or_else(|| DiskWatermarks::new(&parts.context.config));
        room.is_relieved_since(&before)
    }

    /// Looks among the `held` keys for some to give up, if that is due; not for `vouched` ones. [`Message::Found`] follows.
    pub(super) fn search(&mut self, parts: &Parts, actor: &ActorRef<Message>, held: usize, vouched: &ExpiryMap) {
        if self.finding {
            return;
        }
        let now = parts.context.uptime();
        // The other copies that it gives up are first made elsewhere, which takes time.
        let urgent = self.is_evicting(now) && eviction::is_due(parts);
        let Some(count) = self.pace.begin(now, &parts.disk.watermarks(), held, urgent) else { return };
        debug!(count, held, "looking for keys to give up");
        self.finding = true;
        let (after, vouched): (_, BTreeSet<Key>) = (self.after.take(), vouched.keys().cloned().collect());
        let (context, parts, actor) = (&parts.context, parts.clone(), actor.clone());
        context.spawn(async move {
            let found = candidates::find(&parts, after, count, &vouched).await;
            let _ = actor.send_message(Message::Found(found));
        });
    }

    /// Asks the origins whether they still have the only copies that a search has found; the next one begins after `next`. A key
    /// that its origin confirms is dropped at once. [`Message::OriginsAsked`] follows.
    pub(super) fn ask_origins(&mut self, parts: &Parts, actor: &ActorRef<Message>, keys: Vec<Key>, next: Option<Key>) {
        self.after = next;
        let (context, parts, actor) = (&parts.context, parts.clone(), actor.clone());
        context.spawn(async move {
            eviction::confirm(&parts, keys, |key| {
                let keys = vec![(key, EvictionReason::LastCopy)];
                let _ = actor.send_message(Message::Vouched { keys, until: vouching::relied_on_until(&parts) });
            })
            .await;
            let _ = actor.send_message(Message::OriginsAsked);
        });
    }

    /// Ends a search.
    pub(super) fn origins_asked(&mut self) {
        self.finding = false;
    }

    /// Notes that this node gives up the only copy of a key.
    pub(super) fn evicts(&mut self, now: Duration) {
        self.evicted = Some(now);
    }

    /// Whether the free space should be left for new keys. If this node has lately given up only copies, replicas of keys that
    /// are not pinned would take their space.
    pub(super) fn is_short_for_new_keys(&self, parts: &Parts) -> bool {
        self.is_evicting(parts.context.uptime()) && parts.disk.watermarks().pressure() != DiskPressure::Low
    }

    /// Whether the time in which space is left for new keys has ended since the last call.
    pub(super) fn take_aftermath_end(&mut self, now: Duration) -> bool {
        !self.is_evicting(now) && self.evicted.take().is_some()
    }

    fn is_evicting(&self, now: Duration) -> bool {
        self.evicted.is_some_and(|evicted| now < evicted + eviction::AFTERMATH)
    }
}
