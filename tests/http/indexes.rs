//! Secondary indexes over HTTP, and the contract that a mock, a node and a client share.

use std::sync::Arc;
use std::time::Duration;

use quorate::indexes::{IndexQuery, IndexSpec};
use quorate::kv::cache::{Lease, LeaseUpdate};
use quorate::kv::{
    BucketChange, BucketDefaults, ChangeOptions, ChangePage, Confirmation, IndexKv, KeyPage, ListOptions, ListRange,
    ReadOptions, TransactionAnswer, TransactionRequest, WatchKv, WriteRequest,
};
use quorate::platform::env::BoxFuture;
use quorate::{
    Bucket, BucketHandle, Error, ErrorCode, HandleError, Key, Kv, MockKv, NearCache, ObjectId, ReadAnswer, WriteAnswer,
};
use serde_json::{Value, json};

use crate::buckets::{Cluster, three_nodes};
use crate::support::wait::until;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
/// A number that a fast JSON parser rounds to its neighbour.
const PRECISE: f64 = 51.248_178_375_505_404;

pub(crate) fn open(kv: &Arc<dyn Kv>, bucket: &str) -> BucketHandle {
    BucketHandle::new(Arc::clone(kv), bucket).unwrap().timeout(TIMEOUT)
}

#[track_caller]
pub(crate) fn assert_fails<T: std::fmt::Debug>(result: Result<T, HandleError>, code: ErrorCode, cause: &str) {
    let Err(HandleError::Kv(error)) = result else { panic!("expected {cause:?}, got {result:?}") };
    assert!(error.code == code && error.detail.contains(cause), "expected {cause:?}, got {error:?}");
}

fn spec() -> IndexSpec {
    IndexSpec::new(["/tag", "/n"])
}

/// Returns the keys of a query, which it reads one to a page.
async fn paged(kv: &dyn Kv, bucket: &str, range: ListRange) -> Vec<String> {
    let mut options = ListOptions { limit: 1, r: quorate::Level::Quorum, timeout: TIMEOUT, ..ListOptions::default() };
    let mut keys = Vec::new();
    loop {
        let page = kv
            .list(Bucket::new(bucket).unwrap(), ListOptions { range: range.clone(), ..options.clone() })
            .await
            .unwrap();
        assert!(page.keys.iter().all(|row| row.values.is_none() && row.term.is_some()));
        keys.extend(page.keys.iter().map(|row| String::from_utf8_lossy(row.key.as_bytes()).into_owned()));
        options.cursor = page.cursor;
        if options.cursor.is_none() {
            return keys;
        }
    }
}

async fn check_queries(kv: &Arc<dyn Kv>, bucket: &str) {
    let handle = open(kv, bucket).json::<Value>();
    let odd = "a b+c&%41\"é";
    let values = [
        ("a", json!({"tag": "x", "n": 10})),
        ("b", json!({"tag": ["x", "y"], "n": 9})),
        ("c", json!({"tag": "x", "n": u64::MAX})),
        ("d", json!({"tag": odd, "n": PRECISE})),
        ("e", json!({"tag": "x"})),
    ];
    for (key, value) in &values {
        handle.put(key, value).await.unwrap();
    }
    let ensured = tokio::try_join!(handle.ensure_index("i", spec()), handle.ensure_index("i", spec()));
    assert!(ensured.unwrap().0.ready);
    let all = || IndexQuery::new("i");
    let range = |query| ListRange::default().with_index(query);
    assert_eq!(paged(&**kv, bucket, range(all())).await, ["d", "b", "a", "c", "b"], "{bucket}");
    assert_eq!(paged(&**kv, bucket, range(all().equal_to("x").at_least(10).below(1e21)).reversed()).await, ["c", "a"]);
    assert_eq!(paged(&**kv, bucket, range(all().equal_to("x").equal_to(u64::MAX))).await, ["c"]);
    assert_eq!(paged(&**kv, bucket, range(all().equal_to("x").at_most(10))).await, ["b", "a"]);
    assert_eq!(paged(&**kv, bucket, range(all().begins_with("a b+"))).await, ["d"]);
    for scan in [&(|| handle.query(all())) as &dyn Fn() -> _, &|| handle.scan("").reverse()] {
        assert_eq!(scan().count().await.unwrap(), 5);
        let first = scan().page(3).await.unwrap();
        let last = scan().resume(first.cursor).page_of_keys(3).await.unwrap();
        let keys: Vec<_> = first.items.into_iter().map(|entry| entry.key).chain(last.items).collect();
        assert_eq!((keys, last.cursor), (scan().keys().await.unwrap(), None));
        assert_fails(scan().page(0).await, ErrorCode::BadParameter, "at least 1");
    }

    let wrapped = NearCache::new(Arc::clone(kv), 1 << 20, TIMEOUT).open_bucket(bucket).unwrap();
    let wrapped = wrapped.timeout(TIMEOUT).session().json::<Value>();
    assert_eq!(wrapped.indexes().await.unwrap()[0].fields, spec().fields);
    let found = wrapped.query(all().equal_to(odd).equal_to(PRECISE)).entries().await.unwrap();
    assert_eq!(found[0].term, Some(vec![json!(odd), json!(PRECISE)]), "{bucket}");
    wrapped.replace_entry(&found[0], &json!({})).await.unwrap();
    assert!(wrapped.query(all().equal_to(odd)).keys().await.unwrap().is_empty());
}

