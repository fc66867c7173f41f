//! From two seconds into a fault, no request fails through a node that is ready and can reach a healthy quorum.

use quorate::platform::env::Bug;
use std::time::Duration;

use super::load::{self, Kind, Sent};
use super::{Fault, MS, inject, start};
use crate::harness::{SECOND, sim};
use crate::sweep::quick_or_full;

const DETECTION: Duration = Duration::from_secs(2);
const LENGTH: Duration = Duration::from_secs(6);

/// Returns the requests that must have succeeded but failed. The seed chooses the sick node and the fault's phase.
fn failures(fault: Fault, nodes: usize, seed: u64, bug: Option<Bug>) -> Vec<Sent> {
    let is_link =
        matches!(fault, Fault::SlowLinks | Fault::SlowLink | Fault::LossyLink | Fault::OneWayCut | Fault::CutLink);
    // A request that waits for a slow node cannot meet the shorter timeout. Caches wait for an owner behind a bad link.
    let timeout = if is_link { SECOND } else { 150 * MS };
    let (sick, onset) = (seed as usize % nodes, 500 * MS + MS * (seed as u32 * 37 % 250));
    sim(seed, |time| async move {
        let world = start(time, seed, nodes, bug).await;
        let faulty = async {
            time.sleep(onset).await;
            inject(&world, fault, sick, LENGTH).await;
        };
        let (mut sent, ()) = tokio::join!(load::run(&world, onset + LENGTH, timeout), faulty);
        sent.retain(|sent| {
            // A cache waits for a stalling node until that node's own report arrives, which can be one stall later.
            let is_cache = matches!(sent.kind, Kind::CachePut | Kind::CacheGet | Kind::CacheIncrement);
            let wait = if fault == Fault::Stutter && is_cache { 600 * MS } else { Duration::ZERO };
            sent.at >= onset + DETECTION + wait
                && sent.was_ready
                && !(fault == Fault::SlowLinks && sent.machine == sick)
        });
        assert!(sent.len() > 100, "only {} requests ran", sent.len());
        sent.retain(|sent| sent.result.is_err());
        sent
    })
}

fn assert_progress(fault: Fault) {
    for (nodes, seed) in [3, 5].into_iter().flat_map(|nodes| (1..=quick_or_full(1, 15)).map(move |seed| (nodes, seed)))
    {
        let failed = failures(fault, nodes, seed, None);
        assert!(failed.is_empty(), "{nodes} nodes, seed {seed}: {} failed, first {:#?}", failed.len(), failed[0]);
    }
}

macro_rules! progress_despite {
    ($($test:ident: $fault:ident,)+) => {
        $(#[test]
        fn $test() {
            assert_progress(Fault::$fault);
        })+
    };
}

progress_despite! {
    slow_flushes_fail_no_request: SlowFlushes,
    hung_disk_fails_no_request: HungDisk,
    slow_reads_fail_no_request: SlowReads,
    full_disk_fails_no_request: FullDisk,
    stuttering_process_fails_no_request: Stutter,
    node_with_slow_links_fails_no_request: SlowLinks,
    slow_link_fails_no_request: SlowLink,
    lossy_link_fails_no_request: LossyLink,
    one_way_cut_fails_no_request: OneWayCut,
    cut_between_two_nodes_fails_no_request: CutLink,
}

#[test]
fn requests_fail_without_the_ranking() {
    for fault in [Fault::SlowFlushes, Fault::Stutter, Fault::LossyLink] {
        assert!(!failures(fault, 5, 1, Some(Bug::IgnoreDegradation)).is_empty(), "{fault:?}");
    }
}
