//! The part of the conformance suite for a store's messages, timers and outcomes.

use bytes::Bytes;
use futures::future::{join_all, try_join_all};

use crate::{
    app::durable_actors::{
        Attempt, Change, Committed, DueQueue, MessageId, MessageStore, MessageSupport, NewMessage, NewOutcome, QueueId,
        SaveError, StateChange, StateId, Store, StoredMessage,
    },
    provider::BoxError,
    world::{Machine, World},
};

const ACTOR: &str = "store-suite";
const HOUR_MS: u64 = 3_600_000;
const ODD_TEXT: &str = "'; --\\\"{},🦀";

type Checked = Result<(), BoxError>;

struct Suite<'a> {
    states: &'a dyn Store,
    store: &'a dyn MessageStore,
    /// The start of this run's ids.
    prefix: String,
}

/// Checks the extension of a store, if it has one with tables.
pub(super) async fn check(states: &dyn Store) -> Checked {
    let Some(store) = states.messages() else { return Ok(()) };
    if store.prepare().await? != MessageSupport::Available {
        return Ok(());
    }
    let suite = Suite { states, store, prefix: format!("{:016x}{ODD_TEXT}", Machine::default().seed()) };
    suite.queues().await?;
    suite.conflicts().await?;
    suite.timers().await?;
    if store.has_dates() {
        suite.dates().await?;
    }
    suite.outcomes().await?;
    suite.backlog().await?;
    if store.now_ms().await?.is_some() {
        suite.attempts().await?;
    }
    for _ in 0..10 {
        suite.race().await?;
    }
    suite.ids().await
}

