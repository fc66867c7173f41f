//! Endpoint selection by health and latency. Performs no I/O.
//!
//! The client sticks to the endpoint that last responded, which keeps connections warm and respects the configured
//! order. An endpoint that is unreachable, times out, loses to a later attempt or reports that it keeps stalling is
//! avoided, with exponential backoff.
//!
//! Periodically a read is also sent to another endpoint as a latency probe. The probe's result is not returned, because
//! that node may be in another region, where local consistency levels count different replicas. An endpoint that wins
//! [`WINS_TO_SWITCH`] probes in a row becomes preferred. The client thus leaves a slow node and returns once it
//! recovers.

use std::sync::MutexGuard;
use std::time::Duration;

use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;

const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// Consecutive probes an endpoint must win to become preferred.
const WINS_TO_SWITCH: u32 = 3;
/// Time an endpoint is avoided after its first failure. Doubles with each further failure.
const INITIAL_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// Health of a client's endpoints, identified by index.
#[derive(Debug)]
pub(super) struct Health(Mutex<EndpointStates>);

#[derive(Debug)]
struct EndpointStates {
    /// The endpoint to try first.
    preferred: usize,
    /// Consecutive failures and end of backoff, per endpoint.
    backoffs: Vec<(u32, Mono)>,
    last_probe: Mono,
    /// The endpoint to probe next. `wins` counts its consecutive probe wins.
    probe_target: usize,
    wins: u32,
}

impl Health {
    /// Starts with all endpoints healthy and the first one preferred.
    pub(super) fn new(endpoints: usize, now: Mono) -> Self {
        Self(Mutex::new(EndpointStates {
            preferred: 0,
            backoffs: vec![(0, now); endpoints],
            last_probe: now,
            probe_target: 0,
            wins: 0,
        }))
    }

    /// Returns the order in which to try endpoints: the preferred one, the others as configured, then those in backoff
    /// as a last resort.
    pub(super) fn order(&self, now: Mono) -> Vec<usize> {
        let states = self.lock();
        let mut order: Vec<usize> = (0..states.backoffs.len()).collect();
        order.sort_by_key(|index| {
            let rests = states.in_backoff(*index, now);
            (rests, if rests { states.backoffs[*index].1 } else { Mono(u64::from(*index != states.preferred)) })
        });
        order
    }

    /// Returns an endpoint other than `first` to probe, if a probe is due.
    pub(super) fn next_probe(&self, first: usize, now: Mono) -> Option<usize> {
        let mut states = self.lock();
        if now.since(states.last_probe) < PROBE_INTERVAL {
            return None;
        }
        states.last_probe = now;
        let count = states.backoffs.len();
        let found = (0..count)
            .map(|offset| (states.probe_target + offset) % count)
            .find(|at| *at != first && !states.in_backoff(*at, now))?;
        if found != states.probe_target {
            states.probe_target = found;
            states.wins = 0;
        }
        Some(found)
    }

    /// Records that the probed endpoint responded first.
    pub(super) fn record_probe_win(&self, index: usize, now: Mono) {
        let mut states = self.lock();
        states.backoffs[index] = (0, now);
        states.wins += 1;
        if states.wins >= WINS_TO_SWITCH {
            states.preferred = index;
            states.wins = 0;
        }
    }

    /// Records that the probed endpoint was slower, and moves on to the next one.
    pub(super) fn record_probe_loss(&self, index: usize) {
        let mut states = self.lock();
        states.probe_target = (index + 1) % states.backoffs.len();
        states.wins = 0;
    }

    /// Records that an endpoint was the first to respond, which makes it preferred.
    pub(super) fn record_success(&self, index: usize, now: Mono) {
        let mut states = self.lock();
        states.preferred = index;
        states.backoffs[index] = (0, now);
    }

    /// Puts an endpoint in backoff because it failed or lost to a later attempt.
    pub(super) fn record_failure(&self, index: usize, now: Mono) {
        let mut states = self.lock();
        let failures = states.backoffs[index].0.saturating_add(1);
        states.backoffs[index] = (failures, now + (INITIAL_BACKOFF * (1 << (failures - 1).min(16))).min(MAX_BACKOFF));
    }

    fn lock(&self) -> MutexGuard<'_, EndpointStates> {
        self.0.lock()
    }
}

impl EndpointStates {
    fn in_backoff(&self, index: usize, now: Mono) -> bool {
        let (failures, until) = self.backoffs[index];
        failures > 0 && now < until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Mono {
        Mono(0) + Duration::from_millis(millis)
    }

    #[test]
    fn last_successful_endpoint_is_tried_first() {
        let health = Health::new(3, at(0));
        assert_eq!(health.order(at(0)), [0, 1, 2]);
        health.record_success(1, at(1));
        assert_eq!(health.order(at(1)), [1, 0, 2]);
    }

    #[test]
    fn failed_endpoint_is_tried_last_with_exponential_backoff() {
        let health = Health::new(3, at(0));
        health.record_failure(0, at(0));
        assert_eq!(health.order(at(199)), [1, 2, 0]);
        assert_eq!(health.order(at(200)), [0, 1, 2], "endpoint 0 is still preferred");
        health.record_failure(0, at(200));
        assert_eq!(health.order(at(599)), [1, 2, 0]);
        for _ in 0..100 {
            health.record_failure(0, at(1000));
        }
        assert_eq!((health.order(at(10_999)), health.order(at(11_000))), (vec![1, 2, 0], vec![0, 1, 2]));
        health.record_failure(0, at(11_000));
        health.record_success(0, at(11_001));
        assert_eq!(health.order(at(11_001)), [0, 1, 2], "a success resets the backoff");
        // If all are in backoff, the one whose backoff ends soonest comes first.
        for (at, millis) in [(2, 20_000), (0, 20_001), (1, 20_002)] {
            health.record_failure(at, self::at(millis));
        }
        assert_eq!(health.order(at(20_003)), [2, 0, 1]);
    }

    #[test]
    fn other_endpoints_are_probed_periodically_in_rotation() {
        let health = Health::new(3, at(0));
        assert_eq!(health.next_probe(0, at(9_999)), None);
        assert_eq!(health.next_probe(0, at(10_000)), Some(1));
        health.record_probe_loss(1);
        assert_eq!(health.next_probe(0, at(10_001)), None);
        assert_eq!(health.next_probe(0, at(20_000)), Some(2));
        health.record_probe_loss(2);
        health.record_failure(1, at(29_999));
        assert_eq!(health.next_probe(0, at(30_000)), Some(2), "endpoints in backoff are skipped");
        assert_eq!(Health::new(1, at(0)).next_probe(0, at(10_000)), None, "no other endpoint to probe");
    }

    #[test]
    fn three_consecutive_probe_wins_make_an_endpoint_preferred() {
        let health = Health::new(3, at(0));
        let mut probe_times = (1..).map(|round| at(10_000 * round));
        let mut observe = |wins: bool| {
            let now = probe_times.next().unwrap();
            let found = health.next_probe(0, now).unwrap();
            if wins {
                health.record_probe_win(found, now)
            } else {
                health.record_probe_loss(found)
            }
            (found, health.order(now)[0])
        };
        assert_eq!([observe(true), observe(true), observe(false)], [(1, 0), (1, 0), (1, 0)]);
        assert_eq!([observe(true), observe(true), observe(true)], [(2, 0), (2, 0), (2, 2)]);
    }
}
