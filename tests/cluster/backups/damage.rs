//! Restores from a backup that has lost one object.

use serde_json::Value;

use super::{Cluster, Store, entries, fail, succeed};
use crate::support::cpu;
use crate::support::process::{stderr, stdout};

#[tokio::test(flavor = "multi_thread")]
async fn no_single_object_keeps_a_bucket_with_three_replicas_from_being_restored() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let directory = root.path().join("backups");
    let (cluster, store) = (Cluster::new(3, root.path()).start().await, Store::directory(&directory));
    cluster.create_single_replica_bucket().await;
    for key in 0..20 {
        cluster.send("PUT", &format!("carts/{key}?w=all"), "tea").await;
        cluster.send("PUT", &format!("single/{key}"), "tea").await;
    }
    succeed(cluster.backup(&store, "create --name monday"));
    let restore = |options: &str| cluster.backup(&store, &format!("restore --name monday --overwrite {options}"));
    let objects = ["files", "backups", "spares"].into_iter().flat_map(|name| entries(&directory.join(name)));
    let mut with_one_part_less = 0;
    for (number, object) in objects.enumerate() {
        let original = std::fs::read(&object).unwrap();
        match original.split_first().filter(|_| number % 2 == 0) {
            Some((first, rest)) => std::fs::write(&object, [&[first ^ 1], rest].concat()).unwrap(),
            None => std::fs::remove_file(&object).unwrap(),
        }
        let mut output = restore("--bucket carts --into copy -o json").output().unwrap();
        if !output.status.success() {
            let member = ["n1", "n2", "n3"].into_iter().find(|name| stderr(&output).contains(&format!(" of {name},")));
            let member = member.unwrap_or_else(|| panic!("{}: {}", object.display(), stderr(&output)));
            output = succeed(restore(&format!("--bucket carts --into copy -o json --without {member}")));
            with_one_part_less += 1;
        }
        let report: Value = serde_json::from_str(&stdout(&output)).unwrap();
        assert_eq!(report["buckets"][0]["restored"], 20, "{}", object.display());
        std::fs::write(&object, original).unwrap();
    }
    assert!(with_one_part_less >= 3, "each part has files of its own");

    for bucket in ["carts", "single"] {
        cluster.run(&format!("bucket purge {bucket} --yes"));
    }
    fail(restore("--without n1"), 4, "single is not restored");
    assert_eq!((cluster.export("carts").len(), cluster.export("single").len()), (20, 0));
    succeed(restore("--without n1 --accept-data-loss"));
    assert!((1..20).contains(&cluster.export("single").len()));
}
