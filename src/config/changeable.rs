//! The settings that can change while a node runs.

use std::{collections::BTreeMap, time::Duration};

use super::{NodeConfig, OriginLimit, RefreshPolicy, of_prefix};
use crate::key::Key;

/// The reloadable part of a [`NodeConfig`].
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Changeable {
    pub(crate) refresh: BTreeMap<String, RefreshPolicy>,
    pub(crate) drop_deleted: Duration,
    pub(crate) origin_limits: BTreeMap<String, OriginLimit>,
}

impl Changeable {
    pub(crate) fn of(config: &NodeConfig) -> Self {
        Self {
            refresh: config.refresh.clone(),
            drop_deleted: config.drop_deleted,
            origin_limits: config.origin_limits.clone(),
        }
    }

    /// Returns the refresh policy of `key`, unless refreshes are off for it.
    pub(crate) fn refresh_policy(&self, key: &Key) -> Option<&RefreshPolicy> {
        of_prefix(&self.refresh, key).map(|(_, policy)| policy).filter(|policy| !policy.interval.is_zero())
    }
}
