//! Keys that exceed what a client can write, and the cost of restoring a small bucket beside them.

use std::process::Command;

use quorate::kv::{Kv, WriteOptions};
use quorate::{Bucket, Key, ObjectId};
use serde_json::{Value, json};

use super::{Cluster, Store, json_of, succeed};
use crate::support::cpu;
use crate::support::process::{quorate, stdout};
use crate::support::server::Server;

/// Splits the regions, which then take updates alone, or joins them again.
pub(super) fn fault(cluster: &Cluster, action: &[&str]) {
    let admins = Vec::from_iter(cluster.servers.iter().map(Server::admin_address)).join(",");
    let mut command = quorate(["fault"]);
    command.args(action).args(["--admin", &admins, "--timeout=20s"]);
    succeed(command);
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_concurrent_writes_merged_past_the_limits_are_imported_and_restored() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let (mut cluster, store) = (Cluster::new(2, root.path()), Store::directory(root.path()));
    for (server, region) in cluster.servers.iter_mut().zip(["eu", "us"]) {
        server.set("node.region", region);
        server.flags.push("--enable-faults".into());
    }
    let cluster = cluster.start().await;
    for settings in ["counter mode=counter", "set mode=set", "map mode=map", "plain mode=siblings"] {
        cluster.run(&format!("bucket set {settings} --wait 30s"));
    }
    fault(&cluster, &["cut", "us"]);
    for (side, server) in cluster.servers.iter().enumerate() {
        let members: Vec<_> = (0..6000).map(|member| format!("{side}-{member}")).collect();
        let fields: serde_json::Map<_, _> =
            (0..7).map(|at| (format!("{side}-{at}"), json!("x".repeat(100_000)))).collect();
        let patches = [
            ("counter", json!({"increment": i64::MAX})),
            ("set", json!({"add": members})),
            ("map", json!({"set": fields})),
        ];
        let patches = patches.map(|(bucket, body)| ("PATCH", bucket, body.to_string()));
        let puts = (0..3).map(|at| ("PUT", "plain", format!("{side}{at}").repeat(450_000)));
        for (method, bucket, body) in patches.into_iter().chain(puts) {
            let url = format!("http://{}/v1/kv/{bucket}/k?w=local_one&timeout=20s", server.client_address());
            let response = cluster.http.request(method.parse().unwrap(), url).body(body).send().await.unwrap();
            assert!(response.status().is_success(), "{bucket}: {}", response.text().await.unwrap());
        }
    }
    // A node that has not noticed the cut yet could still do so just after it heals.
    for server in &cluster.servers {
        server.wait_until_up(1).await;
    }
    fault(&cluster, &["heal"]);
    for server in &cluster.servers {
        server.wait_until_up(2).await;
    }
    succeed(cluster.backup(&store, "create --name monday"));
    assert_eq!(cluster.export("counter")[0]["siblings"][0]["value"], (2 * i128::from(i64::MAX)).to_string());
    assert_eq!(cluster.export("plain")[0]["siblings"].as_array().unwrap().len(), 6);
    for bucket in ["counter", "set", "map", "plain"] {
        let (original, file) = (cluster.export(bucket), root.path().join("export.jsonl"));
        std::fs::write(&file, cluster.run(&format!("export {bucket}"))).unwrap();
        for _ in 0..2 {
            cluster.run(&format!("import imported-{bucket} {}", file.display()));
            assert!(cluster.export(&format!("imported-{bucket}")) == original, "{bucket}");
        }
        let restore = format!("restore --name monday --bucket {bucket} --into restored-{bucket} --skip-existing");
        for (restored, skipped) in [(1, 0), (0, 1)] {
            let report = &json_of(cluster.backup(&store, &restore))["buckets"][0];
            assert_eq!((&report["restored"], &report["skipped"]), (&json!(restored), &json!(skipped)), "{bucket}");
        }
        assert!(cluster.export(&format!("restored-{bucket}")) == original, "{bucket}");
    }
}

