//! A cut between two regions of equal size, after which neither side may remove the other.

use std::collections::BTreeSet;

use quorate::diagnostics::RegionCut;
use quorate::{Level, Node};

use super::members::{Fleet, REMOVE_AFTER, bucket, has_warning};
use crate::support::cpu;
use crate::support::wait::until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_regions_keep_local_quorums_and_caches_and_merge_their_writes() {
    let _cpu = cpu::shared().await;
    let fleet = Fleet::start(&["eu", "eu", "eu", "us", "us", "us"]).await;
    fleet.ensure_cache().await;
    let visitors = |node: &Node| bucket(node, "visitors").level(Level::LocalQuorum).json::<BTreeSet<String>>();
    let sides = [(&fleet.nodes[0], "Ada"), (&fleet.nodes[3], "Bob")];

    let cut = RegionCut::new(&fleet.nodes, "us").unwrap();
    let are_fenced = async || fleet.nodes.iter().all(|node| has_warning(node, "no_majority_contact"));
    until("every member misses the majority", are_fenced).await;
    // A side that took silence for a crash would act within this time.
    tokio::time::sleep(REMOVE_AFTER).await;
    for (node, name) in sides {
        visitors(node).put("Oslo", &[name.to_owned()].into()).await.unwrap();
        assert_eq!(visitors(node).get("Oslo").await.unwrap(), Some([name.to_owned()].into()));
        assert!(visitors(node).level(Level::LocalOne).get("Oslo").await.is_err(), "weaker requests are refused");
        assert_eq!(node.status().members.len(), 6);
    }
    fleet.assert_cache_works("during the cut").await;

    cut.heal();
    for (node, _) in sides {
        let names = async || visitors(node).siblings("Oslo").await.unwrap().into_iter().flatten().count();
        until("each region has both writes", async || names().await == 2).await;
    }
    fleet.wait_until_settled().await;
    fleet.stop().await;
}
