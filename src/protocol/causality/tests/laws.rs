//! Properties of merges, writes, request IDs and version vectors (I-ACK, I-CONCUR, I-CONVERGE).

use super::*;
use crate::protocol::causality::recent::RECENT_MAX;

fn vector() -> impl Strategy<Value = VersionVector> {
    vec((0..5_u64, 1..6_u64), 0..6)
        .prop_map(|dots| dots.into_iter().map(|(a, s)| Dot::new(ActorId(a), Stamp(s))).collect())
}

proptest! {
    #[test]
    fn merge_is_commutative_associative_idempotent((rules, [a, b, c]) in three_states()) {
        let bytes = |object: &Object| encode_object(object);
        prop_assert_eq!(bytes(&merged(&a, &b, &rules)), bytes(&merged(&b, &a, &rules)));
        let left = merged(&merged(&a, &b, &rules), &c, &rules);
        let right = merged(&a, &merged(&b, &c, &rules), &rules);
        prop_assert_eq!(bytes(&left), bytes(&right));
        prop_assert_eq!(bytes(&merged(&a, &a, &rules)), bytes(&a));
        prop_assert_eq!(merged(&a, &Object::new(), &rules), a);
    }

    #[test]
    fn merge_is_monotonic((rules, [a, b, _]) in three_states()) {
        let mut up = a.clone();
        let outcome = up.merge(&b, &rules);
        prop_assert_eq!(outcome.changed, up != a);
        prop_assert!(up.context().covers_all(a.context()) && up.context().covers_all(b.context()));
        prop_assert!(up.horizon() >= a.horizon().max(b.horizon()));
        // A sibling disappears only if the other side superseded it, and no sibling is invented.
        if !rules.last_write_wins {
            let dots = |o: &Object| o.siblings().iter().map(|s| s.dot).collect::<Vec<_>>();
            for (mine, other) in [(&a, &b), (&b, &a)] {
                for dot in dots(mine) {
                    let survives = dots(other).contains(&dot) || !other.context().covers(dot);
                    prop_assert_eq!(dots(&up).contains(&dot), survives);
                }
            }
            prop_assert!(dots(&up).iter().all(|d| dots(&a).contains(d) || dots(&b).contains(d)));
        }
        prop_assert!(up.siblings().iter().all(|s| up.context().covers(s.dot)));
        prop_assert!(!merged(&up, &a, &rules).clone().merge(&b, &rules).changed, "the result must subsume both inputs");
    }

    #[test]
    fn write_dominates_its_base_and_context((rules, [a, b, _]) in three_states(), payload in payload(), floor in 0..99_u64) {
        let write = Write { payload: payload.clone(), supersedes: Supersedes::Covered(b.context().clone()), request: None };
        let floor = Stamp::at(Wall(floor));
        let MintedWrite { object, dot } = super::super::write(&a, write, ActorId(11), Stamp(7), floor, &rules);
        prop_assert!(!a.context().covers(dot) && !b.context().covers(dot));
        prop_assert!(Some(dot.stamp) > a.greatest_stamp().max(b.greatest_stamp()).max(Some(floor)));
        prop_assert!(object.context().covers_all(a.context()) && object.context().covers_all(b.context()));
        prop_assert!(object.siblings().iter().any(|s| s.dot == dot && s.payloads == [payload.clone()]));
        prop_assert!(!object.siblings().iter().any(|s| b.context().covers(s.dot)), "covered siblings must be superseded");
        let unseen = a.siblings().iter().filter(|s| !b.context().covers(s.dot));
        prop_assert!(rules.last_write_wins || unseen.clone().all(|s| object.siblings().contains(s)), "uncovered siblings must survive");
        // Merging the base state back in changes nothing.
        prop_assert_eq!(merged(&object, &a, &rules), object.clone());
        if !a.context().covers_all(b.context()) {
            prop_assert_eq!(object.horizon(), Horizon::INFINITE);
        }
    }

    #[test]
    fn concurrent_writes_both_survive((_, ops) in (Just(()), vec(op(), 0..10)), x in payload(), y in payload()) {
        let rules = rules(false);
        let reached = states(false, &ops);
        let base = reached.last().unwrap();
        let by = |payload: &Payload, actor| {
            let supersedes = Supersedes::Covered(base.context().clone());
            let write = Write { payload: payload.clone(), supersedes, request: None };
            super::super::write(base, write, ActorId(actor), Stamp(1), Stamp::default(), &rules)
        };
        let one = by(&x, 100);
        let two = by(&y, 101);
        let both = merged(&one.object, &two.object, &rules);
        let dots: Vec<Dot> = both.siblings().iter().map(|s| s.dot).collect();
        prop_assert_eq!(dots, vec![one.dot, two.dot]);
        // A write returns a context only if the client sees every sibling it covers.
        let blind = Write { payload: x, supersedes: Supersedes::Tombstones, request: None };
        let third = super::super::write(&both, blind, ActorId(102), Stamp(1), Stamp::default(), &rules);
        prop_assert_eq!(third.context(false).is_some(), third.object.siblings().len() == 1);
        prop_assert_eq!(third.context(true), Some(third.object.context()));
    }

    #[test]
    fn lww_keeps_the_newest_sibling(ops in vec(op(), 1..14)) {
        for state in states(true, &ops).iter().filter(|s| !s.context().is_empty()) {
            prop_assert_eq!(state.siblings().len(), 1);
            prop_assert_eq!(Some(state.siblings()[0].dot.stamp), state.greatest_stamp());
        }
    }

    #[test]
    fn request_id_trimming_is_independent_of_merge_order(stamps in vec((1..50_u64, 0..3_u64), 0..150), split in vec(0..3_u8, 150)) {
        let all: Vec<RecentRequest> = stamps.iter().map(|&(ms, actor)| RecentRequest {
            dot: Dot::new(ActorId(actor), Stamp::at(Wall(ms))),
            id: RequestId([ms as u8; 16]),
            fingerprint: Fingerprint([1; 16]),
        }).collect();
        let window = Duration::from_millis(20);
        let subset = |part: &dyn Fn(u8) -> bool| {
            let mut kept = RecentRequests::new();
            all.iter().zip(&split).filter(|(_, s)| part(**s)).for_each(|(r, _)| kept.add(*r));
            let greatest = kept.as_slice().iter().map(|r| r.dot.stamp).max().unwrap_or_default();
            kept.trim(greatest, window);
            (kept, greatest)
        };
        let join = |(a, g): (RecentRequests, Stamp), (b, h): (RecentRequests, Stamp)| {
            let mut both = a;
            both.join(&b);
            both.trim(g.max(h), window);
            (both, g.max(h))
        };
        let whole = subset(&|_| true);
        prop_assert_eq!(join(join(subset(&|s| s == 0), subset(&|s| s == 1)), subset(&|s| s == 2)), whole.clone());
        prop_assert_eq!(join(subset(&|s| s == 2), join(subset(&|s| s == 1), subset(&|s| s == 0))), whole.clone());
        let (kept, greatest) = whole;
        prop_assert!(kept.as_slice().len() <= RECENT_MAX);
        prop_assert!(kept.as_slice().iter().all(|r| r.dot.stamp.wall().0 + 20 >= greatest.wall().0));
    }

    #[test]
    fn vectors_are_a_lattice(a in vector(), b in vector(), c in vector()) {
        let join = |a: &VersionVector, b: &VersionVector| { let mut a = a.clone(); a.join(b); a };
        prop_assert_eq!(join(&a, &b), join(&b, &a));
        prop_assert_eq!(join(&join(&a, &b), &c), join(&a, &join(&b, &c)));
        prop_assert_eq!(join(&a, &a), a.clone());
        let up = join(&a, &b);
        prop_assert!(up.covers_all(&a) && up.covers_all(&b));
        prop_assert!(!(c.covers_all(&a) && c.covers_all(&b)) || c.covers_all(&up), "the join must be the least upper bound");
        prop_assert_eq!(a.covers_all(&b) && b.covers_all(&a), a == b);
        for dot in up.iter() {
            prop_assert!(a.covers(dot) || b.covers(dot));
        }
        prop_assert_eq!(decode_vector(&encode_vector(&a)), Ok(a));
    }
}