async fn check_management(kv: &Arc<dyn Kv>, bucket: &str) {
    let handle = open(kv, bucket);
    let refused = ErrorCode::BadParameter;
    let create = || kv.as_indexes().unwrap().create_index(Bucket::new(bucket).unwrap(), "i".into(), spec(), TIMEOUT);
    assert!(!create().await.unwrap());
    assert_fails(handle.ensure_index("i", IndexSpec::new(["/n"])).await, refused, "already exists");
    assert_fails(handle.ensure_index("j", IndexSpec::new(["n"])).await, refused, "not a JSON Pointer");
    assert_fails(handle.ensure_index("j", spec().within_group()).await, refused, "group_by");
    assert_fails(handle.drop_index("..").await, refused, "invalid index name");
    assert_fails(handle.query(IndexQuery::new("i").equal_to(json!([]))).keys().await, refused, "eq must be");
    assert_fails(handle.query(IndexQuery::new("i")).start("a").keys().await, refused, "start and end");
    handle.drop_index("i").await.unwrap();
    assert_fails(handle.drop_index("i").await, ErrorCode::NotKnown, "no index i");
    assert_fails(handle.query(IndexQuery::new("i")).keys().await, ErrorCode::NotKnown, "no index i");
    assert!(create().await.unwrap());

    let counters = open(kv, "counters");
    counters.ensure(json!({"mode": "counter"})).await.unwrap();
    assert_fails(counters.ensure_index("i", spec()).await, refused, "cannot have indexes");

    let groups = open(kv, "groups").json();
    groups.ensure(json!({"mode": "linearizable", "group_by": "/"})).await.unwrap();
    groups.ensure_index("i", IndexSpec::new(["/n"]).within_group()).await.unwrap();
    for (key, n) in [("g/1", 3), ("g/2", 2), ("h/1", 1)] {
        groups.put(key, &json!({"n": n})).await.unwrap();
    }
    let query = || groups.query(IndexQuery::new("i"));
    assert_eq!(query().prefix("g/").keys().await.unwrap(), ["g/2", "g/1"].map(|key| Key::new(key).unwrap()));
    assert_fails(query().keys().await, refused, "must name a group");
}

