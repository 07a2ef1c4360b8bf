//! Decides which waiting calls share the next statement.

use std::collections::{BTreeSet, VecDeque};

use tokio::sync::oneshot;

use super::{
    failure::Failure,
    statements::{BATCH_BYTES_MAX, Request},
};

pub(super) type ReplyPort<R> = oneshot::Sender<Result<<R as Request>::Reply, Failure>>;

/// A request whose caller waits, unless it has dropped its future.
pub(super) struct QueuedCall<R: Request> {
    pub(super) request: R,
    pub(super) reply: ReplyPort<R>,
}

pub(super) struct Batch<R: Request> {
    pub(super) calls: Vec<QueuedCall<R>>,
    /// It has reached a limit, so waiting would not make the next one any larger.
    pub(super) is_full: bool,
}

/// Removes the oldest calls that fit into one statement. Calls without a caller are discarded, and a second write of an id stays.
///
/// Writes are sorted by id. All nodes therefore lock rows in the same order, and cannot deadlock.
pub(super) fn take_batch<R: Request>(queue: &mut VecDeque<QueuedCall<R>>, rows_max: usize) -> Batch<R> {
    let mut batch = Batch { calls: Vec::new(), is_full: false };
    let mut size_bytes = 0;
    let mut written = BTreeSet::new();
    let mut postponed = Vec::new();
    while !batch.is_full {
        let Some(call) = queue.pop_front() else { break };
        if call.reply.is_closed() {
            continue;
        }
        if !batch.calls.is_empty() && size_bytes + call.request.size_bytes() > BATCH_BYTES_MAX {
            postponed.push(call);
            batch.is_full = true;
            break;
        }
        if let Some(id) = call.request.written_id()
            && !written.insert(id.clone())
        {
            postponed.push(call);
            continue;
        }
        size_bytes += call.request.size_bytes();
        batch.calls.push(call);
        batch.is_full = batch.calls.len() == rows_max || size_bytes >= BATCH_BYTES_MAX;
    }
    for call in postponed.into_iter().rev() {
        queue.push_front(call);
    }
    batch.calls.sort_by(|one, other| one.request.written_id().cmp(&other.request.written_id()));
    batch
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::durable_actors::{
        postgres::statements::{SummaryColumns, Write},
        store::StateId,
    };

    /// Returns the positions of the writes in each batch. A write is an id and a size. The caller of the id `gone` has left.
    fn batches(writes: &[(&str, usize)], rows_max: usize) -> Vec<Vec<u64>> {
        let mut queue = VecDeque::new();
        let mut callers = Vec::new();
        for (position, &(id, size_bytes)) in (0..).zip(writes) {
            let (reply, caller) = oneshot::channel();
            if id != "gone" {
                callers.push(caller);
            }
            let id = StateId { actor: "a", id: id.to_owned() };
            let request = Write {
                id,
                expected: position,
                state: Some(vec![0; size_bytes].into()),
                summary: SummaryColumns::Ignored,
            };
            queue.push_back(QueuedCall { request, reply });
        }
        let mut batches = Vec::new();
        while !queue.is_empty() {
            let batch = take_batch(&mut queue, rows_max);
            batches.push(batch.calls.iter().map(|call| call.request.expected).collect());
        }
        batches
    }

    #[test]
    fn a_batch_has_the_oldest_writes_sorted_by_id() {
        assert_eq!(batches(&[("c", 1), ("b", 1), ("a", 1)], 2), [vec![1, 0], vec![2]]);
    }

    #[test]
    fn writes_of_one_id_keep_their_order_in_separate_batches() {
        assert_eq!(batches(&[("a", 1), ("a", 1), ("a", 1), ("b", 1)], 9), [vec![0, 3], vec![1], vec![2]]);
    }

    #[test]
    fn a_large_write_is_alone_in_its_batch() {
        let writes = [("a", 1), ("b", BATCH_BYTES_MAX + 1), ("c", 1), ("d", 1)];
        assert_eq!(batches(&writes, 9), [vec![0], vec![1], vec![2, 3]]);
    }

    #[test]
    fn a_write_without_a_caller_is_discarded() {
        assert_eq!(batches(&[("gone", 1), ("a", 1)], 9), [vec![1]]);
    }
}
