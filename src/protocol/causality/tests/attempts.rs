//! Requests that several replicas apply (I-ONCE), and touches (I-TOUCH), in random histories.

use std::collections::BTreeSet;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    /// A new put or delete, with the context of the replica `read`.
    Write {
        at: usize,
        read: usize,
        is_delete: bool,
    },
    /// Another attempt of an earlier request.
    Repeat {
        at: usize,
        request: prop::sample::Index,
    },
    Touch {
        at: usize,
        expires_at: u64,
    },
    Merge {
        into: usize,
        from: usize,
    },
}

fn steps() -> impl Strategy<Value = Vec<(Step, u64)>> {
    let step = prop_oneof![
        (0..REPLICAS, 0..REPLICAS, any::<bool>()).prop_map(|(at, read, is_delete)| Step::Write { at, read, is_delete }),
        (0..REPLICAS, any::<prop::sample::Index>()).prop_map(|(at, request)| Step::Repeat { at, request }),
        (0..REPLICAS, 1_000..2_000_u64).prop_map(|(at, expires_at)| Step::Touch { at, expires_at }),
        (0..REPLICAS, 0..REPLICAS).prop_map(|(into, from)| Step::Merge { into, from }),
    ];
    vec((step, 0..60_u64), 1..20)
}

/// The replicas of one key, and the dots that they gave to each request.
struct History {
    rules: MergeRules,
    replicas: Vec<Object>,
    states: Vec<Object>,
    requests: Vec<(Write, Vec<Dot>)>,
}

impl History {
    fn run(last_write_wins: bool, steps: impl IntoIterator<Item = (Step, u64)>) -> Self {
        let rules = MergeRules { last_write_wins, ..MergeRules::default() };
        let mut history =
            Self { rules, replicas: vec![Object::new(); REPLICAS], states: vec![Object::new()], requests: Vec::new() };

        for (step, clock) in steps {
            history.take(step, Wall(clock));
            history.states.extend_from_slice(&history.replicas);
        }
        history
    }

    fn take(&mut self, step: Step, now: Wall) {
        match step {
            Step::Write { at, read, is_delete } => {
                let number = self.requests.len() as u8;
                let meta = [("request".to_owned(), number.to_string())].into();
                let payload = Payload { value: (!is_delete).then(Bytes::new), meta, ..Payload::default() };
                let supersedes = Supersedes::Covered(self.replicas[read].context().clone());
                let request = Some((RequestId([number; 16]), Fingerprint([number; 16])));
                self.requests.push((Write { payload, supersedes, request }, Vec::new()));
                self.attempt(at, number.into(), now);
            }
            Step::Repeat { .. } if self.requests.is_empty() => {}
            Step::Repeat { at, request } => self.attempt(at, request.index(self.requests.len()), now),
            Step::Touch { at, expires_at } => {
                let payload = Payload { expires_at: Some(Wall(expires_at)), ..Payload::default() };
                let change = Write { payload, supersedes: Supersedes::Tombstones, request: None };
                let actor = ActorId(at as u64);
                self.replicas[at] = touch(&self.replicas[at], &change, actor, Stamp::at(now), now, &self.rules).object;
            }
            Step::Merge { into, from } => {
                let from = self.replicas[from].clone();
                assert_eq!(self.replicas[into].merge(&from, &self.rules).clashes, 0);
            }
        }
    }

    fn attempt(&mut self, at: usize, request: usize, now: Wall) {
        let (change, dots) = &mut self.requests[request];
        if dots.iter().any(|dot| self.replicas[at].recent().with_dot(*dot).is_some()) {
            return;
        }

        change.payload.written_at = now;
        let minted =
            write(&self.replicas[at], change.clone(), ActorId(at as u64), Stamp::at(now), Stamp(0), &self.rules);
        dots.push(minted.dot);
        self.replicas[at] = minted.object;
    }

    fn converged(&self) -> Object {
        self.replicas.iter().fold(Object::new(), |all, replica| merged(&all, replica, &self.rules))
    }

    /// Returns the request of each sibling, once the replicas have converged.
    fn survivors(&self) -> Vec<usize> {
        let request = |sibling: &Sibling| request_of(&sibling.payloads[0]);
        let mut requests: Vec<usize> = self.converged().siblings().iter().map(request).collect();
        requests.sort_unstable();
        requests
    }
}

fn request_of(payload: &Payload) -> usize {
    payload.meta["request"].parse().unwrap()
}

proptest! {
    #[test]
    fn request_survives_once_unless_a_write_saw_one_of_its_attempts(steps in steps()) {
        let history = History::run(false, steps);

        let is_seen = |dot: &Dot| {
            let covers = |(change, _): &(Write, _)| matches!(&change.supersedes, Supersedes::Covered(seen) if seen.covers(*dot));
            history.requests.iter().any(covers)
        };
        let unseen = (0..history.requests.len()).filter(|request| !history.requests[*request].1.iter().any(is_seen));

        prop_assert_eq!(history.survivors(), unseen.collect::<Vec<_>>());
    }

    #[test]
    fn merge_keeps_its_laws_with_repeats_and_touches(lww: bool, steps in steps(), picks: [prop::sample::Index; 3]) {
        let History { rules, states, .. } = History::run(lww, steps);
        let [a, b, c] = picks.map(|pick| pick.get(&states));

        prop_assert_eq!(merged(a, b, &rules), merged(b, a, &rules));
        prop_assert_eq!(merged(&merged(a, b, &rules), c, &rules), merged(a, &merged(b, c, &rules), &rules));
        prop_assert!(!merged(a, b, &rules).merge(a, &rules).changed);
    }

    #[test]
    fn touch_of_any_attempt_lasts(steps in steps()) {
        let history = History::run(false, steps);
        let touched = |object: &Object| -> Vec<usize> {
            let payloads = object.siblings().iter().map(|sibling| &sibling.payloads[0]);
            payloads.filter(|payload| payload.expires_at.is_some()).map(request_of).collect()
        };

        let ever: BTreeSet<usize> = history.states.iter().flat_map(touched).collect();
        let expected: BTreeSet<usize> = history.survivors().into_iter().filter(|request| ever.contains(request)).collect();
        prop_assert_eq!(BTreeSet::from_iter(touched(&history.converged())), expected);
    }

    #[test]
    fn touch_never_changes_which_writes_survive(lww: bool, steps in steps()) {
        // With rising clocks, a write gets the same timestamp in both histories.
        let steps: Vec<_> = steps.into_iter().zip(1..).map(|((step, _), clock)| (step, clock)).collect();
        let untouched = steps.iter().filter(|(step, _)| !matches!(step, Step::Touch { .. })).cloned();

        prop_assert_eq!(History::run(lww, untouched).survivors(), History::run(lww, steps.clone()).survivors());
    }
}

#[test]
fn touch_overrides_those_that_it_has_seen_even_with_a_slow_clock() {
    let steps = [
        (Step::Write { at: 0, read: 0, is_delete: false }, 10),
        (Step::Touch { at: 0, expires_at: 9_000 }, 50),
        (Step::Merge { into: 1, from: 0 }, 0),
        (Step::Touch { at: 1, expires_at: 1_000 }, 20),
    ];

    let object = History::run(false, steps).converged();

    let expiries: BTreeSet<_> = object.siblings()[0].payloads.iter().map(|payload| payload.expires_at).collect();
    assert_eq!(expiries, [Some(Wall(1_000))].into());
    assert!(object.horizon() >= Horizon(9_000));
}
