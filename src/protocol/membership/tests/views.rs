//! Example-based tests of gossip views and exchanges.

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::protocol::membership::view::FORGET_AFTER;

fn value_of(view: &GossipView, subject: usize, what: &str) -> Option<Bytes> {
    view.get(node(subject)).and_then(|state| state.get(&name(what)).cloned())
}

#[test]
fn next_generation_exceeds_stored_and_gossiped_ones() {
    for (persisted, observed, next) in
        [(0, None, 1), (4, None, 5), (4, Some(2), 5), (4, Some(4), 5), (4, Some(7), 8), (u64::MAX, None, u64::MAX)]
    {
        assert_eq!(next_generation(persisted, observed), next, "{persisted} {observed:?}");
    }
    assert!(life(2, 0) > life(1, 9) && life(1, 9) > life(1, 8));
}

#[test]
fn exchange_syncs_both_ways_then_needs_only_the_hash() {
    let mut a = view(0);
    let mut b = view(1);
    assert_eq!(a.set(name("zone"), value("red")), Ok(true));
    assert_eq!(a.set(name("zone"), value("red")), Ok(false), "the value is unchanged");
    assert_eq!(b.set(name("zone"), value("blue")), Ok(true));
    let events = exchange(&mut a, &mut b, 0, Mono(0));
    assert_eq!(events, (vec![GossipEvent::Changed(node(1))], vec![GossipEvent::Changed(node(0))]));
    assert_eq!((value_of(&a, 1, "zone"), value_of(&b, 0, "zone")), (Some(value("blue")), Some(value("red"))));
    assert_eq!(a.hash(), b.hash());
    assert_eq!(b.answer_hash(a.hash(), 0, Mono(0)), None, "equal views need no digest");
    assert_eq!(std::mem::size_of::<ViewHash>(), 16);
}

#[test]
fn value_size_and_count_limits_are_enforced() {
    let mut a = view(0);
    assert_eq!(a.set(name("x"), Bytes::from(vec![0; VALUE_MAX + 1])), Err(SetValueError::TooLarge(VALUE_MAX + 1)));
    for n in 0..ENTRIES_MAX {
        assert_eq!(a.set(name(&format!("{n}")), Bytes::new()), Ok(true));
    }
    assert_eq!(a.set(name("x"), Bytes::new()), Err(SetValueError::TooMany));
    assert_eq!(a.set(name("0"), value("else")), Ok(true), "existing values can still change");
    assert!(Name::new("").is_err() && Name::new(&"x".repeat(NAME_MAX + 1)).is_err());
}

#[test]
fn later_run_replaces_all_earlier_state() {
    let mut a = view(0);
    let mut b = view(1);
    let _ = (a.set(name("old"), value("1")), a.set(name("both"), value("1")));
    exchange(&mut a, &mut b, 0, Mono(0));
    let mut again = GossipView::new(node(0), life(2, 70), Mono(0));
    let _ = again.set(name("both"), value("2"));
    let (events, _) = exchange(&mut again, &mut b, 0, Mono(0));
    assert!(
        !events.iter().any(|event| matches!(event, GossipEvent::Surpassed { .. })),
        "a normal restart is not a rollback"
    );
    assert_eq!((value_of(&b, 0, "old"), value_of(&b, 0, "both")), (None, Some(value("2"))));
    let before = b.clone();
    exchange(&mut a, &mut b, 0, Mono(0));
    assert_eq!(b.get(node(0)), before.get(node(0)), "state from the earlier run is ignored");
    assert_eq!(value_of(&a, 0, "both"), Some(value("1")), "a node never adopts its own state from a peer");
}

