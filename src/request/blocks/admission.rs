//! Keeps a file out of the cache if storing it would evict everything else, and then its own first blocks.

use crate::{key::NodeName, provider::BlockMap, runtime::Shared};

/// Returns whether all replicas of a file fit below the low watermarks of an empty cluster. A member that has not
/// announced its disk yet counts as having one like this node's.
pub(crate) fn fits_in_cache(shared: &Shared, map: &BlockMap) -> bool {
    let view = shared.lookup.view.load();
    let loads = shared.gossip.loads.load();
    let nodes = view.ring().nodes();
    let own_disk = shared.disk.watermarks().capacity();
    let disk_bytes = |node: &NodeName| {
        let disk = loads.get(node).and_then(|load| load.disk).or(own_disk);
        disk.map_or(f64::INFINITY, |disk| disk.total as f64)
    };
    let cache_bytes = nodes.iter().map(disk_bytes).sum::<f64>() * shared.context.config.disk_low;
    let replicas = shared.lookup.policy.replicas(&map.version().file).min(nodes.len());
    map.version().size as f64 * replicas as f64 <= cache_bytes
}

/// Returns whether any node takes new keys. If none does, blocks bypass the cache instead of waiting for an eviction.
pub(super) fn has_space(shared: &Shared) -> bool {
    shared.lookup.view.load().accepting().next().is_some()
}
