//! The data that a script describes.

use datad_gossip::{
    internal::placement::{Ring, RingOptions},
    key::{Key, NodeName},
};
use rand::Rng;

#[cfg(feature = "sources")]
use crate::data::{files::FileCaches, git::Mirrors, mirror::WebOrigin};
use crate::{
    cluster::rng,
    data::{
        Data,
        builtin::{Builtin, Habits},
        upstream::Upstream,
    },
    machine::disk::SimDisk,
    model::Clock,
    script::{self, Script},
};

/// The data of an upstream, already on the owners' disks if the script sets that.
pub(super) fn builtin(script: &Script, seed: u64, disks: &[SimDisk], clock: &Clock) -> Box<dyn Data> {
    let keys: Vec<Key> =
        (0..script.data.keys).map(|number| Key::new(format!("key/{number}")).expect("a valid key")).collect();
    let script::Data { disk_bytes, vouches, fetch_long, scan_pause, read_pause, answer_pause, remove_max, .. } =
        script.data;
    let upstream = Upstream::new(rng(seed, 5).next_u64(), &keys, &script.data, clock.clone());
    #[cfg(feature = "sources")]
    if script.data.git {
        let mirrors = Mirrors::new(upstream, disks.to_vec(), clock.clone());
        owned(script, &keys, |machine, key| mirrors.place(machine, key));
        return Box::new(mirrors);
    }
    #[cfg(feature = "sources")]
    if script.data.files {
        let web = || WebOrigin { upstream: upstream.clone(), ages_ms: script.data.max_age_ms.clone() };
        let caches = FileCaches::new(upstream.clone(), script.data.is_mirror().then(web), disks.to_vec());
        owned(script, &keys, |machine, key| caches.place(machine, key));
        return Box::new(caches);
    }
    let builtin = Builtin::new(upstream, disks.to_vec(), disk_bytes).with(Habits {
        vouches,
        fetch_long,
        scan_pause,
        read_pause,
        answer_pause,
        remove_max,
    });
    owned(script, &keys, |machine, key| builtin.place(machine, key));
    Box::new(builtin)
}

/// Puts each key on the disks of its owners, if the script sets that.
fn owned(script: &Script, keys: &[Key], place: impl Fn(usize, &Key)) {
    if !script.data.placed {
        return;
    }
    let present = (1..=script.cluster.nodes - script.cluster.later).map(|number| format!("n{number}"));
    let members = present.map(|name| (NodeName::new(name).expect("a valid name"), script.node.weight));
    let index = |name: &NodeName| name.as_str()[1..].parse::<usize>().expect("names are a letter and a number") - 1;
    let ring =
        Ring::build(members, RingOptions::default()).with_zones(|name| script.cluster.first_zone_of(index(name)));
    for key in keys.iter().take(script.data.held.unwrap_or(keys.len())) {
        for owner in ring.owners(key, script.node.replicas) {
            place(index(owner), key);
        }
    }
}
