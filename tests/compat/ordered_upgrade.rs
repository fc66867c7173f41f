//! A bucket with `order_by` needs this release on every member.

use std::time::Duration;

use quorate::kv::admin::Precondition;
use quorate::{Bucket, ErrorCode};
use serde_json::json;

use crate::support::server::{Server, start_all};
use crate::{Release, current_binary};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released binary: scripts/test upgrade"]
async fn member_of_the_previous_release_prevents_an_ordered_bucket() {
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(3, root.path());
    servers[2].binary = Release::PREVIOUS.binary();
    start_all(&mut servers).await;

    let (client, bucket) = (servers[0].client(), Bucket::new("messages").unwrap());
    let (settings, absent) =
        (json!({"mode": "lww", "order_by": "/step"}), Precondition { matches: None, absent: true });
    let create = async || client.set_bucket(&bucket, &settings, &absent, Duration::from_secs(20)).await;
    assert_eq!(create().await.unwrap_err().code, ErrorCode::LayoutRefused);
    assert!(servers[2].terminate().success());
    assert_eq!(create().await.unwrap_err().code, ErrorCode::LayoutRefused, "a member that is down counts too");

    servers[2].binary = current_binary();
    servers[2].start();
    servers[2].wait_until_safe().await;
    create().await.unwrap();
}
