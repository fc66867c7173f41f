//! Tests of the failure detector's phi values and stall handling.

use proptest::collection::vec;

use super::*;
use crate::protocol::membership::phi::Liveness;
use crate::protocol::types::StoreId;

const PEER: StoreId = StoreId::from_bits(1);

fn at(ms: u64) -> Mono {
    Mono(ms * 1000)
}

/// Returns a detector that got a heartbeat every `every` ms up to `until`.
fn with_heartbeats(every: u64, until: u64) -> FailureDetector {
    let mut detector = FailureDetector::new(PhiRules::default());
    detector.watch(PEER, at(0));
    for ms in (0..=until).step_by(50) {
        if ms % every == 0 {
            detector.heartbeat(PEER, at(ms));
        }
        assert_eq!(detector.detect_failures(at(ms)), [], "{every} ms, at {ms}");
    }
    detector
}

/// Returns the milliseconds of silence after which the peer is marked down.
fn down_after(mut detector: FailureDetector, last: u64) -> u64 {
    (1..).find(|ms| !detector.detect_failures(at(last + ms)).is_empty()).unwrap()
}

#[test]
fn phi_matches_reference_values() {
    let detector = with_heartbeats(250, 50_000);
    // Silence in ms, and phi: mean 250, deviation not less than 200.
    for (silence, phi) in [(0, 0.05), (250, 0.30), (450, 0.80), (650, 1.63), (850, 2.92), (1_050, 4.73), (1_250, 7.31)]
    {
        let got = detector.phi(PEER, at(50_000 + silence)).unwrap();
        assert!((got - phi).abs() < 0.06, "{silence} ms: {got}");
    }
    assert_eq!(detector.phi(StoreId::from_bits(9), at(0)), None);
}

#[test]
fn detection_time_for_regular_slow_and_never_seen_peers() {
    // Mean and 5.226 deviations: 250 + 5.226 * 200 ms.
    assert_eq!(down_after(with_heartbeats(250, 50_000), 50_000), 1_296);
    let slow = down_after(with_heartbeats(800, 160_000), 160_000);
    assert!((1_700..1_900).contains(&slow), "{slow}");
    let mut silent = FailureDetector::new(PhiRules::default());
    silent.watch(PEER, at(0));
    assert_eq!(silent.liveness(PEER), Liveness::Unheard);
    assert_eq!(down_after(silent, 0), 1_296);
}

#[test]
fn connection_failure_and_heartbeat_take_effect_immediately() {
    let mut detector = with_heartbeats(250, 5_000);
    assert!(detector.connection_failed(PEER) && !detector.connection_failed(PEER));
    assert_eq!(
        (detector.liveness(PEER), detector.detect_failures(at(5_050))),
        (Liveness::Down, vec![]),
        "the failure is reported once"
    );
    assert!(detector.heartbeat(PEER, at(5_100)) && !detector.heartbeat(PEER, at(5_200)));
    assert_eq!(detector.liveness(PEER), Liveness::Up);
    detector.forget(PEER);
    assert!(!detector.heartbeat(PEER, at(5_300)) && !detector.connection_failed(PEER));
    assert_eq!(detector.liveness(PEER), Liveness::Unheard);
}

#[test]
fn outage_is_not_sampled_as_an_interval() {
    let mut detector = with_heartbeats(250, 10_000);
    (0..1_000).for_each(|n| drop(detector.detect_failures(at(10_000 + n * 100))));
    assert_eq!(detector.liveness(PEER), Liveness::Down);
    for n in 0..40 {
        detector.heartbeat(PEER, at(110_000 + n * 250));
        detector.detect_failures(at(110_000 + n * 250));
    }
    assert_eq!(down_after(detector, 110_000 + 39 * 250), 1_296);
}

#[test]
fn heartbeats_queued_during_a_stall_are_not_sampled() {
    let mut detector = with_heartbeats(250, 20_000);
    assert!((0..200).all(|_| !detector.heartbeat(PEER, at(60_000))), "up all the time");
    for n in 1..40 {
        detector.heartbeat(PEER, at(60_000 + n * 250));
        assert_eq!(detector.detect_failures(at(60_000 + n * 250)), []);
    }
    assert_eq!(down_after(detector, 60_000 + 39 * 250), 1_296);
}

#[test]
fn local_stall_does_not_mark_a_down_peer_up() {
    let mut detector = with_heartbeats(250, 5_000);
    detector.connection_failed(PEER);
    assert_eq!(detector.detect_failures(at(60_000)), []);
    assert_eq!(detector.liveness(PEER), Liveness::Down, "only a heartbeat marks a peer up");
}

proptest! {
    #[test]
    fn phi_only_rises_in_silence(
        intervals in vec(1_u64..3_000, 0..300), mut silences in vec(0_u64..100_000_000, 2..20),
    ) {
        let mut detector = FailureDetector::new(PhiRules::default());
        detector.watch(PEER, at(0));
        let mut now = 0;
        for interval in intervals {
            for ms in (now..now + interval).step_by(400) {
                detector.detect_failures(at(ms));
            }
            now += interval;
            detector.heartbeat(PEER, at(now));
        }
        silences.sort_unstable();
        let phis: Vec<f64> = silences.iter().map(|ms| detector.phi(PEER, at(now + ms)).unwrap()).collect();
        let rises = phis.windows(2).all(|pair| pair[0] <= pair[1]);
        prop_assert!(rises && phis.iter().all(|phi| phi.is_finite()), "{phis:?}");
        // However irregular it was, four seconds are enough.
        let down = (0..=40).any(|n| { detector.detect_failures(at(now + n * 100)); detector.liveness(PEER) == Liveness::Down });
        prop_assert!(down);
    }

    #[test]
    fn local_stall_does_not_mark_peers_down(
        stalls in vec((501_u64..600_000, 0_u64..1_000, 1_u64..60), 1..6),
    ) {
        let mut detector = with_heartbeats(250, 20_000);
        let mut now = 20_000;
        for (stall, catch_up, beats) in stalls {
            now += stall;
            // Heartbeats sent during the stall arrive in a burst, then resume normally.
            let resumed = now;
            while now <= resumed + catch_up {
                prop_assert_eq!(detector.detect_failures(at(now)), []);
                now += 100;
            }
            (0..5).for_each(|_| { detector.heartbeat(PEER, at(now)); });
            for _ in 0..beats {
                now += 250;
                prop_assert!(!detector.heartbeat(PEER, at(now)), "it was up all the time");
                prop_assert_eq!(detector.detect_failures(at(now)), []);
            }
        }
        // A real failure is still detected as fast as before.
        (0..20).for_each(|_| { now += 250; detector.heartbeat(PEER, at(now)); });
        let seen = down_after(detector, now);
        prop_assert!((1_200..1_400).contains(&seen), "{seen}");
    }
}
