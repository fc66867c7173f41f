//! Properties of the merge in a bucket with `order_by` (I-ORDER).

use proptest::test_runner::RngSeed;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    /// A put of this order, or a delete, with the context of some replica or without one.
    Write {
        order: Option<u8>,
        context_of: Option<usize>,
        expires: bool,
    },
    Touch,
    MergeFrom(usize),
    /// The replica removes the key before the others do.
    Forget,
}

/// Steps, each with its replica and that one's clock.
type History = Vec<(Step, usize, u64)>;

fn history(may_forget: bool) -> impl Strategy<Value = History> {
    let order = proptest::option::weighted(0.93, 0..4_u8);
    let write = (order, proptest::option::of(0..REPLICAS), any::<bool>())
        .prop_map(|(order, context_of, expires)| Step::Write { order, context_of, expires });
    let other = if may_forget { Step::Forget } else { Step::Touch };
    let step =
        prop_oneof![5 => write, 4 => (0..REPLICAS).prop_map(Step::MergeFrom), 1 => Just(Step::Touch), 1 => Just(other)];
    vec((step, 0..REPLICAS, 1..40_u64), 0..24)
}

fn ordered(order: Option<u8>) -> Payload {
    let mut payload = Payload { value: order.map(|order| vec![order].into()), ..Payload::default() };
    match order {
        Some(order) => payload.set_order(&[order]),
        None => payload.set_final(None),
    }
    payload
}

/// Returns the replicas after a history, and the order and dot of each write. A delete has the highest order.
fn replay(history: &History) -> ([Object; REPLICAS], Vec<(u8, Stamp, ActorId)>) {
    let mut replicas: [Object; REPLICAS] = Default::default();
    let mut watermarks = [Stamp(0); REPLICAS];
    let mut written = Vec::new();
    let rules = rules(true);

    for (number, (step, at, clock)) in (0_u8..).zip(history) {
        let (local, actor, now) = (&replicas[*at], ActorId(*at as u64 + 1), Wall(*clock));
        let request = number.is_multiple_of(2).then_some((RequestId([number; 16]), Fingerprint([number; 16])));
        replicas[*at] = match *step {
            Step::Write { order, context_of, expires } => {
                let expires_at = order.filter(|_| expires).map(|_| Wall(clock + 10));
                let supersedes =
                    context_of.map_or(Supersedes::Seen, |other| Supersedes::Covered(replicas[other].context().clone()));
                let change = Write { payload: Payload { expires_at, ..ordered(order) }, supersedes, request };
                let minted = write(local, change, actor, Stamp::at(now), watermarks[*at], &rules);
                written.push((order.unwrap_or(u8::MAX), minted.dot.stamp, actor));
                minted.object
            }
            Step::Touch if local.is_live(now) => {
                let payload = Payload { expires_at: Some(Wall(clock + 20)), ..Payload::default() };
                let change = Write { payload, supersedes: Supersedes::Tombstones, request };
                touch(local, &change, actor, Stamp::at(now).max(watermarks[*at].next()), now, &rules).object
            }
            Step::Touch => continue,
            Step::MergeFrom(other) => join(local, &replicas[other]),
            Step::Forget => {
                watermarks[*at] = watermarks[*at].max(local.greatest_stamp().unwrap_or_default());
                Object::new()
            }
        };
    }
    (replicas, written)
}

fn join(one: &Object, other: &Object) -> Object {
    let mut joined = one.clone();
    assert_eq!(joined.merge(other, &rules(true)).clashes, 0);
    joined
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn merge_is_commutative_associative_idempotent(history in history(true)) {
        let ([a, b, c], _) = replay(&history);
        prop_assert_eq!(join(&a, &b), join(&b, &a));
        prop_assert_eq!(join(&join(&a, &b), &c), join(&a, &join(&b, &c)));
        prop_assert_eq!(join(&join(&a, &b), &b), join(&a, &b));
        prop_assert_eq!(join(&a, &Object::new()), a.clone());
        prop_assert_eq!(join(&a, &b).siblings().len(), a.siblings().len().max(b.siblings().len()));
    }

    #[test]
    fn highest_write_wins_whatever_the_clocks_and_contexts(history in history(false)) {
        let ([a, b, c], written) = replay(&history);
        let winners: Vec<Dot> = join(&join(&a, &b), &c).siblings().iter().map(|sibling| sibling.dot).collect();
        let highest = written.into_iter().max().map(|(_, stamp, actor)| Dot::new(actor, stamp));
        prop_assert_eq!(winners, Vec::from_iter(highest));
    }
}

#[test]
fn orders_have_their_stored_form_and_are_hidden_from_clients() {
    let mut payload = Payload::default();
    payload.set_order(&[0x03, 0xa0]);
    assert_eq!(payload.meta["\0order"], "03a0");
    assert!(payload.client_meta().is_empty());
    payload.set_final(Some(Duration::from_secs(1)));
    assert_eq!(payload.meta["\0order"], "~00000000000003e8");
    payload.set_final(None);
    assert_eq!(payload.meta["\0order"], "~ffffffffffffffff");
}
