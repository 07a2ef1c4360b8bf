//! Shares a [`CallBudget`] between the tasks of a node.

use std::sync::{Arc, Mutex, MutexGuard};

use crate::{
    core::app::call_budget::{Amount, CallBudget, Share},
    key::Key,
};

pub(crate) struct WaitingCalls(Mutex<CallBudget>);

/// One call's share, until it is dropped.
pub(crate) struct CallPermit {
    calls: Arc<WaitingCalls>,
    share: Share,
}

impl WaitingCalls {
    pub(super) fn new(limit: Amount) -> Arc<Self> {
        Arc::new(Self(Mutex::new(CallBudget::new(limit))))
    }

    /// See [`CallBudget::admit`].
    pub(crate) fn admit(self: &Arc<Self>, actor: &'static str, key: &Key, bytes: usize) -> Result<CallPermit, Amount> {
        Ok(CallPermit { share: self.budget().admit(actor, key, bytes)?, calls: self.clone() })
    }

    fn budget(&self) -> MutexGuard<'_, CallBudget> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl Drop for CallPermit {
    fn drop(&mut self) {
        self.calls.budget().release(&self.share);
    }
}
