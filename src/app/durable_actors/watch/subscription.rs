//! What the streams of one actor share on a node: one poll at a time, and the latest item.
//!
//! Each poll starts after the last one has ended, so no item is older than the one before.

use std::{
    any::{Any, TypeId},
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    ask::{Confirmation, Route, Saved, Target, Unconfirmed},
    error::WatchError,
};
use crate::{
    app::{
        common::{Retry, isolated},
        durable_actors::record::OldState,
    },
    core::app::watches::{ANSWER_INTERVAL, CHECK_INTERVAL, Question},
};

pub(super) const SILENCE_MAX: Duration = Duration::from_secs(30);
/// A poll that has had no answer for this long after its time is sent again.
const ANSWER_GRACE: Duration = Duration::from_secs(5);
/// A hot actor sends each node at most 100 states a second.
const STATE_SPACING: Duration = Duration::from_millis(10);
/// Beyond this many watched actors on a host, the time bounds stretch in proportion.
const WATCHED_IN_TIME: usize = 10_000;

pub(super) type AnyState = Arc<dyn Any + Send + Sync>;
pub(super) type Item = Result<AnyState, WatchError>;

/// What a subscription needs of the state's type.
#[derive(Clone, Copy)]
pub(super) struct StateCodec {
    pub(super) type_id: TypeId,
    pub(super) decode: fn(Option<OldState>) -> anyhow::Result<AnyState>,
}

/// What a subscription's streams get next.
#[derive(Clone)]
struct Latest {
    item: Item,
    /// Counts the different states, and is `None` for a silence. A stream that has skipped that must not repeat the state before it.
    state_number: Option<u64>,
}

/// One stream's share of a subscription.
pub(super) struct Subscriber {
    subscription: Arc<Subscription>,
    latest: watch::Receiver<Option<Latest>>,
    /// Its number among the streams, until a read has followed its start.
    ticket: Option<u64>,
    /// The [`Latest::state_number`] of its last item, if it has had one.
    shown: Option<Option<u64>>,
}

/// Its poll ends with it.
struct Subscription {
    channels: Arc<Channels>,
    _running: DropGuard,
}

struct Channels {
    target: Target,
    codec: StateCodec,
    latest: watch::Sender<Option<Latest>>,
    /// The number of streams so far.
    tickets: watch::Sender<u64>,
    /// Up to which of those `latest` follows a read that began after them. Only streams without a state wait for this.
    served: watch::Sender<u64>,
    streams: AtomicU32,
}

/// The task that polls.
struct Poller {
    channels: Arc<Channels>,
    version: Option<u64>,
    /// The latest state, as received and as decoded.
    state: Option<(Saved, Item)>,
    state_number: u64,
    confirmed_at: Instant,
    /// The factor of the time bounds.
    stretch: f64,
    is_silent: bool,
    /// Why the latest poll has failed.
    failure: Option<String>,
}

impl Subscriber {
    pub(super) fn join(target: Target, codec: StateCodec) -> Self {
        let subscription = Subscription::find_or_start(target, codec);
        let channels = &subscription.channels;
        channels.streams.fetch_add(1, Relaxed);
        let mut ticket = None;
        channels.tickets.send_modify(|count| {
            *count += 1;
            ticket = Some(*count);
        });
        Self { latest: channels.latest.subscribe(), subscription, ticket, shown: None }
    }

    /// Waits for the next item. Returns `None` once the node has stopped. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Item> {
        let stop = self.subscription.channels.target.client.shared().context.stop.clone();
        stop.run_until_cancelled(self.next_item()).await?
    }

    async fn next_item(&mut self) -> Option<Item> {
        let mut served = self.subscription.channels.served.subscribe();
        loop {
            self.ticket.take_if(|ticket| *ticket <= *served.borrow_and_update());
            let latest = self.latest.borrow_and_update().clone();
            if let Some(Latest { item, state_number }) = latest
                && (self.ticket.is_none() || state_number.is_none())
                && self.shown != Some(state_number)
            {
                self.shown = Some(state_number);
                return Some(item);
            }
            tokio::select! {
                biased;
                changed = self.latest.changed() => changed.ok()?,
                changed = served.changed(), if self.ticket.is_some() => changed.ok()?,
            }
        }
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.subscription.channels.streams.fetch_sub(1, Relaxed);
    }
}

impl Subscription {
    fn find_or_start(target: Target, codec: StateCodec) -> Arc<Self> {
        let shared = target.client.shared().clone();
        let mut all = shared.context.services.subscriptions();
        let id = (target.protocol.name(), target.key.clone(), codec.type_id);
        if let Some(running) = all.get(&id).and_then(Weak::upgrade).and_then(|running| running.downcast().ok()) {
            return running;
        }
        let channels = Arc::new(Channels {
            target,
            codec,
            latest: watch::Sender::new(None),
            tickets: watch::Sender::new(0),
            served: watch::Sender::new(0),
            streams: AtomicU32::new(0),
        });
        let running = CancellationToken::new();
        let subscription = Arc::new(Self { channels: channels.clone(), _running: running.clone().drop_guard() });
        let weak: Weak<Self> = Arc::downgrade(&subscription);
        all.insert(id, weak);
        drop(all);
        shared.context.spawn(async move {
            running.run_until_cancelled(Poller::new(channels).run()).await;
        });
        subscription
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let Channels { target, codec, .. } = &*self.channels;
        let mut all = target.client.shared().context.services.subscriptions();
        let id = (target.protocol.name(), target.key.clone(), codec.type_id);
        // A new stream may have started another one meanwhile.
        if all.get(&id).is_some_and(|listed| listed.strong_count() == 0) {
            all.remove(&id);
        }
    }
}

