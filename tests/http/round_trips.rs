//! Which writes with an idempotency key first read another replica, on three real nodes.

use serde_json::json;

use crate::buckets::three_nodes;

const ENVELOPE: (&str, &str) = ("Accept", "application/vnd.quorate.object+json");
const FIRST: (&str, &str) = ("Quorate-Attempt", "first");
const RETRY: (&str, &str) = ("Quorate-Retry-Age", "1");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_skips_its_lookup_only_where_a_merge_cancels_copies_or_the_client_accepts_them() {
    let cluster = three_nodes().await;
    for (bucket, settings) in [("siblings", json!({"r": "quorum"})), ("lww", json!({"mode": "lww"}))] {
        assert_eq!(cluster.set(0, bucket, &settings).await.status, 201);
        cluster.wait_for_agreement(bucket).await;
    }

    // The bucket, whether the write has a context, its further headers and parameters, and whether it reads.
    let cases = [
        ("siblings", true, &[FIRST][..], "", false),
        ("siblings", true, &[], "", true),
        ("siblings", true, &[FIRST, RETRY], "", true),
        ("siblings", true, &[FIRST], "&keep_ttl=true", true),
        ("siblings", false, &[FIRST], "", false),
        ("siblings", false, &[FIRST], "&overwrite=true", false),
        ("siblings", false, &[FIRST], "&overwrite=true&w=2", true),
        ("siblings", false, &[], "&overwrite=true", true),
        ("siblings", false, &[FIRST, RETRY], "&overwrite=true", true),
        ("lww", true, &[FIRST], "", true),
        ("lww", false, &[], "&one_round_trip=true", false),
        ("lww", false, &[RETRY], "&one_round_trip=true", true),
    ];
    for (number, case @ (bucket, has_context, extra, query, must_read)) in cases.into_iter().enumerate() {
        let path = format!("/v1/kv/{bucket}/{number}?timeout=20s");
        // Only the coordinator explains its steps, and a write that keeps the expiry goes to the first owner.
        let owners = cluster.send(0, "GET", &format!("/v1/owners/{bucket}/{number}"), &[], b"").await.json();
        let node = owners["owners"][0]["node"].as_str().unwrap()[1..].parse::<usize>().unwrap() - 1;
        let absent = cluster.send(0, "GET", &path, &[], b"").await;
        let reads = async |attempt: u32| {
            let key = attempt.to_string();
            let mut headers = [&[ENVELOPE, ("Idempotency-Key", &key)], extra].concat();
            if has_context {
                headers.push(("Quorate-Context", absent.header("quorate-context").unwrap()));
            }
            let written =
                cluster.send(node, "PUT", &format!("{path}&explain=1&return=body{query}"), &headers, b"v").await;
            assert_eq!(written.status, 200, "{case:?}: {}", written.json());
            written.json()["explain"]["steps"]
                .as_array()
                .is_some_and(|steps| steps.iter().any(|step| step["step"] == "read"))
        };

        // A node that has stalled or missed a write looks for another attempt of any write, for up to two minutes.
        let mut has_read = reads(0).await;
        for attempt in 1..1500 {
            if has_read && !must_read {
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                has_read = reads(attempt).await;
            }
        }
        assert_eq!(has_read, must_read, "{case:?}");
    }

    let misspelt = cluster.send(0, "PUT", "/v1/kv/lww/k", &[("Quorate-Attempt", "1")], b"").await;
    assert_eq!(misspelt.problem(), "bad_parameter");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overwrite_replaces_siblings_unless_the_bucket_rejects_blind_writes() {
    let cluster = three_nodes().await;
    for (node, value) in [b"a", b"b"].into_iter().enumerate() {
        assert_eq!(cluster.send(node, "PUT", "/v1/kv/plain/k?timeout=20s", &[], value).await.status, 204);
    }
    let conflict = cluster.send(2, "GET", "/v1/kv/plain/k?timeout=20s", &[], b"").await;
    assert_eq!(conflict.status, 409);

    let path = "/v1/kv/plain/k?overwrite=true&timeout=20s";
    let context = [("Quorate-Context", conflict.header("quorate-context").unwrap())];
    assert_eq!(cluster.send(2, "PUT", path, &context, b"c").await.problem(), "bad_parameter");
    assert_eq!(cluster.send(2, "PUT", path, &[], b"c").await.status, 204);
    assert_eq!(cluster.send(0, "GET", "/v1/kv/plain/k?timeout=20s", &[], b"").await.status, 200);

    assert_eq!(cluster.set(0, "strict", &json!({"blind_writes": "reject"})).await.status, 201);
    assert_eq!(cluster.send(0, "PUT", "/v1/kv/strict/k?overwrite=true", &[], b"c").await.status, 428);
    cluster.end().await;
}
