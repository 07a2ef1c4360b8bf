//! On whose behalf a key is fetched. These are also wire types.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::key::Key;

/// Whose share of a lane an update uses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Consumer {
    /// A waiting client, by the value of [`CLIENT`](crate::provider::CLIENT).
    Client(u64),
    /// The application, the operator, or clients that cannot be told apart.
    #[default]
    Node,
    /// Read-ahead, prefetch, repair or refresh, for which no client waits.
    Background,
}

/// What the scheduler needs to know about a caller that waits for a key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Demand {
    pub(crate) consumer: Consumer,
    /// Whether the caller would rather read from the origin than wait for disk space.
    pub(crate) can_bypass: bool,
    /// The keys whose updates wait for this one, directly or not. A key that depends on itself is a deadlock.
    pub(crate) dependents: BTreeSet<Key>,
    /// Whether the caller reads only a small range of a file. It travels as the kind of the call.
    #[serde(skip)]
    pub(crate) is_sparse: bool,
}

impl Demand {
    pub(crate) const BACKGROUND: Self =
        Self { consumer: Consumer::Background, can_bypass: false, dependents: BTreeSet::new(), is_sparse: false };
}
