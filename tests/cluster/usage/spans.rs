//! OpenTelemetry traces: exported over OTLP by servers, and given to the subscriber of an embedding program.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value::StringValue;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message as _;
use quorate::kv::{Kv as _, WriteOptions};
use quorate::protocol::quorum::Level;
use serde_json::json;
use tracing_subscriber::fmt::format::FmtSpan;

use super::{Cluster, serve, slow_origin, until};
use crate::operations::log_entries;
use crate::support::ports::free_addresses;
use crate::support::{cpu, data, embedded, isolation};

/// The span of the caller.
const PARENT: u64 = 0x00f0_67aa_0ba9_02b7;

/// An OTLP receiver. It keeps each span with the name of its node.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<(String, Span)>>>);

impl Collector {
    async fn receive(State(this): State<Self>, body: Bytes) {
        for spans in ExportTraceServiceRequest::decode(body).unwrap().resource_spans {
            let attributes = spans.resource.unwrap().attributes;
            let instance = attributes.into_iter().find(|attribute| attribute.key == "service.instance.id");
            let Some(StringValue(node)) = instance.and_then(|attribute| attribute.value?.value) else {
                panic!("no node")
            };
            let all = spans.scope_spans.into_iter().flat_map(|scope| scope.spans);
            this.0.lock().unwrap().extend(all.map(|span| (node.clone(), span)));
        }
    }

    fn spans_of(&self, trace: u128) -> Vec<(String, Span)> {
        self.0.lock().unwrap().iter().filter(|(_, span)| span.trace_id == trace.to_be_bytes()).cloned().collect()
    }

    /// Waits until a trace is one tree below the caller's span, with spans of this name from so many nodes.
    async fn expect(&self, trace: u128, name: &str, nodes: usize) {
        let is_complete = async || {
            let spans = self.spans_of(trace);
            let has_parent = |span: &Span| spans.iter().any(|(_, other)| other.span_id == span.parent_span_id);
            let roots: Vec<_> = spans.iter().filter(|(_, span)| !has_parent(span)).collect();
            let named: BTreeSet<_> = spans.iter().filter(|(_, span)| span.name == name).map(|(node, _)| node).collect();
            matches!(roots[..], [(_, root)] if root.parent_span_id == PARENT.to_be_bytes()) && named.len() == nodes
        };
        until(&format!("trace {trace} is connected and has {name}"), is_complete).await;
    }
}

fn export_to(cluster: &mut Cluster, address: &str) {
    let endpoint = format!("OTEL_EXPORTER_OTLP_ENDPOINT=http://{address}");
    for server in &mut cluster.servers {
        let variables = [&endpoint, "OTEL_BSP_SCHEDULE_DELAY=50", "OTEL_TRACES_SAMPLER_ARG=0", "NO_PROXY=127.0.0.1"];
        server.runner = ["env"].into_iter().chain(variables).map(str::to_owned).collect();
    }
}

