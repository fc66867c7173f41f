//! Has the previous release write the fixture that [`stored_data`](crate::stored_data) opens.

use reqwest::Method;

use crate::stored_data::{
    CACHES, HINTED, Responses, backup_url, bucket_settings, cluster_on_recorded_ports, read, sample_value,
};
use crate::support::server::{Server, start_all};
use crate::{
    Release, export_data, format_2_data, format_3_data, format_5_data, format_6_data, pack, request, run_cli, send,
    token_file,
};

#[tokio::test]
#[ignore = "rewrites a fixture: scripts/test upgrade --write-fixture"]
async fn write_fixture() {
    let root = tempfile::tempdir().unwrap();
    let (_ports, mut servers) = cluster_on_recorded_ports(Release::PREVIOUS, root.path()).await;
    servers.iter_mut().for_each(|server| server.binary = Release::PREVIOUS.binary());
    start_all(&mut servers).await;

    let mut keys = vec![write_two_attempts(&mut servers).await];
    keys.extend(write_sample_records(&servers[0]).await);
    keys.extend(write_touched_values(&servers[0]).await);
    for (bucket, settings) in CACHES {
        run_cli(&servers[0], &format!("bucket set {bucket} {settings} --timeout 10s"));
        let reported = serde_json::to_vec(&bucket_settings(&servers[0], bucket).await).unwrap();
        std::fs::write(root.path().join(format!("{bucket}.json")), reported).unwrap();
    }
    token_file::write(root.path());
    format_2_data::write(&servers[0], root.path()).await;
    format_2_data::assert_values(&servers).await;
    format_5_data::write(&servers[0]).await;
    format_5_data::compress(&servers);
    format_6_data::write(&servers[0], root.path()).await;
    format_3_data::write(&servers[0], root.path()).await;
    format_3_data::assert_values(&servers).await;

    export_data::write(&servers[0], root.path()).await;
    run_cli(&servers[0], &format!("backup create {} --name backup", backup_url(root.path())));
    run_cli(&servers[0], "snapshot create --name fixture");

    keys.extend(write_without_n3(&mut servers).await);
    let mut responses = Responses::new();
    for key in keys {
        responses.insert(key.clone(), read(&servers[0], &key, "quorum").await);
    }
    assert!(servers[1].terminate().success());
    servers[0].kill();

    std::fs::write(root.path().join("responses.json"), serde_json::to_vec(&responses).unwrap()).unwrap();
    pack(&Release::PREVIOUS.fixture(), root.path(), &[]);
}

/// Writes every kind of record to all replicas and returns the keys.
async fn write_sample_records(server: &Server) -> Vec<String> {
    run_cli(server, "bucket set latest mode=lww max_value=1000");
    let mut keys: Vec<String> = (0..40).map(|n| format!("plain/key-{n}")).collect();
    let special = ["plain/siblings", "plain/siblings", "latest/k", "latest/k", "plain/%FF%00", "plain/deleted"];
    keys.extend(special.map(String::from));
    for (n, key) in keys.iter().enumerate() {
        let ttl = if n == 0 { "3650d" } else { "never" };
        let put = request(server, Method::PUT, &format!("{key}?w=all&ttl={ttl}"))
            .header("content-type", "application/x-sample")
            .header("quorate-meta-number", n)
            .header("idempotency-key", n);
        send(put.body(sample_value(n))).await;
    }
    send(request(server, Method::DELETE, "plain/deleted?w=all")).await;
    keys
}

/// Has two nodes each coordinate an attempt of one write, and returns its key.
async fn write_two_attempts(servers: &mut [Server]) -> String {
    const KEY: &str = "plain/attempts";
    let put = send(request(&servers[0], Method::PUT, &format!("{KEY}?w=all")).body("replaced")).await;
    let attempt = async |server: &Server, w: &str| {
        // A first attempt with a context does not look for another on the other replicas.
        let attempt = request(server, Method::PUT, &format!("{KEY}?w={w}"))
            .header("quorate-context", &put.headers()["quorate-context"])
            .header("quorate-attempt", "first")
            .header("idempotency-key", "twice");
        send(attempt.body("written twice")).await;
        read(server, KEY, "quorum").await.0["siblings"].as_array().unwrap().clone()
    };

    // `n2` must not learn of the first attempt before it coordinates the second.
    run_cli(&servers[0], "workers pause hints --node n1");
    assert!(servers[1].terminate().success());
    let first = attempt(&servers[0], "quorum").await;
    servers[1].start();
    for server in &*servers {
        server.wait_until_up(3).await;
        server.wait_for_gossip().await;
    }
    let merged = attempt(&servers[1], "all").await;
    run_cli(&servers[0], "workers resume hints --node n1");

    assert_eq!((first.len(), merged.len()), (1, 1), "the attempts are one version: {merged:?}");
    assert_ne!(first[0]["dot"], merged[0]["dot"], "each attempt has its own dot");
    KEY.into()
}

/// Writes values that outlive their own TTL only through a touch, and returns the keys.
async fn write_touched_values(server: &Server) -> Vec<String> {
    run_cli(server, "bucket set leases mode=linearizable --timeout 10s");
    let touches = [
        ("plain/touched", 1, "3650d"),
        ("plain/touched-siblings", 2, "3650d"),
        ("plain/persisted", 1, "never"),
        ("latest/touched", 1, "3650d"),
        ("leases/touched", 1, "3650d"),
    ];
    for (key, values, ttl) in touches {
        for value in 0..values {
            send(request(server, Method::PUT, &format!("{key}?w=all&ttl=10s")).body(format!("value {value}"))).await;
        }
        send(request(server, Method::PATCH, &format!("{key}?w=all&touch=true&ttl={ttl}"))).await;
    }
    touches.map(|(key, ..)| key.to_owned()).into()
}

/// Stops `n3`, and then writes one key and touches another of which it has a copy. Returns the keys.
async fn write_without_n3(servers: &mut [Server]) -> [String; 2] {
    let touched = format!("{HINTED}-touch");
    send(request(&servers[0], Method::PUT, &format!("{touched}?w=all&ttl=3000d")).body("touched")).await;
    assert!(servers[2].terminate().success());
    servers[0].wait_until_up(2).await;

    send(request(&servers[0], Method::PUT, HINTED).body("written while n3 was down")).await;
    send(request(&servers[0], Method::PATCH, &format!("{touched}?touch=true&ttl=3650d"))).await;
    [HINTED.into(), touched]
}