#[test]
fn blind_write_policy_selects_supersede_rule() {
    let context = || Some(VersionVector::new());
    let covered = Ok(Supersedes::Covered(VersionVector::new()));
    for (blind, by_put, by_delete) in [
        (BlindWrites::Sibling, Ok(Supersedes::Tombstones), Ok(Supersedes::Seen)),
        (BlindWrites::Reject, Err(ContextRequired), Err(ContextRequired)),
        (BlindWrites::Overwrite, Ok(Supersedes::Seen), Ok(Supersedes::Seen)),
    ] {
        assert_eq!(Supersedes::for_put(None, blind), by_put);
        assert_eq!(Supersedes::for_delete(None, blind), by_delete);
        assert_eq!(Supersedes::for_put(context(), blind), covered);
        assert_eq!(Supersedes::for_delete(context(), blind), covered);
    }
}

#[test]
fn a_blind_put_supersedes_tombstones_and_never_values() {
    let rules = MergeRules::default();
    let one = put(&Object::new(), "one", Supersedes::Tombstones, 1);
    let gone =
        Write { payload: Payload::default(), supersedes: Supersedes::Covered(VersionVector::new()), request: None };
    let concurrent = super::super::write(&one.object, gone, ActorId(1), Stamp(1), Stamp::default(), &rules);
    assert_eq!(concurrent.object.siblings().len(), 2);
    assert_eq!(concurrent.context(false), None);
    let two = put(&concurrent.object, "two", Supersedes::Tombstones, 1);
    assert_eq!(values(&two.object), ["one", "two"]);
    assert_eq!(two.object.siblings().len(), 2, "the tombstone is gone");
    let overwritten = put(&concurrent.object, "two", Supersedes::Seen, 1);
    assert_eq!(values(&overwritten.object), ["two"]);
    assert!(overwritten.context(false).is_some());
}