async fn traced(cluster: &Cluster, trace: u128, flags: &str, request: &str, body: &str) -> u16 {
    let parent = format!("00-{trace:032x}-{PARENT:016x}-{flags}");
    cluster.send(0, &[("traceparent", &parent), ("content-type", "application/json")], request, body).await.status
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn collector_gets_one_connected_trace_from_three_nodes() {
    let _cpu = cpu::shared().await;
    let collector = Collector::default();
    let receiver = Router::new().route("/v1/traces", axum::routing::post(Collector::receive));
    let (origin, mut origin_requests) = slow_origin().await;
    let mut cluster = Cluster::new();
    export_to(&mut cluster, &serve(receiver.with_state(collector.clone())).await);
    cluster.set("node.origins.allow", &origin);
    cluster.start().await;
    cluster.create("", "web", json!({"role": "cache", "origin": format!("http://{origin}/{{key}}")})).await;
    cluster.create("", "atomic", json!({"mode": "linearizable"})).await;

    assert_eq!(traced(&cluster, 1, "00", "PUT /v1/kv/b/unsampled?w=all", "secret-value").await, 204);
    assert_eq!(traced(&cluster, 2, "01", "PUT /v1/kv/b/secret-key?w=all", "secret-value").await, 204);
    collector.expect(2, "flush", 3).await;
    collector.expect(2, "put b", 1).await;
    assert_eq!(traced(&cluster, 3, "01", "PUT /v1/kv/atomic/secret-key", "secret-value").await, 204);
    collector.expect(3, "flush", 3).await;
    let transaction = r#"{"ops":[{"op":"put","key":"a","value":"secret-value"},{"op":"delete","key":"secret-key"}]}"#;
    assert_eq!(traced(&cluster, 4, "01", "POST /v1/buckets/atomic/transaction", transaction).await, 200);
    collector.expect(4, "commit the transaction", 1).await;
    assert_eq!(traced(&cluster, 5, "01", "GET /v1/kv/web/secret-key", "").await, 200);
    collector.expect(5, "origin load", 1).await;
    let passed_on = origin_requests.recv().await.unwrap();
    assert!(passed_on["traceparent"].to_str().unwrap().starts_with(&format!("00-{:032x}-", 5)));
    assert_eq!(traced(&cluster, 6, "01", "PATCH /v1/kv/b/secret-key", r#"{"increment":1}"#).await, 400);
    collector.expect(6, "patch b", 1).await;

    // Either replica may be the one that a read asks first.
    let mut trace = 100;
    let is_hedged = async || {
        trace += 1;
        let stopped = &cluster.servers[1 + trace as usize % 2];
        stopped.signal("STOP");
        until("it hangs", async || stopped.is_suspended()).await;
        let parent = format!("00-{trace:032x}-{PARENT:016x}-01");
        let headers = [("traceparent", &*parent), ("accept", "application/vnd.quorate.object+json")];
        let read = cluster.send(0, &headers, "GET /v1/kv/b/secret-key?explain=1&timeout=2s", "").await;
        stopped.signal("CONT");
        read.body["explain"]["steps"].to_string().contains("hedge")
    };
    until("a read is hedged", is_hedged).await;
    collector.expect(trace, "hedge", 1).await;

    assert!(collector.spans_of(1).is_empty());
    let all = format!("{:?}", collector.0.lock().unwrap());
    assert!(!all.contains("secret"), "{all}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_collector_fails_no_request_and_is_logged_once() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    export_to(&mut cluster, &free_addresses(1)[0]);
    // A node without an exporter passes the trace on.
    cluster.servers[2].runner.clear();
    cluster.start().await;
    let message = "cannot export traces; dropping spans until the collector responds";
    let mut trace = 0;
    let is_logged = async || {
        trace += 1;
        assert_eq!(traced(&cluster, trace, "01", &format!("PUT /v1/kv/b/{trace}?w=all"), "v").await, 204);
        trace >= 20 && !log_entries(&cluster.servers[0].log(), message).is_empty()
    };
    until("the failure is logged", is_logged).await;
    assert!(cluster.servers[0].terminate().success());
    assert_eq!(log_entries(&cluster.servers[0].log(), message).len(), 1);
}

#[test]
fn embedding_program_gets_the_spans_through_its_own_subscriber() {
    let _cpu = cpu::shared_blocking();
    if isolation::ran_in_child_process() {
        return;
    }
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_env_filter("quorate::span=debug").with_span_events(FmtSpan::CLOSE);
    subscriber.with_ansi(false).with_writer(log.reopen().unwrap()).init();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let nodes = embedded::cluster(3).await;
        let options = WriteOptions { w: Level::All, timeout: std::time::Duration::from_secs(20), ..Default::default() };
        nodes[0].put(data::id("k"), "v".into(), options).await.unwrap();
        embedded::stop(nodes).await;
    });
    let text = std::fs::read_to_string(log.path()).unwrap();
    let traces: BTreeSet<_> = text.split("trace=").skip(1).map(|rest| &rest[..32]).collect();
    assert_eq!(traces.len(), 1, "{text}");
    for (name, count) in [("flush", 3), ("serve write", 4)] {
        assert_eq!(text.matches(&format!("otel.name=\"{name}\"")).count(), count, "{text}");
    }
}
