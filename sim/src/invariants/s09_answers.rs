//! 9: a request ends in time, with what was published or with a typed error; in a calm cluster with
//! the former.

use std::time::Duration;

use datad_gossip::key::{Key, NodeName};
use http::StatusCode;

use crate::model::{Answer, Onset, Violation};

/// By these a client knows that it should try again.
const TEMPORARY: [StatusCode; 3] =
    [StatusCode::BAD_GATEWAY, StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT];
/// A response may begin this much after the deadline of its request.
const LATE: Duration = Duration::from_secs(2);

/// The truth about a key and an answer for it.
#[derive(Debug, Clone, Copy)]
pub struct Truth {
    /// Whether the bytes of the answer are a value that the key ever had.
    pub was_published: bool,
    /// Whether the upstream lacks the key, or denied it so recently that an answer may be based on
    /// that.
    pub may_lack: bool,
    /// Whether the cluster has no faults.
    pub is_calm: bool,
    /// When nodes began to fail the request, if they have.
    pub onset: Onset,
}

/// Checks an answer of `name` about `key`.
///
/// # Errors
/// The answer is wrong.
pub fn check(name: &str, key: &Key, answer: &Answer, truth: Truth) -> Result<(), Violation> {
    let Truth { was_published, may_lack, is_calm, onset } = truth;
    let wrong =
        |what: String| Err(Violation { onset, ..Violation::safety(9, format!("request to {name}: {key}: {what}")) });
    match answer {
        Answer::Body(StatusCode::OK, _) | Answer::Rest(..) if was_published => Ok(()),
        Answer::Rest(first, bytes) => {
            wrong(format!("received {} bytes at offset {first} that the origin never published", bytes.len()))
        }
        answer if answer.is_not_found() && may_lack => Ok(()),
        answer if answer.is_not_found() => wrong("not found, but it exists".into()),
        Answer::Body(status, bytes) => wrong(format!("{status} with {} bytes that were never published", bytes.len())),
        Answer::Hangs => wrong("no response long after the deadline".into()),
        Answer::Error(error) if is_calm && !may_lack => wrong(format!("failed with no fault active: {error}")),
        Answer::Problem(status, detail) if !TEMPORARY.contains(status) => wrong(format!("{status}: {detail}")),
        Answer::Problem(status, detail) if is_calm && !may_lack => {
            wrong(format!("failed with no fault active: {status}: {detail}"))
        }
        Answer::BrokenOff(error) if is_calm => wrong(format!("response interrupted with no fault active: {error}")),
        Answer::NotRecorded(error) if is_calm => wrong(format!("intent rejected with no fault active: {error}")),
        Answer::Error(_) | Answer::Problem(..) | Answer::BrokenOff(_) | Answer::Ended(_) => Ok(()),
        Answer::Updated(..) | Answer::Accepted | Answer::Replied | Answer::Ready(_) => Ok(()),
        Answer::Recorded { .. } | Answer::NotRecorded(_) => Ok(()),
    }
}

/// Checks why a body of `key` broke off at `name`. `version`: the only one that any node had meanwhile, if so.
///
/// # Errors
/// It could have continued from another node.
pub fn check_broken(name: &str, key: &Key, error: &str, version: Option<usize>) -> Result<(), Violation> {
    match version.filter(|_| error.contains("no other holder has the same bytes")) {
        Some(version) => {
            let detail =
                format!("{name} aborted the response for {key}: {error}; but all holders have version {version}");
            Err(Violation::safety(9, detail))
        }
        None => Ok(()),
    }
}

/// Checks a request at `name` that `began` at that time, and has `waited` for the beginning of its response.
///
/// # Errors
/// That is longer than its `patience`.
pub fn check_deadline(
    name: &str,
    key: &Key,
    began: Duration,
    waited: Duration,
    patience: Duration,
) -> Result<(), Violation> {
    if waited <= patience + LATE {
        return Ok(());
    }
    Err(Violation::safety(
        9,
        format!("{name} kept a request for {key} waiting for {waited:?}, exceeding the timeout of {patience:?}"),
    )
    .since(began + patience))
}

/// Checks that a body of `key` broke off at `name`. `holder`: a node that could have sent the rest all the time.
///
/// # Errors
/// There is one.
pub fn check_resumed(name: &str, key: &Key, error: &str, holder: Option<&NodeName>) -> Result<(), Violation> {
    let detail =
        |holder| format!("{name} aborted the response for {key}: {error}; but it could have resumed from {holder}");
    holder.map_or(Ok(()), |holder| Err(Violation::safety(9, detail(holder))))
}