async fn check_routes(cluster: &Cluster) {
    let send = async |verb: &str, path: &str, body: &str| {
        cluster.send(0, verb, &format!("/v1/buckets/b/{path}"), &[], body.as_bytes()).await
    };
    // The longest keys and terms give the longest cursor.
    let long = "\0".repeat(300);
    for last in ["1", "2"] {
        let value = json!({"a": long, "b": long, "c": long, "d": long}).to_string();
        let target = format!("/v1/kv/b/{}{last}?timeout=20s", "k".repeat(1023));
        assert_eq!(cluster.send(0, "PUT", &target, &[], value.as_bytes()).await.status, 204);
    }
    for status in [201, 200] {
        assert_eq!(send("PUT", "indexes/i", r#"{"fields":["/a","/b","/c","/d"]}"#).await.status, status);
    }
    until("the index is ready", async || send("GET", "indexes/i", "").await.json()["ready"] == true).await;
    let first = send("GET", "keys?index=i&limit=1&compact=1&explain=1", "").await.json();
    assert_eq!(first["keys"][0]["term"], json!([long, long, long, long]));
    // At level `one`, n1 would answer alone.
    let replicas = first["explain"]["replicas"].as_array().unwrap();
    assert!(replicas.iter().any(|replica| replica["node"] != "n1"), "not at the bucket's r: {replicas:?}");
    let second = send("GET", &format!("keys?index=i&cursor={}", first["cursor"].as_str().unwrap()), "").await.json();
    assert!(second["keys"][0]["key"].as_str().unwrap().ends_with('2') && second["cursor"].is_null());
    for (query, cause) in [
        ("eq=1", "eq needs the parameter index"),
        ("below=1", "below needs the parameter index"),
        ("index=", "invalid index name"),
        ("index=i&eq=open", "double quotes"),
        ("index=i&begins_with=1", "must be a string"),
        ("index=i&below=1&through=1", "give only one"),
        ("through=1", "through needs the parameter index"),
        ("count=1&values=1", "a count has no values"),
        ("index=i&eq=%22%FF%22", "eq is not UTF-8"),
        ("index=i&from=1&from=2", "given twice"),
    ] {
        let problem = send("GET", &format!("keys?{query}"), "").await.json();
        assert!(problem["status"] == 400 && problem["detail"].as_str().unwrap().contains(cause), "{problem}");
    }
    assert_eq!(send("PUT", "indexes/j", r#"{"fields":["/a"],"unique":true}"#).await.status, 400);
    assert_eq!(send("DELETE", "indexes/i", "").await.status, 204);
    assert_eq!(send("GET", "indexes", "").await.json(), json!({"indexes": []}));
    for path in ["indexes/i", "keys?index=i"] {
        assert_eq!(send("GET", path, "").await.problem(), "not_known");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn indexes_work_alike_in_a_mock_a_node_a_client_and_plain_http() {
    let cluster = three_nodes().await;
    for (name, kv) in cluster.stores() {
        check_queries(&kv, name).await;
        check_management(&kv, name).await;
    }
    check_routes(&cluster).await;
}

/// A store without indexes, which ignores a query.
struct Foreign(MockKv);

impl Kv for Foreign {
    fn get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        self.0.get(id, options)
    }

    fn submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        self.0.submit(request)
    }

    fn list(&self, bucket: Bucket, mut options: ListOptions) -> BoxFuture<'_, Result<KeyPage, Error>> {
        options.range.index = None;
        self.0.list(bucket, options)
    }

    fn transact(&self, request: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>> {
        self.0.transact(request)
    }

    fn changes(&self, bucket: Bucket, options: ChangeOptions) -> BoxFuture<'_, Result<ChangePage, Error>> {
        self.0.changes(bucket, options)
    }

    fn bucket_defaults(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<BucketDefaults, Error>> {
        self.0.bucket_defaults(bucket, timeout)
    }

    fn change_bucket(&self, bucket: Bucket, change: BucketChange) -> BoxFuture<'_, Result<Confirmation, Error>> {
        self.0.change_bucket(bucket, change)
    }

    fn update_lease(&self, id: ObjectId, lease: Lease, update: LeaseUpdate) -> BoxFuture<'static, Result<(), Error>> {
        self.0.update_lease(id, lease, update)
    }

    fn as_watch(&self) -> Option<&dyn WatchKv> {
        None
    }

    fn as_indexes(&self) -> Option<&dyn IndexKv> {
        None
    }
}

#[tokio::test]
async fn query_fails_if_the_store_ignores_it() {
    let handle = BucketHandle::new(Foreign(MockKv::default()), "b").unwrap();
    handle.put("k", "v").await.unwrap();
    assert_fails(handle.query(IndexQuery::new("i")).keys().await, ErrorCode::NotYet, "no secondary indexes");
    assert_fails(handle.ensure_index("i", spec()).await, ErrorCode::NotYet, "no secondary indexes");
}
