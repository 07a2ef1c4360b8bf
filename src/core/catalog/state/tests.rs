//! Merging, and what stands afterwards.

use proptest::{prelude::*, sample::Index};

use super::*;
use crate::key::NodeName;

fn key(number: u8) -> Key {
    Key::new(format!("k{number}")).unwrap()
}

fn stamp(ms: u64, node: u8) -> Stamp {
    Stamp { time: HlcTimestamp { ms, count: 0 }, node: NodeName::new(format!("n{node}")).unwrap() }
}

fn record(number: u8, ms: u64, intent: Intent) -> Record {
    Record { key: key(number), stamp: stamp(ms, 1), intent }
}

fn catalog(records: &[Record]) -> Catalog {
    let mut catalog = Catalog::default();
    for record in records {
        catalog.apply(record);
    }
    catalog
}

/// All pages of one, merged into the other.
fn pull(to: &mut Catalog, from: &Catalog) {
    let mut after = None;
    loop {
        let page = from.page(after.as_ref(), PAGE);
        to.merge(after.as_ref(), &page);
        after = page.next;
        if after.is_none() {
            return to.raise_floor(page.floor);
        }
    }
}

const PAGE: usize = 16;
const PIN: Intent = Intent::Pin { replicas: 3 };

#[test]
fn the_last_writer_wins_and_a_later_forget_ends_a_pin() {
    let mut catalog = catalog(&[record(1, 5, PIN), record(1, 3, Intent::Unpin)]);
    assert_eq!(catalog.standing(&key(1)).pinned, Some(3));
    assert!(catalog.apply(&record(1, 6, Intent::Forget)));
    assert_eq!(catalog.standing(&key(1)), KeyPolicy { pinned: None, forgotten: true, pending: false });
    assert!(catalog.apply(&record(1, 7, Intent::Pin { replicas: 2 })));
    assert_eq!(catalog.standing(&key(1)), KeyPolicy { pinned: Some(2), forgotten: true, pending: false });
    assert_eq!(catalog.latest(&key(1)).ms, 7);
    assert!(!catalog.apply(&record(2, 1, Intent::Pin { replicas: 9 })), "more than a key may have");
}

#[test]
fn of_two_intents_of_the_same_time_one_counts_for_more_and_the_other_learns_it() {
    let of = |node, intent| Record { key: key(1), stamp: stamp(5, node), intent };
    let pin = of(2, PIN);
    let forget = of(1, Intent::Forget);
    let catalog = catalog(&[pin.clone(), forget.clone()]);
    assert_eq!(catalog.standing(&key(1)).pinned, Some(3));
    assert_eq!(catalog.later_than(&pin), None);
    assert_eq!(catalog.later_than(&forget), Some(stamp(5, 2).time));
}

#[test]
fn a_forget_is_carried_out_once_and_a_later_one_is_not_missed() {
    let mut catalog = Catalog::default();
    catalog.set_pending(&key(1), &stamp(5, 1));
    catalog.set_pending(&key(1), &stamp(6, 1));
    assert!(!catalog.set_executed(&key(1), &stamp(5, 1)) && catalog.standing(&key(1)).pending);
    assert!(catalog.set_executed(&key(1), &stamp(6, 1)) && catalog.pending().next().is_none());
}

#[test]
fn a_member_that_was_away_for_long_revives_nothing_and_loses_nothing_valid() {
    let away = catalog(&[record(1, 5, PIN), record(2, 6, PIN), record(4, 100, PIN)]);
    let mut here = catalog(&[record(1, 8, Intent::Unpin), record(2, 6, PIN), record(3, 9, Intent::Forget)]);
    assert_eq!(here.collect(HlcTimestamp { ms: 50, count: 0 }), [key(1), key(3)]);
    let mut back = away.clone();
    pull(&mut here, &away);
    pull(&mut back, &here);
    assert_eq!(here.pins().map(|(key, _)| key.clone()).collect::<Vec<_>>(), [key(2), key(4)]);
    assert_eq!((back.digest(), back.entries), (here.digest(), here.entries));
}

#[test]
fn a_large_catalog_travels_in_pages() {
    let records: Vec<Record> = (0..3 * PAGE)
        .map(|number| Record { key: Key::new(format!("k{number}")).unwrap(), ..record(0, 1, PIN) })
        .collect();
    let from = catalog(&records);
    let mut to = catalog(&[record(7, 0, Intent::Forget)]);
    pull(&mut to, &from);
    assert_eq!((to.len(), from.page(None, PAGE).records.len()), (records.len() + 1, PAGE));
}

