//! What a user's program adds to a run: its data, its workload and its properties.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    cluster::Program,
    data::custom,
    model::{Snapshot, Violation},
};

/// Whether something is true at this moment.
pub type Condition = Arc<dyn Fn(&Snapshot) -> bool + Send + Sync>;

/// The additions. By default there are none.
#[derive(Clone, Default)]
pub struct Own {
    /// Data instead of an upstream's values.
    pub data: Option<custom::Own>,
    /// What it adds to the nodes.
    pub program: Program,
    /// Conditions that always have to hold, with their names.
    pub always: Vec<(String, Condition)>,
    /// Conditions that are to be reached.
    pub sometimes: Vec<(String, Condition)>,
}

impl Own {
    /// Checks the conditions, and adds the names of those that are reached.
    ///
    /// # Errors
    /// One that always has to hold does not.
    pub(super) fn look(&self, seen: &Snapshot, reached: &mut BTreeSet<String>) -> Result<(), Violation> {
        if let Some((name, _)) = self.always.iter().find(|(_, holds)| !holds(seen)) {
            return Err(Violation::own(format!("{name}: invariant violated")));
        }
        for (name, is_reached) in &self.sometimes {
            if !reached.contains(name) && is_reached(seen) {
                reached.insert(name.clone());
            }
        }
        Ok(())
    }
}
