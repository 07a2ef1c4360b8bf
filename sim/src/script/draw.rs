//! Makes a script from a seed, or from a script with traffic one with every request.
//!
//! Every script leaves out some kinds of faults at random, so that kinds that hide each other's
//! effects also occur alone (Groce et al., "Swarm testing", 2012). Every fault lasts a minimum
//! time: one that is over before any node notices tests nothing. And now and then there is no fault
//! for a while, because some properties can only be demanded of a calm cluster.

mod actors;
mod aimed;
mod app;
mod episodes;
mod etcd;
mod faults;
mod gaps;
mod lasting;
mod loads;
mod one_fault;
mod parts;
pub(crate) mod pods;
mod power;
mod sick;
mod situations;
pub(super) mod staged;
mod stalls;
mod subjects;
mod surroundings;
mod upstream;
mod validations;
mod zones;

use std::time::Duration;

use datad_gossip::config::LastCopies;
use rand::{RngExt, SeedableRng, rngs::StdRng};

pub(crate) use self::app::{AppShape, draw_app};
pub use self::{
    actors::draw_actors,
    app::{BuiltinShape, Faults, draw_builtin, draw_builtin_as},
    parts::{Shape, expand, value, value_of},
    power::draw_power,
    zones::add_zones,
};
use self::{
    parts::{data, limits, network, node},
    subjects::Subject,
    surroundings::Surroundings,
};
use super::{Cluster, Damage, Data, Expect, FaultKind, Request, RequestKind, Script, Traffic};

/// The subjects whose scripts have faults of many kinds. The others repeat one kind.
pub(super) const BROAD: [Option<Subject>; 4] =
    [None, Some(Subject::Situations), Some(Subject::Lasting), Some(Subject::Versions)];

/// The subject of the script of a seed, without the time that drawing it takes.
pub(super) fn subject_of(seed: u64, shape: &Shape) -> Option<Subject> {
    subjects::subject(&mut StdRng::seed_from_u64(seed), seed, shape)
}

/// What a drawn script is about.
#[derive(Debug, Clone, Copy)]
pub(super) struct Topics {
    subject: Option<Subject>,
    pub(super) episodes: Option<[&'static str; episodes::EPISODES]>,
}

impl Topics {
    /// The names of the subject and of the episodes.
    pub(super) fn names(self) -> Vec<String> {
        let subject = self.subject.map_or_else(|| "any subject".to_owned(), |subject| format!("{subject:?}"));
        self.episodes.into_iter().flatten().map(str::to_owned).chain([subject]).collect()
    }
}

/// The script of a seed.
#[must_use]
pub fn draw(seed: u64, shape: &Shape) -> Script {
    with_topics(seed, shape).0
}

/// The script of a seed, and what it is about.
pub(super) fn with_topics(seed: u64, shape: &Shape) -> (Script, Topics) {
    let mut rng = StdRng::seed_from_u64(seed);
    let subject = subjects::subject(&mut rng, seed, shape);
    let mut script = match subject {
        Some(subject) => subjects::draw(&mut rng, subject, seed, shape),
        None => without_subject(rng, seed, shape),
    };
    let surroundings = match (subject, shape.dense) {
        // Further faults would keep the cluster from coming to rest.
        (Some(Subject::Lasting), false) | (Some(Subject::Staged(_) | Subject::SickNodes), _) => Surroundings::Nothing,
        (_, false) => Surroundings::One,
        (None | Some(Subject::Situations | Subject::Versions), true) => Surroundings::Several,
        (_, true) => Surroundings::Clients,
    };
    // One more choice does not change what else is drawn.
    let mut rng = StdRng::seed_from_u64(seed.rotate_left(16));
    let removes = script.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Remove { .. }));
    // Another draw would change the scripts by which planted bugs are found.
    let is_drawn = script.cluster.clients == 0 && !removes;
    script.cluster.upgrade = if is_drawn { rng.random_bool(0.4) } else { seed % 7 == 6 };
    if matches!(surroundings, Surroundings::One | Surroundings::Several) && rng.random_bool(0.2) {
        // Of mirrors, only git itself can tell in which state they were.
        let how = [Damage::Lost, Damage::Flipped, Damage::Misplaced][seed as usize % 3];
        faults::rot(&mut rng, &mut script, if shape.git { Damage::Flipped } else { how });
    }
    if shape.dense {
        loads::add(seed, &mut script);
    }
    if surroundings != Surroundings::Nothing {
        faults::vary(seed, &mut script);
    }
    surroundings::add(seed, &mut script, surroundings);
    if matches!(surroundings, Surroundings::One | Surroundings::Several) && BROAD.contains(&subject) {
        validations::add(seed, &mut script);
    }
    if subject.is_none() && !shape.dense {
        sick::add(seed, &mut script);
    }
    vary_eviction(seed, &mut script);
    let goes_on = shape.dense && !shape.git && surroundings != Surroundings::Nothing;
    let episodes = if goes_on { episodes::add(seed, &mut script) } else { None };
    if shape.etcd {
        etcd::add(seed, &mut script);
    }
    script.data.git = shape.git;
    // A pin of a key that the upstream does not have lacks its copies for ever.
    let is_in_vain = |asked: &&mut Request| asked.what == RequestKind::Pin && asked.key.starts_with("missing/");
    for asked in script.requests.iter_mut().filter(is_in_vain) {
        asked.what = RequestKind::Get;
    }
    if !script.faults.is_empty() || script.requests.iter().any(|request| request.what != RequestKind::Get) {
        // It is expected of plain reads in a healthy cluster.
        script.expect = Expect::default();
    }
    (script, Topics { subject, episodes })
}