impl Poller {
    fn new(channels: Arc<Channels>) -> Self {
        Self {
            channels,
            version: None,
            state: None,
            state_number: 0,
            confirmed_at: Instant::now(),
            stretch: 1.0,
            is_silent: false,
            failure: None,
        }
    }

    async fn run(mut self) {
        let channels = self.channels.clone();
        let mut retry = Retry::default();
        loop {
            let tickets = *channels.tickets.borrow();
            let has_new_stream = tickets > *channels.served.borrow();
            // A parked poll would confirm nothing for long, although the last confirmation may be old.
            let is_fresh = has_new_stream || self.is_silent || self.confirmed_at.elapsed() > ANSWER_GRACE;
            let question = Question { version: self.version, is_fresh, streams: channels.streams.load(Relaxed) };
            let limit = (ANSWER_INTERVAL + ANSWER_GRACE).mul_f64(self.stretch);
            match self.unless_silent(channels.poll(question, tickets, limit)).await {
                None => {}
                Some(Ok(confirmation)) => {
                    retry = Retry::default();
                    let route = confirmation.route;
                    let has_state = confirmation.state.is_some();
                    self.confirm(confirmation).await;
                    channels.served.send_if_modified(|served| std::mem::replace(served, tickets) != tickets);
                    channels.pause(route, has_state, tickets).await;
                }
                Some(Err(Unconfirmed::Retry(reason))) => {
                    self.failure = Some(reason);
                    self.unless_silent(retry.pause_long(channels.target.client.shared())).await;
                }
                Some(Err(Unconfirmed::Full(reason))) => {
                    self.report_silence(reason);
                    sleep(CHECK_INTERVAL).await;
                }
            }
        }
    }

    /// Runs `work`, and tells the streams meanwhile if the state has been unconfirmed for too long.
    async fn unless_silent<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        let limit = SILENCE_MAX.mul_f64(self.stretch);
        tokio::select! {
            biased;
            () = sleep_until(self.confirmed_at + limit), if !self.is_silent => {}
            output = &mut work => return output,
        }
        let cause = self.failure.as_deref().unwrap_or("the host has not answered");
        self.report_silence(format!("no confirmation for {} s; {cause}", limit.as_secs()));
        work.await
    }

    fn report_silence(&mut self, mut reason: String) {
        if !std::mem::replace(&mut self.is_silent, true) {
            let Target { protocol, key, .. } = &self.channels.target;
            protocol.name_actor(key, &mut reason);
            let item = Err(WatchError::Unconfirmed(reason));
            self.channels.latest.send_replace(Some(Latest { item, state_number: None }));
        }
    }

    async fn confirm(&mut self, confirmation: Confirmation) {
        let Confirmation { version, state, watched, .. } = confirmation;
        self.version = Some(version);
        self.confirmed_at = Instant::now();
        self.stretch = watched.max(WATCHED_IN_TIME) as f64 / WATCHED_IN_TIME as f64;
        self.failure = None;
        let mut is_news = std::mem::take(&mut self.is_silent);
        if let Some(saved) = state
            && self.adopt(saved).await
        {
            self.state_number += 1;
            is_news = true;
        }
        if let Some((_, item)) = self.state.as_ref().filter(|_| is_news) {
            self.channels
                .latest
                .send_replace(Some(Latest { item: item.clone(), state_number: Some(self.state_number) }));
        }
    }

    /// Decodes a state. Returns false if it is the last one again, as after a save of nothing but messages.
    async fn adopt(&mut self, saved: Saved) -> bool {
        if self.state.as_ref().is_some_and(|(last, _)| *last == saved) {
            return false;
        }
        let Channels { target, codec, .. } = &*self.channels;
        let decoded = isolated(async { Ok((codec.decode)(saved.parse()?)?) }).await;
        let item = decoded.map_err(|mut reason| {
            target.protocol.name_actor(&target.key, &mut reason);
            WatchError::Undecodable(reason)
        });
        self.state = Some((saved, item));
        true
    }
}

impl Channels {
    /// Polls the actor's host. Returns `None` if the actor has another host by now, or if a parked poll has made way for a new stream.
    async fn poll(
        &self,
        question: Question,
        tickets: u64,
        limit: Duration,
    ) -> Option<Result<Confirmation, Unconfirmed>> {
        let target = &self.target;
        let Some(host) = target.host() else {
            return Some(Err(Unconfirmed::Retry("no node hosts the type".to_owned())));
        };
        tokio::select! {
            biased;
            result = target.ask(&host, question, limit) => Some(result),
            _ = target.client.shared().lookup.view.wait_for(|_| target.host().as_ref() != Some(&host)) => None,
            () = self.until_new_stream(tickets), if !question.is_fresh => None,
        }
    }

    /// Waits for the time of the next poll.
    async fn pause(&self, route: Route, has_state: bool, tickets: u64) {
        if has_state {
            sleep(STATE_SPACING).await;
        }
        if route == Route::Repeated {
            let host = self.target.host();
            tokio::select! {
                biased;
                () = sleep(CHECK_INTERVAL) => {}
                () = self.until_new_stream(tickets) => {}
                _ = self.target.client.shared().lookup.view.wait_for(|_| self.target.host() != host) => {}
            }
        }
    }

    async fn until_new_stream(&self, tickets: u64) {
        let _ = self.tickets.subscribe().wait_for(|count| *count > tickets).await;
    }
}
