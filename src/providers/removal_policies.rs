//! The [`RemovalPolicy`] of each key of a built-in provider.

use std::fmt;

use crate::{key::Key, provider::RemovalPolicy};

pub(crate) struct RemovalPolicies(Box<dyn Fn(&Key) -> RemovalPolicy + Send + Sync>);

impl RemovalPolicies {
    pub(crate) fn new(policy: impl Fn(&Key) -> RemovalPolicy + Send + Sync + 'static) -> Self {
        Self(Box::new(policy))
    }

    pub(crate) fn of(&self, key: &Key) -> RemovalPolicy {
        (self.0)(key)
    }
}

impl Default for RemovalPolicies {
    fn default() -> Self {
        Self::new(|_| RemovalPolicy::default())
    }
}

impl fmt::Debug for RemovalPolicies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemovalPolicies").finish_non_exhaustive()
    }
}
