//! What a dense script goes on with after its subject: short episodes with keys of their own.
//!
//! A subject mostly repeats one kind of fault in a new cluster. An episode meets a cluster that has recovered from other
//! faults, and shares the start and the final checks with them. It begins when the cluster is calm, so no other fault
//! excuses what it shows.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use rand::{
    RngExt, SeedableRng,
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom, index},
};

use super::{
    super::{Damage, Fault, FaultKind, Name, Request, RequestKind as K, Script},
    parts::{CALM_MS, ms, names},
};

type Episode = fn(&mut Plan<'_>);

const HANG: &str = "hang";
/// All episodes with their names, in the order in which a script has them. Full disks come last, because they cost keys.
const ALL: [(&str, Episode); 9] = [
    ("refusals", refusals),
    ("detour", detour),
    ("missed", missed),
    ("no answer", no_answer),
    ("clock", clock),
    (HANG, hang),
    ("rot", rot),
    ("no taker", no_taker),
    ("no room", no_room),
];
/// How many of them a script has.
pub(super) const EPISODES: usize = 3;
/// The fewest nodes that the subject has to leave.
const NODES_MIN: usize = 4;

/// The episode that is being drawn. Its times are in milliseconds after `begins`, and may be negative.
struct Plan<'a> {
    rng: &'a mut StdRng,
    script: &'a mut Script,
    /// The nodes that run, in any order.
    nodes: Vec<Name>,
    begins: Duration,
}

/// Ends the faults of the script that pass, and adds episodes after them. Returns their names, if the script allows any.
pub(super) fn add(seed: u64, script: &mut Script) -> Option<[&'static str; EPISODES]> {
    let mut nodes: Vec<Name> = script.core().into_iter().filter(|name| name.starts_with('n')).collect();
    // Small disks have no space for further keys. And some checks apply only if all faults of a script are gentle.
    let is_gentle = script.is_orderly() || script.has_few_crashes_only();
    if nodes.len() < NODES_MIN || script.data.disk_bytes.is_some() || is_gentle {
        return None;
    }
    script.plan_until(script.lasts, true);
    unpin_patterns(script, &nodes[0]);
    script.data.held.get_or_insert(script.data.keys);
    let rng = &mut StdRng::seed_from_u64(seed.rotate_left(8));
    // Hosts share a limit on the whole upstream, so one that hangs rightly holds up the other one.
    let fit: Vec<_> =
        ALL.into_iter().filter(|(name, _)| *name != HANG || script.node.origin_limits.is_empty()).collect();
    let mut chosen = index::sample_array(rng, fit.len())?;
    chosen.sort_unstable();
    let chosen = chosen.map(|number| fit[number]);
    for (name, episode) in chosen {
        nodes.shuffle(rng);
        episode(&mut Plan { begins: script.lasts + ms(rng, CALM_MS), rng, script, nodes: nodes.clone() });
        script.about.extend([", then ", name]);
    }
    script.requests.sort_by_key(|request| request.at);
    script.faults.sort_by_key(|fault| fault.at);
    Some(chosen.map(|(name, _)| name))
}

/// Ends the pins of patterns, which may cover the keys of the episode.
fn unpin_patterns(script: &mut Script, node: &Name) {
    let pins = script.requests.iter().filter(|request| request.what == K::Pin && request.key.ends_with('*'));
    let patterns: BTreeSet<String> = pins.map(|request| request.key.clone()).collect();
    // Before the first request of the episode.
    let at = script.lasts + Duration::from_secs(3);
    script.requests.extend(patterns.into_iter().map(|key| Request { at, node: node.clone(), key, what: K::Unpin }));
}

/// The upstream wants to be left alone. Clients keep asking for some keys, and pin others only once.
fn refusals(plan: &mut Plan<'_>) {
    let read = plan.new_keys(6, 2);
    let pinned = plan.new_keys(2, 2);
    let after = ms(plan.rng, 5_000..8_000);
    plan.fault(0..10_000, FaultKind::UpstreamLimits { keys: [read.clone(), pinned.clone()].concat(), after });
    plan.ask(&pinned, 100..1_000, K::Pin);
    for what in [K::Get, plan.over_http(K::Http1, K::Get)].repeat(3) {
        plan.ask(&read, 100..10_000, what);
    }
}

