//! Makes a node leave, and checks that it takes no key with it.

use std::{sync::Arc, time::Duration};

use datad_gossip::{admin::Drained, config::LastCopies, key::Key};

use super::{
    Cluster,
    app::Instance,
    machine::{Machine, Slot},
};
use crate::{
    invariants::{CALM, s07_enough_left, s08_nothing_lost},
    model::{Violation, What},
    oracle::Truth,
};

/// How long a node may take to hand over keys that only it holds.
pub(crate) const HANDOFF: Duration = Duration::from_secs(20);

impl Cluster {
    /// Makes a node leave and stop: for good after a drain if `drains`, otherwise for a while, as
    /// after SIGTERM. Either way it first hands over keys that only it holds.
    pub fn leave(&mut self, number: usize, drains: bool) {
        let now = self.clock.now();
        let mut lost = self.oracle.truth().all_vanished();
        lost.retain(|(other, key)| !self.data.finds(*other, key));
        let machine = &mut self.machines[number];
        machine.offs += 1;
        machine.is_deleted = true;
        machine.unwell = now;
        let Some(running) = machine.process.as_mut().filter(|running| running.leaving.is_none()) else { return };
        machine.gone.get_or_insert(now);
        let node = running.node.lock().expect("nothing panics while it holds this lock").take();
        let Some(Ok(node)) = node else { return self.stop(number) };
        let node = Arc::new(node);
        running.client = None;
        running.handing_over = Arc::downgrade(&node);
        let done = Slot::<()>::default();
        running.leaving = Some((now, done.clone()));
        machine.drains_since = drains.then_some(now);
        machine.lost_elsewhere = lost;
        machine.stops_in_calm =
            self.oracle.truth().linked_since.take().is_some_and(|since| !drains && now >= since + CALM);
        let client = node.client();
        let name = machine.node_name.clone();
        let drained = running.drained.clone();
        let finished = running.app.as_ref().map(Instance::finish);
        running.process.spawn(async move {
            if let Some(finished) = finished {
                finished.await;
            }
            if !drains {
                node.retire(HANDOFF).await;
            } else if let Ok(outcome) = client.drain(&name, false, Some(HANDOFF)).await {
                *drained.lock().expect("nothing panics while it holds this lock") = Some(outcome);
            }
            Arc::into_inner(node).expect("no other handle outlives a step").shutdown().await;
            *done.lock().expect("nothing panics while it holds this lock") = Some(());
        });
        let machine = machine.name.to_string();
        self.trace.tell(What::Node { machine, now: "leaves" });
    }

    /// Checks a drain that has just ended.
    pub(super) fn judge_drain(&self, number: usize, drained: &Drained) -> Result<(), Violation> {
        let mut truth = self.oracle.truth();
        truth.probes.hit(if drained.left { "drained" } else { "drain refused" });
        let since = self.machines[number].drains_since.unwrap_or_default();
        let is_released =
            |key: &Key| self.is_short_of_space(&truth, number, since) && truth.may_release(number, key, since);
        let lost = self.only_there(&truth, number).filter(|key| !is_released(key));
        s08_nothing_lost::check(&self.machines[number].name, drained, lost)
    }

    /// Whether another node than this one has lacked space `since` then, or keeps what it has freed for new keys.
    fn is_short_of_space(&self, truth: &Truth, number: usize, since: Duration) -> bool {
        let mut others = (0..self.machines.len()).filter(|other| *other != number);
        others.any(|other| truth.lacked_space(other, since) || truth.crowded.contains(&other))
    }

    /// Checks a node that began to stop at `since`, and has now.
    pub(super) fn judge_stop(&self, number: usize, since: Duration) -> Result<(), Violation> {
        let truth = self.oracle.truth();
        let this = &self.machines[number];
        let mut others = self.machines.iter().filter(|other| other.is_node && other.name != this.name);
        let is_alone_in_that = others.clone().all(|other| other.is_well() || other.gone.is_none_or(|at| at < since));
        let accepts = |other: &Machine| {
            other.is_well()
                && other.client().is_some_and(|client| client.view().member(&other.name).is_some_and(|it| it.accepting))
        };
        let is_undisturbed = this.stops_in_calm && truth.disturbed <= since && self.clock.now() < since + HANDOFF;
        // In a full cache, a restart hands over only what may not be evicted.
        let may_skip = self.config.last_copies != LastCopies::Keep && self.is_short_of_space(&truth, number, since);
        let is_due = |key: &Key| !may_skip || truth.pinned.get(key).is_some_and(|known_by| known_by.contains(&number));
        if !(is_undisturbed && is_alone_in_that && others.any(accepts)) {
            return Ok(());
        }
        let had = |key: &Key| truth.arrived(number, key) < since && truth.can_serve(number, key);
        s08_nothing_lost::check_stop(&this.name, self.only_there(&truth, number).filter(had).filter(is_due))
    }

    /// The keys that this node has, and no other one that is alive, or was until recently.
    fn only_there<'t>(&'t self, truth: &'t Truth, number: usize) -> impl Iterator<Item = Key> + 't {
        let now = self.clock.now();
        let this = &self.machines[number];
        let lives = move |other: &usize| {
            let machine = &self.machines[*other];
            // A node that drained already has not vouched. One that began later answers for its keys itself.
            let counts = machine.drains_since.is_none_or(|since| Some(since) > this.drains_since);
            // Neither has one that was gone by then.
            let went_later =
                Some(machine.unwell) >= this.drains_since && now < machine.unwell + s07_enough_left::LATELY;
            counts && (machine.started().is_some() || went_later)
        };
        // A node cannot hand over keys that appeared or vanished without its knowledge.
        let is_alone = move |key: &Key| {
            let has_it =
                truth.holds(number, key) && truth.is_believed(number, key) && !truth.forgotten.contains_key(key);
            let mut others = (0..self.machines.len()).filter(|other| *other != number).filter(lives);
            // A node looks at its disk before it vouches for a key.
            let was_lost = |other| {
                this.lost_elsewhere.contains(&(other, key.clone()))
                    && Some(truth.arrived(other, key)) < this.drains_since
            };
            has_it && !others.any(|other| truth.had_lately(other, key) && !was_lost(other))
        };
        self.data.keys().into_iter().filter(is_alone)
    }
}
