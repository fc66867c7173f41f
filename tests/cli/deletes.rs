//! A delete removes what its read level sees, or fails. The scenarios in `clients/contract` check that for each client. These
//! tests add caches, the Redis listener, the messages and a hung disk.

use std::time::Duration;

use quorate::options::ClientConfig;
use quorate::platform::env::Env;
use quorate::{BucketHandle, Client, Level};

use crate::faults::{expect_exit, wait_for_n3};
use crate::support::cpu;
use crate::support::process::{Process, stderr};
use crate::support::redis::Connection;

const TIMEOUT: Duration = Duration::from_secs(20);

fn cli(code: i32, port: u16, line: &str) -> std::process::Output {
    expect_exit(code, port, &line.split(' ').chain(["--timeout", "20s"]).collect::<Vec<_>>())
}

/// Starts three nodes, and returns the client ports of n1 and n3.
fn start() -> (Process, u16, u16) {
    let (dev, base) = Process::dev();
    cli(0, base, "bucket set plain r=all w=one --wait 20s");
    (dev, base, base + 20)
}

fn open(port: u16, bucket: &str) -> BucketHandle {
    let client = Client::new(ClientConfig::new([format!("http://127.0.0.1:{port}")]), Env::real()).unwrap();
    client.without_routing().open_bucket(bucket).unwrap().timeout(TIMEOUT)
}

#[tokio::test]
async fn a_cache_and_redis_remove_a_write_that_only_a_lagging_replica_has() {
    let _cpu = cpu::shared().await;
    let (_dev, n1, n3) = start();
    cli(0, n1, "bucket set hot role=cache backing=plain --wait 20s");
    cli(0, n1, "bucket set redis1 mode=set r=all w=one --wait 20s");
    cli(0, n1, "fault slow n3 --by 100ms");

    open(n3, "plain").put("cached", "v").await.unwrap();
    open(n1, "hot").delete("cached").await.unwrap();
    assert_eq!(open(n1, "plain").get("cached").await.unwrap(), None);

    let mut redis = Connection::open(("127.0.0.1", n1 + 3)).await.unwrap();
    redis.expect(&[("SELECT 1", "OK")]).await;
    for (key, command) in [("member", "SREM member tea"), ("key", "DEL key")] {
        cli(0, n3, &format!("patch redis1 {key} --add tea"));
        redis.expect(&[(command, "1"), (&format!("SCARD {key}"), "0")]).await;
    }
}

#[tokio::test]
async fn a_delete_without_its_read_level_names_the_levels() {
    let _cpu = cpu::shared().await;
    let (_dev, n1, _) = start();
    cli(0, n1, "put plain k v -w all");
    cli(0, n1, "fault cut n3");
    wait_for_n3(n1, "down");

    let refusal = open(n1, "plain").timeout(Duration::from_secs(2)).delete("k").await.unwrap_err();
    assert!(refusal.to_string().contains("r=all"), "{refusal}");
    assert!(stderr(&cli(0, n1, "delete plain k -w two")).contains("read the current version at two"));
}

#[tokio::test]
async fn a_put_at_one_needs_no_other_replicas_disk() {
    let _cpu = cpu::shared().await;
    let (_dev, n1, _) = start();
    cli(0, n1, "fault hang-disk n3");

    // A read that waited for the disk would use up this timeout, and the test its deadline.
    let handle = open(n1, "plain").timeout(Duration::from_secs(30));
    let puts = async {
        for n in 0..10 {
            handle.put("k", n.to_string()).await.unwrap();
        }
    };
    tokio::time::timeout(Duration::from_secs(120), puts).await.expect("the puts wait for n3's disk");
    assert_eq!(handle.level(Level::Two).get("k").await.unwrap().unwrap(), "9");
    cli(0, n1, "fault heal");
}
