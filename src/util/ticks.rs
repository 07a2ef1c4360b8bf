//! Periodic messages to an actor.

use std::time::Duration;

use ractor::{ActorRef, Message};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

/// Sends `tick` once in each `period`, until the actor has stopped. Unlike ractor's `send_interval`, it skips the ticks that a pause of
/// the process or a jump of the clock has missed.
pub(crate) fn send_every<M: Message>(actor: &ActorRef<M>, period: Duration, tick: fn() -> M) {
    let actor = actor.clone();
    tokio::spawn(async move {
        let mut ticks = interval_at(Instant::now() + period, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;
            if actor.send_message(tick()).is_err() {
                return;
            }
        }
    });
}
