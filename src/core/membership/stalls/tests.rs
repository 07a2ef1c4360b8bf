use super::*;
use crate::core::membership::MemberState::{Dead, Joining, Leaving, Left, Serving};

struct Node {
    stalls: Stalls,
    now: Duration,
}

impl Node {
    fn new() -> Self {
        Self { stalls: Stalls::new(&Profile::lan()), now: Duration::ZERO }
    }

    fn aside() -> Self {
        let mut node = Self::new();
        assert!(node.stall(3, Substitute::Ready));
        node
    }

    /// Stalls once a second. Returns whether the node is aside then.
    fn stall(&mut self, seconds: u32, substitute: Substitute) -> bool {
        self.pass(seconds, true, substitute)
    }

    fn run(&mut self, seconds: u32, substitute: Substitute) -> bool {
        self.pass(seconds, false, substitute)
    }

    fn pass(&mut self, seconds: u32, has_stalled: bool, substitute: Substitute) -> bool {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.stalls.start_round(self.now, has_stalled.then_some(Duration::from_secs(1)), || substitute);
        }
        self.stalls.is_aside()
    }

    fn seconds_until_back(&mut self) -> u32 {
        (1..).find(|_| !self.run(1, Substitute::Ready)).unwrap()
    }
}

#[test]
fn only_a_series_of_stalls_beside_a_ready_substitute_makes_a_node_step_aside() {
    let mut node = Node::new();
    for _ in 0..5 {
        assert!(!node.stall(2, Substitute::Ready));
        node.run(14, Substitute::Ready);
    }
    for substitute in [Substitute::Staying, Substitute::Silent, Substitute::None] {
        assert!(!node.stall(60, substitute));
    }
    assert!(node.stall(1, Substitute::Ready));
}

#[test]
fn periodic_stalls_count_by_their_share_of_the_time_and_keep_the_node_aside() {
    for (length, period, counts) in [(5, 16, true), (5, 60, true), (2, 25, true), (1, 16, false), (30, 100, false)] {
        let mut node = Node::new();
        for number in 1..10 {
            node.now += Duration::from_secs(length.into());
            node.stalls.start_round(node.now, Some(Duration::from_secs(length.into())), || Substitute::Ready);
            assert_eq!(node.run(period - length, Substitute::Ready), counts && number >= 3, "{length} s in {period} s");
        }
    }
}

#[test]
fn a_node_whose_stalls_have_ended_stays_when_a_substitute_becomes_ready() {
    let mut node = Node::new();
    node.stall(3, Substitute::Staying);
    node.run(2, Substitute::Staying);
    assert!(!node.run(20, Substitute::Ready));
}

#[test]
fn the_quiet_period_grows_with_each_relapse_up_to_a_bound_and_is_forgotten_later() {
    let mut node = Node::new();
    let periods = [(); 7].map(|()| {
        node.stall(100, Substitute::Ready);
        node.seconds_until_back()
    });
    assert_eq!(periods, [30, 60, 120, 240, 480, 960, 960]);
    node.run(960, Substitute::Ready);
    node.stall(3, Substitute::Ready);
    assert_eq!(node.seconds_until_back(), 30);
}

#[test]
fn a_needed_node_is_back_at_once_and_stays_until_it_has_been_quiet() {
    let mut node = Node::aside();
    assert!(node.run(20, Substitute::Staying));
    assert!(!node.run(1, Substitute::None));
    node.run(29, Substitute::Ready);
    assert!(!node.stall(600, Substitute::Ready));
    node.run(30, Substitute::Ready);
    assert!(node.stall(3, Substitute::Ready));
}

#[test]
fn a_node_believes_that_all_others_are_dead_only_once_it_has_stopped_stalling() {
    let mut node = Node::aside();
    assert!(node.stall(60, Substitute::Silent));
    assert!(node.run(9, Substitute::Silent));
    assert!(!node.run(1, Substitute::Silent));
}

#[test]
fn a_substitute_is_punctual_stays_and_has_all_types() {
    const TYPES: &str = "cache/a/1,actor/b/1";
    let beside =
        |others: &[(MemberState, &str)]| Substitute::in_view(&View::example(&[&[(Serving, TYPES)], others].concat()));
    let with = |more: &str| beside(&[(Serving, &format!("{TYPES},{more}"))]);
    assert_eq!(with("cache/c/1"), Substitute::Ready);
    assert_eq!(with("stalls:1"), Substitute::Staying);
    assert_eq!(beside(&[(Joining, TYPES)]), Substitute::Staying);
    assert_eq!(beside(&[(Dead, TYPES), (Left, TYPES)]), Substitute::Silent);
    for substitute in [
        with("stalls:2"),
        with("aside"),
        beside(&[]),
        beside(&[(Left, TYPES)]),
        beside(&[(Leaving, TYPES), (Dead, TYPES)]),
        beside(&[(Serving, "cache/a/1,actor/b/2")]),
    ] {
        assert_eq!(substitute, Substitute::None);
    }
}