fn any_record() -> impl Strategy<Value = Record> {
    let intent =
        prop_oneof![(1..=8u8).prop_map(|replicas| Intent::Pin { replicas }), Just(Intent::Unpin), Just(Intent::Forget)];
    (0..6u8, 0..20u64, 0..3u8, intent).prop_map(|(number, ms, node, intent)| Record {
        key: key(number),
        stamp: stamp(ms, node),
        intent,
    })
}

fn some_records() -> impl Strategy<Value = Vec<Record>> {
    proptest::collection::vec(any_record(), 0..40)
}

fn merged(a: &Catalog, b: &Catalog) -> Catalog {
    let mut sum = a.clone();
    pull(&mut sum, b);
    sum
}

proptest! {
    #[test]
    fn merging_is_commutative_associative_and_idempotent(
        a in some_records(), b in some_records(), c in some_records(),
    ) {
        let a = catalog(&a);
        let b = catalog(&b);
        let c = catalog(&c);
        prop_assert_eq!(merged(&a, &b), merged(&b, &a));
        prop_assert_eq!(merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c)));
        prop_assert_eq!(merged(&a, &a), a);
    }

    #[test]
    fn records_in_any_order_make_the_same_catalog_and_digest(
        records in some_records(), order in proptest::collection::vec(any::<Index>(), 40),
    ) {
        let mut shuffled = records.clone();
        for (at, with) in order.iter().take(records.len()).enumerate() {
            shuffled.swap(at, with.index(records.len()));
        }
        let one = catalog(&records);
        let other = catalog(&shuffled);
        prop_assert_eq!(&one, &other);
        let again: Vec<Record> = one.records().collect();
        prop_assert_eq!((catalog(&again).digest(), again.len()), (one.digest(), one.len()));
    }

    /// Three members write, pull from one another and are away at times; garbage is collected
    /// only when allowed. Whatever happens, they end in the state of a catalog that never drops
    /// anything.
    #[test]
    fn collecting_garbage_changes_no_valid_record(
        steps in proptest::collection::vec((0..6u8, 0..3usize, 0..3usize, any_record()), 1..120),
    ) {
        let mut members = vec![Catalog::default(); 3];
        let mut complete = Catalog::default();
        for (now, (what, one, other, wanted)) in (1..).zip(steps) {
            match what {
                0..=2 => {
                    let written = Record { stamp: stamp(now, one as u8), ..wanted };
                    members[one].apply(&written);
                    complete.apply(&written);
                }
                3..=4 => {
                    let from = members[other].clone();
                    pull(&mut members[one], &from);
                }
                _ => {
                    if members.iter().all(|member| member.digest() == members[one].digest()) {
                        members[one].collect(HlcTimestamp { ms: now, count: 0 });
                    }
                }
            }
        }
        for _ in 0..2 {
            for (to, from) in [(0, 1), (1, 2), (2, 0), (0, 2), (2, 1), (1, 0)] {
                let from = members[from].clone();
                pull(&mut members[to], &from);
            }
        }
        for member in &members {
            prop_assert!(member.pins().eq(complete.pins()));
            prop_assert_eq!(member.digest(), members[0].digest());
        }
    }
}

#[test]
fn a_deny_rule_outlasts_pins_forgets_and_the_floor_of_a_member_that_never_had_it() {
    let mut new = Catalog::default();
    let mut upgraded = Catalog::default();
    for (ms, intent) in (1..).zip([Intent::Deny { reason: "bad".into() }, Intent::Pin { replicas: 2 }, Intent::Forget])
    {
        assert!(new.apply(&record(1, ms, intent)));
    }
    new.collect(stamp(10, 1).time);
    upgraded.collect(stamp(10, 1).time);
    new.merge(None, &upgraded.page(None, 10));
    upgraded.merge(None, &new.page(None, 10));
    assert_eq!((upgraded.denial(&key(1)), upgraded.digest()), (Some(&"bad".into()), new.digest()));
    assert!(new.apply(&record(1, 11, Intent::Undeny)));
    assert_eq!(new.denial(&key(1)), None);
}
