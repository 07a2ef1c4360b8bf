//! The thread that writes. Writes that arrive during a commit share the next one.
//!
//! A constraint or a trigger of the application may keep a part of a statement, or roll back the whole transaction. So a transaction with
//! a rejected write is always rolled back, and each half of its writes is retried in a transaction of its own.

use std::{any::Any, path::PathBuf};

use rusqlite::{Connection, ErrorCode, Transaction, TransactionBehavior};
use tokio::sync::{mpsc, oneshot};

/// Further callers wait for room in the queue.
pub(super) const QUEUED_CALLS_MAX: usize = 4_096;
/// These limit how long a transaction keeps other processes from writing.
const COMMIT_ROWS_MAX: usize = 1_024;
const COMMIT_BYTES_MAX: usize = 4 << 20;

type WriteResult = Box<dyn Any + Send>;
pub(super) type WriteOperation = Box<dyn Fn(&mut Transaction<'_>) -> rusqlite::Result<WriteResult> + Send>;

pub(super) struct OpenedFile {
    pub(super) path: PathBuf,
    pub(super) identity: String,
}

pub(super) struct WriteCall {
    pub(super) operation: WriteOperation,
    pub(super) size_bytes: usize,
    pub(super) reply: oneshot::Sender<Result<WriteResult, WriteError>>,
}

/// Why a transaction has not committed. Only after `Unknown` may it have changed anything.
#[derive(Clone)]
pub(super) enum WriteError {
    /// The cause may be one of its values.
    Rejected(String),
    Failed(String),
    Unknown(String),
}

impl WriteError {
    fn of(error: &rusqlite::Error, otherwise: fn(String) -> Self) -> Self {
        match error.sqlite_error_code() {
            // The failure of an index's expression has the generic code.
            Some(ErrorCode::ConstraintViolation | ErrorCode::TooBig | ErrorCode::Unknown) => {
                Self::Rejected(error.to_string())
            }
            _ => otherwise(error.to_string()),
        }
    }
}

/// Returns what distinguishes the file from a copy of it. The path would differ between containers that share the file.
#[cfg(unix)]
pub(super) fn file_identity(path: &std::path::Path) -> std::io::Result<String> {
    Ok(std::os::unix::fs::MetadataExt::ino(&path.metadata()?).to_string())
}

/// Returns what distinguishes the file from a copy of it.
#[cfg(not(unix))]
pub(super) fn file_identity(path: &std::path::Path) -> std::io::Result<String> {
    Ok(path.canonicalize()?.display().to_string())
}

pub(super) fn serve_writes(mut connection: Connection, file: &OpenedFile, mut calls: mpsc::Receiver<WriteCall>) {
    while let Some(first) = calls.blocking_recv() {
        // The group is formed only now, so the writes that have waited for the lock share it.
        let (group, results) = match begin(&mut connection, file) {
            Ok(transaction) => {
                let group = take_group(first, &mut calls);
                let results = commit(transaction, &group);
                (group, results)
            }
            Err(error) => {
                // Otherwise each queued write would wait for the lock in turn.
                let queued = std::iter::from_fn(|| calls.try_recv().ok()).take(QUEUED_CALLS_MAX);
                (queued.chain([first]).collect(), Err(error))
            }
        };
        reply_or_split(&mut connection, file, group, results);
    }
}

fn begin<'c>(connection: &'c mut Connection, file: &OpenedFile) -> Result<Transaction<'c>, WriteError> {
    // SQLite would go on writing to the file that it has open, which the next start does not find.
    if !file_identity(&file.path).is_ok_and(|identity| identity == file.identity) {
        return Err(WriteError::Failed("the file has been deleted, moved or replaced; restart the process".to_owned()));
    }
    connection
        .transaction_with_behavior(TransactionBehavior::Immediate)
        .map_err(|error| WriteError::Failed(error.to_string()))
}

/// Returns `first` and the writes behind it, except for those whose callers have left.
fn take_group(first: WriteCall, calls: &mut mpsc::Receiver<WriteCall>) -> Vec<WriteCall> {
    let queued = std::iter::from_fn(|| calls.try_recv().ok());
    let mut group = Vec::new();
    let mut size_bytes = 0;
    for call in [first].into_iter().chain(queued).take(COMMIT_ROWS_MAX).filter(|call| !call.reply.is_closed()) {
        size_bytes += call.size_bytes;
        group.push(call);
        if size_bytes >= COMMIT_BYTES_MAX {
            break;
        }
    }
    group
}

/// Runs the writes of `group`, and commits. Even a conflict is reported only after the commit, because an earlier write of the same
/// transaction may have caused it.
fn commit(mut transaction: Transaction<'_>, group: &[WriteCall]) -> Result<Vec<WriteResult>, WriteError> {
    let results: rusqlite::Result<_> = group.iter().map(|call| (call.operation)(&mut transaction)).collect();
    let results = results.map_err(|error| WriteError::of(&error, WriteError::Failed))?;
    transaction.commit().map_err(|error| WriteError::of(&error, WriteError::Unknown))?;
    Ok(results)
}

fn reply_or_split(
    connection: &mut Connection,
    file: &OpenedFile,
    mut group: Vec<WriteCall>,
    results: Result<Vec<WriteResult>, WriteError>,
) {
    match results {
        Ok(results) => {
            for (call, result) in group.into_iter().zip(results) {
                let _ = call.reply.send(Ok(result));
            }
        }
        Err(WriteError::Rejected(_)) if group.len() > 1 => {
            let second = group.split_off(group.len() / 2);
            for half in [group, second] {
                let results = begin(connection, file).and_then(|transaction| commit(transaction, &half));
                reply_or_split(connection, file, half, results);
            }
        }
        Err(error) => {
            for call in group {
                let _ = call.reply.send(Err(error.clone()));
            }
        }
    }
}
