//! Binds the parameters of a statement, and reads the values of its result.
//!
//! No value is ever part of the SQL text, which other roles can see in `pg_stat_activity`, and which the server logs.

use bytes::Bytes;
use deadpool_postgres::tokio_postgres::{
    Row,
    types::{FromSql, ToSql, Type},
};

use super::failure::Failure;

/// A Rust type with one type on the server. Naming that saves the round trip in which the server would infer it.
pub(super) trait Parameter: ToSql + Send + Sync {
    const TYPE: Type;
    const ARRAY_TYPE: Type;
}

impl Parameter for &str {
    const TYPE: Type = Type::TEXT;
    const ARRAY_TYPE: Type = Type::TEXT_ARRAY;
}

impl Parameter for String {
    const TYPE: Type = Type::TEXT;
    const ARRAY_TYPE: Type = Type::TEXT_ARRAY;
}

impl Parameter for &[u8] {
    const TYPE: Type = Type::BYTEA;
    const ARRAY_TYPE: Type = Type::BYTEA_ARRAY;
}

impl Parameter for i64 {
    const TYPE: Type = Type::INT8;
    const ARRAY_TYPE: Type = Type::INT8_ARRAY;
}

impl Parameter for bool {
    const TYPE: Type = Type::BOOL;
    const ARRAY_TYPE: Type = Type::BOOL_ARRAY;
}

impl<T: Parameter> Parameter for Option<T> {
    const TYPE: Type = T::TYPE;
    const ARRAY_TYPE: Type = T::ARRAY_TYPE;
}

/// The values of `$1`, `$2` and so on.
#[derive(Default)]
pub(super) struct Parameters<'a>(Vec<(Box<dyn ToSql + Send + Sync + 'a>, Type)>);

impl<'a> Parameters<'a> {
    pub(super) fn push<T: Parameter + 'a>(&mut self, value: T) {
        self.0.push((Box::new(value), T::TYPE));
    }

    pub(super) fn push_array<T: Parameter + 'a>(&mut self, values: impl IntoIterator<Item = T>) {
        self.0.push((Box::new(Vec::from_iter(values)), T::ARRAY_TYPE));
    }

    pub(super) fn values(&self) -> Vec<&(dyn ToSql + Sync)> {
        self.0.iter().map(|(value, _)| &**value as &(dyn ToSql + Sync)).collect()
    }

    pub(super) fn types(&self) -> Vec<Type> {
        self.0.iter().map(|(_, kind)| kind.clone()).collect()
    }
}

/// Converts a count or a time. One beyond the range of `bigint` is as good as endless.
pub(super) fn bigint(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

pub(super) fn value<'a, T: FromSql<'a>>(row: &'a Row, column: usize) -> Result<T, Failure> {
    row.try_get(column).map_err(|_| malformed())
}

/// Reads a `bigint` that must fit into `T`.
pub(super) fn number<T: TryFrom<i64>>(row: &Row, column: usize) -> Result<T, Failure> {
    value::<i64>(row, column)?.try_into().map_err(|_| malformed())
}

pub(super) fn bytes(row: &Row, column: usize) -> Result<Bytes, Failure> {
    value(row, column).map(Bytes::copy_from_slice)
}

pub(super) fn malformed() -> Failure {
    Failure::Unconfirmed("the result does not fit the statement; check the definitions of the tables".to_owned())
}