/// Two nodes cannot reach each other, and their clients want keys that only one node has.
fn detour(plan: &mut Plan<'_>) {
    let keys = plan.held_keys(8, 1);
    let later = plan.new_keys(6, 1);
    let ends = plan.nodes[..2].to_vec();
    plan.fault(0..16_000, FaultKind::Cut { from: ends[..1].to_vec(), to: ends[1..].to_vec(), one_way: false });
    plan.ask(&later, 0..1_000, K::Get);
    for node in &ends {
        for times in [0..4_000, 4_000..10_000, 14_000..17_000] {
            plan.ask_at(node, &keys, times, K::Get);
        }
    }
}

/// A node is cut off while keys are updated, and its clients read them when it is back. Then each key changes twice in a row.
fn missed(plan: &mut Plan<'_>) {
    let keys = plan.held_keys(6, 3);
    let away = plan.nodes[0].clone();
    let asked = plan.nodes[1].clone();
    plan.fault(0..5_000, FaultKind::cut_off(&away, plan.script.machines(), false));
    plan.fault(0..0, FaultKind::Change { keys: keys.clone() });
    plan.ask_at(&asked, &keys, 100..1_000, K::Update);
    for time in (4_500..9_000).step_by(250) {
        plan.ask_at(&away, &keys, time..time + 250, K::Get);
        plan.ask(&keys, time..time + 250, K::Get);
    }
    for time in [10_000, 10_000 + plan.script.data.fetch_max.as_millis() as i64 / 4] {
        plan.fault(time..time, FaultKind::Change { keys: keys.clone() });
        plan.ask_at(&asked, &keys, time..time + 1, plan.over_http(K::HttpPush, K::Update));
    }
}

/// A node gets what must not be done twice, and its answers are lost.
fn no_answer(plan: &mut Plan<'_>) {
    let keys = plan.held_keys(8, 2);
    plan.fault(0..8_000, FaultKind::cut_off(&plan.nodes[0], plan.script.machines(), true));
    for node in plan.nodes.clone() {
        for what in [K::Once, K::Message] {
            plan.ask_at(&node, &keys, 0..300, what);
        }
    }
}

/// A node whose clock is ahead pins keys, and clients of other nodes undo that.
fn clock(plan: &mut Plan<'_>) {
    let keys = plan.held_keys(6, 2);
    let ahead = plan.nodes[0].clone();
    let other = plan.nodes[1].clone();
    let jump_ms = plan.rng.random_range(100_000..300_000);
    plan.fault(0..5_000, FaultKind::Clock { node: ahead.clone(), jump_ms });
    plan.ask_at(&ahead, &keys, 100..500, K::Pin);
    plan.ask_at(&other, &keys[..3], 2_000..3_000, K::Unpin);
    plan.ask_at(&other, &keys[3..], 2_000..3_000, K::Forget);
}

/// A node with the only copies of some keys drains, and at first the disks of all others are full.
fn no_taker(plan: &mut Plan<'_>) {
    plan.held_keys(12, 1);
    let mut others = plan.nodes.clone();
    let node = others.swap_remove(0);
    for node in others {
        plan.fault(0..7_000, FaultKind::DiskFull { node });
    }
    plan.fault(2_000..14_000, FaultKind::Drain { nodes: vec![node.clone()] });
    plan.ask_at(&node, &names(0..1), 3_000..4_000, K::HttpReady);
}

/// All disks are full. Of the keys that have one copy, some are pinned, some are in use, and the upstream has lost some.
/// At first, the upstream gives no answer at all.
fn no_room(plan: &mut Plan<'_>) {
    plan.script.data.vouches = true;
    let pinned = plan.held_keys(2, 1);
    let used = plan.held_keys(2, 1);
    let lost = plan.held_keys(4, 1);
    plan.held_keys(4, 2);
    plan.ask(&pinned.iter().map(|key| format!("{key}*")).collect::<Vec<_>>(), -3_000..-2_000, K::Pin);
    for step in -8..32 {
        plan.ask(&used, 500 * step..500 * step + 100, K::Get);
    }
    plan.fault(0..8_000, FaultKind::UpstreamDown {});
    plan.fault(0..16_000, FaultKind::UpstreamLacks { keys: lost });
    for node in plan.nodes.clone() {
        plan.fault(0..16_000, FaultKind::DiskFull { node });
    }
}

