//! Requests at nodes, and the checks of their answers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use datad_gossip::{
    key::{Key, NodeName},
    provider::AT_LEAST,
};
use http::{HeaderValue, Method, header::RANGE};
use tokio::time::Instant;

pub use super::caller::longest;
use super::{
    asked::Asked,
    caller::{answer, patience},
    counters::Counters,
    history::Operation,
    max_age,
    pushes::Pushes,
    sickness, waiting,
    way::{Pace, all_have, known, steady_holder, way},
    wishes,
};
pub use crate::model::{Answer, Intended};
use crate::{
    cluster::{CLIENT_PATIENCE, Cluster},
    data::builtin::{NUMBER, WRONG_PATH},
    invariants::{
        CALM, s09_answers, s11_bounds, s20_updated,
        s21_answered_soon::{self, Way},
        s22_honest, s23_not_older, s27_once,
        s32_hot_keys::Heat,
    },
    model::{CoreSeen, RequestKind, RequestKind as K, Violation, What, covers},
    script::Sickness,
};

/// The most requests in progress; further ones are left out.
const UNDER_WAY_MAX: usize = 1_024;
/// A client gets old data if no node with the newest has answered within this time.
const NEWEST_PATIENCE: Duration = Duration::from_secs(2);
/// A request that takes longer counts as one that waited.
const LONG_WAIT: Duration = Duration::from_secs(1);

/// The results of requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize)]
pub struct Counts {
    /// Requests that were made.
    pub asked: u64,
    /// Requests that succeeded.
    pub good: u64,
    /// Failed requests for keys that exist.
    pub failed: u64,
    /// Requests that waited for longer than a second, for an answer or until their node went down.
    pub waited: u64,
}

/// A condition on an answer of a node about a key; the last argument tells whether its bytes were
/// ever published.
pub type Demand = fn(&str, &Key, &Answer, bool) -> Result<(), Violation>;

/// Adds what tells the simulated provider how to treat request number `id`.
fn mark<B>(request: &mut http::Request<B>, kind: RequestKind, id: u64) {
    if kind == K::Once {
        *request.method_mut() = Method::POST;
        request.headers_mut().insert(NUMBER, id.into());
    }
    if kind == K::GetWrongPath {
        request.headers_mut().insert(WRONG_PATH, if id.is_multiple_of(2) { 404 } else { 500 }.into());
    }
}

/// The requests of a run.
#[derive(Default)]
pub struct Requests {
    /// Whether older data may count as newer.
    pub(super) may_be_misordered: bool,
    /// The script's maximum ages, by key.
    pub(super) max_age_ms: BTreeMap<String, u64>,
    /// Whether the script changes a wall clock.
    pub(super) has_wrong_clocks: bool,
    /// Whether only the death of its sender can break a download, and not so often that the node gives up.
    pub(super) must_resume: bool,
    /// The sicknesses that must not fail requests.
    pub(super) sicknesses: Vec<Sickness>,
    under_way: BTreeMap<u64, Asked>,
    ended: Arc<Mutex<Vec<(u64, Duration, Answer)>>>,
    next: u64,
    demand: Option<Demand>,
    /// Keys of updates and intents since [`Requests::take_changed`] was last called.
    changed: Vec<Key>,
    /// The intents, in order.
    pub intents: Vec<Intended>,
    /// For each machine and key, the version in its last answer, and when that came.
    read: BTreeMap<(usize, Key), (Duration, usize)>,
    /// For each key, the newest version that a client has got, and its name.
    best: BTreeMap<Key, (HeaderValue, usize)>,
    /// For each machine and key, when the last update named it, and the version that it had to bring.
    updated: BTreeMap<(usize, Key), (Duration, usize)>,
    /// When each machine last said that it is ready.
    ready: BTreeMap<usize, Duration>,
    /// Reads that had to get what the upstream has.
    pub(super) reads: Vec<Operation>,
    /// The pushes that nodes have accepted.
    pub pushes: Pushes,
    /// The recent reads.
    pub(super) heat: Heat,
    /// The programs of the nodes.
    pub(super) counters: Counters,
    /// Whether links were either as good as usual or cut, and disks worked, when this was last looked at.
    is_smooth: bool,
    /// How long one link takes for everything that was under way then.
    pub transfer: Duration,
    /// The results of the requests.
    pub counts: Counts,
    /// How long the successful ones took, in milliseconds.
    pub took_ms: Vec<u32>,
}

