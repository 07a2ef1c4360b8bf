//! Makes a read prove that it has run on the primary.
//!
//! A check in another statement proves nothing, because Pgpool-II routes each statement by itself, even within a
//! transaction. Pgpool-II can also look like a direct connection, because it announces the process id of its last
//! backend. So the reads of all sessions have the proof.
//!
//! The proof is two last columns: whether the row was found, and `pg_is_in_recovery()`. A read that finds nothing still returns a row.
//!
//! Writes need none. A standby rejects them, and Pgpool-II sends them to the primary, also from within a `WITH` or a `DO`.

use deadpool_postgres::tokio_postgres::Row;

use super::{
    failure::Failure,
    values::{malformed, value},
};

/// Makes Pgpool-II choose the primary, whatever its lists of functions say. It has to start the text. With `allow_sql_comments`
/// it has no effect, and the choice rests on `pg_is_in_recovery()` being volatile.
pub(super) const NO_LOAD_BALANCE: &str = "/*NO LOAD BALANCE*/";

/// Adds the proof to any query. The wrapper takes a quarter more work to plan, so the reads of a call have the proof in their own SQL.
///
/// The offset makes the planner treat the query as if it stood alone. The join can only be a nested loop, which keeps the order of the rows.
pub(super) fn with_proof(sql: &str) -> String {
    format!(
        "{NO_LOAD_BALANCE} SELECT found.*, pg_is_in_recovery() FROM (SELECT) AS one
        LEFT JOIN (SELECT *, true FROM ({sql}) AS query OFFSET 0) AS found ON true"
    )
}

/// Checks the proof, and returns the rows that were found.
pub(super) fn check_proof(rows: Vec<Row>) -> Result<Vec<Row>, Failure> {
    if rows.is_empty() {
        return Err(malformed());
    }
    let mut found = Vec::with_capacity(rows.len());
    for row in rows {
        let is_found: Option<bool> = value(&row, row.len() - 2)?;
        let is_standby: bool = value(&row, row.len() - 1)?;
        if is_standby {
            return Err(Failure::Standby);
        }
        if is_found == Some(true) {
            found.push(row);
        }
    }
    Ok(found)
}
