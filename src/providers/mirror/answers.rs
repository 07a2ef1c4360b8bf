//! The absences and refusals that a mirror remembers, so that it can repeat them in an outage.
//!
//! They have their own small budget, so requests for random names evict no cached data. The cache is scan resistant, so they do not
//! evict the names that clients ask for repeatedly either.
//!
//! The file `answers` is a log with one line of JSON for each change. It is not synced: after a power loss, the other replicas
//! still have its last entries.
//!
//! **Absences are not keys**. In the registry, requests for random names would take memory on every node and evict
//! data. They go to the three nodes that would fetch the name, and are used only if that fetch fails or hangs.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
};

use quick_cache::{Weighter, unsync::Cache};

use crate::{fs::Durable, key::Key, provider::Answer};

/// About 30,000 names.
const BYTES_MAX: u64 = 3 << 20;
/// The log is compacted at this size.
const LOG_BYTES_MAX: usize = 4 << 20;

pub(super) struct Answers {
    durable: Durable,
    path: PathBuf,
    state: Mutex<State>,
    /// The size of the log, or `None` if it has to be rewritten. Locked during a write.
    log_bytes: tokio::sync::Mutex<Option<usize>>,
}

struct State {
    entries: Cache<Key, Answer, ByLine>,
    unwritten: Vec<u8>,
}

struct ByLine;

impl Weighter<Key, Answer> for ByLine {
    fn weight(&self, key: &Key, answer: &Answer) -> u64 {
        line(key, Some(answer)).len() as u64
    }
}

impl Answers {
    /// Reads the log in `folder`, and skips damaged lines. Blocks.
    pub(super) fn open(durable: Durable, folder: &Path) -> Self {
        let path = folder.join("answers");
        let log = durable.read(&path).unwrap_or_default();
        let mut state = State { entries: Cache::with_weighter(BYTES_MAX, ByLine), unwritten: Vec::new() };
        for (key, answer) in log.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()) {
            state.apply(key, answer);
        }
        Self { durable, path, state: state.into(), log_bytes: Some(log.len()).into() }
    }

    pub(super) fn get(&self, key: &Key) -> Option<Answer> {
        self.state().entries.get(key).cloned()
    }

    /// Stores or drops an answer. Returns whether that is a change, which needs a [`flush`](Self::flush).
    pub(super) fn set(&self, key: &Key, answer: Option<Answer>) -> bool {
        let mut state = self.state();
        let is_change = state.entries.get(key) != answer.as_ref();
        if is_change {
            state.unwritten.extend(line(key, answer.as_ref()));
            state.apply(key.clone(), answer);
        }
        is_change
    }

    /// Writes all changes so far.
    pub(super) async fn flush(self: Arc<Self>) {
        let mut log_bytes = self.log_bytes.lock().await;
        let lines = std::mem::take(&mut self.state().unwritten);
        let this = self.clone();
        let before = *log_bytes;
        if !lines.is_empty() {
            let written = self.durable.run(move |_| this.write(before, &lines)).await;
            *log_bytes = written.inspect_err(|error| tracing::debug!(%error, "cannot store the origin's answers")).ok();
        }
    }

    /// Returns the new size of the log. Blocks.
    fn write(&self, before: Option<usize>, lines: &[u8]) -> io::Result<usize> {
        if let Some(after) = before.map(|before| before + lines.len()).filter(|after| *after <= LOG_BYTES_MAX) {
            return self.durable.append_unsynced(&self.path, lines).map(|()| after);
        }
        let all = Vec::from_iter(self.state().entries.iter().map(|(key, answer)| (key.clone(), answer.clone())));
        let log: Vec<u8> = all.iter().flat_map(|(key, answer)| line(key, Some(answer))).collect();
        self.durable.replace(&self.path, &log).map(|()| log.len())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under this lock")
    }
}

impl State {
    fn apply(&mut self, key: Key, answer: Option<Answer>) {
        match answer {
            Some(answer) => self.entries.insert(key, answer),
            None => {
                self.entries.remove(&key);
            }
        }
    }
}

/// The line break comes first, so that it also ends a torn line.
fn line(key: &Key, answer: Option<&Answer>) -> Vec<u8> {
    let mut line = vec![b'\n'];
    serde_json::to_writer(&mut line, &(key, answer)).expect("strings and numbers are valid JSON");
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_flood_is_bounded_and_spares_a_name_in_use() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Arc::new(Answers::open(Durable::on(Arc::new(crate::fs::Os)), folder.path()));
        let used = Key::new("used").unwrap();
        let published = Key::new("published").unwrap();
        let answer = Some(Answer { status: 404, reason: "x".repeat(400), origin: String::new() });
        std::fs::write(folder.path().join("answers"), "[\"torn").unwrap();
        let answers = open();
        assert!(
            answers.set(&used, answer.clone())
                && answers.set(&published, answer.clone())
                && answers.set(&published, None)
        );
        answers.flush().await;
        let answers = open();
        assert_eq!((answers.get(&used), answers.get(&published)), (answer.clone(), None));
        for number in 0..20_000 {
            answers.set(&Key::new(format!("random/{number}")).unwrap(), answer.clone());
            if number % 500 == 0 {
                answers.clone().flush().await;
            }
        }
        assert!(std::fs::read(&answers.path).unwrap().len() <= LOG_BYTES_MAX);
        assert_eq!(open().get(&used), answer);
    }
}
