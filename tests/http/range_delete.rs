//! Deleting a prefix or range, over HTTP and through handles.

use std::sync::Arc;

use quorate::kv::mock::write_timeout;
use quorate::kv::{KvWrapper, WriteOptions, WriteRequest};
use quorate::platform::env::BoxFuture;
use quorate::{Bucket, Error, ErrorCode, Key, Kv, Level, MockKv, NearCache, ObjectId, Outcome, WriteAnswer};
use serde_json::json;

use crate::buckets::{Cluster, three_nodes};
use crate::indexes::{TIMEOUT, assert_fails, open};
use crate::lists::{gap, listen};
use crate::raw_http;
use crate::support::wait::until;

async fn keys(kv: &Arc<dyn Kv>, bucket: &str) -> Vec<String> {
    let keys = open(kv, bucket).scan("").keys().await.unwrap();
    keys.iter().map(|key| String::from_utf8_lossy(key.as_bytes()).into_owned()).collect()
}

async fn check_kinds(kv: &Arc<dyn Kv>) {
    for (bucket, settings) in [
        ("lww", json!({"mode": "lww"})),
        ("counter", json!({"mode": "counter"})),
        ("siblings", json!({"blind_writes": "reject", "protected": true, "group_by": "/"})),
        ("linearizable", json!({"mode": "linearizable"})),
        ("conditional", json!({"mode": "linearizable", "blind_writes": "reject"})),
    ] {
        let handle = open(kv, bucket);
        handle.ensure(settings).await.unwrap();
        for key in ["a/1", "a/2", "b", "c", "d"] {
            match bucket {
                "counter" => handle.increment(key, 1).await.map(drop).unwrap(),
                _ => handle.put(key, "v").await.unwrap(),
            }
        }
        assert_fails(handle.delete_prefix("").await, ErrorCode::BadParameter, "bucket purge");
        assert_eq!(handle.delete_prefix("a/").await.unwrap(), 2, "{bucket}");
        assert_eq!(handle.delete_range("", "d").await.unwrap(), 2, "{bucket}");
        assert_eq!(keys(kv, bucket).await, ["d"], "{bucket}");
    }
}

async fn check_caches(kv: &Arc<dyn Kv>) {
    let cache = open(kv, "cache");
    open(kv, "backing").ensure(json!({"blind_writes": "sibling"})).await.unwrap();
    cache.ensure(json!({"role": "cache", "backing": "backing"})).await.unwrap();
    let near = NearCache::new(Arc::clone(kv), 1 << 20, TIMEOUT).open_bucket("backing").unwrap();
    let near = near.read_level(Level::One).timeout(TIMEOUT).session();
    near.put("k", "v").await.unwrap();
    assert!(near.get("k").await.unwrap().is_some() && cache.get("k").await.unwrap().is_some());
    let id = ObjectId::new(Bucket::new("backing").unwrap(), Key::new("k").unwrap());
    kv.put(id, "sibling".into(), WriteOptions { timeout: TIMEOUT, ..WriteOptions::default() }).await.unwrap();
    assert_eq!(near.delete_prefix("k").await.unwrap(), 1);
    assert_eq!(near.get("k").await.unwrap(), None);
    until("the cache has dropped the key", async || cache.get("k").await.unwrap().is_none()).await;
}