/// One host of the upstream hangs, and clients do not give up on its keys. Later they want keys of the other host.
fn hang(plan: &mut Plan<'_>) {
    let node = &mut plan.script.node;
    // Each host has its share of the updaters, and copies have theirs.
    node.updaters = node.updaters.max(3);
    node.update_timeout = Duration::from_secs(120);
    // Hosts have the keys of even and of odd numbers.
    let keys = plan.new_keys(48, 2);
    let [hanging, others] = [0, 1].map(|host| keys.iter().skip(host).step_by(2).cloned().collect::<Vec<_>>());
    for time in (-8_000..10_000).step_by(5_000) {
        plan.ask(&hanging, time..time + 2_000, K::Get);
    }
    plan.ask(&others[..12], 5_000..8_000, K::Get);
    // Longer than these clients wait.
    let ends = 10_000 + plan.script.node.request_timeout.as_millis() as i64;
    plan.fault(-8_000..ends, FaultKind::UpstreamHangs { keys: hanging });
}

/// Disks damage keys in all ways, and no client asks for these later.
fn rot(plan: &mut Plan<'_>) {
    plan.script.node.scrub_interval = ms(plan.rng, 10_000..20_000);
    for how in [Damage::Lost, Damage::Flipped, Damage::Misplaced] {
        let keys = plan.held_keys(4, 2);
        // What is lost is a write that has changed something.
        plan.fault(-5_000..-5_000, FaultKind::Change { keys: keys.clone() });
        plan.ask(&keys, -5_000..-4_000, K::Update);
        let node = plan.any_node();
        plan.fault(0..0, FaultKind::Rot { node, keys, how });
    }
}

impl Plan<'_> {
    /// Adds keys with this number of replicas to the upstream.
    fn new_keys(&mut self, count: usize, replicas: usize) -> Vec<String> {
        let keys = names(self.script.data.keys..self.script.data.keys + count);
        self.script.data.keys += count;
        self.script.node.prefix_replicas.extend(keys.iter().map(|key| (key.clone(), replicas)));
        keys
    }

    /// The same, and clients ask for them in good time.
    fn held_keys(&mut self, count: usize, replicas: usize) -> Vec<String> {
        let keys = self.new_keys(count, replicas);
        self.ask(&keys, -10_000..-9_000, K::Get);
        keys
    }

    /// One request for each key at one node, at any of these times.
    fn ask_at(&mut self, node: &Name, keys: &[String], times: Range<i64>, what: K) {
        for key in keys {
            let at = self.rng.random_range(times.clone());
            let at = self.moment(at);
            self.script.requests.push(Request { at, node: node.clone(), key: key.clone(), what });
        }
    }

    /// The same at any nodes.
    fn ask(&mut self, keys: &[String], times: Range<i64>, what: K) {
        for key in keys.chunks(1) {
            let node = self.any_node();
            self.ask_at(&node, key, times.clone(), what);
        }
    }

    fn fault(&mut self, times: Range<i64>, kind: FaultKind) {
        let at = self.moment(times.start);
        let ends = self.moment(times.end);
        self.script.faults.push(Fault { at, lasts: (!kind.is_momentary()).then_some(ends - at), kind });
    }

    /// The moment of the script for a time of the episode. The script lasts at least until then.
    fn moment(&mut self, time: i64) -> Duration {
        let at = Duration::from_millis((self.begins.as_millis() as u64).saturating_add_signed(time));
        self.script.lasts = self.script.lasts.max(at);
        at
    }

    /// `wanted`, unless the new keys of a client are limited: all requests over HTTP seem to come from one.
    fn over_http(&self, wanted: K, instead: K) -> K {
        if self.script.cluster.client_new_keys == 0 { wanted } else { instead }
    }

    fn any_node(&mut self) -> Name {
        self.nodes.choose(self.rng).cloned().unwrap_or_default()
    }
}