impl Suite<'_> {
    async fn queues(&self) -> Checked {
        let sender = self.id("sender");
        let receiver = self.id("receiver");
        let queue = receiver.queue(format!("a/{ODD_TEXT}"));
        let sent: Vec<_> = (0..12).map(|_| message(&queue, None)).collect();
        let ids: Vec<_> = sent.iter().map(|message| message.id).collect();
        self.save(&sender, &sending(&sent[..10])).await?;
        let lengths = self.save(&sender, &sending(&sent[10..])).await?.lengths;
        require(lengths == [11, 12], "a save must report the lengths of its queues")?;
        require(self.head(&queue).await? == ids, "a queue must keep its order")?;
        require(self.pending().await? == ids, "the pages of `pending` must have each row once, in order")?;
        let head = self.store.head(&queue, 1).await?;
        require(head.length == 12 && head.messages.len() == 1, "`head` must have the length, and obey its limit")?;
        require(head.messages[0].body == sent[0].body, "a message must keep its body")?;
        require(self.due().await? == [queue.clone()], "`due` must list a queue once")?;

        self.save(&receiver, &consuming(&ids[..2])).await?;
        self.store.postpone(ids[2], HOUR_MS, ODD_TEXT).await?;
        require(self.head(&queue).await?.is_empty(), "a postponed message must hold up its queue")?;
        require(self.due().await?.is_empty(), "a queue behind a postponed message must not be overdue")?;
        require(self.store.head(&queue, 0).await?.length == 10, "a queue that is not due must have its length")?;
        self.store.postpone(ids[2], 0, ODD_TEXT).await?;
        let retried = self.store.head(&queue, 1).await?.messages.pop().ok_or("a postponed message must become due")?;
        require(retried.failures == 2 && retried.error.as_deref() == Some(ODD_TEXT), "failures must be recorded")?;

        require(!self.store.discard(&sender, ids[2]).await?, "`discard` must compare the receiver")?;
        require(self.store.discard(&receiver, ids[2]).await?, "`discard` must find a pending message")?;
        require(self.head(&queue).await? == ids[3..], "only consumed and discarded messages must be gone")?;
        self.save(&receiver, &consuming(&ids[3..])).await?;
        require(self.store.head(&queue, 1).await?.length == 0, "an empty queue must have no length")
    }

    async fn conflicts(&self) -> Checked {
        let id = self.id("conflicts");
        let queue = id.queue("a/1".to_owned());
        let waiting = message(&queue, None);
        let mut first = setting(&id, "t", HOUR_MS);
        first.state = StateChange::Save("first".into());
        first.sent.push(waiting.clone());
        let version = self.save(&id, &first).await?.version;
        let before = (self.states.load(&id).await?, self.pending().await?);
        for (expected, consumed) in
            [(0, vec![waiting.id]), (version + 9, vec![waiting.id]), (version, vec![waiting.id, new_id()])]
        {
            let mut change = recording("key", HOUR_MS);
            change.state = StateChange::Delete;
            change.cancel_all_timers();
            change.append(consuming(&consumed));
            change.append(setting(&id, "t", 0));
            change.sent.push(message(&queue, None));
            let result = self.store.commit(&id, expected, &change).await;
            require(matches!(result, Err(SaveError::Conflict)), "another version or a missing message must conflict")?;
            let after = (self.states.load(&id).await?, self.pending().await?);
            require(
                after == before && self.store.outcome(&id, "key").await?.is_none(),
                "a conflict must change nothing",
            )?;
        }
        let kept = self.save(&id, &consuming(&before.1)).await?.version;
        let stored = self.states.load(&id).await?;
        require(kept != version && stored.version == kept, "a save without a new state must advance the version")?;
        require(stored.state == before.0.state, "a save without a new state must keep the old one")
    }

    async fn timers(&self) -> Checked {
        let id = self.id("timers");
        let other = self.id("timers-2");
        let long = ODD_TEXT.repeat(36);
        for (actor, name, delay_ms) in
            [(&id, "a", 0), (&id, "A", 0), (&id, &long, 0), (&id, "b", HOUR_MS), (&other, "a", 0)]
        {
            self.save(actor, &setting(actor, name, delay_ms)).await?;
        }
        require(self.due().await?.len() == 4, "the pages of `due` must have exactly the due timers")?;
        let fired = self.head(&id.queue("timer:a".to_owned())).await?;
        let mut again = consuming(&fired);
        again.append(setting(&id, "a", HOUR_MS));
        again.timers.insert("timer:A".to_owned(), None);
        self.save(&id, &again).await?;
        require(
            self.due().await?.len() == 2 && self.pending().await?.len() == 4,
            "timers must be replaced and cancelled",
        )?;

        self.save(&other, &sending(&[message(&id.queue("timers/1".to_owned()), None)])).await?;
        let last = Change { cancels_all_timers: true, ..setting(&id, "b", 0) };
        self.save(&id, &last).await?;
        let left = self.due().await?;
        require(
            left.len() == 3 && self.pending().await?.len() == 3,
            "only the actor's earlier timers must be cancelled",
        )?;
        for queue in left {
            let consumed = self.head(&queue).await?;
            self.save(&StateId { actor: ACTOR, id: queue.id }, &consuming(&consumed)).await?;
        }
        Ok(())
    }

    async fn dates(&self) -> Checked {
        const YEAR_9000_MS: u64 = 221_845_392_000_000;
        let id = self.id("dates");
        let queue = id.queue("timer:t".to_owned());
        for (at_ms, is_due) in [(YEAR_9000_MS, false), (1, true)] {
            let mut change = Change::default();
            change.replace_timer(queue.name.clone(), Some(NewMessage { at_ms: Some(at_ms), ..message(&queue, None) }));
            self.save(&id, &change).await?;
            let rows = self.store.pending(&queue, 0, 1).await?;
            require(rows.first().is_some_and(|(_, row)| row.due_ms == at_ms), "a timer must keep its time")?;
            require(self.head(&queue).await?.len() == usize::from(is_due), "a timer must be due from its time on")?;
        }
        self.save(&id, &consuming(&self.head(&queue).await?)).await.map(drop)
    }

    async fn backlog(&self) -> Checked {
        let id = self.id("backlog");
        let other = self.id("backlog-2");
        let queues = [id.queue("a/1".to_owned()), id.queue("z/1".to_owned()), other.queue("a/1".to_owned())];
        let mut change = setting(&id, "t", HOUR_MS);
        change.sent = queues.iter().flat_map(|queue| [message(queue, None), message(queue, None)]).collect();
        self.save(&id, &change).await?;
        let behind = DueQueue { due_ms: 0, queue: id.queue("~".to_owned()), overdue_ms: None };
        let next = self.store.due(ACTOR, Some(&behind), 1).await?.pop();
        require(
            next.is_some_and(|next| next.queue == queues[2]),
            "`due` must continue after an entry that does not exist",
        )?;
        let types = self.store.overdue_types().await?;
        let listed = types.iter().filter(|(actor, _)| actor == ACTOR).count();
        require(listed == 1, "`overdue_types` must list a type with a due row once")?;
        let counts = [self.store.discard_many(&id, 3).await?, self.store.discard_many(&id, 3).await?];
        require(counts == [3, 2], "`discard_many` must delete the receiver's rows, up to its limit")?;
        require(self.store.discard_many(&other, 3).await? == 2, "`discard_many` must compare the receiver")
    }

    async fn attempts(&self) -> Checked {
        let id = self.id("attempts");
        let queues = Vec::from_iter((0..5).map(|number| id.queue(format!("a/{number}"))));
        let sent = Vec::from_iter(queues.iter().map(|queue| message(queue, None)));
        self.save(&id, &sending(&sent)).await?;
        self.store.postpone(sent[0].id, 0, ODD_TEXT).await?;
        let before = self.rows(&id).await?;
        let now_ms = self.store.now_ms().await?.unwrap_or_default();
        require(now_ms.abs_diff(before[0].created_ms) < HOUR_MS, "`now_ms` must be by the clock of the rows")?;
        let attempts = Vec::from_iter(
            (1..)
                .zip(&before)
                .map(|(number, row)| Attempt { delay_ms: number * HOUR_MS, ..Attempt::new(row, ODD_TEXT, 0.0) }),
        );
        for _ in 0..2 {
            try_join_all(attempts.iter().map(|attempt| self.store.record_attempt(attempt))).await?;
        }
        let is_recorded = |(row, attempt): (&StoredMessage, &Attempt)| {
            row.failures == attempt.failures + 1 && row.error.as_ref() == Some(&attempt.note)
        };
        require(self.rows(&id).await?.iter().zip(&attempts).all(is_recorded), "an attempt must count as one failure")?;
        let unended = self.store.unended_attempts(ACTOR, 2 * HOUR_MS, 1_000).await?;
        let own = unended.iter().filter(|(queue, _)| queue.id == id.id).map(|(_, row)| row.id);
        require(
            own.eq([sent[1].id, sent[0].id]),
            "`unended_attempts` must list those within its time, the latest first",
        )?;

        self.store.postpone(sent[4].id, HOUR_MS, "another host has failed").await?;
        try_join_all(attempts.iter().map(|attempt| self.store.take_back_attempt(attempt))).await?;
        let after = self.rows(&id).await?;
        require(after[..4] == before[..4], "an attempt that is taken back must leave no trace")?;
        require(after[4].failures == 2, "a row that has changed since an attempt must stay as it is")?;
        self.store.discard_many(&id, sent.len()).await?;
        self.store.take_back_attempt(&attempts[0]).await
    }

    async fn outcomes(&self) -> Checked {
        let id = self.id("outcomes");
        for key in [ODD_TEXT, "expired"] {
            self.save(&id, &recording(key, 0)).await?;
            require(self.store.outcome(&id, key).await?.is_none(), "an expired outcome must not be found")?;
        }
        self.save(&id, &recording(ODD_TEXT, HOUR_MS)).await?;
        self.save(&id, &Change::of_state(StateChange::Delete)).await?;
        require(self.store.expire_outcomes(ACTOR, 1_000).await? > 0, "expired outcomes must be deleted")?;
        require(self.store.outcome(&id, ODD_TEXT).await? == Some(body()), "an outcome must stay until it expires")?;
        require(self.store.outcome(&self.id("other"), ODD_TEXT).await?.is_none(), "each actor must have its own keys")
    }

    /// Rivals consume one message and send another, while it is postponed and discarded.
    async fn race(&self) -> Checked {
        let id = self.id("race");
        let queue = id.queue("a/1".to_owned());
        let contested = message(&queue, None);
        let expected = self.save(&id, &sending(std::slice::from_ref(&contested))).await?.version;
        let change = |_| Change { sent: vec![message(&queue, None)], ..consuming(&[contested.id]) };
        let changes: Vec<_> = (0..4).map(change).collect();
        let saves = join_all(changes.iter().map(|change| self.store.commit(&id, expected, change)));
        let discard = async {
            self.store.postpone(contested.id, 0, "").await?;
            self.store.discard(&id, contested.id).await
        };
        let (saves, is_discarded) = futures::join!(saves, discard);
        let winners = saves.iter().flatten().count();
        require(winners + usize::from(is_discarded?) == 1, "a message must be consumed or discarded exactly once")?;
        let left = self.head(&queue).await?;
        require(left.len() == winners, "only a successful save must append its messages")?;
        self.save(&id, &consuming(&left)).await.map(drop)
    }

    async fn ids(&self) -> Checked {
        let mut after = StateId { actor: ACTOR, id: String::new() };
        let mut own = Vec::new();
        loop {
            let page = self.store.ids(&after, 7).await?;
            let Some(last) = page.last() else { break };
            require(page.len() <= 7 && !page.contains(&after.id), "`ids` must obey its bounds")?;
            after.id.clone_from(last);
            own.extend(page.into_iter().filter(|id| id.starts_with(&self.prefix)));
        }
        require(own == [self.id("conflicts").id], "`ids` must list exactly the actors with a state")
    }

    fn id(&self, name: &str) -> StateId {
        StateId { actor: ACTOR, id: format!("{}{name}", self.prefix) }
    }

    async fn save(&self, id: &StateId, change: &Change) -> Result<Committed, BoxError> {
        let expected = self.states.version(id).await?;
        Ok(self.store.commit(id, expected, change).await?)
    }

    async fn head(&self, queue: &QueueId) -> Result<Vec<MessageId>, BoxError> {
        Ok(self.store.head(queue, 100).await?.messages.iter().map(|message| message.id).collect())
    }

    async fn rows(&self, id: &StateId) -> Result<Vec<StoredMessage>, BoxError> {
        let rows = self.store.pending(&id.queue(String::new()), 0, 100).await?;
        Ok(rows.into_iter().filter(|(queue, _)| queue.id == id.id).map(|(_, row)| row).collect())
    }

    /// Lists this run's overdue queues, in small pages.
    async fn due(&self) -> Result<Vec<QueueId>, BoxError> {
        let mut all: Vec<DueQueue> = Vec::new();
        loop {
            let page = self.store.due(ACTOR, all.last(), 2).await?;
            let Some(first) = page.first() else { break };
            let is_new = all.iter().all(|seen| seen.queue != first.queue || seen.due_ms != first.due_ms);
            require(is_new && page.len() <= 2, "`due` must obey its bounds")?;
            all.extend(page);
        }
        all.retain(|due| due.overdue_ms.is_some() && due.queue.id.starts_with(&self.prefix));
        Ok(all.into_iter().map(|due| due.queue).collect())
    }

    /// Lists this run's rows, in small pages.
    async fn pending(&self) -> Result<Vec<MessageId>, BoxError> {
        let mut after = (QueueId::before(ACTOR, &self.prefix), 0);
        let mut all = Vec::new();
        loop {
            let mut page = self.store.pending(&after.0, after.1, 5).await?;
            page.retain(|(queue, _)| queue.id.starts_with(&self.prefix));
            let Some((queue, last)) = page.last() else { return Ok(all) };
            require(page.len() <= 5 && !all.contains(&last.id), "`pending` must obey its bounds")?;
            after = (queue.clone(), last.position);
            all.extend(page.iter().map(|(_, row)| row.id));
        }
    }
}

fn require(holds: bool, rule: &str) -> Checked {
    if holds { Ok(()) } else { Err(rule.into()) }
}

fn new_id() -> MessageId {
    MessageId(Machine::default().seed().into())
}

fn body() -> Bytes {
    (0..=u8::MAX).collect()
}

fn message(queue: &QueueId, delay_ms: Option<u64>) -> NewMessage {
    NewMessage { queue: queue.clone(), id: new_id(), delay_ms, at_ms: None, body: body() }
}

fn sending(messages: &[NewMessage]) -> Change {
    Change { sent: messages.to_vec(), ..Change::default() }
}

fn consuming(ids: &[MessageId]) -> Change {
    Change { consumed: [(String::new(), ids.to_vec())].into(), ..Change::default() }
}

fn setting(id: &StateId, name: &str, delay_ms: u64) -> Change {
    let queue = id.queue(format!("{}{name}", QueueId::TIMER_PREFIX));
    Change { timers: [(queue.name.clone(), Some(message(&queue, Some(delay_ms))))].into(), ..Change::default() }
}

fn recording(key: &str, retention_ms: u64) -> Change {
    Change { outcomes: [(key.to_owned(), NewOutcome { retention_ms, record: body() })].into(), ..Change::default() }
}