async fn check_pages(cluster: &Cluster, kv: &Arc<dyn Kv>) {
    let delete =
        async |query: &str| cluster.send(0, "DELETE", &format!("/v1/buckets/b/keys?{query}"), &[], b"").await.json();
    for key in ["a1", "a2", "a3", "b1", "b2", "b3", "b4"] {
        open(kv, "b").put(key, "v").await.unwrap();
    }
    for query in
        ["", "prefix=", "start=&end=", "start=%00", "end=%FF%FF", "prefix=a&index=i", "prefix=a&w=9", "prefix=a+b"]
    {
        assert_eq!(delete(query).await["code"], "bad_parameter", "{query}");
    }
    let conditional = cluster.send(0, "DELETE", "/v1/buckets/b/keys?prefix=a", &[("If-Match", "*")], b"").await;
    assert_eq!(conditional.problem(), "bad_parameter");
    let first = delete("end=b&limit=2&timeout=20s").await;
    assert_eq!(first["deleted"], 2);
    let rest = delete(&format!("end=b&timeout=20s&cursor={}", first["cursor"].as_str().unwrap())).await;
    assert_eq!(rest, json!({"deleted": 1, "cursor": null}));
    assert_eq!(cluster.send(0, "DELETE", "/v1/buckets/cache/keys?prefix=k", &[], b"").await.problem(), "bad_parameter");

    // No request lasts long enough for a second token.
    open(kv, "b").ensure(json!({"max_rate": 1})).await.unwrap();
    until("the rate applies", async || delete("prefix=none&timeout=100ms").await["code"] == "rate_limited").await;
    until("the range is deleted", async || {
        let page = delete("end=b3&timeout=1s").await;
        assert!(page["deleted"] != 0 || page["cursor"].is_null(), "a page made no progress: {page}");
        page["deleted"].is_u64() && page["cursor"].is_null()
    })
    .await;
    assert_eq!(open(kv, "b").delete_prefix("b").await.unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ranges_are_deleted_in_every_kind_of_bucket_and_under_a_rate_limit() {
    let cluster = three_nodes().await;
    let stores = cluster.stores();
    for (_, kv) in &stores {
        check_kinds(kv).await;
        check_caches(kv).await;
    }
    check_pages(&cluster, &stores[1].1).await;
}

/// A store in which the end of a key decides what happens to its delete.
struct Scripted(Arc<MockKv>);

impl KvWrapper for Scripted {
    fn wrapped(&self) -> &(impl Kv + ?Sized) {
        &self.0
    }

    fn wrap_submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        Box::pin(async move {
            let ending = if request.is_delete() { &request.id.key.as_bytes()[2..] } else { &[] };
            match ending {
                b"refused" => return Err(Error::refused(ErrorCode::QuorumUnavailable, "scripted")),
                b"timeout" => return Err(write_timeout()),
                b"raced" => drop(self.0.put(request.id.clone(), "new".into(), WriteOptions::default()).await?),
                _ => {}
            }
            self.0.submit(request).await
        })
    }
}

#[tokio::test]
async fn cursor_passes_neither_a_gap_nor_a_failed_delete() {
    let mock = Arc::new(MockKv::default());
    let kv: Arc<dyn Kv> = Arc::new(Scripted(Arc::clone(&mock)));
    let handle = open(&kv, "b");
    for key in ["a1", "a2refused", "a3", "b1", "b2refused", "b3timeout", "c1raced", "c2refused"] {
        handle.put(key, "v").await.unwrap();
    }
    let address = listen(Arc::clone(&kv)).await;
    let delete = async |query: &str| {
        raw_http::send(address, "DELETE", &format!("/v1/buckets/b/keys?{query}"), &[], b"").await.json()
    };
    mock.leave_gaps(gap());
    assert_eq!(delete("prefix=a").await["code"], "quorum_unavailable");
    mock.leave_gaps(Vec::new());

    let short = delete("prefix=a").await;
    assert_eq!(short["deleted"], 2);
    let refused = delete(&format!("prefix=a&cursor={}", short["cursor"].as_str().unwrap())).await;
    assert!(refused["outcome"] == "not_applied" && refused["detail"].as_str().unwrap().contains("b/a2refused"));
    let unknown = delete("prefix=b").await;
    assert!(unknown["outcome"] == "unknown" && unknown["code"] == "write_timeout", "{unknown}");

    assert_eq!(handle.delete_prefix("a").await.unwrap_err().outcome(), Outcome::NotApplied);
    // Below a quorum, each delete has the context of a read, and so spares a later write.
    assert_eq!(handle.write_level(Level::One).delete_prefix("c").await.unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!(handle.siblings("c1raced").await.unwrap(), ["new"]);
    assert_eq!(keys(&kv, "b").await, ["a2refused", "b2refused", "b3timeout", "c1raced", "c2refused"]);
}
