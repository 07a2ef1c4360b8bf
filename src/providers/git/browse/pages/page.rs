//! Reads one page from the runs that have its items, and starts a run where none has.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;

use super::{
    list::{Item, List},
    run::{Outcome, Run},
};
use crate::{
    provider::ServeError,
    providers::git::{
        browse::{error::Result, query::pairs, repo::Repo},
        serve::pack_cache::Reader,
    },
};

/// The number of earlier pages at which a run is looked for, besides the first two.
const EARLIER_PAGES_MAX: usize = 64;
/// The number of runs in a row that may end without an item for the page.
const ATTEMPTS_MAX: usize = 4;

/// Returns whether a query asks for a later page of a list.
pub(crate) fn continues(query: &str) -> bool {
    let has = |wanted| pairs(query).any(|(name, _)| name == wanted);
    has("skip") || has("start") && !has("end")
}

/// A page that is being read. Dropping it stops git, unless another page is reading the same run or has been read from it completely.
pub(crate) struct Page {
    repo: Arc<Repo>,
    list: Arc<dyn List>,
    items: Range<usize>,
    /// The distance to the previous page.
    size: usize,
    /// The number of the next item.
    next: usize,
    bytes: usize,
    has_more: bool,
    cursor: Option<Cursor>,
}

/// A position in a run.
struct Cursor {
    run: Arc<Run>,
    reader: Reader,
    /// The number of the first item in the reader's next chunk.
    item: usize,
    /// Whether this page would have started the same run.
    is_own: bool,
}

impl Page {
    /// Creates a page of up to `size` items, of which the list's end or `items` may leave fewer.
    pub(crate) fn new(repo: &Arc<Repo>, list: Arc<dyn List>, items: Range<usize>, size: usize) -> Self {
        Self { repo: repo.clone(), list, next: items.start, items, size, bytes: 0, has_more: true, cursor: None }
    }

    /// Returns the number of items that were read.
    pub(crate) fn count(&self) -> usize {
        self.next - self.items.start
    }

    /// Returns the number of the item after those that were read, unless the list has ended.
    pub(crate) fn following(&self) -> Option<usize> {
        self.has_more.then_some(self.next)
    }

    /// Appends the remaining items to `array`, with commas between them.
    pub(crate) async fn join_into(&mut self, array: &mut Vec<u8>) -> Result<()> {
        while !self.is_read() {
            self.read(&mut |item| {
                if !array.is_empty() {
                    array.push(b',');
                }
                array.extend_from_slice(item.json);
            })
            .await?;
        }
        Ok(())
    }

    pub(crate) fn is_read(&self) -> bool {
        !self.has_more || self.next == self.items.end || self.bytes >= self.list.page_bytes_max()
    }

    /// Passes the next items to `visit`: at least one, unless the page ends.
    pub(crate) async fn read(&mut self, visit: &mut (dyn FnMut(Item<&[u8]>) + Send)) -> Result<()> {
        let before = self.next;
        let mut attempts = 0;
        while self.next == before && !self.is_read() {
            let mut cursor = match self.cursor.take() {
                Some(cursor) => cursor,
                None if attempts == ATTEMPTS_MAX => {
                    return Err(ServeError::shortage("cannot read git's output from the pack cache").into());
                }
                None => {
                    attempts += 1;
                    self.open(attempts == 1).await?
                }
            };
            cursor.run.request(self.next, self.items.end);
            if let Ok(Some(chunk)) = cursor.reader.chunk().await {
                self.visit_chunk(&chunk, &mut cursor.item, visit);
                self.keep(cursor);
                continue;
            }
            match cursor.run.outcome() {
                Some(Outcome::Failed(error)) => return Err(error),
                Some(Outcome::Complete) if cursor.is_own && !cursor.run.reaches(self.next, 0) => self.has_more = false,
                // The run was stopped, or is damaged on disk.
                _ => {}
            }
        }
        Ok(())
    }

    fn visit_chunk(&mut self, chunk: &Bytes, number: &mut usize, visit: &mut dyn FnMut(Item<&[u8]>)) {
        let mut rest = &chunk[..];
        while let Some(item) = Item::decode(&mut rest) {
            if *number == self.next && !self.is_read() {
                self.next += 1;
                self.bytes += item.json.len();
                self.has_more = !item.is_last;
                visit(item);
            }
            *number += 1;
        }
    }

    /// Keeps the cursor for the next read, or else the run for the next page.
    fn keep(&mut self, cursor: Cursor) {
        if !self.is_read() {
            self.cursor = Some(cursor);
        } else if cursor.run.detach() {
            // The cache drops a response that has no reader before it is complete. A run ends by itself.
            tokio::spawn(cursor.reader.measure());
        }
    }

    /// Joins a run that reaches the next item if `may_join` is set, and otherwise starts one there.
    async fn open(&self, may_join: bool) -> Result<Cursor> {
        let name = self.list.name();
        let mut is_sequel = false;
        for first in earlier_starts(self.next, self.size) {
            let Some(mut reader) = self.repo.shared(&format!("{name} {first}")) else { continue };
            let run = run_of(&mut reader).await?;
            if may_join && run.reaches(self.next, self.size) {
                return Ok(self.cursor_in(run, reader, false).await);
            }
            is_sequel |= self.count() == 0 && run.reaches(self.next.saturating_sub(self.size), self.size);
        }
        let plan = self.list.plan(self.next..self.items.end, is_sequel);
        let name = format!("{name} {}", plan.items.start);
        let repo = self.repo.clone();
        let list = self.list.clone();
        let mut reader = self.repo.share(&name, async move { Ok(Run::start(repo, list, plan)) });
        let run = run_of(&mut reader).await?;
        Ok(self.cursor_in(run, reader, true).await)
    }

    async fn cursor_in(&self, run: Arc<Run>, mut reader: Reader, is_own: bool) -> Cursor {
        // Request the item first, because `skip_to` waits for its chunk.
        run.request(self.next, self.items.end);
        let position = run.position_before(self.next);
        reader.skip_to(position.offset).await;
        Cursor { run, reader, item: position.item, is_own }
    }
}

/// Returns where a run with `item` may have started. Long ones start at the first or the second page, and others at a recent one.
fn earlier_starts(item: usize, page_size: usize) -> impl Iterator<Item = usize> {
    let early = [0, page_size].into_iter().filter(move |start| *start <= item);
    let recent = (1..=item).rev().step_by(page_size).take(EARLIER_PAGES_MAX);
    early.chain(recent.filter(move |start| *start != page_size))
}

async fn run_of(reader: &mut Reader) -> Result<Arc<Run>> {
    Ok(reader.head().await?.extensions_mut().remove().expect("only runs have these names"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_looked_for_at_the_first_two_pages_and_the_latest_ones() {
        assert_eq!(Vec::from_iter(earlier_starts(0, 10)), [0]);
        assert_eq!(Vec::from_iter(earlier_starts(35, 10)), [0, 10, 35, 25, 15, 5]);
        assert_eq!(earlier_starts(10_000, 10).count(), EARLIER_PAGES_MAX + 2);
    }
}
