//! Tries every order in which members stall, step aside, return, hear of each other, invalidate, push replicas and hand over.
//!
//! A member may be declared dead if it or its observer has stalled since they were last in contact. No silence lasts for a grace
//! period. Stepping aside and returning need no cause here, so the result holds whenever [`Stalls`](crate::core::membership::Stalls)
//! decides them.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, VecDeque},
    hash::{Hash, Hasher},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use siphasher::sip::SipHasher13;

use super::{
    Group, Invalidated, Participant, Silences, Stamp, Standing,
    handoff::{Place, Vote},
};
use crate::{
    config::Profile,
    core::membership::{Absences, MemberState, ServiceId, View},
    key::Key,
};

/// The length of a round. A stall lasts for three rounds, and a single round is too short to count as a gap in a lease.
const ROUND: Duration = Duration::from_millis(350);

#[derive(Debug, Clone, Copy)]
enum Move {
    Stall(usize),
    StepAside(usize),
    Return(usize),
    Hear {
        by: usize,
        of: usize,
    },
    Suspect {
        by: usize,
        of: usize,
    },
    Compare {
        by: usize,
        of: usize,
    },
    /// An invalidation, or a claim.
    Work(usize),
    /// A member sends a value that it has loaded before the invalidation.
    Push {
        by: usize,
        of: usize,
    },
    /// That value arrives.
    Receive,
}

/// A value on its way to a replica.
#[derive(Clone, Copy, Hash)]
struct Push {
    to: usize,
    stamp: Stamp,
    label: u64,
}

/// A rule that the model leaves out, to show that it needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Omission {
    Doubt,
    HandingOver,
    Stamp,
}

/// How often members may stall, step aside or return, and push a value.
#[derive(Clone, Copy, Hash)]
struct Budget {
    stalls: u8,
    steps: u8,
    pushes: u8,
}

#[derive(Clone, Hash)]
struct World<S> {
    nodes: Vec<Node<S>>,
    now: Duration,
    left: Budget,
    /// The members that two others have agreed are dead. Nobody can tell that from a partition.
    outvoted: BTreeSet<usize>,
    /// Those that have confirmed the invalidation, once it has returned.
    confirmed: BTreeSet<usize>,
    push: Option<Push>,
    omission: Option<Omission>,
}

