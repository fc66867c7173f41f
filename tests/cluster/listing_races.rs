//! Listings whose layout is replaced while a replica scans.

use std::cell::Cell;

use futures_util::future::join_all;
use quorate::kv::admin::Precondition;
use quorate::kv::{ListOptions, ListRange};
use quorate::{Bucket, Kv as _, Level};
use serde_json::json;

use crate::linearizable::TIMEOUT;
use crate::support::cpu;
use crate::support::data::{id, write};
use crate::support::server::{Server, start_all};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listing_has_no_gap_while_other_buckets_are_created() {
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(3, root.path());
    start_all(&mut servers).await;
    for server in &servers {
        server.wait_until_ready().await;
        server.wait_for_gossip().await;
    }
    let client = servers[0].client();
    client.put(id("k"), "v".into(), write(Level::All)).await.unwrap();

    let is_done = Cell::new(false);
    let list = async |server: &Server| {
        let client = server.client();
        while !is_done.get() {
            let options = ListOptions { r: Level::All, timeout: TIMEOUT, ..ListOptions::default() };
            // A reverse listing scans every partition, which leaves time for the race.
            let page = client
                .list(id("k").bucket, ListOptions { range: ListRange::default().reversed(), ..options })
                .await
                .unwrap();
            assert_eq!(page.gaps.first().map(|gap| &gap.replicas), None);
            assert_eq!(page.keys.len(), 1);
        }
    };
    let create = async {
        for number in 0..10 {
            let bucket = Bucket::new(&format!("other{number}")).unwrap();
            client.set_bucket(&bucket, &json!({"mode": "counter"}), &Precondition::default(), TIMEOUT).await.unwrap();
            servers[0]
                .wait_for("the change is complete", |status| status.change.as_ref().is_none_or(|it| it.complete))
                .await;
        }
        is_done.set(true);
    };
    tokio::join!(join_all(servers.iter().chain(&servers).map(list)), create);
}
