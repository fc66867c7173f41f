//! A delete removes what its read level sees, or fails. The Rust client, the CLI and the Redis listener each delete through
//! n1 what was written through n3, in buckets whose write level alone would miss it.

use std::time::Duration;

use quorate::env::Env;
use quorate::{BucketHandle, Client, ClientConfig, Level, Update};

use crate::faults::{expect_exit, wait_for_n3};
use crate::support::cpu;
use crate::support::process::{Process, stderr, stdout};
use crate::support::redis::Connection;

const TIMEOUT: Duration = Duration::from_secs(20);

fn cli(code: i32, port: u16, line: &str) -> std::process::Output {
    expect_exit(code, port, &line.split(' ').chain(["--timeout", "20s"]).collect::<Vec<_>>())
}

/// Starts three nodes, and returns the client ports of n1 and n3.
fn start() -> (Process, u16, u16) {
    let (dev, base) = Process::dev();
    for bucket in ["plain", "blind blind_writes=overwrite", "redis1 mode=set", "careful mode=set blind_writes=reject"] {
        cli(0, base, &format!("bucket set {bucket} r=all w=one --wait 20s"));
    }
    (dev, base, base + 20)
}

fn open(port: u16, bucket: &str) -> BucketHandle {
    let client = Client::new(ClientConfig::new([format!("http://127.0.0.1:{port}")]), Env::real()).unwrap();
    client.without_routing().open_bucket(bucket).unwrap().timeout(TIMEOUT)
}

#[tokio::test]
async fn rust_client_replaces_a_write_that_only_a_lagging_replica_has() {
    let _cpu = cpu::shared().await;
    let (_dev, n1, n3) = start();
    cli(0, n1, "fault slow n3 --by 100ms");

    let on_handle = |port, r, w| open(port, "unconfigured").read_level(r).write_level(w);
    for (key, near, far) in [
        ("on the bucket", open(n1, "plain"), open(n3, "plain")),
        ("without contexts", open(n1, "blind"), open(n3, "blind")),
        ("on the handle", on_handle(n1, Level::All, Level::One), on_handle(n3, Level::All, Level::One)),
        ("two reads", on_handle(n1, Level::Three, Level::LocalQuorum), on_handle(n3, Level::One, Level::One)),
    ] {
        far.put(key, "v").await.unwrap();
        near.delete(key).await.unwrap();
        assert_eq!(near.get(key).await.unwrap(), None, "{key}");
    }

    for bucket in ["plain", "blind"] {
        let (near, far) = (open(n1, bucket), open(n3, bucket));
        far.put("single", "old").await.unwrap();
        near.put("single", "new").await.unwrap();
        assert_eq!(near.siblings("single").await.unwrap(), ["new"], "{bucket}");
        far.put("many", "old").await.unwrap();
        assert!(near.put_many([("many", "new"), ("other", "new")]).await.iter().all(Result::is_ok));
        assert_eq!(near.siblings("many").await.unwrap(), ["new"], "{bucket}");
    }

    cli(0, n1, "bucket set hot role=cache backing=plain --wait 20s");
    open(n3, "plain").put("cached", "v").await.unwrap();
    open(n1, "hot").delete("cached").await.unwrap();
    assert_eq!(open(n1, "plain").get("cached").await.unwrap(), None);

    for bucket in ["redis1", "careful"] {
        let (near, far) = (open(n1, bucket).sets(), open(n3, bucket).sets());
        far.patch("k", Update::new().insert("tea").insert("milk")).await.unwrap();
        near.remove("k", "tea").await.unwrap();
        assert_eq!(near.get("k").await.unwrap().unwrap(), ["milk".to_owned()].into(), "{bucket}");
    }
}

#[tokio::test]
async fn cli_and_redis_remove_a_write_that_only_a_lagging_replica_has() {
    let _cpu = cpu::shared().await;
    let (_dev, n1, n3) = start();
    cli(0, n1, "fault slow n3 --by 100ms");

    for (key, levels) in [("bucket", ""), ("flag", " -w one"), ("local", " -w local_quorum")] {
        cli(0, n3, &format!("put plain {key} v"));
        cli(0, n1, &format!("delete plain {key}{levels}"));
        cli(3, n1, &format!("get plain {key}"));
    }

    // Here the read level misses the write, and the write level sees it.
    cli(0, n1, "bucket set fast r=one w=quorum --wait 20s");
    cli(0, n1, "put fast k v");
    cli(0, n3, "delete fast k");
    cli(3, n1, "get fast k -r all");

    cli(0, n3, "patch redis1 cli --add tea --add milk");
    cli(0, n1, "patch redis1 cli --remove tea");
    assert_eq!(stdout(&cli(0, n1, "get redis1 cli")), r#"["milk"]"#);

    let mut redis = Connection::open(("127.0.0.1", n1 + 3)).await.unwrap();
    redis.expect(&[("SELECT 1", "OK")]).await;
    for (key, command) in [("member", "SREM member tea"), ("key", "DEL key")] {
        cli(0, n3, &format!("patch redis1 {key} --add tea"));
        redis.expect(&[(command, "1"), (&format!("SCARD {key}"), "0")]).await;
    }
}

#[tokio::test]
async fn without_its_read_level_a_put_goes_ahead_and_a_delete_fails_unless_it_asks_for_less() {
    let _cpu = cpu::shared().await;
    let (_dev, n1, _) = start();
    // Both remaining replicas take part, so that each read sees the last write.
    for bucket in ["plain", "blind"] {
        cli(0, n1, &format!("bucket set {bucket} w=two --wait 20s"));
    }
    cli(0, n1, "fault cut n3");
    wait_for_n3(n1, "down");

    for bucket in ["plain", "blind"] {
        let handle = open(n1, bucket);
        for value in ["first", "second"] {
            handle.put("k", value).await.unwrap();
        }
        let refusal = handle.timeout(Duration::from_secs(2)).delete("k").await.unwrap_err();
        assert!(refusal.to_string().contains("r=all"), "{refusal}");
        expect_exit(4, n1, &["delete", bucket, "k"]);
        assert_eq!(handle.level(Level::Two).get("k").await.unwrap().unwrap(), "second");

        handle.write_level(Level::Two).delete("k").await.unwrap();
        assert_eq!(handle.level(Level::Two).get("k").await.unwrap(), None);
        cli(0, n1, &format!("put {bucket} k third"));
        assert!(stderr(&cli(0, n1, &format!("delete {bucket} k -w two"))).contains("read the current version at two"));
        assert_eq!(handle.level(Level::Two).get("k").await.unwrap(), None);
    }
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
