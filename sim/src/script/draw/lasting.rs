//! Scripts that combine a load, a fault that lasts, and what happens to one node meanwhile. Most other faults end before
//! nodes have to work around them.

use std::{ops::Range, time::Duration};

use datad_gossip::{config::OriginLimit, internal::limits::Limits};
use rand::{
    RngExt,
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom},
};

use super::{
    super::{Data, Fault, FaultKind, Left, Name, Request, RequestKind as K, Script},
    faults,
    parts::{ms, names},
};

/// The keys that are there when the fault begins, and those that clients want later.
const WARM: Range<usize> = 0..16;
const COLD: Range<usize> = 16..28;
/// When the lasting fault begins.
const BEGINS: Duration = Duration::from_secs(12);
/// The fewest nodes for these scripts.
pub(super) const NODES_MIN: usize = 4;

/// A script that is being drawn.
struct Plan<'a> {
    rng: &'a mut StdRng,
    script: &'a mut Script,
    /// The node to which things happen.
    node: Name,
    /// The other nodes, in any order.
    others: Vec<Name>,
}

pub(super) fn draw(rng: &mut StdRng, script: &mut Script) {
    script.cluster.clients = 1;
    let fetch_max = ms(rng, 100..800);
    script.data =
        Data { keys: COLD.end, vouches: true, missing: 1, value_bytes_max: 4_000, fetch_max, ..Data::default() };
    script.traffic = None;
    let config = &mut script.node;
    config.repair_delay = ms(rng, 3_000..9_000);
    config.mass_failure_pause = ms(rng, 5_000..15_000);
    config.updaters = rng.random_range(2..=4);
    config.repairs = 4;
    config.repair_bytes_per_second = 0;
    let mut others = faults::nodes(script);
    others.shuffle(rng);
    let mut plan = Plan { rng, script, node: others.remove(0), others };
    plan.ask_each(WARM, Duration::from_secs(6), K::Get);
    plan.load();
    let has_incidents = plan.lasting_fault();
    let mut at = BEGINS + ms(plan.rng, 15_000..19_000);
    while has_incidents && at < plan.script.lasts {
        at += plan.incident(at) + ms(plan.rng, 16_000..19_000);
    }
    let lasts = script.lasts;
    script.requests.retain(|request| request.at < lasts);
    script.requests.sort_by_key(|request| request.at);
}

