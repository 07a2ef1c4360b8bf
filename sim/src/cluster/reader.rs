//! A program that reads what its node tells of the holders of keys, and which ones it should keep, slower than that changes.

use std::task::{Context, Poll, Waker};

use datad_gossip::{Client, WatchEvent, provider::Ownership};
use futures::stream::{BoxStream, StreamExt};

use crate::model::Read;

/// It has read everything after this many looks without a change.
const LOOKS: usize = 100;

/// The reader of one node.
pub(super) struct Reader {
    changes: BoxStream<'static, WatchEvent>,
    ownership: BoxStream<'static, Ownership>,
    at_once: usize,
    known: Read,
}

impl Reader {
    /// A reader of all keys, of which there are `keys`. `None` if the node has too many readers.
    pub(super) fn new(client: &Client, keys: usize) -> Option<Self> {
        Some(Self {
            changes: client.watch_prefix("")?.fuse().boxed(),
            ownership: client.ownership("")?.fuse().boxed(),
            at_once: keys / LOOKS + 1,
            known: Read::default(),
        })
    }

    /// Reads a few changes, if there are any.
    pub(super) fn read(&mut self) {
        let context = &mut Context::from_waker(Waker::noop());
        for _ in 0..self.at_once {
            match self.changes.poll_next_unpin(context) {
                Poll::Ready(Some(WatchEvent::Holders { key, holders })) => {
                    drop(self.known.holders.insert(key, holders))
                }
                Poll::Ready(Some(_)) => self.known.holders.clear(),
                Poll::Ready(None) | Poll::Pending => break,
            }
        }
        for _ in 0..self.at_once {
            match self.ownership.poll_next_unpin(context) {
                Poll::Ready(Some(Ownership::Gained(key))) => drop(self.known.owned.insert(key)),
                Poll::Ready(Some(Ownership::Lost(key))) => drop(self.known.owned.remove(&key)),
                Poll::Ready(None) | Poll::Pending => break,
            }
        }
    }

    /// What the node has told last.
    pub(super) fn known(&self) -> &Read {
        &self.known
    }
}
