//! Outside services: an application's own state that outlives the machines, such as a payment API or an SQL database.

use std::{
    fmt,
    sync::{Arc, Mutex},
};

use super::{
    connection::{Connection, StoreError},
    triggers::Subject,
};

/// One machine's connection to an outside service with the state `S`; see [`App::service`](crate::App::service). Cheap to clone.
///
/// Each operation is atomic, and suffers the same faults as the database. Within one, the wall clock is right. Its `name` appears in
/// the timeline and aims faults, so use one fixed text for each kind of operation.
///
/// # Panics
/// A method panics if it is called within an operation of the same service.
pub struct Service<S> {
    pub(super) name: String,
    pub(super) state: Arc<Mutex<S>>,
    pub(super) connection: Connection,
}

impl<S: Send + 'static> Service<S> {
    /// Calls an operation that may change the state. It continues if the future is dropped.
    ///
    /// # Errors
    /// After [`StoreError::Refused`] it has not run. After [`StoreError::ConnectionLost`] it may have.
    pub async fn write<T: Send + 'static>(
        &self,
        name: &str,
        operation: impl FnOnce(&mut S) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let service = self.clone();
        let subject = self.subject(name);
        let execute = move || {
            service.connection.note(&format!("executes {}", subject.name));
            (service.with_state(operation), Some(subject))
        };
        self.connection.write(self.subject(name), execute).await
    }

    /// Calls an operation that only reads the state.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn read<T>(&self, name: &str, operation: impl FnOnce(&S) -> T) -> Result<T, StoreError> {
        self.connection.read(self.subject(name), || self.with_state(|state| operation(state))).await
    }

    /// Reads the state at once and without faults. Use it in checks.
    pub fn peek<T>(&self, operation: impl FnOnce(&S) -> T) -> T {
        self.connection.at_server(|| self.with_state(|state| operation(state)))
    }

    fn subject(&self, operation: &str) -> Subject {
        Subject::named(format!("{}/{operation}", self.name))
    }

    fn with_state<T>(&self, operation: impl FnOnce(&mut S) -> T) -> T {
        // A panic has already failed the run.
        self.state.clear_poison();
        let mut state = self.state.try_lock().expect("operations of one service cannot be nested");
        operation(&mut state)
    }
}

impl<S> Clone for Service<S> {
    fn clone(&self) -> Self {
        Self { name: self.name.clone(), state: self.state.clone(), connection: self.connection.clone() }
    }
}

impl<S> fmt::Debug for Service<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Service").field(&self.name).field(&self.connection.machine).finish()
    }
}
