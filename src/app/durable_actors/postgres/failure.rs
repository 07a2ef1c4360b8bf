//! Why a statement has failed, and what follows from that.

use deadpool_postgres::tokio_postgres::{
    self,
    error::{Severity, SqlState},
};

use crate::app::common::describe;

pub(super) const ROW_SECURITY_ADVICE: &str = "give the role BYPASSRLS, or disable row level security for the table";

/// The failure of a statement. Only after `Unconfirmed` may it have changed anything.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Failure {
    /// There was no connection.
    #[error("{0}")]
    NotSent(String),
    /// The server has rolled the statement back.
    #[error("PostgreSQL has rejected the statement: {message} (SQLSTATE {})", code.code())]
    Rejected { code: SqlState, message: String },
    /// The server has rolled back a statement of several calls, perhaps because of only one. Each can be repeated alone.
    #[error("PostgreSQL has rejected a batch")]
    BatchRejected,
    #[error(
        "the PostgreSQL server is a standby, whose states may be outdated; connect to the primary, or give a pool with several \
         hosts target_session_attrs=read-write"
    )]
    Standby,
    /// No valid reply has arrived.
    #[error("no reply from PostgreSQL: {0}")]
    Unconfirmed(String),
}

impl Failure {
    /// Classifies the error of a statement that was sent.
    ///
    /// An `ERROR` aborts its transaction. A `FATAL` one may follow the commit, and so may a proxy's report of a lost connection
    /// (SQLSTATE class 08, and 40003).
    pub(super) fn of(error: &tokio_postgres::Error) -> Self {
        if let Some(error) = error.as_db_error()
            && error.parsed_severity() == Some(Severity::Error)
            && !error.code().code().starts_with("08")
            && *error.code() != SqlState::T_R_STATEMENT_COMPLETION_UNKNOWN
        {
            let mut message = error.message().to_owned();
            // Its code is that of any missing privilege, and its text depends on the server's language.
            if error.routine() == Some("check_enable_rls") {
                message = format!("{message}; {ROW_SECURITY_ADVICE}");
            }
            return Self::Rejected { code: error.code().clone(), message };
        }
        Self::Unconfirmed(describe(error))
    }

    /// Returns whether the connection is dead or leads to the wrong server. The other connections then usually do too.
    pub(super) fn condemns_connections(&self) -> bool {
        match self {
            Self::Standby | Self::Unconfirmed(_) => true,
            Self::Rejected { code, .. } => *code == SqlState::READ_ONLY_SQL_TRANSACTION,
            Self::NotSent(_) | Self::BatchRejected => false,
        }
    }

    /// Returns whether another transaction was in the way, so that a retry can succeed.
    pub(super) fn is_lock_conflict(&self) -> bool {
        let Self::Rejected { code, .. } = self else { return false };
        [SqlState::LOCK_NOT_AVAILABLE, SqlState::T_R_DEADLOCK_DETECTED].contains(code)
    }

    /// Returns whether the statement timeout has ended it.
    pub(super) fn is_timeout(&self) -> bool {
        matches!(self, Self::Rejected { code, .. } if *code == SqlState::QUERY_CANCELED)
    }

    /// Returns whether the database's encoding lacks a character of a parameter.
    pub(super) fn is_encoding_error(&self) -> bool {
        let Self::Rejected { code, .. } = self else { return false };
        [SqlState::UNTRANSLATABLE_CHARACTER, SqlState::CHARACTER_NOT_IN_REPERTOIRE].contains(code)
    }

    /// Returns whether one row can be the cause, as with a violated constraint.
    pub(super) fn may_concern_one_row(&self) -> bool {
        const OF_ALL_ROWS: [SqlState; 4] = [
            SqlState::READ_ONLY_SQL_TRANSACTION,
            SqlState::QUERY_CANCELED,
            SqlState::UNDEFINED_TABLE,
            SqlState::DISK_FULL,
        ];
        let Self::Rejected { code, .. } = self else { return false };
        !OF_ALL_ROWS.contains(code)
    }
}