/// Runs a command, and returns the number of bytes that it has read from files and sockets.
fn bytes_read_by(command: &Command) -> u64 {
    let mut shell = Command::new("sh");
    // A shell's counters include those of the children that it has waited for.
    shell.args(["-c", r#""$@" >&2 && cat /proc/$$/io"#, "sh"]).arg(command.get_program()).args(command.get_args());
    shell.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    stdout(&succeed(shell)).split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn restore_does_not_read_the_large_values_of_other_buckets_again_and_again() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let (mut cluster, store) = (Cluster::new(1, root.path()), Store::directory(root.path()));
    cluster.servers[0].set("cluster.partitions", "256");
    let cluster = cluster.start().await;
    cluster.run("bucket set videos max_value=16MiB max_object=16MiB");
    let mut value = vec![0; 15 << 20];
    blake3::Hasher::new().finalize_xof().fill(&mut value);
    // The cost is highest if many partitions come before the value.
    let id = |number| ObjectId::new(Bucket::new("videos").unwrap(), Key::new(format!("{number}")).unwrap());
    let client = cluster.servers[0].client();
    let mut number = 0;
    while client.owners(&id(number)).await.unwrap().partition < 250 {
        number += 1;
    }
    let options = WriteOptions { timeout: std::time::Duration::from_secs(20), ..WriteOptions::default() };
    client.put(id(number), value.into(), options).await.unwrap();
    for key in 0..10 {
        cluster.send("PUT", &format!("carts/{key}"), "tea").await;
    }
    let created: Value = json_of(cluster.backup(&store, "create --name monday"));
    let read = bytes_read_by(&cluster.backup(&store, "restore --name monday --bucket carts --into copy"));
    assert!(read < 3 * created["bytes"].as_u64().unwrap(), "{read} bytes for {created}");
    assert_eq!(cluster.export("copy"), cluster.export("carts"));
}

#[tokio::test]
async fn export_import_backup_and_restore_keep_a_grouped_bucket() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let (cluster, store) = (Cluster::new(3, root.path()).start().await, Store::directory(&root.path().join("backups")));
    cluster.run("bucket set chat group_by=/");
    for number in 0..30 {
        cluster.send("PUT", &format!("chat/room{}/{number:02}?w=all", number % 3), "hello").await;
    }
    let file = root.path().join("chat.ndjson");
    std::fs::write(&file, cluster.run("export chat")).unwrap();
    cluster.run(&format!("import imported {}", file.display()));
    succeed(cluster.backup(&store, "create --name monday"));
    succeed(cluster.backup(&store, "restore --name monday --bucket chat --into restored"));
    for bucket in ["imported", "restored"] {
        assert_eq!(cluster.export(bucket), cluster.export("chat"), "{bucket}");
        assert!(cluster.run(&format!("bucket show {bucket}")).contains("group_by"), "{bucket}");
        assert_eq!(cluster.run(&format!("keys {bucket}/room1/ --reverse --limit 2")), "room1/28\nroom1/25\n");
    }
}

#[tokio::test]
async fn import_and_restore_only_move_an_ordered_bucket_forward() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let (cluster, store) = (Cluster::new(3, root.path()).start().await, Store::directory(&root.path().join("backups")));
    cluster.run("bucket set old mode=lww order_by=/0");
    for key in ["deleted", "equal", "higher", "lower", "missing"] {
        cluster.send("PUT", &format!("old/{key}?w=all"), r#"[2,"old"]"#).await;
    }
    let file = root.path().join("old.ndjson");
    std::fs::write(&file, cluster.run("export old")).unwrap();
    succeed(cluster.backup(&store, "create --name monday"));

    cluster.run(&format!("import imported {}", file.display()));
    succeed(cluster.backup(&store, "restore --name monday --bucket old --into restored"));
    for bucket in ["imported", "restored"] {
        assert_eq!(cluster.export(bucket), cluster.export("old"), "{bucket}");
        assert!(cluster.run(&format!("bucket show {bucket}")).contains("order_by"), "{bucket}");
    }

    cluster.run("bucket set live mode=lww order_by=/0");
    for (key, step) in [("deleted", 1), ("equal", 2), ("higher", 3), ("lower", 1)] {
        cluster.send("PUT", &format!("live/{key}?w=all"), format!(r#"[{step},"live"]"#)).await;
    }
    cluster.run("delete live deleted");
    let values = || ["equal", "higher", "lower", "missing"].map(|key| cluster.run(&format!("get live {key}"))).concat();

    let totals: Value = serde_json::from_str(&cluster.run(&format!("import live {} -o json", file.display()))).unwrap();
    assert_eq!([&totals["imported"], &totals["superseded"]], [2, 3], "{totals}");
    assert_eq!(values(), r#"[2,"live"][3,"live"][2,"old"][2,"old"]"#);

    let report: Value = json_of(cluster.backup(&store, "restore --name monday --bucket old --into live --overwrite"));
    assert_eq!(report["buckets"][0]["superseded"], 2, "{report}");
    assert_eq!(values(), r#"[2,"old"][3,"live"][2,"old"][2,"old"]"#);
    assert!(!cluster.run("keys live").contains("deleted"));
}