#[derive(Clone, Hash)]
struct Node<S> {
    absences: Absences,
    view: Vec<Seen>,
    may_suspect: BTreeSet<usize>,
    service: S,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Seen {
    is_dead: bool,
    version: u8,
    announced: Rc<str>,
}

trait Service: Clone + Hash {
    const NAME: &str;
    fn new(group: &Arc<Group>) -> Self;
    /// Does all that a member does by itself. Returns whether it is absent.
    fn run(world: &mut World<Self>, me: usize) -> Result<bool, &'static str>;
    /// Returns whether no further move can lead to a wrong result.
    fn is_decided(_world: &World<Self>) -> bool {
        false
    }
    fn compare(_world: &mut World<Self>, _by: usize, _of: usize) {}
    fn push(_world: &mut World<Self>, _by: usize, _of: usize) {}
    fn receive(_world: &mut World<Self>, _push: Push) {}
    fn work(world: &mut World<Self>, me: usize) -> Result<(), &'static str>;
}

fn id<S: Service>() -> ServiceId {
    ServiceId { name: S::NAME.to_owned(), version: 1 }
}

fn group_of<S: Service>(me: usize, view: &[Seen]) -> Arc<Group> {
    type Groups = BTreeMap<(&'static str, usize, Vec<Seen>), Arc<Group>>;
    thread_local!(static GROUPS: RefCell<Groups> = RefCell::default());
    let build = || {
        let all = Vec::from_iter(view.iter().map(|seen| format!("{}/1,{}", S::NAME, seen.announced)));
        let states = view.iter().map(|seen| if seen.is_dead { MemberState::Dead } else { MemberState::Serving });
        let view = View::example_of(me, &Vec::from_iter(states.zip(all.iter().map(String::as_str))));
        Arc::new(Group::new(view.into(), &id::<S>()))
    };
    GROUPS.with_borrow_mut(|groups| groups.entry((S::NAME, me, view.to_vec())).or_insert_with(build).clone())
}

fn number(participant: &Participant) -> usize {
    participant.node.as_str()[1..].parse().unwrap()
}

impl<S: Service> World<S> {
    fn new(members: usize, budget: Budget, omission: Option<Omission>) -> Self {
        let view = vec![Seen { is_dead: false, version: 0, announced: "".into() }; members];
        let node = |me| Node {
            absences: Absences::default(),
            view: view.clone(),
            may_suspect: BTreeSet::new(),
            service: S::new(&group_of::<S>(me, &view)),
        };
        let nodes = (0..members).map(node).collect();
        let none = BTreeSet::new();
        Self { nodes, now: Duration::ZERO, left: budget, outvoted: none.clone(), confirmed: none, push: None, omission }
    }

    fn group(&self, me: usize) -> Arc<Group> {
        group_of::<S>(me, &self.nodes[me].view)
    }

    /// Returns the view of `by` after gossip with `of`, which passes on all that it has heard.
    fn heard(&self, by: usize, of: usize) -> Vec<Seen> {
        let mut view = self.nodes[by].view.clone();
        for (own, theirs) in view.iter_mut().zip(&self.nodes[of].view).filter(|(own, it)| it.version > own.version) {
            *own = Seen { is_dead: own.is_dead, ..theirs.clone() };
        }
        view[of].is_dead = false;
        view
    }

    fn moves(&self) -> Vec<Move> {
        let mut moves = Vec::from_iter(self.push.map(|_| Move::Receive));
        for (by, node) in self.nodes.iter().enumerate() {
            let group = self.group(by);
            let has_substitute = group.view.alive().any(|it| it.name != *group.view.me() && !it.is_aside());
            moves.extend((self.left.stalls > 0).then_some(Move::Stall(by)));
            if self.left.steps > 0 {
                moves.extend(group.view.is_aside().then_some(Move::Return(by)));
                moves.extend((!group.view.is_aside() && has_substitute).then_some(Move::StepAside(by)));
            }
            moves.push(Move::Work(by));
            for of in (0..self.nodes.len()).filter(|of| *of != by) {
                moves.extend((node.view != self.heard(by, of)).then_some(Move::Hear { by, of }));
                moves.extend(
                    (node.may_suspect.contains(&of) && !node.view[of].is_dead).then_some(Move::Suspect { by, of }),
                );
                moves.push(Move::Compare { by, of });
                moves.extend((self.left.pushes > 0 && self.push.is_none()).then_some(Move::Push { by, of }));
            }
        }
        moves
    }

    fn make(&mut self, step: Move) -> Result<(), &'static str> {
        match step {
            Move::Stall(me) => {
                self.left.stalls -= 1;
                let others = Vec::from_iter((0..self.nodes.len()).filter(|other| *other != me));
                for _ in 0..3 {
                    self.now += ROUND;
                    for other in &others {
                        self.nodes[*other].may_suspect.insert(me);
                        self.run(*other)?;
                    }
                }
                self.nodes[me].may_suspect.extend(others);
                self.run(me)
            }
            Move::StepAside(me) | Move::Return(me) => {
                self.left.steps -= 1;
                self.nodes[me].absences.set_stalls(0, matches!(step, Move::StepAside(_)));
                self.run(me)
            }
            Move::Hear { by, of } => {
                self.nodes[by].view = self.heard(by, of);
                self.nodes[by].may_suspect.remove(&of);
                self.run(by)
            }
            Move::Suspect { by, of } => {
                self.nodes[by].view[of].is_dead = true;
                self.run(by)
            }
            Move::Compare { by, of } => {
                S::compare(self, by, of);
                self.run(by).and_then(|()| self.run(of))
            }
            Move::Push { by, of } => {
                S::push(self, by, of);
                Ok(())
            }
            Move::Receive => {
                let push = self.push.take().unwrap();
                S::receive(self, push);
                self.run(push.to)
            }
            Move::Work(me) => {
                S::work(self, me)?;
                (0..self.nodes.len()).try_for_each(|any| self.run(any))
            }
        }
    }

    /// Lets a member act on its view, and repeats that until its own announcements no longer change.
    fn run(&mut self, me: usize) -> Result<(), &'static str> {
        loop {
            let node = &mut self.nodes[me];
            let announced = node.absences.capabilities(true).join(",").into();
            let own = &mut node.view[me];
            own.version += u8::from(own.announced != announced);
            own.announced = announced;
            let is_absent = S::run(self, me)?;
            if !self.nodes[me].absences.set_absent(&id::<S>(), is_absent) {
                return Ok(());
            }
        }
    }

    /// Returns whether `of` replies to a call of `by` that carries the digest of its group.
    fn agree(&mut self, by: usize, of: usize) -> bool {
        let agree = self.group(by).digest == self.group(of).digest;
        if agree && by != of {
            self.nodes[by].may_suspect.remove(&of);
            self.nodes[of].may_suspect.remove(&by);
            self.outvoted.extend((0..self.nodes.len()).filter(|any| self.nodes[by].view[*any].is_dead));
        }
        agree
    }
}

#[derive(Clone, Hash)]
struct CacheMember {
    standing: Standing,
    /// It loads one as soon as it has a lease.
    has_old_value: bool,
    /// The digest of its group, if it has a lease and has compared numbers with all peers.
    label: Option<u64>,
    stamp: Stamp,
    /// Its last stamp before the invalidation. No load of the old value has a later one.
    old_stamp: Stamp,
}