impl Plan<'_> {
    /// What clients do all the time.
    fn load(&mut self) {
        self.repeat(WARM, 500..1_500, &[K::Get, K::Http1, K::GetWrongPath]);
        for second in 7..12 {
            self.ask(Duration::from_secs(second), "missing/0".into(), K::Http1);
        }
        self.repeat(COLD, 1_000..3_000, &[K::Get, K::Http1]);
        if self.rng.random_bool(0.4) {
            // A hot key.
            self.script.node.hot_rate = 3;
            self.script.node.hot_replicas = 1;
            self.script.node.hot_hold = ms(self.rng, 2_000..6_000);
            self.repeat(0..1, 30..50, &[K::Get]);
        } else if self.rng.random_bool(0.3) {
            // Downloads that take seconds.
            self.script.data.value_bytes_max = 600_000;
            self.script.node.repair_bytes_per_second = self.rng.random_range(80_000..200_000);
            let least = Limits::chosen(|_, least, _| least);
            self.script.limits.stream_window_bytes = least.stream_window_bytes;
            self.script.limits.hold_back_bytes = least.hold_back_bytes;
            self.repeat(WARM, 200..600, &[K::GetSlowly]);
        }
        if self.rng.random_bool(0.4) {
            self.changes();
        }
        if self.rng.random_bool(0.4) {
            self.script.cluster.pin_replicas = [1, 2, 4][self.rng.random_range(0..3)];
            self.ask(Duration::from_secs(9), "key/1*".into(), K::Pin);
            self.repeat(8..COLD.end, 700..2_500, &[K::Pin, K::Pin, K::Unpin, K::Forget]);
        }
        if self.rng.random_bool(0.15) {
            self.script.node.update_queue = self.rng.random_range(1..=3);
        } else if self.rng.random_bool(0.3) {
            let mut limit = OriginLimit::default();
            limit.concurrency = Some(1);
            self.script.node.origin_limits = [(String::new(), limit)].into();
        }
    }

    /// The upstream changes all the time, and clients update keys.
    fn changes(&mut self) {
        for at in (BEGINS.as_secs()..self.script.lasts.as_secs()).step_by(2).map(Duration::from_secs) {
            self.fault(at, None, FaultKind::Change { keys: names(WARM) });
        }
        self.repeat(WARM, 100..900, &[K::Update, K::Update, K::Get, K::HttpNewest]);
    }

    /// What is wrong until the end of the script. Returns whether more may happen.
    fn lasting_fault(&mut self) -> bool {
        let all = faults::nodes(self.script);
        let others = self.others.clone();
        let each = |nodes: &[Name], kind: fn(Name) -> FaultKind| nodes.iter().cloned().map(kind).collect();
        let full = |node| FaultKind::DiskFull { node };
        let kinds: Vec<FaultKind> = match self.rng.random_range(0..12) {
            0 | 1 => each(&others[..2], full),
            2 => each(&others, full),
            3 | 10 => {
                self.script.node.replicas = 1;
                self.repeat(0..4, 100..300, &[K::Get]);
                each(&all, full)
            }
            4 => {
                self.script.node.replicas = 3;
                each(&others[..2], |node| FaultKind::ReadsHang { node })
            }
            5 | 6 => {
                let to = others[1..self.rng.random_range(2..=3)].to_vec();
                vec![FaultKind::Cut { from: others[..1].to_vec(), to, one_way: false }]
            }
            7 => {
                // The others need all the time that is left: for the pause after a mass failure, and for their copies.
                self.script.node.replicas = 2;
                let kind = FaultKind::Crash { nodes: others[1..].to_vec(), disk: Left::Kept };
                self.fault(BEGINS + Duration::from_secs(4), Some(self.script.lasts), kind);
                return false;
            }
            8 => vec![FaultKind::UpstreamLimits { keys: names(COLD), after: ms(self.rng, 8_000..15_000) }],
            9 => vec![FaultKind::UpstreamDown {}],
            _ => Vec::new(),
        };
        for kind in kinds {
            self.fault(BEGINS, Some(self.script.lasts), kind);
        }
        true
    }

    /// Lets something happen to the node. Returns how long that takes.
    fn incident(&mut self, at: Duration) -> Duration {
        let nodes = vec![self.node.clone()];
        let short = ms(self.rng, 1_500..3_000);
        let long = short + Duration::from_secs(8);
        let crash = |nodes, disk| FaultKind::Crash { nodes, disk };
        let (kind, lasts) = match self.rng.random_range(0..14) {
            0..=2 => (self.loss(at), None),
            3 | 4 => {
                self.slow_copies(1);
                (FaultKind::Leave { nodes }, Some(long))
            }
            5 => {
                self.slow_copies(1);
                (FaultKind::Drain { nodes }, Some(long))
            }
            6 => {
                self.slow_copies(2);
                for node in self.others.clone().split_off(1) {
                    self.fault(at - Duration::from_millis(200), None, FaultKind::Vanish { node, keys: names(WARM) });
                }
                (FaultKind::Drain { nodes }, Some(short))
            }
            7 => (crash(nodes, Left::Nothing), Some(short)),
            8 => {
                self.fault(at + Duration::from_secs(6), None, FaultKind::Remove { node: self.node.clone() });
                (crash(nodes, Left::Nothing), Some(long))
            }
            9 => {
                // It crashes again while it joins.
                let again = at + short + ms(self.rng, 200..1_500);
                self.script.node.repair_delay = long;
                self.fault(again, Some(short), crash(nodes.clone(), Left::Synced));
                (FaultKind::Leave { nodes }, Some(short))
            }
            10 | 11 => {
                // It reads its disk slowly, and may have to drain meanwhile.
                self.script.data.scan_pause = ms(self.rng, 800..1_500);
                self.ask_each(WARM, at + short + Duration::from_secs(5), K::Get);
                if self.rng.random_bool(0.5) {
                    self.script.node.replicas = 1;
                    self.fault(
                        at + short + Duration::from_secs(2),
                        Some(long),
                        FaultKind::Drain { nodes: nodes.clone() },
                    );
                }
                (crash(nodes, Left::Kept), Some(short))
            }
            _ => {
                self.last_intents(at);
                (crash(faults::nodes(self.script), Left::Synced), Some(short))
            }
        };
        self.fault(at, lasts, kind);
        lasts.unwrap_or(self.script.lasts)
    }

    /// The node goes for good in the middle of downloads, perhaps with another one: just too few for a mass failure.
    fn loss(&mut self, at: Duration) -> FaultKind {
        self.ask_each(WARM, at - Duration::from_millis(500), K::GetSlowly);
        let config = &mut self.script.node;
        let mut nodes = vec![self.node.clone()];
        if self.rng.random_bool(0.3) {
            nodes.push(self.others[0].clone());
            config.dead_member_ttl = ms(self.rng, 1_500..3_000);
            config.replicas = 2;
        }
        config.mass_failure_share = nodes.len() as f64 / self.script.cluster.nodes as f64;
        config.mass_failure_pause = Duration::from_secs(30);
        if nodes.len() == 1 && self.rng.random_bool(0.5) {
            FaultKind::Leave { nodes }
        } else {
            FaultKind::Crash { nodes, disk: Left::Kept }
        }
    }

    /// In most scripts, keys have this number of replicas, and copying those of a node takes seconds.
    fn slow_copies(&mut self, replicas: usize) {
        if self.rng.random_bool(0.7) {
            self.script.node.replicas = replicas;
            self.script.node.repair_bytes_per_second = self.script.data.value_bytes_max as u64 / 5;
        }
    }

    /// Intents that nodes acknowledge just before `at`, and have not carried out by then.
    fn last_intents(&mut self, at: Duration) {
        let before = at - Duration::from_secs(3);
        let last = at - ms(self.rng, 150..400);
        let unpinned = 2..4;
        let forgotten = 4..6;
        let pinned = 6..8;
        self.script.requests.retain(|request| request.at < before || !names(2..8).contains(&request.key));
        self.ask_each(unpinned.clone(), before, K::Pin);
        self.ask_each(pinned.clone(), before, K::Forget);
        for (keys, what) in [(unpinned, K::Unpin), (forgotten, K::Forget), (pinned, K::Pin)] {
            self.ask_each(keys, last, what);
        }
        self.script.data.remove_max = Duration::from_secs(1);
        self.script.limits.log_slack_entries = Limits::chosen(|_, least, _| least).log_slack_entries;
    }

    /// Requests for any of the keys until the end of the script, with these pauses in milliseconds.
    fn repeat(&mut self, keys: Range<usize>, pauses: Range<u64>, kinds: &[K]) {
        let mut at = Duration::from_secs(8);
        while at < self.script.lasts {
            let number = self.rng.random_range(keys.clone());
            let what = kinds.choose(self.rng).copied();
            self.ask(at, format!("key/{number}"), what.unwrap_or_default());
            at += ms(self.rng, pauses.clone());
        }
    }

    fn ask_each(&mut self, keys: Range<usize>, at: Duration, what: K) {
        for key in names(keys) {
            self.ask(at, key, what);
        }
    }

    fn ask(&mut self, at: Duration, key: String, what: K) {
        let node = self.script.machines().choose(self.rng).cloned().unwrap_or_default();
        self.script.requests.push(Request { at, node, key, what });
    }

    fn fault(&mut self, at: Duration, lasts: Option<Duration>, kind: FaultKind) {
        self.script.faults.push(Fault { at, lasts, kind });
    }
}