fn without_subject(mut rng: StdRng, seed: u64, shape: &Shape) -> Script {
    let clients = rng.random_range(0..=2);
    let later = if shape.nodes > 2 && rng.random_bool(0.3) { rng.random_range(1..=shape.nodes / 2) } else { 0 };
    let mut script = Script {
        name: "random".into(),
        about: format!("drawn from seed {seed}"),
        seed: Some(seed),
        lasts: shape.lasts,
        cluster: Cluster { nodes: shape.nodes, clients, later, ..Cluster::default() },
        node: node(&mut rng),
        limits: limits(&mut rng),
        network: network(&mut rng),
        data: data(&mut rng),
        traffic: Some(Traffic {
            per_second: rng.random_range(2.0..25.0),
            skew: rng.random_range(0.0..1.5),
            herds: rng.random_range(0.0..0.2),
            slow: if rng.random_bool(0.5) { rng.random_range(0.0..0.3) } else { 0.0 },
            updates: if rng.random_bool(0.5) { rng.random_range(0.0..0.2) } else { 0.0 },
            intents: if rng.random_bool(0.4) { rng.random_range(0.0..0.1) } else { 0.0 },
            http: if rng.random_bool(0.5) { rng.random_range(0.0..0.5) } else { 0.0 },
        }),
        ..Script::default()
    };
    if rng.random_bool(0.15) {
        small_disks(&mut rng, seed, &mut script);
    }
    faults::joins(&mut rng, &mut script);
    faults::any(&mut rng, &mut script);
    if let Some(bytes) = script.data.disk_bytes {
        // The disks of the nodes that are left in the end have to have space for all keys.
        let left = script.core().iter().filter(|name| name.starts_with('n')).count();
        script.data.disk_bytes = Some(bytes * script.cluster.nodes as u64 / left.max(1) as u64);
    }
    around_faults(&mut rng, &mut script);
    expand(&mut rng, &mut script);
    script
}