impl CacheMember {
    fn drop_value(&mut self) {
        self.has_old_value = false;
        self.stamp.invalidations = self.old_stamp.invalidations + 1;
    }
}

impl World<CacheMember> {
    fn must_hide_value(&self, member: usize) -> bool {
        let is_partitioned = self.outvoted.contains(&member) || !self.outvoted.is_disjoint(&self.confirmed);
        self.nodes[member].service.has_old_value && !is_partitioned
    }
}

impl Service for CacheMember {
    const NAME: &str = "cache/a";

    fn new(group: &Arc<Group>) -> Self {
        let mut standing = Standing::new(Duration::ZERO, &Profile::lan(), 1 << 20);
        standing.renew(Duration::ZERO, group, None);
        group.peers().for_each(|peer| standing.verified(peer, 0));
        let stamp = Stamp { incarnation: 1, invalidations: 0, uptime_us: 0 };
        Self { standing, has_old_value: true, label: Some(group.digest), stamp, old_stamp: stamp }
    }

    fn run(world: &mut World<Self>, me: usize) -> Result<bool, &'static str> {
        let group = world.group(me);
        let member = &mut world.nodes[me].service;
        let renewal = member.standing.renew(world.now, &group, None);
        member.standing.coherence.forget_epoch();
        if renewal.must_drop_values {
            member.drop_value();
        }
        // Otherwise states would differ only in a stamp that no push is compared with.
        if world.confirmed.is_empty() || (world.left.pushes == 0 && world.push.is_none()) {
            member.stamp = member.old_stamp;
        }
        member.label = (renewal.until.is_some() && member.standing.is_complete(&group)).then_some(group.digest);
        member.has_old_value |= renewal.until.is_some() && world.confirmed.is_empty();
        if renewal.until.is_some() && !world.confirmed.is_empty() && world.must_hide_value(me) {
            return Err("a read is stale");
        }
        Ok(world.nodes[me].service.standing.is_absent(&group))
    }

    fn is_decided(world: &World<Self>) -> bool {
        let may_push = world.left.pushes > 0 && world.nodes.iter().any(|node| node.service.has_old_value);
        let may_spread = may_push || world.push.is_some();
        !world.confirmed.is_empty() && !may_spread && !(0..world.nodes.len()).any(|it| world.must_hide_value(it))
    }

    fn compare(world: &mut World<Self>, by: usize, of: usize) {
        let group = world.group(by);
        let peer = world.nodes[by].service.standing.awaited().into_iter().find(|peer| number(peer) == of);
        let (Some(own), Some(peer)) = (group.on(group.view.me()), peer) else { return };
        if !world.agree(by, of) {
            return;
        }
        for (teller, learner) in [(own, &peer), (&peer, own)] {
            let [from, to] = world.nodes.get_disjoint_mut([number(teller), number(learner)]).unwrap();
            let missed = from.service.standing.coherence.missed_by(learner);
            if let Some(learned) = to.service.standing.coherence.reported(teller, missed) {
                let replay = from.service.standing.coherence.replay_for(learner, learned);
                if to.service.standing.coherence.learn(teller, &replay) {
                    to.service.drop_value();
                }
            }
        }
        let standing = &mut world.nodes[by].service.standing;
        standing.coherence.told(&peer, standing.coherence.missed_by(&peer));
        standing.verified(&peer, standing.coherence.unverified().1);
    }

    fn push(world: &mut World<Self>, by: usize, of: usize) {
        let sender = &world.nodes[by].service;
        let is_peer = world.group(by).peers().any(|peer| number(peer) == of);
        if let Some(label) = sender.label.filter(|_| sender.has_old_value && is_peer) {
            world.push = Some(Push { to: of, stamp: world.nodes[of].service.old_stamp, label });
            world.left.pushes -= 1;
        }
    }

    fn receive(world: &mut World<Self>, push: Push) {
        let member = &mut world.nodes[push.to].service;
        let is_current = push.stamp.is_current(&member.stamp) || world.omission == Some(Omission::Stamp);
        member.has_old_value |= is_current && member.label == Some(push.label);
    }

    fn work(world: &mut World<Self>, me: usize) -> Result<(), &'static str> {
        let members = BTreeSet::from_iter(world.group(me).participants.iter().map(number));
        let has_doubt = |any: &usize| world.nodes[*any].service.standing.is_in_doubt(&world.group(*any));
        let is_held_back = world.omission != Some(Omission::Doubt) && members.iter().chain([&me]).any(has_doubt);
        if !world.confirmed.is_empty() || is_held_back || !members.iter().all(|of| world.agree(me, *of)) {
            return Ok(());
        }
        for member in &members {
            let member = &mut world.nodes[*member].service;
            member.standing.coherence.apply(&Invalidated::Keys(vec!["key".into()]));
            member.drop_value();
        }
        world.confirmed = members;
        Ok(())
    }
}