impl Requests {
    /// Makes a request, if a node serves there. One that goes is only asked whether it is ready.
    pub fn ask(&mut self, cluster: &mut Cluster, machine: usize, key: &Key, kind: RequestKind) {
        let target = &cluster.machines[machine];
        let (leaving, since) = target.leaving().filter(|_| kind == K::HttpReady).unzip();
        let Some(client) = target.client().filter(|_| target.is_serving()).cloned().or(leaving) else { return };
        let Some(front) = target.front().cloned() else { return };
        let (max_age, kind, sent) = max_age::plan(cluster, &self.max_age_ms, target.is_node, key, kind);
        if self.under_way.len() >= UNDER_WAY_MAX {
            return;
        }
        let gone = |name| {
            let holder = &cluster.machines[cluster.number(name)];
            !holder.is_well() || !cluster.fabric.is_linked(target.address.ip(), holder.address.ip())
        };
        let demand = wishes::demanded(cluster, key, sent, self.best.get(key));
        let holders = client.nodes_for_key(key);
        let others = || cluster.machines.iter().filter(|other| other.is_well());
        let upstream_waits = cluster.oracle.truth().told_to_wait(machine, key);
        let asked = Asked {
            machine,
            key: key.clone(),
            kind,
            max_age,
            began: cluster.clock.now(),
            started: target.started().unwrap_or_default(),
            leaves_for: since.map(|since| cluster.clock.now() - since),
            cut_off: others().any(|other| !cluster.fabric.is_linked(target.address.ip(), other.address.ip())),
            holder_gone: !holders.contains(&target.name) && holders.iter().any(|name| gone(name.as_str())),
            is_cold: holders.is_empty(),
            answerable: None,
            hanging: 0,
            upstream_waits: upstream_waits.filter(|_| holders.is_empty() && kind.is_read()),
            version: cluster.data.version(key),
            newest: self.newest(cluster, machine, key),
            known: known(cluster, machine, key, self.is_smooth),
            written: cluster.machines.iter().filter(|_| kind.is_intent()).map(|other| other.disk.written()).collect(),
            demanded: demand.as_ref().map(|(_, version)| *version),
            received: Arc::default(),
        };
        let received = asked.received.clone();
        let patience = patience(cluster, sent) + self.transfer;
        let id = self.next;
        let key = key.clone();
        let ended = self.ended.clone();
        let clock = cluster.clock.clone();
        let scoped = cluster
            .data
            .scoped_request(&key)
            .filter(|_| max_age.is_some() && cluster.machines[machine].is_node && !id.is_multiple_of(3));
        let mut request = scoped.unwrap_or_else(|| cluster.data.request(&key, sent.is_over_http()));
        if let Some((version, _)) = demand {
            request.headers_mut().insert(AT_LEAST, version);
            if cluster.ranges {
                request.headers_mut().insert(RANGE, HeaderValue::from_static("bytes=0-"));
            }
        }
        max_age::state(cluster, max_age, request.headers_mut());
        mark(&mut request, kind, id);
        self.next += 1;
        self.counts.asked += 1;
        self.under_way.insert(id, asked);
        self.note_wish(cluster, &key, kind);
        if kind.is_intent() {
            self.intents.push(Intended { id, key: key.clone(), kind, began: cluster.clock.now(), ended: None });
        }
        let Some(process) = cluster.machines[machine].process() else { return };
        let counters = self.counters.clone();
        let replicas = cluster.pin_replicas;
        process.spawn(async move {
            let deadline = Instant::now() + patience;
            let answered = answer(client, (&front, &counters), id, key, (sent, request, replicas), &received);
            let answer = tokio::time::timeout_at(deadline, answered).await.unwrap_or(Answer::Hangs);
            ended.lock().expect("nothing panics while it holds this lock").push((id, clock.now(), answer));
        });
    }

