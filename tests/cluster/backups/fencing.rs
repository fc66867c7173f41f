//! Fencing tokens keep rising through restores into new clusters.

use super::{Cluster, Store, succeed};
use crate::support::cpu;

/// Takes and releases a lock through each node, so that no backup has its key. Returns the tokens, which sort as text.
async fn tokens(cluster: &Cluster) -> Vec<String> {
    let mut tokens = Vec::new();
    for server in &cluster.servers {
        let url = format!("http://{}/v1/kv/locks/leader?timeout=20s", server.client_address());
        let taken = cluster.http.put(url).header("if-none-match", "*").body("me").send().await.unwrap();
        assert!(taken.status().is_success(), "{taken:?}");
        tokens.push(taken.headers()["quorate-version"].to_str().unwrap().to_owned());
        cluster.send("DELETE", "locks/leader", "").await;
    }
    tokens
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_exceed_those_that_lost_clusters_issued_after_their_backups() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(root.path());
    let mut issued = Vec::new();

    let first = Cluster::new(1, &root.path().join("first")).start().await;
    first.send("PUT", "carts/alice", "tea").await;
    succeed(first.backup(&store, "create --name before-locks"));
    first.run("bucket set locks mode=linearizable");
    succeed(first.backup(&store, "create --name first"));
    for _ in 0..3 {
        first.run("bucket purge locks --yes --wait 60s");
        issued.extend(tokens(&first).await);
    }
    drop(first);

    let mut second = Cluster::new(3, &root.path().join("second")).start().await;
    succeed(second.backup(&store, "restore --name first"));
    issued.extend(tokens(&second).await);
    second.run("bucket purge locks --yes --wait 60s");
    second.servers.iter_mut().for_each(|server| server.kill());
    let second = second.start().await;
    issued.extend(tokens(&second).await);
    drop(second);

    // An application has already created the bucket, and the backup knows nothing of the second cluster.
    let third = Cluster::new(1, &root.path().join("third")).start().await;
    third.run("bucket set locks mode=linearizable");
    third.send("PUT", "locks/other", "kept").await;
    succeed(third.backup(&store, "restore --name first --skip-existing"));
    issued.extend(tokens(&third).await);
    drop(third);

    let fourth = Cluster::new(1, &root.path().join("fourth")).start().await;
    succeed(fourth.backup(&store, "restore --name before-locks"));
    fourth.run("bucket set locks mode=linearizable");
    issued.extend(tokens(&fourth).await);

    assert!(issued.is_sorted_by(|earlier, later| earlier < later), "{issued:#?}");
}