/// Requests for a few keys shortly before, during and after faults: most defects need both at once.
fn around_faults(rng: &mut StdRng, script: &mut Script) {
    if rng.random_bool(0.3) {
        return;
    }
    let machines = script.machines();
    let contested: Vec<String> = (0..3).map(|_| format!("key/{}", rng.random_range(0..script.data.keys))).collect();
    let most = if rng.random_bool(0.3) { 12 } else { 4 };
    for fault in &script.faults {
        if let FaultKind::Change { keys } = &fault.kind {
            // One update before the change, which may read the old value, and one after it.
            for (key, at) in keys.iter().take(3).flat_map(|key| [(key, 0), (key, 1_500)]) {
                let at = fault.at + Duration::from_millis(at + rng.random_range(0..500));
                let at = at.saturating_sub(Duration::from_millis(1_500)).min(script.lasts);
                let node = machines[rng.random_range(0..machines.len())].clone();
                script.requests.push(Request { at, node, key: key.clone(), what: RequestKind::Update });
            }
        }
        if let FaultKind::UpstreamLimits { keys, .. } = &fault.kind {
            // A node has to ask for the key, and is asked for it again while it has to wait.
            let steps = [(0, RequestKind::Forget), (1_000, RequestKind::Get), (7_000, RequestKind::Get)];
            for (key, (at, what)) in keys.iter().take(2).flat_map(|key| steps.map(|step| (key, step))) {
                let at = (fault.at + Duration::from_millis(at)).min(script.lasts);
                let node = machines[rng.random_range(0..machines.len())].clone();
                script.requests.push(Request { at, node, key: key.clone(), what });
            }
        }
        for _ in 0..rng.random_range(0..most) {
            let around = fault.at + Duration::from_millis(rng.random_range(0..9_000));
            let at = around.saturating_sub(Duration::from_secs(3)).min(script.lasts);
            let what = [
                RequestKind::Get,
                RequestKind::Update,
                RequestKind::Pin,
                RequestKind::Pin,
                RequestKind::Unpin,
                RequestKind::Forget,
            ][rng.random_range(0..6)];
            let key = contested[rng.random_range(0..contested.len())].clone();
            let key = if what.is_intent() && rng.random_bool(0.1) { pattern(what, &key) } else { key };
            let node = machines[rng.random_range(0..machines.len())].clone();
            script.requests.push(Request { at, node, key, what });
        }
    }
}

/// A pattern that matches `key` and perhaps others, for the intents that take one.
fn pattern(what: RequestKind, key: &str) -> String {
    if what == RequestKind::Forget { key.to_owned() } else { format!("{}*", &key[..5]) }
}

/// Makes most small disks too small for all keys, so that they evict all the time.
fn vary_eviction(seed: u64, script: &mut Script) {
    let mut rng = StdRng::seed_from_u64(seed.rotate_left(40));
    if let Some(bytes) = script.data.disk_bytes.filter(|_| !script.data.placed && rng.random_bool(0.7)) {
        script.data.disk_bytes = Some((bytes / 5).max(8 * script.data.value_bytes_max as u64));
        script.data.vouches = true;
        script.node.last_copies = if rng.random_bool(0.8) { LastCopies::Auto } else { LastCopies::Drop };
    }
}

/// Gives disks a size that all replicas fit on, if they are distributed evenly, which they are not.
fn small_disks(rng: &mut StdRng, seed: u64, script: &mut Script) {
    script.data.keys = rng.random_range(80..150);
    let Data { keys, value_bytes_max, .. } = script.data;
    let nodes = (script.cluster.nodes - script.cluster.later) as f64;
    let each = |bytes: usize| (bytes * script.node.replicas) as f64 / nodes;
    // The mean of a value is a fifth of the largest one.
    let usual = each(keys * value_bytes_max / 5) * rng.random_range(1.3..3.0);
    // Where they are larger by chance, all of them have to fit all the same.
    let real = each((0..keys).map(|number| value(seed, number, 0, value_bytes_max).len()).sum()) * 1.2;
    let size = usual.max(real) as u64;
    // A disk that is just not full has to have space for any value.
    script.data.disk_bytes = Some(size.max(8 * value_bytes_max as u64));
    script.node.last_copies = LastCopies::Keep;
    // So many keys would always refresh.
    script.node.refresh.clear();
}