    /// Checks the requests that have ended, or should have.
    ///
    /// # Errors
    /// An answer is wrong, or there is none.
    pub fn judge(&mut self, cluster: &Cluster) -> Result<(), Violation> {
        let ended = std::mem::take(&mut *self.ended.lock().expect("nothing panics while it holds this lock"));
        for (id, at, answer) in ended {
            let Some(asked) = self.under_way.remove(&id) else { continue };
            let answer = cluster.data.read(&asked.key, answer);
            if let Some(intended) = self.intents.iter_mut().rfind(|intended| intended.id == id) {
                let confirmed = match &answer {
                    Answer::Recorded { confirmed, .. } => confirmed.clone(),
                    _ => Vec::new(),
                };
                intended.ended = Some((at, confirmed));
            }
            if let (RequestKind::Pin, Answer::Recorded { confirmed, .. }) = (asked.kind, &answer) {
                let known_by: BTreeSet<usize> = confirmed.iter().map(|name| cluster.number(name.as_str())).collect();
                let pinned = cluster.data.keys().into_iter().filter(|key| wishes::pins(&asked, key, &self.intents));
                cluster.oracle.truth().pinned.extend(pinned.map(|key| (key, known_by.clone())));
            }
            if let (RequestKind::Forget, Answer::Recorded { confirmed, .. }) = (asked.kind, &answer) {
                let places = confirmed.iter().map(|name| (cluster.number(name.as_str()), asked.key.clone()));
                cluster.oracle.truth().recorded.extend(places.map(|place| (place, asked.began)));
                self.note_forgotten(cluster, &asked, confirmed);
            }
            if let Some(times) = cluster.data.times_done(id).filter(|_| asked.kind == RequestKind::Once) {
                s27_once::check(cluster.machines[asked.machine].name.as_ref(), &asked.key, times)?;
            }
            if !wishes::may_lack(cluster, &asked, at - asked.began) {
                sickness::judge(cluster, &self.sicknesses, &asked, &answer)?;
            }
            self.judge_one(cluster, &asked, at, &answer)?;
        }
        Ok(())
    }

    /// Checks that no node of `core` has an older version than an update brought to it, unless it lost that or gave it
    /// up, or the order of the key's versions is not promised.
    ///
    /// # Errors
    /// One has.
    pub fn none_went_back(&self, cluster: &Cluster, core: &CoreSeen) -> Result<(), Violation> {
        for ((machine, key), (at, version)) in &self.updated {
            let name = &cluster.machines[*machine].name;
            let kept = core.nodes.contains(name) && cluster.oracle.truth().has_kept(*machine, key, *at);
            let counts = kept && !self.is_misordered(cluster, key);
            if let Some(has) = cluster.data.version_at(*machine, key).filter(|has| counts && has < version) {
                let detail =
                    format!("{name} has version {has} of {key}, but had version {version} after an earlier update");
                return Err(Violation::liveness(20, detail));
            }
        }
        Ok(())
    }

    /// Whether a partition and a wrong clock have let older data of `key` count as newer.
    fn is_misordered(&self, cluster: &Cluster, key: &Key) -> bool {
        self.may_be_misordered && cluster.oracle.truth().order.is_broken(key)
    }

