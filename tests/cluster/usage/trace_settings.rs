//! The standard `OTEL_*` variables and W3C Trace Context headers.

use std::path::Path;
use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use prost::Message as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use super::{Cluster, Server, quorate, serve, until};
use crate::support::cpu;

fn parent(trace: u128, flags: &str) -> String {
    format!("00-{trace:032x}-00f067aa0ba902b7-{flags}")
}

/// Starts an OTLP receiver. Returns its address, and each export as text.
async fn collector() -> (String, mpsc::UnboundedReceiver<String>) {
    let (exports, received) = mpsc::unbounded_channel();
    let receive = move |body: Bytes| async move {
        let _ = exports.send(format!("{:?}", ExportTraceServiceRequest::decode(body).unwrap()));
    };
    (serve(Router::new().fallback(receive)).await, received)
}

fn export(server: &mut Server, endpoint: &str, variables: &str) {
    let own = format!("OTEL_EXPORTER_OTLP_ENDPOINT={endpoint} OTEL_BSP_SCHEDULE_DELAY=20");
    server.runner = format!("env NO_PROXY=127.0.0.1 {own} {variables}").split_whitespace().map(str::to_owned).collect();
}

/// Starts one node, and reads from the bucket `untraced`, and then in a sampled trace from `sampled`.
async fn node_after_reads(endpoint: &str, variables: &str) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.servers = Server::cluster(1, cluster.root.path());
    cluster.set("cluster.partitions", "16");
    export(&mut cluster.servers[0], endpoint, variables);
    cluster.start().await;
    cluster.send(0, &[], "GET /v1/kv/untraced/k", "").await;
    let headers = [("traceparent", &*parent(1, "01")), ("tracestate", "vendor=7")];
    cluster.send(0, &headers, "GET /v1/kv/sampled/k", "").await;
    cluster
}

/// Returns all exports up to the span of the last read.
async fn exported(exports: &mut mpsc::UnboundedReceiver<String>) -> String {
    let mut text = String::new();
    until("the span arrives", async || {
        text.extend(exports.try_recv());
        text.contains("get sampled")
    })
    .await;
    text
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sampler_has_any_case_and_attributes_are_decoded() {
    let _cpu = cpu::shared().await;
    let (address, mut exports) = collector().await;
    let variables = "OTEL_TRACES_SAMPLER=ParentBased_ALWAYS_OFF OTEL_EXPORTER_OTLP_TIMEOUT=0 \
        OTEL_RESOURCE_ATTRIBUTES=team=web%20shop%2C+eu,a%3Db=c";
    let _node = node_after_reads(&format!("http://{address}"), variables).await;
    let text = exported(&mut exports).await;
    assert!(!text.contains("untraced"), "{text}");
    assert!(["\"web shop,+eu\"", "\"a=b\"", "vendor=7"].iter().all(|part| text.contains(part)), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_variables_are_reported_and_ignored() {
    let _cpu = cpu::shared().await;
    let (address, mut exports) = collector().await;
    let invalid = "OTEL_TRACES_SAMPLER=xray OTEL_RESOURCE_ATTRIBUTES=team OTEL_EXPORTER_OTLP_TRACES_TIMEOUT=5s \
        OTEL_EXPORTER_OTLP_COMPRESSION=gzip OTEL_PROPAGATORS=b3 OTEL_BSP_MAX_QUEUE_SIZE=many";
    let node = node_after_reads(&format!("http://{address}"), &format!("{invalid} OTEL_TRACES_SAMPLER_ARG=0")).await;
    assert!(!exported(&mut exports).await.contains("untraced"));
    for (name, _) in invalid.split(' ').filter_map(|pair| pair.split_once('=')) {
        until(name, async || node.servers[0].log().contains(&format!("{name}: "))).await;
    }
}

/// Starts a proxy that requires mutual TLS, and returns its URL.
async fn tls_proxy(certs: &Path, upstream: String) -> String {
    let certificate = |name| CertificateDer::from_pem_file(certs.join(name)).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate("ca.crt")).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = rustls::server::WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_single_cert(vec![certificate("n1.crt")], PrivateKeyDer::from_pem_file(certs.join("n1.key")).unwrap());
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let handshake = acceptor.accept(client);
            let mut server = TcpStream::connect(&upstream).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut handshake.await?, &mut server).await });
        }
    });
    url
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn collector_can_have_a_private_ca_and_require_a_certificate() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    for line in ["cert ca --dir .", "cert node n1 --host 127.0.0.1 --dir ."] {
        assert!(quorate(line.split(' ')).current_dir(&root).output().unwrap().status.success());
    }
    let (address, mut exports) = collector().await;
    let url = tls_proxy(root.path(), address).await;
    let file = |option: &str, name: &str| format!("OTEL_EXPORTER_OTLP_{option}={} ", root.path().join(name).display());
    for (variables, logged) in [
        (String::new(), "set OTEL_EXPORTER_OTLP_CERTIFICATE"),
        (file("TRACES_CERTIFICATE", "n1.key"), "no certificate found"),
    ] {
        let node = node_after_reads(&url, &variables).await;
        until(logged, async || node.servers[0].log().contains(logged)).await;
    }
    let all = [file("CERTIFICATE", "ca.crt"), file("CLIENT_CERTIFICATE", "n1.crt"), file("CLIENT_KEY", "n1.key")];
    let _node = node_after_reads(&url, &all.concat()).await;
    assert!(exported(&mut exports).await.contains("service.instance.id"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn origin_gets_the_trace_context_whichever_nodes_export() {
    let _cpu = cpu::shared().await;
    let echo = async |headers: http::HeaderMap| {
        json!(["traceparent", "tracestate"].map(|name| headers.get(name)?.to_str().ok())).to_string()
    };
    let origin = serve(Router::new().fallback(echo)).await;
    let mut cluster = Cluster::new();
    export(&mut cluster.servers[0], &format!("http://{}", collector().await.0), "OTEL_TRACES_SAMPLER_ARG=0");
    cluster.set("node.origins.allow", &origin);
    cluster.start().await;
    cluster.create("", "web", json!({"role": "cache", "origin": format!("http://{origin}/{{key}}")})).await;
    let large = format!("large={0}, b=2,larger={0}", "x".repeat(250));
    // The keys have different first owners.
    for key in 1..=24 {
        let node = key % 2;
        let flags = if key > 12 { "01" } else { "00" };
        let sent = parent(key as u128, flags);
        let headers = [("traceparent", &*sent), ("tracestate", "a=1"), ("tracestate", &large), ("tracestate", "c=3")];
        let seen = cluster.send(node, &headers, &format!("GET /v1/kv/web/{key}"), "").await.body;
        assert_eq!(seen[1], format!("a=1,large={},b=2,c=3", "x".repeat(250)));
        let passed = seen[0].as_str().unwrap();
        assert!(passed.starts_with(&sent[..36]) && passed.ends_with(flags), "{passed}");
        assert_eq!(passed != sent, node == 0 && flags == "01", "only a recorded span replaces the parent");

        let next = cluster.send(node, &headers[1..], &format!("GET /v1/kv/web/next-{key}"), "").await;
        assert_eq!(next.body, json!([null, null]));
    }
}
