//! The simulated database: rows with versions, which outlive all machines.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use datad_gossip::durable_actors::{MessageTables, QueueId};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    connection::{Connection, StoreError},
    transaction::{Row, Rows, Transaction, encode},
    triggers::Subject,
};

/// One machine's connection to the database. Cheap to clone.
///
/// Each operation is atomic. A write continues if its future is dropped.
///
/// # Panics
/// A method panics if a value cannot be encoded, or a row does not have the requested type.
#[derive(Clone)]
pub struct Store {
    pub(super) rows: Arc<Mutex<Rows>>,
    pub(super) messages: Arc<Mutex<MessageTables>>,
    /// How many messages the transactions have sent.
    pub(super) sent: Arc<AtomicU64>,
    pub(super) connection: Connection,
}

impl Store {
    /// Returns the value of `key`.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, StoreError> {
        Ok(self.row(key).await?.value)
    }

    /// Returns the value of `key` with its version.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn row<T: DeserializeOwned>(&self, key: &str) -> Result<Row<T>, StoreError> {
        self.connection.read(Subject::row(key), || self.peek(key)).await
    }

    /// Returns the values whose keys start with `prefix`.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn list<T: DeserializeOwned>(&self, prefix: &str) -> Result<BTreeMap<String, T>, StoreError> {
        self.connection.read(Subject::row(prefix), || self.peek_list(prefix)).await
    }

    /// Like [`Store::list`], with versions.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn scan<T: DeserializeOwned>(&self, prefix: &str) -> Result<BTreeMap<String, Row<T>>, StoreError> {
        self.connection.read(Subject::row(prefix), || Transaction::begin(&self.rows).scan(prefix)).await
    }

    /// Runs `body` as one serializable transaction. It commits if `body` returns `Ok`, and changes nothing otherwise.
    ///
    /// # Errors
    /// The error of `body`, or a [`StoreError`]. After [`StoreError::ConnectionLost`], all of its writes are committed or none.
    pub async fn transaction<T, E>(
        &self,
        body: impl FnOnce(&mut Transaction) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<StoreError> + Send + 'static,
    {
        self.transact(Subject::named("transaction"), body).await?
    }

    /// Writes a value, and returns its version.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn put<T: Serialize + ?Sized>(&self, key: &str, value: &T) -> Result<u64, StoreError> {
        self.write(key, None, Some(encode(value))).await
    }

    /// Like [`Store::put`], if the row still has `version`. That is 0 for a row that has never existed.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn put_if<T: Serialize + ?Sized>(&self, key: &str, version: u64, value: &T) -> Result<u64, StoreError> {
        self.write(key, Some(version), Some(encode(value))).await
    }

    /// Deletes a value, and returns the row's new version.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn delete(&self, key: &str) -> Result<u64, StoreError> {
        self.write(key, None, None).await
    }

    /// Like [`Store::delete`], if the row still has `version`.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn delete_if(&self, key: &str, version: u64) -> Result<u64, StoreError> {
        self.write(key, Some(version), None).await
    }

    /// Returns a row at once and without faults. Use it in checks.
    #[must_use]
    pub fn peek<T: DeserializeOwned>(&self, key: &str) -> Row<T> {
        Transaction::begin(&self.rows).row(key)
    }

    /// Like [`Store::list`], at once and without faults. Use it in checks.
    #[must_use]
    pub fn peek_list<T: DeserializeOwned>(&self, prefix: &str) -> BTreeMap<String, T> {
        Transaction::begin(&self.rows).list(prefix)
    }

    /// Writes a value at once and without faults. Use it in [`App::prepare`](crate::App::prepare).
    pub fn preload<T: Serialize + ?Sized>(&self, key: &str, value: &T) {
        let mut transaction = Transaction::begin(&self.rows);
        transaction.put(key, value);
        transaction.commit(&self.connection);
    }

    async fn write(&self, key: &str, expected: Option<u64>, value: Option<Bytes>) -> Result<u64, StoreError> {
        let row = key.to_owned();
        let body = move |transaction: &mut Transaction| {
            if let Some(version) = expected {
                transaction.check(&row, version)?;
            }
            Ok(transaction.write(&row, value))
        };
        let result = self.transact(Subject::row(key), body).await?;
        if let Err(error) = result {
            self.connection.note(&format!("a write of {key} fails: {error}"));
        }
        result
    }

    pub(super) async fn transact<T: Send + 'static, E: Send + 'static>(
        &self,
        subject: Subject,
        body: impl FnOnce(&mut Transaction) -> Result<T, E> + Send + 'static,
    ) -> Result<Result<T, E>, StoreError> {
        let mut transaction = Transaction::begin(&self.rows);
        let store = self.clone();
        let operation = move || {
            transaction.sent_before = store.sent.load(Relaxed);
            let result = body(&mut transaction);
            store.sent.fetch_add(transaction.sent.len() as u64, Relaxed);
            let written = if result.is_ok() { store.commit_transaction(transaction) } else { None };
            (result, written)
        };
        self.connection.write(subject, operation).await
    }

    fn commit_transaction(&self, transaction: Transaction) -> Option<Subject> {
        for message in &transaction.sent {
            let QueueId { actor, id, .. } = &message.queue;
            self.connection.note(&format!("message {} from a transaction waits for {actor} {id}", message.id));
            self.messages.lock().unwrap_or_else(PoisonError::into_inner).append(message, self.connection.unix_ms());
        }
        transaction.commit(&self.connection)
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Store").field(&self.connection.machine).finish()
    }
}
