//! Limits the heap allocations that three nodes make for one quorum request. Run with `--nocapture` to see the counts.
//!
//! Unlike CPU time, the count does not depend on the machine. It excludes RocksDB's own allocations, made in C++.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate::node::Node;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::raw_http;
use crate::support::{embedded, isolation, ports};

// Keep each limit 5 to 10 % above the measured count.
const PUT_LIMIT: usize = 150;
const IDEMPOTENT_PUT_LIMIT: usize = 186;
const GET_LIMIT: usize = 55;
const CACHED_GET_LIMIT: usize = 45;
const CACHE_HIT_LIMIT: usize = 17;

const SAMPLES: usize = 150;
const REQUESTS_PER_SAMPLE: usize = 2;

static ALLOCATIONS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static IS_CLIENT: Cell<bool> = const { Cell::new(false) };
}

/// The system allocator with a counter. The default `realloc` and `alloc_zeroed` call `alloc`, so they count too.
struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: both methods pass their arguments to `System` unchanged, and counting neither allocates nor panics.
#[allow(unsafe_code, reason = "GlobalAlloc is an unsafe trait")]
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if !IS_CLIENT.get() {
            ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        }
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}

async fn three_durable_nodes(dir: &Path) -> Vec<Node> {
    let (addresses, mut nodes) = (ports::free_addresses(3), Vec::new());
    for (name, address) in ["n1", "n2", "n3"].into_iter().zip(&addresses) {
        let config = embedded::config(name, address, addresses.clone());
        let builder = Node::builder().config(config).data_dir(dir.join(name)).client_listen("127.0.0.1:0");
        nodes.push(builder.start().await.unwrap());
    }
    embedded::wait_until_all_up(&nodes).await;
    nodes
}

/// Sends one request at a time and returns the allocations per request.
///
/// Background work inflates some samples, and a lagging third replica deflates a few. The lower quartile ignores both.
async fn count(stream: &mut TcpStream, request: impl Fn(usize) -> String) -> usize {
    let mut samples = Vec::new();
    for sample in 0..SAMPLES {
        let before = ALLOCATIONS.load(Ordering::Relaxed);
        for key in (sample * REQUESTS_PER_SAMPLE..).take(REQUESTS_PER_SAMPLE) {
            stream.write_all(request(key).as_bytes()).await.unwrap();
            let status = raw_http::receive(stream, false).await.unwrap().status;
            assert!((200..300).contains(&status), "status {status} for {}", request(key));
        }
        samples.push(ALLOCATIONS.load(Ordering::Relaxed) - before);
    }
    samples.sort_unstable();
    samples[SAMPLES / 4] / REQUESTS_PER_SAMPLE
}

fn put(bucket: &str, key: usize, headers: &str) -> String {
    format!(
        "PUT /v1/kv/{bucket}/{key}?timeout=30s HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: 100\r\n\r\n{key:0100}"
    )
}

fn get(bucket: &str, key: usize, options: &str) -> String {
    format!("GET /v1/kv/{bucket}/{key}?timeout=30s{options} HTTP/1.1\r\nHost: localhost\r\n\r\n")
}

/// Fills the record cache of every replica first, because the coordinator may pick other replicas than last time.
async fn count_cached_gets(stream: &mut TcpStream) -> usize {
    count(stream, |key| get("plain", key, "&r=3")).await;
    count(stream, |key| get("plain", key, "")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorum_requests_stay_within_their_allocation_limits() {
    if isolation::ran_in_child_process() {
        return;
    }
    // The nodes' tasks run on the worker threads, never on this one.
    IS_CLIENT.set(true);
    let dir = tempfile::tempdir().unwrap();
    let nodes = three_durable_nodes(dir.path()).await;
    let mut stream = TcpStream::connect(nodes[0].client_addr().unwrap()).await.unwrap();
    let idempotent_put = |key| put("idempotent", key, &format!("Idempotency-Key: request-{key}\r\n"));
    let cache = nodes[0].open_bucket("cache").unwrap();
    cache.configure(serde_json::json!({"role": "cache", "ttl": "1h"})).await.unwrap();
    count(&mut stream, |key| put("cache", key, "")).await;
    let counts = [
        ("PUT", count(&mut stream, |key| put("plain", key, "")).await, PUT_LIMIT),
        ("PUT with an Idempotency-Key", count(&mut stream, idempotent_put).await, IDEMPOTENT_PUT_LIMIT),
        ("GET", count(&mut stream, |key| get("plain", key, "")).await, GET_LIMIT),
        ("second GET", count_cached_gets(&mut stream).await, CACHED_GET_LIMIT),
        ("cache hit", count(&mut stream, |key| get("cache", key, "")).await, CACHE_HIT_LIMIT),
    ];
    drop(stream);
    embedded::stop(nodes).await;
    for (request, count, limit) in counts {
        println!("{request}: {count} allocations (limit {limit})");
    }
    for (request, count, limit) in counts {
        assert!(count > 0, "the allocator counted nothing for a {request}");
        assert!(count <= limit, "a {request} makes {count} allocations; remove some, or raise the limit of {limit}");
    }
}