#[test]
fn rolled_back_node_detects_it_and_supersedes_its_old_state() {
    let mut a = GossipView::new(node(0), life(7, 1), Mono(0));
    let mut b = view(1);
    let _ = a.set(name("x"), value("then"));
    exchange(&mut a, &mut b, 0, Mono(0));
    let mut restarted = GossipView::new(node(0), life(4, 2), Mono(0));
    let _ = restarted.set(name("x"), value("now"));
    let (events, _) = exchange(&mut restarted, &mut b, 0, Mono(0));
    assert!(events.contains(&GossipEvent::Surpassed { heard: life(7, 1), raise_to: 8 }), "{events:?}");
    assert_eq!(value_of(&b, 0, "x"), Some(value("then")));
    restarted.start_new_run(8);
    exchange(&mut restarted, &mut b, 0, Mono(0));
    assert_eq!(value_of(&b, 0, "x"), Some(value("now")));
    restarted.start_new_run(5);
    assert_eq!(restarted.process_run(), life(8, 2), "the generation never decreases");
}

#[test]
fn rollback_within_one_run_is_detected() {
    let mut a = view(0);
    let mut b = view(1);
    let _ = a.set(name("x"), value("1"));
    let mut resumed = a.clone();
    let _ = a.set(name("x"), value("2"));
    exchange(&mut a, &mut b, 0, Mono(0));
    let (events, _) = exchange(&mut resumed, &mut b, 0, Mono(0));
    assert!(events.contains(&GossipEvent::Surpassed { heard: life(1, 0), raise_to: 2 }), "{events:?}");
}

#[test]
fn two_processes_with_one_generation_are_reported() {
    let duplicate = |boot| {
        let mut view = GossipView::new(node(0), life(3, boot), Mono(0));
        let _ = view.set(name("boot"), value(boot.to_string()));
        view
    };
    for (first, second) in [(1, 2), (2, 1)] {
        let mut one = duplicate(first);
        let mut two = duplicate(second);
        let mut c = view(1);
        exchange(&mut one, &mut c, 0, Mono(0));
        let (outcome_two, outcome_c) = exchange(&mut two, &mut c, 0, Mono(0));
        let both: Vec<GossipEvent> = outcome_two.into_iter().chain(outcome_c).collect();
        let reported = both.iter().any(|event| matches!(event, GossipEvent::Twins { node: n, .. } if *n == node(0)));
        assert!(reported, "{both:?}");
        assert_eq!(value_of(&c, 0, "boot"), Some(value("2")), "the higher boot nonce wins");
        let (events, _) = exchange(&mut two, &mut one, 0, Mono(0));
        assert!(events.contains(&GossipEvent::Surpassed { heard: life(3, first), raise_to: 4 }), "{events:?}");
    }
}

#[test]
fn removed_node_is_rejected_permanently() {
    let mut a = view(0);
    let mut b = view(1);
    let mut c = view(2);
    let _ = c.set(name("x"), value("1"));
    exchange(&mut c, &mut b, 0, Mono(0));
    exchange(&mut b, &mut a, 0, Mono(0));
    assert!(a.get(node(2)).is_some() && a.remove(node(2)) && !a.remove(node(2)));
    assert!(a.get(node(2)).is_none() && a.is_removed(node(2)));
    let (_, events) = exchange(&mut a, &mut b, 0, Mono(0));
    assert_eq!(events, [GossipEvent::Removed(node(2))]);
    assert!(b.get(node(2)).is_none());
    let mut later = GossipView::new(node(2), life(9, 9), Mono(0));
    let (events, _) = exchange(&mut later, &mut b, 0, Mono(0));
    assert!(events.contains(&GossipEvent::Removed(node(2))), "the node learns of its own removal");
    assert!(b.get(node(2)).is_none() && later.removed().eq([node(2)]));
    exchange(&mut a, &mut b, 0, Mono(0));
    assert_eq!((a.hash(), a.states().len()), (b.hash(), 2));
}

#[test]
fn many_removed_ids_come_in_parts() {
    let mut a = view(0);
    let mut b = view(1);
    let ids = REMOVED_MAX + REMOVED_MAX / 2;
    (10..10 + ids).for_each(|n| assert!(a.remove(node(n))));
    let mut rounds = 0;
    while a.hash() != b.hash() {
        let digest = b.digest(0, Mono(0));
        let (push, _) = a.answer_digest(&digest, rounds * 1000, Mono(0));
        assert!(push.delta.removed.len() <= REMOVED_MAX);
        let (delta, _) = b.answer_push(&push, 0, Mono(0));
        a.apply(&delta, Mono(0));
        rounds += 1;
        assert!(rounds < 20, "{} of {ids}", b.removed().len());
    }
    assert_eq!(b.removed().len(), ids);
}