#[test]
fn an_expired_overwrite_is_kept_as_long_as_what_it_covers_may_return() {
    let expiring = |at: u64, supersedes, local: &Object| {
        let payload = Payload { expires_at: Some(Wall(at)), ..value("v") };
        let write = Write { payload, supersedes, request: None };
        super::super::write(local, write, ActorId(1), Stamp(1), Stamp::default(), &MergeRules::default()).object
    };
    let first = expiring(50, Supersedes::Seen, &Object::new());
    assert_eq!(first.horizon(), Horizon(50));
    assert_eq!(expiring(30, Supersedes::Seen, &first).horizon(), Horizon(50));
    let forever = put(&Object::new(), "v", Supersedes::Seen, 1).object;
    assert_eq!(expiring(30, Supersedes::Seen, &forever).horizon(), Horizon::INFINITE);
    let unseen = Supersedes::Covered(forever.context().clone());
    assert_eq!(
        expiring(30, unseen, &Object::new()).horizon(),
        Horizon::INFINITE,
        "the expiry of unseen dots is unknown"
    );
}

#[test]
fn request_id_is_found_only_within_window() {
    let window = Duration::from_millis(20);
    let id = RequestId([1; 16]);
    let minted = |ms| {
        let dot = Dot::new(ActorId(ms), Stamp::at(Wall(ms)).next());
        RecentRequest { dot, id, fingerprint: Fingerprint([1; 16]) }
    };
    let mut recent = RecentRequests::new();
    [100, 110].into_iter().for_each(|ms| recent.add(minted(ms)));
    for (now, first) in [(90, Some(100)), (120, Some(100)), (121, Some(110)), (130, Some(110)), (131, None)] {
        let found = recent.find(id, Wall(now), window).copied();
        assert_eq!(found, first.map(minted), "at {now}");
    }
}

#[test]
fn node_clock_is_monotonic_when_wall_clock_is_not() {
    let mut clock = NodeClock::starting_after(Stamp::at(Wall(100)));
    let first = clock.next(Wall(50));
    assert_eq!(first, Stamp::at(Wall(100)).next());
    assert_eq!(clock.next(Wall(200)), Stamp::at(Wall(200)));
    let mut full = NodeClock::starting_after(Stamp(Stamp::at(Wall(9)).0 - 1));
    assert_eq!(full.next(Wall(8)).wall(), Wall(9), "counting past the logical bits carries");
    let lease = TimestampLease { until: TimestampLease::next_mark(first, Wall(50)) };
    assert!(lease.covers(first) && !lease.covers(lease.until.next()));
    assert!(!lease.needs_renewal(first, Wall(50)) && lease.needs_renewal(first, Wall(5_051)));
}

#[test]
fn quick_restarts_do_not_accumulate_clock_lead() {
    let mut wall = Wall(1_000_000);
    let mut leased = Stamp::default();
    for _ in 0..100 {
        let mut clock = NodeClock::starting_after(leased);
        let mut lease = TimestampLease { until: leased };
        for _ in 0..3 {
            let reading = clock.next(wall);
            if lease.needs_renewal(reading, wall) {
                lease.until = TimestampLease::next_mark(reading, wall).max(lease.until);
            }
            assert!(lease.covers(reading));
            assert!(reading.wall() <= wall + TimestampLease::AHEAD + Duration::from_secs(1), "{reading:?} at {wall:?}");
        }
        leased = lease.until;
        wall = wall + Duration::from_millis(500);
    }
}