#[derive(Clone)]
struct ActorHost {
    silences: Silences,
    has_state: bool,
}

fn key() -> Key {
    Key::new("key").unwrap()
}

impl Hash for ActorHost {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.silences.summary(&key()), self.has_state).hash(hasher);
    }
}

impl Service for ActorHost {
    const NAME: &str = "actor/a";

    fn new(group: &Arc<Group>) -> Self {
        let silences = Silences::new(Self::NAME.to_owned(), Duration::MAX, group.clone());
        Self { silences, has_state: group.place(&key(), false) == Place::Here }
    }

    fn run(world: &mut World<Self>, me: usize) -> Result<bool, &'static str> {
        let group = world.group(me);
        let node = &mut world.nodes[me];
        node.service.silences.observe(Duration::ZERO, &group);
        let is_done = !node.service.has_state || world.omission == Some(Omission::HandingOver);
        Ok(node.absences.is_absent(&id::<Self>()) || (is_done && group.is_relieved()))
    }

    fn work(world: &mut World<Self>, me: usize) -> Result<(), &'static str> {
        let group = world.group(me);
        if world.nodes[me].service.has_state || group.place(&key(), false) != Place::Here {
            return Ok(());
        }
        world.nodes[me].absences.set_absent(&id::<Self>(), false);
        world.run(me)?;
        let voters = Vec::from_iter(world.group(me).participants.iter().map(number));
        if !voters.iter().all(|of| world.agree(me, *of)) {
            return Ok(());
        }
        if let Some(&holder) = voters.iter().find(|voter| world.nodes[**voter].service.has_state) {
            world.nodes[holder].service.has_state = false;
            world.nodes[me].service.has_state = true;
        } else if voters.iter().all(|voter| world.nodes[*voter].service.silences.vote(&key()) != Vote::Awaited) {
            return Err("an actor starts without its state");
        }
        Ok(())
    }
}

/// Returns the number of states within the budget, or the shortest way to a wrong result.
fn explore<S: Service>(members: usize, budget: Budget, omission: Option<Omission>) -> Result<usize, String> {
    let mut seen = BTreeSet::new();
    let mut open = VecDeque::from([(World::<S>::new(members, budget, omission), Vec::new())]);
    while let Some((world, path)) = open.pop_front() {
        for step in world.moves() {
            let mut next = world.clone();
            next.make(step).map_err(|error| format!("{error} after {path:?} and {step:?}"))?;
            let mut hasher = SipHasher13::new();
            next.hash(&mut hasher);
            if !S::is_decided(&next) && seen.insert(hasher.finish()) {
                open.push_back((next, [&path[..], &[step]].concat()));
            }
        }
    }
    Ok(seen.len())
}

fn check<S: Service>(members: usize, stalls: u8, steps: u8) {
    assert!(explore::<S>(members, Budget { stalls, steps, pushes: 0 }, None).unwrap() > 100);
}

#[test]
fn two_members_lose_no_state_and_serve_no_stale_value() {
    check::<CacheMember>(2, 2, 2);
    check::<ActorHost>(2, 2, 2);
}

#[test]
fn three_members_serve_no_stale_value() {
    check::<CacheMember>(3, 1, 1);
}

#[test]
fn a_push_brings_back_no_stale_value_but_would_without_its_stamp() {
    let budget = Budget { stalls: 1, steps: 1, pushes: 1 };
    assert!(explore::<CacheMember>(2, budget, None).unwrap() > 100);
    assert!(explore::<CacheMember>(2, budget, Some(Omission::Stamp)).unwrap_err().starts_with("a read is stale"));
}

#[test]
fn three_members_lose_no_state() {
    check::<ActorHost>(3, 1, 1);
}

#[test]
#[ignore = "it takes minutes"]
fn neither_do_they_with_more_faults() {
    for (members, stalls, steps) in [(2, 3, 3), (3, 2, 0)] {
        check::<CacheMember>(members, stalls, steps);
        check::<ActorHost>(members, stalls, steps);
    }
    for (members, stalls, steps) in [(2, 1, 2), (3, 1, 0)] {
        explore::<CacheMember>(members, Budget { stalls, steps, pushes: 1 }, None).unwrap();
    }
}

#[test]
fn the_model_notices_a_missing_rule() {
    assert!(
        explore::<CacheMember>(2, Budget { stalls: 1, steps: 2, pushes: 0 }, Some(Omission::Doubt))
            .unwrap_err()
            .starts_with("a read is stale")
    );
    assert!(
        explore::<ActorHost>(2, Budget { stalls: 1, steps: 2, pushes: 0 }, Some(Omission::HandingOver))
            .unwrap_err()
            .starts_with("an actor starts")
    );
}
