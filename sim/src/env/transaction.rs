//! The rows of the database, and atomic changes of them.

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use datad_gossip::durable_actors::{NewMessage, PreparedMessage, SentMessage};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    connection::{Connection, StoreError},
    triggers::Subject,
};

pub(super) type Rows = BTreeMap<String, Row<Bytes>>;

/// A row of the database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Row<T> {
    /// Its value, or `None` if it does not exist.
    pub value: Option<T>,
    /// The number of its writes and deletions so far.
    pub version: u64,
}

/// The database within [`Store::transaction`](crate::Store::transaction). Reads see the transaction's own writes.
///
/// # Panics
/// A method panics if a value cannot be encoded, or a row does not have the requested type.
#[derive(Debug)]
pub struct Transaction {
    committed: Arc<Mutex<Rows>>,
    written: Rows,
    pub(super) sent: Vec<NewMessage>,
    /// The number of messages that earlier transactions have sent. The ids of this transaction's messages are derived from it.
    pub(super) sent_before: u64,
}

impl Transaction {
    pub(super) fn begin(committed: &Arc<Mutex<Rows>>) -> Self {
        Self { committed: committed.clone(), written: Rows::new(), sent: Vec::new(), sent_before: 0 }
    }

    /// Returns the value of `key`.
    #[must_use]
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        self.row(key).value
    }

    /// Returns the value of `key` with its version.
    #[must_use]
    pub fn row<T: DeserializeOwned>(&self, key: &str) -> Row<T> {
        let row = self.encoded(key);
        Row { value: row.value.map(|bytes| decode(key, &bytes)), version: row.version }
    }

    /// Returns the values whose keys start with `prefix`.
    #[must_use]
    pub fn list<T: DeserializeOwned>(&self, prefix: &str) -> BTreeMap<String, T> {
        self.scan(prefix).into_iter().filter_map(|(key, row)| Some((key, row.value?))).collect()
    }

    /// Like [`Transaction::list`], with versions.
    #[must_use]
    pub fn scan<T: DeserializeOwned>(&self, prefix: &str) -> BTreeMap<String, Row<T>> {
        let mut keys = keys_below(&self.committed(), prefix);
        keys.extend(keys_below(&self.written, prefix));
        keys.into_iter().map(|key| (key.clone(), self.row(&key))).filter(|(_, row)| row.value.is_some()).collect()
    }

    /// Writes a value, and returns its version.
    pub fn put<T: Serialize + ?Sized>(&mut self, key: &str, value: &T) -> u64 {
        self.write(key, Some(encode(value)))
    }

    /// Deletes a value, and returns the row's new version.
    pub fn delete(&mut self, key: &str) -> u64 {
        self.write(key, None)
    }

    /// Sends a message to a durable actor, if this transaction commits.
    pub fn send(&mut self, message: &PreparedMessage) -> SentMessage {
        // An odd factor gives each number another id, whose bits look as random as those of a real one.
        let number = u128::from(self.sent_before) + self.sent.len() as u128 + 1;
        let id = format!("{:032x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835));
        let (row, sent) = message.to_row(id.parse().expect("it has 32 digits"));
        self.sent.push(row);
        sent
    }

    /// Checks that a row still has the `version` that was read before the transaction.
    ///
    /// # Errors
    /// [`StoreError::Conflict`] if it has another one.
    pub fn check(&self, key: &str, version: u64) -> Result<(), StoreError> {
        if self.encoded(key).version == version { Ok(()) } else { Err(StoreError::Conflict) }
    }

    pub(super) fn write(&mut self, key: &str, value: Option<Bytes>) -> u64 {
        let version = self.encoded(key).version + 1;
        self.written.insert(key.to_owned(), Row { value, version });
        version
    }

    /// Applies the writes, and returns their rows.
    pub(super) fn commit(mut self, connection: &Connection) -> Option<Subject> {
        let mut keys = self.written.keys().cloned();
        let subject = keys.next().map(|first| Subject { aliases: keys.collect(), ..Subject::row(&first) });
        for (key, row) in std::mem::take(&mut self.written) {
            // The checksum lets the check for determinism see the value.
            let content =
                row.value.as_ref().map_or("deleted".to_owned(), |value| format!("crc {:08x}", crc32fast::hash(value)));
            connection.note(&format!("commits version {} of {key} ({content})", row.version));
            self.committed().insert(key, row);
        }
        subject
    }

    pub(super) fn encoded(&self, key: &str) -> Row<Bytes> {
        self.written.get(key).or(self.committed().get(key)).cloned().unwrap_or_default()
    }

    fn committed(&self) -> MutexGuard<'_, Rows> {
        self.committed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn keys_below(rows: &Rows, prefix: &str) -> Vec<String> {
    let keys = rows.range::<str, _>((Bound::Included(prefix), Bound::Unbounded)).map(|(key, _)| key);
    keys.take_while(|key| key.starts_with(prefix)).cloned().collect()
}

pub(super) fn encode<T: Serialize + ?Sized>(value: &T) -> Bytes {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes).expect("a value for the database can be serialized");
    bytes.into()
}

fn decode<T: DeserializeOwned>(key: &str, bytes: &[u8]) -> T {
    ciborium::from_reader(bytes)
        .unwrap_or_else(|error| panic!("the row {key} is not a {}: {error}", std::any::type_name::<T>()))
}
