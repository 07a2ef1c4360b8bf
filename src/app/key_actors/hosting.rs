//! The application's switch and counters for the actors of its node.

use std::sync::atomic::Ordering::Relaxed;

use crate::client::Client;

/// # Hosting actors in memory
impl Client {
    /// Takes this node out of hosting, or back. Its actors then move with their state, and it can still call actors. Call this from a
    /// health check, as often as you like.
    ///
    /// The node keeps hosting a type if all other nodes with that type have turned hosting off too.
    pub fn set_hosting(&self, is_hosting: bool) {
        if self.shared().context.services.is_hosting.swap(is_hosting, Relaxed) == is_hosting {
            return;
        }
        tracing::info!(is_hosting, "the application has changed whether this node hosts actors");
    }

    /// Returns how often this node has logged that the state of key actors was lost. The death of another host with actors counts
    /// once for each actor type, because only that node knew which actors it ran. A durable actor counts if its store has gone back.
    #[must_use]
    pub fn actor_state_losses(&self) -> u64 {
        self.shared().context.services.actor_state_losses.load(Relaxed)
    }

    /// Returns how many of this node's actors have dropped their state because they were [idle](crate::KeyActor::IDLE).
    #[must_use]
    pub fn actor_idle_stops(&self) -> u64 {
        self.shared().context.services.actor_idle_stops.load(Relaxed)
    }

    /// Returns how many messages were left in the mailboxes of this node's actors when those moved or became idle.
    #[must_use]
    pub fn actor_messages_dropped(&self) -> u64 {
        self.shared().context.services.actor_messages_dropped.load(Relaxed)
    }
}
