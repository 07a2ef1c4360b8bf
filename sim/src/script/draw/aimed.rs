//! Adds the faults that ordinary bugs of applications need: triggers, and clocks that disagree.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::parts::ms;
use crate::script::{
    Fault, FaultKind, Left, Script, Trigger,
    TriggerKind::{self, Crash, Cut, Delay, Disconnect, Pause},
    TriggerPoint::{self, AfterRead, AfterReply, AfterWrite, BeforeInvalidation, BeforeReply, BeforeWrite},
};

/// The number of triggers is for a run of this length.
const USUAL_SECONDS: u64 = 45;
/// A multiple of all likely numbers of targets.
const PICKS: usize = 2_520;
const BRIEF: Duration = Duration::from_secs(1);

pub(super) fn add(seed: u64, script: &mut Script) {
    let mut aim = Aim { rng: StdRng::seed_from_u64(seed.rotate_left(47)), script };
    let crash_points =
        [AfterWrite, AfterWrite, AfterWrite, BeforeWrite, BeforeWrite, BeforeReply, AfterReply, BeforeInvalidation];
    aim.sometimes(0.6, 8, Crash, &crash_points);
    aim.sometimes(0.5, 12, Disconnect, &[AfterWrite, AfterWrite, AfterWrite, BeforeWrite, AfterRead]);
    aim.sometimes(0.65, 6, Delay, &[BeforeWrite, BeforeWrite, AfterWrite, AfterRead]);
    // Many assertions are off after a partition, so the other scripts get none.
    if aim.script.faults.iter().any(|fault| may_split(&fault.kind)) {
        aim.sometimes(0.7, 3, Pause, &[BeforeWrite, BeforeWrite, AfterWrite, AfterRead, BeforeReply]);
        aim.sometimes(0.5, 2, Cut, &[AfterWrite, BeforeInvalidation, BeforeWrite, BeforeReply, AfterReply]);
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
    aim.crash_at_rare_writes();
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
                at: self.moment(6, if matches!(kind, Crash | Disconnect) { 75 } else { 50 }),
                on: *points.choose(&mut self.rng).expect("a fault has points"),
                kind,
                lasts: self.duration_of(kind),
                target: None,
                pick: Some(self.rng.random_range(0..PICKS)),
                skip: if self.rng.random_bool(0.3) { self.rng.random_range(1..4) } else { 0 },
                rare: false,
                last: false,
            };
            self.script.triggers.push(trigger);
        }
    }

    /// Interrupts the last write. A crash that leaves a stale value or half a change often heals with the next write.
    fn finish(&mut self) {
        // The healing of a partition would empty the caches, and a machine that is off writes nothing.
        let calm = self.moment(75, 80);
        for fault in &mut self.script.faults {
            fault.lasts = fault.lasts.map(|lasts| lasts.min(calm.saturating_sub(fault.at).max(BRIEF)));
        }
        for sickness in &mut self.script.sicknesses {
            sickness.lasts = sickness.lasts.map(|lasts| lasts.min(calm.saturating_sub(sickness.at).max(BRIEF)));
        }
        for trigger in &mut self.script.triggers {
            trigger.lasts = trigger.lasts.min(calm.saturating_sub(trigger.at).max(BRIEF));
        }
        if self.rng.random_bool(0.55) {
            self.add_last(BeforeInvalidation, Crash, 87);
        }
        let kind = if self.rng.random_bool(0.6) { Crash } else { Disconnect };
        self.add_last(AfterWrite, kind, 93);
    }

    fn add_last(&mut self, on: TriggerPoint, kind: TriggerKind, percent: u64) {
        let at = self.moment(percent, percent + 2);
        let pick = Some(self.rng.random_range(0..PICKS));
        self.script.triggers.push(Trigger { pick, last: true, ..Trigger::new(at, on, kind, BRIEF) });
    }

    /// Hits writes that happen only once: at the start, and later.
    fn crash_at_rare_writes(&mut self) {
        for at in [Duration::ZERO, self.moment(12, 30)] {
            if self.rng.random_bool(0.5) {
                let skip = if self.rng.random() { 0 } else { self.rng.random_range(1..4) };
                self.script.triggers.push(Trigger { rare: true, skip, ..Trigger::new(at, AfterWrite, Crash, BRIEF) });
            }
        }
    }

    /// Also hits an application that has no event for a trigger.
    fn crash_at_any_time(&mut self) {
        let node = self.script.machines().choose(&mut self.rng).expect("a cluster has machines").clone();
        let at = self.moment(15, 70);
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
            Delay => self.on_any_scale(2.0, 25.0),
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
