use super::*;
use crate::core::membership::MemberState::{Leaving, Serving};

const FIT: &str = "";
const OUT: &str = "no-actors";
const ASIDE: &str = "no-actors,aside,would-host";
const ABSENT: &str = "no-actors,aside,would-host,absent:actor:a:1:,absent:cache:a:1:";

fn group_of(service: &str, members: &[(MemberState, &str)]) -> Group {
    let view = View::example(members);
    Group::new(view.into(), &ServiceId { name: service.to_owned(), version: 1 })
}

/// Returns a group of serving members. Each announces `service`, and the further capabilities in its element of `announced`.
fn group(service: &str, announced: &[&str]) -> Group {
    let all = Vec::from_iter(announced.iter().map(|more| format!("{service}/1,{more}")));
    group_of(service, &Vec::from_iter(all.iter().map(|capabilities| (Serving, capabilities.as_str()))))
}

fn hosts(group: &Group) -> Vec<&str> {
    group.all_hosts().map(|member| member.name.as_str()).collect()
}

#[test]
fn a_member_that_is_aside_hosts_after_a_fit_one_and_before_one_that_is_out() {
    assert_eq!(hosts(&group("actor/a", &[ASIDE, FIT, OUT])), ["n1"]);
    assert_eq!(hosts(&group("actor/a", &[ASIDE, OUT])), ["n0"]);
    assert_eq!(hosts(&group("actor/a", &[ABSENT, OUT])), ["n0"]);
    assert_eq!(hosts(&group("actor/a", &["no-actors,aside", OUT])), ["n0", "n1"]);
}

#[test]
fn a_member_is_left_out_only_if_it_announces_that_and_a_substitute_stays() {
    for service in ["actor/a", "cache/a"] {
        let absent = |announced: &[&str]| group(service, announced).absent.len();
        assert_eq!([&[ABSENT, FIT][..], &[ASIDE, FIT], &[ABSENT, ABSENT], &[ABSENT]].map(absent), [1, 0, 0, 0]);
        let own = format!("{service}/1,{ABSENT}");
        let leaving = group_of(service, &[(Serving, &own), (Leaving, &format!("{service}/1"))]);
        assert!(leaving.absent.is_empty());
    }
    assert_eq!(group("cache/a", &[ABSENT, OUT]).absent.len(), 1);
}

#[test]
fn a_node_gains_keys_only_when_it_becomes_a_host_or_another_one_goes() {
    let two = group("actor/a", &[FIT, FIT]);
    let three = group("actor/a", &[FIT, FIT, FIT]);
    assert!(!three.may_have_gained_since(&two));
    for key in (0..1_000).map(|number| Key::new(number.to_string()).unwrap()) {
        let is_own = |group: &Group| group.hosts(&key).next() == Some(group.view.me());
        assert!(is_own(&two) || !is_own(&three));
    }
    assert!(two.may_have_gained_since(&three));
    assert!(group("actor/a", &[FIT, OUT, FIT]).may_have_gained_since(&two));
    assert!(two.may_have_gained_since(&group("actor/a", &[OUT, FIT])));
}

#[test]
fn a_return_changes_the_digest() {
    let digest = |announced| group("cache/a", &[announced, FIT]).digest;
    assert_eq!(digest(ASIDE), digest(FIT));
    assert_ne!(digest(ABSENT), digest(FIT));
    assert_ne!(digest("returns:1"), digest(FIT));
}

#[test]
fn a_paused_host_is_left_out_only_beside_its_witness() {
    let witness = group("actor/a", &[FIT, FIT]).participants[1].fingerprint();
    let absent = |witness| group("actor/a", &[&format!("{ASIDE},paused:actor:a:1:{witness}"), FIT]).absent.len();
    assert_eq!([witness, !witness].map(absent), [1, 0]);
}

#[test]
fn the_last_fit_member_hands_its_actors_to_one_that_is_aside() {
    let key = Key::new("key").unwrap();
    let absent = format!("actor/a/1,{ABSENT}");
    let place = |own| group_of("actor/a", &[(own, "actor/a/1"), (Serving, &absent)]).place(&key, true);
    assert_eq!(place(Serving), Place::Undecided);
    assert_eq!(place(Leaving), Place::At(NodeName::new("n1").unwrap(), 1));
}
