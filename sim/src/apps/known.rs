//! Failures of the built-in applications that are known and not fixed yet. `docs/guarantees.md` lists them for users.
//!
//! A sweep reports such a failure, and goes on. The seed of an entry must fail, so that a fix also removes its entry.

use std::collections::BTreeSet;

use crate::{
    model::{KNOWN_FAILURE, Violation},
    script::Script,
};

struct KnownFailure {
    script: &'static str,
    property: u8,
    seed: u64,
}

const KNOWN: &[KnownFailure] = &[
    // Members that have missed each other's invalidations empty their caches.
    KnownFailure { script: "cache-brief-isolation", property: 53, seed: 3 },
    KnownFailure { script: "cache-isolation", property: 53, seed: 7 },
    // A node without its database keeps its durable actors.
    KnownFailure { script: "durable-database-refuses", property: 52, seed: 2 },
    KnownFailure { script: "durable-database-hangs", property: 52, seed: 6 },
    KnownFailure { script: "durable-etcd-database-refuses", property: 52, seed: 2 },
    KnownFailure { script: "durable-etcd-database-hangs", property: 52, seed: 6 },
];

/// Returns the verdict on a run that has ended with `violation`. A known failure is added to `reached` instead.
pub(crate) fn judge(
    script: &Script,
    violation: Option<Violation>,
    reached: &mut BTreeSet<String>,
) -> Option<Violation> {
    let mut entries = KNOWN.iter().filter(|known| script.app.is_some() && known.script == script.name);
    let Some(violation) = violation else {
        let fixed = entries.find(|known| Some(known.seed) == script.seed)?;
        return Some(Violation::own(format!(
            "property {} is listed as a known failure, but holds; remove the entry",
            fixed.property
        )));
    };
    if !entries.any(|known| known.property == violation.property) {
        return Some(violation);
    }
    reached.insert(format!("{KNOWN_FAILURE}: {violation}"));
    None
}
