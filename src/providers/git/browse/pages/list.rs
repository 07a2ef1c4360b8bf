//! What a route implements to have pages, and the encoding of its items in the pack cache.

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::{Buf, BufMut};

use crate::providers::git::browse::{command::Job, error::Result, repo::Repo};

/// Limits how much a run reads ahead for a slow client.
const READ_AHEAD_BYTES_MAX: usize = 64 << 20;

/// A list of items that git can produce from any position.
#[async_trait]
pub(crate) trait List: Send + Sync {
    /// Returns everything that determines the items. That includes neither the position nor the size of a page.
    fn name(&self) -> String;

    /// Returns the size at which a page ends early.
    fn page_bytes_max(&self) -> usize;

    /// Plans a run for `page`. `is_sequel` means that an earlier run has ended before this page, so the client will likely read on.
    fn plan(&self, page: Range<usize>, is_sequel: bool) -> Plan;

    /// Starts git.
    async fn start(&self, repo: &Arc<Repo>, plan: &Plan) -> Result<Box<dyn Items>>;
}

/// The items that a run produces without further requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) items: Range<usize>,
    /// It makes fewer items if they reach this size.
    pub(crate) bytes_max: usize,
    /// Whether git then waits for the request of another page.
    pub(crate) waits: bool,
}

impl Plan {
    /// Plans a list that git can only search from its start, and goes on searching while nobody reads.
    ///
    /// Most clients read only the first page, so git exits after it. If a client is so slow that git has been stopped
    /// before its next request, each run doubles the length of the list, which keeps the total cost linear.
    pub(crate) fn search(page: Range<usize>, page_bytes_max: usize, is_sequel: bool) -> Self {
        let waits = page.start > 0;
        if is_sequel && page.start > page.len() {
            return Self { items: page.start..2 * page.start, bytes_max: READ_AHEAD_BYTES_MAX, waits };
        }
        Self { items: page, bytes_max: page_bytes_max, waits }
    }

    /// Plans items that git computes together.
    pub(crate) fn at_once(items: Range<usize>) -> Self {
        Self { items, bytes_max: READ_AHEAD_BYTES_MAX, waits: false }
    }
}

/// The output of git as items.
#[async_trait]
pub(crate) trait Items: Send {
    /// Returns the next item, or `None` if this run has no more. `wanted` items are about to be requested, including this one.
    /// The last item of the list is returned only after git has succeeded.
    async fn next(&mut self, wanted: usize) -> Result<Option<Item>>;

    /// Returns git, if it may still be running.
    fn job(&mut self) -> Option<&mut Job>;
}

/// One item of a list.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Item<B = Vec<u8>> {
    /// What a page shows.
    pub(crate) json: B,
    /// Whatever else the route needs.
    pub(crate) extra: B,
    pub(crate) is_last: bool,
}

impl Item {
    /// Appends the item to a chunk.
    pub(super) fn encode(&self, chunk: &mut Vec<u8>) {
        chunk.put_u8(self.is_last.into());
        for field in [&self.json, &self.extra] {
            chunk.put_u32(field.len() as u32);
            chunk.put_slice(field);
        }
    }
}

impl<'a> Item<&'a [u8]> {
    /// Removes the first item of a chunk. Returns `None` at its end.
    pub(super) fn decode(chunk: &mut &'a [u8]) -> Option<Self> {
        let is_last = chunk.try_get_u8().ok()? != 0;
        let json = take_field(chunk)?;
        let extra = take_field(chunk)?;
        Some(Self { json, extra, is_last })
    }
}

fn take_field<'a>(chunk: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = chunk.try_get_u32().ok()? as usize;
    chunk.split_off(..length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_waits_from_its_second_page_and_doubles_for_a_slow_client() {
        assert_eq!(Plan::search(0..10, 99, false), Plan { items: 0..10, bytes_max: 99, waits: false });
        assert_eq!(Plan::search(10..20, 99, true), Plan { items: 10..20, bytes_max: 99, waits: true });
        assert_eq!(Plan::search(40..50, 99, false).items, 40..50);
        assert_eq!(Plan::search(40..50, 99, true).items, 40..80);
    }
}