#[test]
fn inactive_non_members_expire_but_members_do_not() {
    let after = |time: Duration| Mono(0) + time;
    let mut a = view(0);
    let mut b = view(1);
    let mut c = view(2);
    exchange(&mut c, &mut a, 0, Mono(0));
    // A joiner without a layout expires no entries.
    let mut joiner = GossipView::new(node(3), life(1, 3), Mono(0));
    let late = after(FORGET_AFTER - Duration::from_secs(1));
    exchange(&mut a, &mut b, 0, late);
    let members: BTreeSet<NodeId> = [node(0), node(1)].into();
    assert_eq!(
        b.expire_non_members(members.clone(), after(FORGET_AFTER)),
        [node(2)],
        "the entry's age was relayed with it"
    );
    exchange(&mut a, &mut joiner, 0, after(FORGET_AFTER));
    assert!(joiner.get(node(2)).is_some());
    exchange(&mut joiner, &mut b, 0, after(FORGET_AFTER));
    assert!(b.get(node(2)).is_none(), "an expired entry is not accepted again");
    assert_eq!(a.expire_non_members(members.clone(), after(FORGET_AFTER)), [node(2)]);
    exchange(&mut a, &mut b, 0, after(FORGET_AFTER * 9));
    assert_eq!((a.hash(), a.states().len()), (b.hash(), 3), "both members and the joiner remain");
    let _ = c.set(name("waits"), value("still"));
    let (_, events) = exchange(&mut c, &mut a, 0, after(FORGET_AFTER * 9));
    assert!(events.contains(&GossipEvent::Changed(node(2))), "an expired node returns when it gossips again");
}

#[test]
fn malformed_and_gapped_deltas_are_ignored() {
    let entry = |version| Entry { name: name(&format!("n{version}")), value: value("v"), version };
    let delta = |generation, base, versions: &[u64]| Delta {
        nodes: vec![NodeDelta {
            node: node(5),
            life: life(generation, 5),
            base,
            age: Duration::ZERO,
            entries: versions.iter().map(|version| entry(*version)).collect(),
        }],
        removed: Vec::new(),
    };
    let mut a = view(0);
    assert_eq!(a.apply(&delta(1, 0, &[2, 1]), Mono(0)), [GossipEvent::Malformed(node(5))], "out of order");
    assert_eq!(a.apply(&delta(GENERATION_MAX, 0, &[1]), Mono(0)), [GossipEvent::Malformed(node(5))]);
    let many: Vec<u64> = (1..=ENTRIES_MAX as u64 + 1).collect();
    assert_eq!(a.apply(&delta(1, 0, &many), Mono(0)), [GossipEvent::Malformed(node(5))]);
    assert_eq!(a.apply(&delta(1, 3, &[4]), Mono(0)), [], "the base version is missing");
    assert!(a.get(node(5)).is_none());
    assert_eq!(a.apply(&delta(1, 0, &[1, 3]), Mono(0)), [GossipEvent::Changed(node(5))]);
    assert_eq!(a.apply(&delta(1, 4, &[5]), Mono(0)), [], "would leave a gap");
    assert_eq!(a.apply(&delta(1, 2, &[3, 4]), Mono(0)), [GossipEvent::Changed(node(5))], "overlaps");
    assert_eq!(a.apply(&delta(1, 0, &[1, 3, 4]), Mono(0)), [], "a late duplicate");
    assert_eq!(a.apply(&delta(2, 1, &[2]), Mono(0)), [], "a new run must start at version 0");
    assert_eq!(a.get(node(5)).map(|state| (state.process_run(), state.version())), Some((life(1, 5), 4)));
}
