//! Adds the faults that ordinary bugs of applications need: triggers, and clocks that disagree.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::parts::ms;
use crate::script::{
    Fault, FaultKind, Left, Script, Trigger,
    TriggerKind::{self, Crash, Cut, Delay, Disconnect, Pause},
    TriggerPoint::{self, AfterRead, AfterReply, AfterWrite, BeforeReply, BeforeWrite},
};

/// The number of triggers is for a run of this length.
const USUAL_SECONDS: u64 = 45;
/// A multiple of all likely numbers of targets.
const PICKS: usize = 2_520;

pub(super) fn add(seed: u64, script: &mut Script) {
    let mut aim = Aim { rng: StdRng::seed_from_u64(seed.rotate_left(47)), script };
    aim.sometimes(
        0.7,
        7,
        Crash,
        &[AfterWrite, AfterWrite, AfterWrite, BeforeWrite, BeforeWrite, BeforeReply, AfterReply],
    );
    aim.sometimes(0.6, 12, Disconnect, &[AfterWrite, AfterWrite, AfterWrite, BeforeWrite, AfterRead]);
    aim.sometimes(0.5, 5, Delay, &[BeforeWrite, BeforeWrite, AfterWrite, AfterRead]);
    // Many assertions are off after a partition, so the other scripts get none.
    if aim.script.faults.iter().any(|fault| may_split(&fault.kind)) {
        aim.sometimes(0.6, 2, Pause, &[BeforeWrite, BeforeWrite, AfterWrite, AfterRead, BeforeReply]);
        aim.sometimes(0.5, 2, Cut, &[AfterWrite, AfterWrite, BeforeWrite, BeforeReply, AfterReply]);
    }
    if aim.rng.random_bool(0.5) {
        aim.skew_clocks();
    }
    if aim.rng.random_bool(0.8) {
        aim.finish();
    }
    if aim.rng.random_bool(0.5) {
        aim.crash_at_any_time();
    }
    aim.script.triggers.sort_by_key(|trigger| trigger.at);
}

fn may_split(fault: &FaultKind) -> bool {
    use FaultKind::{Cut, DegradedLinks, Flap, Pause, Slow};
    matches!(fault, Cut { .. } | DegradedLinks { .. } | Flap { .. } | Pause { .. } | Slow { .. })
}

struct Aim<'a> {
    rng: StdRng,
    script: &'a mut Script,
}

impl Aim<'_> {
    fn sometimes(&mut self, probability: f64, most: u64, kind: TriggerKind, points: &[TriggerPoint]) {
        if !self.rng.random_bool(probability) {
            return;
        }
        let most = (most * self.script.lasts.as_secs()).div_ceil(USUAL_SECONDS);
        for _ in 0..self.rng.random_range(most.div_ceil(2)..=most) {
            let trigger = Trigger {
                at: self.moment(8, 80),
                on: *points.choose(&mut self.rng).expect("a fault has points"),
                kind,
                lasts: self.duration_of(kind),
                target: None,
                pick: Some(self.rng.random_range(0..PICKS)),
                skip: if self.rng.random_bool(0.3) { self.rng.random_range(1..4) } else { 0 },
                last: false,
            };
            self.script.triggers.push(trigger);
        }
    }

    /// Interrupts the last writes. A crash that leaves a stale value or half a change often heals with the next write.
    fn finish(&mut self) {
        let at = self.moment(84, 92);
        let first = self.rng.random_range(0..PICKS);
        let kind = if self.rng.random_bool(0.8) { Crash } else { Disconnect };
        // One machine survives, with what it has in memory.
        let machines = self.script.cluster.nodes;
        let count = self.rng.random_range(1..=3).min(machines - 1);
        for pick in first..first + count {
            let lasts = self.duration_of(kind);
            let trigger =
                Trigger { at, on: AfterWrite, kind, lasts, target: None, pick: Some(pick), skip: 0, last: true };
            self.script.triggers.push(trigger);
        }
    }

    /// Also hits an application that has no event for a trigger.
    fn crash_at_any_time(&mut self) {
        let node = self.script.machines().choose(&mut self.rng).expect("a cluster has machines").clone();
        let at = self.moment(15, 80);
        let lasts = Some(self.duration_of(Crash));
        self.script.faults.push(Fault { at, lasts, kind: FaultKind::Crash { nodes: vec![node], disk: Left::Nothing } });
    }

    fn skew_clocks(&mut self) {
        for node in self.script.machines() {
            let size = self.on_any_scale(2.0, 3_600.0).as_millis() as i64;
            let jump_ms = if self.rng.random_bool(0.6) { size } else { -size };
            let at = self.moment(8, 80);
            let lasts = Some(self.moment(10, 70));
            self.script.faults.push(Fault { at, lasts, kind: FaultKind::Clock { node, jump_ms } });
        }
    }

    fn duration_of(&mut self, kind: TriggerKind) -> Duration {
        match kind {
            Crash => self.on_any_scale(0.2, 5.0),
            // Long enough for usual leases and timeouts, and for the grace period of actors.
            Pause | Cut => ms(&mut self.rng, 2_000..25_000),
            Delay => self.on_any_scale(0.5, 20.0),
            Disconnect => Duration::ZERO,
        }
    }

    /// Returns a log-uniform duration, because the application's own timeouts are unknown.
    fn on_any_scale(&mut self, least_s: f64, most_s: f64) -> Duration {
        let seconds = least_s * (most_s / least_s).powf(self.rng.random());
        Duration::from_millis((seconds * 1_000.0) as u64)
    }

    fn moment(&mut self, from_percent: u64, to_percent: u64) -> Duration {
        let percent_ms = self.script.lasts.as_millis() as u64 / 100;
        ms(&mut self.rng, from_percent * percent_ms..to_percent * percent_ms)
    }
}