#[cfg(test)]
mod tests {
    use datad_gossip::internal::limits::Limits;

    use super::*;

    #[test]
    fn drawn_scripts_can_be_run_and_every_kind_of_fault_is_drawn() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..300 {
            let script = draw(seed, &Shape::default());
            script.check().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert_eq!(script, draw(seed, &Shape::default()));
            seen.extend(script.faults.iter().map(|fault| fault.kind.name()));
            seen.extend(script.sicknesses.iter().map(|sickness| sickness.kind.name()));
        }
        assert!(seen.len() >= 26, "only {seen:?}");
    }

    #[test]
    fn an_episode_has_keys_of_its_own_and_begins_when_the_faults_before_it_have_ended() {
        let shape = Shape { dense: true, ..Shape::default() };
        let drawn = (0..60).map(|seed| with_topics(seed, &shape));
        let with_episode: Vec<Script> =
            drawn.filter_map(|(script, topics)| topics.episodes.and(Some(script))).collect();
        assert!(with_episode.len() >= 30, "{}", with_episode.len());
        for script in with_episode {
            script.check().unwrap_or_else(|error| panic!("{}: {error}", script.about));
            let is_own = |key: &String| script.node.prefix_replicas.contains_key(key);
            let first = script.requests.iter().find(|request| is_own(&request.key)).unwrap().at;
            let earlier = script.faults.iter().filter(|fault| fault.at + Duration::from_secs(1) < first);
            assert!(
                earlier.filter_map(|fault| Some(fault.at + fault.lasts?)).all(|end| end < first),
                "{}",
                script.about
            );
        }
    }

    #[test]
    fn episodes_ask_nothing_that_the_limits_of_their_script_rightly_refuse() {
        let shape = Shape { dense: true, ..Shape::default() };
        let mut with_clients = 0;
        let mut with_upstream = 0;
        for (script, topics) in (0..300).map(|seed| with_topics(seed, &shape)) {
            let Some(episodes) = topics.episodes else { continue };
            if script.cluster.client_new_keys > 0 {
                with_clients += 1;
                let mut own =
                    script.requests.iter().filter(|asked| script.node.prefix_replicas.contains_key(&asked.key));
                assert!(
                    own.all(|asked| ![RequestKind::Http1, RequestKind::HttpPush].contains(&asked.what)),
                    "{}",
                    script.about
                );
            }
            if !script.node.origin_limits.is_empty() {
                with_upstream += 1;
                assert!(!episodes.contains(&"hang"), "{}", script.about);
            }
        }
        assert!(with_clients >= 5 && with_upstream >= 5, "{with_clients} and {with_upstream}");
    }

    #[test]
    fn scripts_about_etcd_can_be_run_and_differ_only_in_that() {
        let usual = Shape::default();
        for seed in 0..100 {
            let mut with = draw(seed, &Shape { etcd: true, ..usual });
            let without = draw(seed, &usual);
            with.check().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            with.cluster.etcd = false;
            with.faults.retain(|fault| without.faults.contains(fault));
            assert_eq!(with, without);
        }
    }

    #[test]
    fn every_limit_is_drawn_at_its_least_value() {
        let table = |limits: &Limits| toml::Table::try_from(limits).unwrap();
        let least = table(&Limits::chosen(|_, least, _| least));
        let mut usual_only: std::collections::BTreeSet<String> = least.keys().cloned().collect();
        for seed in 0..100 {
            let drawn = table(&draw(seed, &Shape::default()).limits);
            usual_only.retain(|name| drawn[name] != least[name]);
        }
        assert!(usual_only.is_empty(), "{usual_only:?}");
    }

    #[test]
    fn a_cluster_of_one_or_two_can_be_drawn_too() {
        for seed in 0..100 {
            for nodes in [1, 2] {
                draw(seed, &Shape { nodes, ..Shape::default() }).check().unwrap();
            }
        }
    }
}