    /// Keys for which clients have requested changes since the last call.
    pub fn take_changed(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.changed)
    }

    /// Whether a pin of this key is under way, which may raise its number of replicas.
    pub(super) fn is_pinning(&self, key: &Key) -> bool {
        self.under_way.values().any(|asked| asked.kind == RequestKind::Pin && covers(&asked.key, key))
    }

    /// Tells the oracle that a client wants a key, which then may be fetched.
    fn note_wish(&mut self, cluster: &Cluster, key: &Key, kind: RequestKind) {
        let truth = &mut *cluster.oracle.truth();
        if kind.is_change() {
            self.changed.push(key.clone());
        }
        if kind.is_update() {
            truth.update_asked(key);
        }
        if kind == RequestKind::Forget {
            truth.forgotten.insert(key.clone(), cluster.clock.now());
        }
        if matches!(kind, RequestKind::Unpin | RequestKind::Forget) {
            truth.pinned.retain(|pinned, _| !covers(key, pinned));
        }
        if kind == RequestKind::Pin {
            truth.ever_pinned.insert(key.clone());
            truth.pins_sent.insert(key.clone(), cluster.clock.now());
        }
        if key.as_str().contains('*') {
            truth.stays_forgotten.want_all();
        } else if !matches!(kind, RequestKind::Unpin | RequestKind::Forget) {
            truth.stays_forgotten.want(key);
            truth.wanted.insert(key.clone(), cluster.clock.now());
        }
    }

    /// Tells the oracle that nodes know of a forget, if nothing else is asked about the key.
    fn note_forgotten(&self, cluster: &Cluster, asked: &Asked, confirmed: &[NodeName]) {
        let wants = |other: &Asked| other.key == asked.key && !matches!(other.kind, RequestKind::Unpin);
        let was_pinned = self.intents.iter().any(|intent| {
            intent.kind == RequestKind::Pin && (intent.key == asked.key || intent.key.as_str().contains('*'))
        });
        let truth = &mut *cluster.oracle.truth();
        if !was_pinned && !self.under_way.values().any(wants) && truth.wanted.get(&asked.key) < Some(&asked.began) {
            let known_by = confirmed.iter().map(|name| cluster.number(name.as_str())).collect();
            truth.stays_forgotten.forget(&asked.key, known_by);
        }
    }

    /// Checks the requests in progress: one that a machine could answer for a while should have
    /// ended.
    ///
    /// # Errors
    /// Such a request has not ended.
    pub(super) fn judge_waiting(&mut self, cluster: &Cluster, pace: Pace) -> Result<(), Violation> {
        self.is_smooth = pace.smooth;
        self.transfer = waiting::transfer(cluster, self.under_way.len(), pace);
        let mut reads = self.under_way.values_mut().filter(|asked| asked.kind.is_read());
        reads.try_for_each(|asked| {
            let served = self.read.get(&(asked.machine, asked.key.clone())).map(|(_, version)| *version);
            waiting::judge(cluster, asked, served, pace, self.transfer)
        })
    }

    /// Forgets the requests at machines that lost their process since: their callers are gone, too.
    pub fn forget_gone(&mut self, cluster: &Cluster) {
        let now = cluster.clock.now();
        let is_gone = |asked: &Asked| cluster.machines[asked.machine].started() != Some(asked.started);
        let waited = self.under_way.values().filter(|asked| is_gone(asked) && now > asked.began + LONG_WAIT);
        self.counts.waited += waited.count() as u64;
        self.under_way.retain(|_, asked| !is_gone(asked));
    }

    /// Forgets requests at machines that do not count any more.
    pub fn retain(&mut self, counts: impl Fn(usize) -> bool) {
        self.under_way.retain(|_, asked| counts(asked.machine));
    }

    /// From now on, every answer has to satisfy `demand` as well.
    pub fn expect_all(&mut self, demand: Demand) {
        self.demand = Some(demand);
    }

    /// The number of requests that have not ended.
    #[must_use]
    pub fn under_way(&self) -> usize {
        self.under_way.len()
    }

    fn judge_one(&mut self, cluster: &Cluster, asked: &Asked, at: Duration, answer: &Answer) -> Result<(), Violation> {
        let Asked { machine, key, began, .. } = asked;
        let name = cluster.machines[*machine].name.to_string();
        let took = at - *began;
        let may_lack = wishes::may_lack(cluster, asked, took);
        let lacking = answer.is_not_found() && may_lack;
        let good = answer.is_good() || lacking;
        cluster.trace.tell(What::Request {
            machine: name.clone(),
            key: key.to_string(),
            began: *began,
            good,
            answer: answer.to_string(),
        });
        self.count(cluster, asked, took, answer);
        let was_published = match answer {
            Answer::Body(_, bytes) => cluster.data.was_published(key, bytes),
            Answer::Rest(first, bytes) => cluster.data.was_published_from(key, *first, bytes),
            _ => false,
        };
        if let Answer::Body(_, bytes) = answer
            && was_published
        {
            self.judge_version(cluster, asked, at, bytes)?;
        }
        if let Some(demand) = self.demand {
            demand(&name, key, answer, was_published)?;
        }
        // A machine that was stopped or slow meanwhile may have missed its own deadline.
        let disturbed = cluster.machines[*machine].unwell >= *began || !cluster.machines[*machine].is_well();
        if disturbed && matches!(answer, Answer::Hangs) {
            return Ok(());
        }
        if let Answer::Error(error) = answer
            && asked.kind.is_read()
            && !disturbed
            && self.is_smooth
        {
            s21_answered_soon::check_end(&name, key, error, took, cluster.config.request_timeout)?;
        }
        if asked.kind == K::HttpStalled && !disturbed {
            s11_bounds::check_stalled(&name, key, answer, *began + CLIENT_PATIENCE)?;
        }
        wishes::judge_intent(cluster, asked, answer, &self.intents, disturbed)?;
        wishes::judge_update(cluster, asked, answer, &mut self.updated)?;
        waiting::judge_retry(cluster, asked)?;
        self.judge_promise(cluster, &name, asked, answer)?;
        let truth = cluster.oracle.truth();
        let is_calm = !disturbed
            && !waiting::lacked_room(cluster, &truth, *began)
            // A node with a short queue may refuse requests without any fault.
            && cluster.config.update_queue >= UNDER_WAY_MAX
            && truth.steady_since.is_some_and(|since| *began >= since + CALM)
            && !wishes::may_wait(cluster, key, took);
        drop(truth);
        let awaits = asked.kind == RequestKind::HttpAwaited && asked.demanded.is_some();
        if awaits && is_calm && cluster.data.changed_since(key).is_none() {
            s20_updated::check_lacking(&name, key, answer)?;
        }
        let onset = wishes::onset(cluster, asked, answer, took);
        s09_answers::check(&name, key, answer, s09_answers::Truth { was_published, may_lack, is_calm, onset })
    }

    /// Notes what a node says that it is or will do, and checks it against what it said before.
    fn judge_promise(
        &mut self,
        cluster: &Cluster,
        name: &str,
        asked: &Asked,
        answer: &Answer,
    ) -> Result<(), Violation> {
        let Asked { machine, key, began, .. } = asked;
        match answer {
            Answer::Accepted => self.pushes.accepted(*machine, key, *began),
            Answer::BrokenOff(error) => {
                let version = asked.version.filter(|version| all_have(cluster, key, *version, *began));
                s09_answers::check_broken(name, key, error, version)?;
                let resumes = self.must_resume && version.is_some() && asked.kind == K::GetSlowly;
                let holder = steady_holder(cluster, *machine, key, *began).filter(|_| resumes);
                s09_answers::check_resumed(name, key, error, holder)?;
            }
            Answer::Ready(Ok(())) => {
                s22_honest::check_ready(name, asked.leaves_for)?;
                self.ready.insert(*machine, *began);
            }
            Answer::Ready(Err(why)) => {
                let joins_since = asked.started.max(cluster.machines[*machine].rejoined);
                let was_ready = self.ready.get(machine).is_some_and(|at| *at > joins_since);
                s22_honest::check_readiness(name, was_ready, why)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether a reader got an older version than the last one at this machine.
    fn judge_version(
        &mut self,
        cluster: &Cluster,
        asked: &Asked,
        at: Duration,
        bytes: &Bytes,
    ) -> Result<(), Violation> {
        let Asked { machine, key, began, .. } = asked;
        let Some(now) = cluster.data.version_in(key, bytes) else { return Ok(()) };
        max_age::judge(cluster, asked, now, self.has_wrong_clocks)?;
        if let Some(demanded) = asked.demanded.filter(|_| asked.kind != K::HttpAtLeast || !self.may_be_misordered) {
            s20_updated::check_demand(cluster.machines[*machine].name.as_ref(), key, demanded, now)?;
            if asked.kind == K::HttpNewest
                && let Some(value) = cluster.data.upstream().and_then(|upstream| upstream.first_with(key, bytes))
            {
                let register = format!("data {key}");
                let ended = Some(at);
                self.reads.push(Operation { register, writes: false, value, began: *began, ended });
            }
        }
        if let Some(name) = asked.received.version.get().cloned().flatten()
            && self.best.get(key).is_none_or(|(_, best)| *best < now)
        {
            self.best.insert(key.clone(), (name, now));
        }
        // Where a request must not be repeated, no other node can be asked for a newer version.
        let finds_newer = asked.kind != RequestKind::Once && !self.is_misordered(cluster, key);
        let before = self.read.get(&(*machine, key.clone())).filter(|(ended, _)| ended < began && finds_newer);
        if let Some((_, before)) = before {
            let still = asked.newest.filter(|newest| self.newest(cluster, *machine, key) == Some(*newest));
            let holder = still.map(|newest| &cluster.machines[newest].name);
            s23_not_older::check(cluster.machines[*machine].name.as_ref(), key, *before, now, holder)?;
        }
        let still = |(holder, version)| {
            known(cluster, *machine, key, self.is_smooth).filter(|now| now.0 == holder && now.1 >= version)
        };
        if finds_newer
            && at < *began + NEWEST_PATIENCE
            && let Some((holder, _)) = asked.known.and_then(still)
            && let Some((_, version)) = asked.known
        {
            let name = &cluster.machines[*machine].name;
            let holder = &cluster.machines[holder].name;
            s23_not_older::check_known(name.as_ref(), key, version, now, holder).map_err(|old| old.since(*began))?;
        }
        self.read.insert((*machine, key.clone()), (at, now));
        Ok(())
    }

    /// A machine that has the version which clients of `machine` got last, and can answer directly.
    fn newest(&self, cluster: &Cluster, machine: usize, key: &Key) -> Option<usize> {
        let (ended, version) = self.read.get(&(machine, key.clone()))?;
        let calm = cluster.oracle.truth().calm_since.is_some();
        let knows = cluster.machines[machine].started().is_some_and(|started| started < *ended);
        let has_it = |number: &usize| {
            cluster.data.version_at(*number, key) >= Some(*version)
                && way(cluster, machine, *number, key) == Some(Way::Direct)
        };
        (0..cluster.machines.len()).find(|number| calm && knows && has_it(number))
    }

    fn count(&mut self, cluster: &Cluster, asked: &Asked, took: Duration, answer: &Answer) {
        let exists = !cluster.data.may_lack(&asked.key, Duration::ZERO);
        self.counts.good += u64::from(answer.is_good());
        let has_to_succeed = asked.kind.is_read() || asked.kind.is_update();
        self.counts.failed += u64::from(!answer.is_good() && exists && has_to_succeed);
        self.counts.waited += u64::from(took > LONG_WAIT);
        let mut truth = cluster.oracle.truth();
        truth.probes.hit(match answer {
            Answer::Body(..) | Answer::Rest(..) | Answer::Updated(..) => "answered",
            Answer::Accepted => "push accepted",
            Answer::Replied => "replied",
            Answer::Ready(_) => "readiness told",
            Answer::Recorded { .. } => "intent recorded",
            Answer::NotRecorded(_) => "intent refused",
            Answer::BrokenOff(_) => "broken off",
            Answer::Ended(_) => "ended all the same",
            answer if answer.is_not_found() => "not found",
            Answer::Error(_) | Answer::Problem(..) | Answer::Hangs => "refused",
        });
        if answer.is_good() {
            self.took_ms.push(u32::try_from(took.as_millis()).unwrap_or(u32::MAX));
            if asked.kind.is_read() {
                self.heat.note(cluster.clock.now(), &asked.key);
            }
            if asked.holder_gone {
                truth.probes.hit("failover");
            }
            if asked.cut_off {
                truth.probes.hit("cut off and serving");
            }
        }
    }
}
