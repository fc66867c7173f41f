//! The server side of the web console: its files, the data that the admin listener lets through, and the routes that it
//! added. `tests/console` tests the page itself.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorate::node::{Builder, Node};
use serde_json::{Value, json};

use crate::raw_http::{self, Response};
use crate::support::{embedded, ports};

const LOOPBACK: &str = "127.0.0.1:0";
const ANYWHERE: &str = "0.0.0.0:0";
const KEY: &str = "/v1/kv/carts/anna";
const LOCALHOST: (&str, &str) = ("host", "localhost:7401");
const FROM_SCRIPT: (&str, &str) = ("x-requested-with", "test");
/// Every way to read or change the data of the bucket `carts`.
const DATA_REQUESTS: [(&str, &str); 8] = [
    ("GET", "/v1/kv/carts/anna?explain=1"),
    ("GET", "/v1/replicas/carts/anna"),
    ("GET", "/v1/owners/carts/anna"),
    ("GET", "/v1/buckets/carts/keys?values=1"),
    ("PUT", KEY),
    ("DELETE", KEY),
    ("POST", "/v1/buckets/carts/purge"),
    ("GET", "/nodes/n1/v1/kv/carts/anna"),
];

/// Sends a request with exactly these headers to a port on loopback.
async fn send(to: Option<SocketAddr>, verb: &str, target: &str, headers: &[(&str, &str)], body: &str) -> Response {
    let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let request = format!("{verb} {target} HTTP/1.1\r\n{headers}content-length: {}\r\n\r\n{body}", body.len());
    raw_http::send_unchecked(([127, 0, 0, 1], to.unwrap().port()).into(), request.as_bytes()).await
}

/// Sends a request as the console does. Nodes without tokens ignore `token`.
async fn from_console(node: &Node, verb: &str, target: &str, token: &str, body: &str) -> Response {
    let bearer = format!("Bearer {token}");
    let headers = [LOCALHOST, FROM_SCRIPT, ("origin", "http://localhost:7401"), ("authorization", &bearer)];
    send(node.admin_addr(), verb, target, &headers, body).await
}

fn single_node() -> Builder {
    Node::builder().name("n1").peer_listen(LOOPBACK)
}

fn builder(client: &str, admin: &str) -> Builder {
    single_node().client_listen(client).admin_listen(admin).insecure(true).link_faults()
}

async fn start(builder: Builder) -> Node {
    let node = builder.start().await.unwrap();
    node.wait_until_ready().await.unwrap();
    node
}

/// Writes a token file in which each token's secret is its name.
fn tokens_file(directory: &Path) -> PathBuf {
    let tokens = [("reader", "read:carts"), ("writer", "read:carts write:carts"), ("ops", "admin")];
    let line = |(name, rights): (&str, &str)| format!("{name} blake3:{} {rights}\n", blake3::hash(name.as_bytes()));
    let path = directory.join("tokens");
    std::fs::write(&path, tokens.map(line).concat()).unwrap();
    path
}

async fn assert_no_data(node: &Node, headers: &[(&str, &str)], status: u16) {
    for (verb, target) in DATA_REQUESTS {
        let response = send(node.admin_addr(), verb, target, headers, "").await;
        // The relay may be refused before the token's rights are checked.
        let is_refused = response.status == status || (target.starts_with("/nodes/") && response.status == 403);
        assert!(is_refused, "{verb} {target} {headers:?}: {}", String::from_utf8_lossy(&response.body));
    }
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

#[tokio::test]
async fn every_file_is_served_without_a_token_under_a_strict_policy_and_within_the_size_limit() {
    let node = start(builder(LOOPBACK, LOOPBACK).admin_token("secret")).await;
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("console");
    let mut total = 0;
    for file in files_below(&directory).into_iter().filter(|file| file.extension().is_none_or(|kind| kind != "md")) {
        let path = format!("/console/{}", file.strip_prefix(&directory).unwrap().display());
        let response = send(node.admin_addr(), "GET", &path, &[LOCALHOST], "").await;
        assert!(response.body == std::fs::read(&file).unwrap(), "add {path} to src/server/http/console/files.rs");
        assert_eq!(response.header("x-content-type-options"), Some("nosniff"));
        total += response.body.len();
    }
    assert!(total < 200_000, "the console has {total} bytes, and they are sent uncompressed");

    let page = send(node.admin_addr(), "GET", "/console/", &[LOCALHOST], "").await;
    assert_eq!(page.header("content-type"), Some("text/html; charset=utf-8"));
    let policy: Vec<&str> = page.header("content-security-policy").unwrap().split("; ").collect();
    for required in ["default-src 'none'", "base-uri 'none'", "frame-ancestors 'none'", "trusted-types 'none'"] {
        assert!(policy.contains(&required), "{policy:?}");
    }
    for source in policy.iter().flat_map(|directive| directive.split(' ').skip(1)) {
        assert!(["'none'", "'self'", "'script'"].contains(&source), "{source}");
    }
    assert_eq!(send(node.admin_addr(), "GET", "/console", &[LOCALHOST], "").await.header("location"), Some("console/"));
    assert_eq!(send(node.admin_addr(), "GET", "/console/../Cargo.toml", &[LOCALHOST], "").await.status, 404);
    assert_eq!(send(node.client_addr(), "GET", "/console/", &[LOCALHOST], "").await.status, 404);
    embedded::stop(vec![node]).await;
}

#[tokio::test]
async fn without_tokens_the_admin_port_serves_no_data_and_the_console_uses_the_client_port() {
    let mut options = quorate::node::NodeOptions::default();
    options.access.allowed_hosts = vec!["db.test".into(), "localhost.db.test".into()];
    let node = start(single_node().options(options).client_listen(LOOPBACK).admin_listen(LOOPBACK)).await;
    let (client, admin) = (node.client_addr().unwrap().port(), node.admin_addr().unwrap().port());
    // A tunnel or a proxy to the admin port can send exactly what a local browser sends.
    assert_no_data(&node, &[("host", &format!("localhost:{admin}")), FROM_SCRIPT], 403).await;

    for (host, port, is_console) in [
        ("localhost", admin, true),
        ("127.0.0.1", admin, true),
        ("localhost", client, false),
        ("db.test", admin, false),
        ("localhost.db.test", admin, false),
    ] {
        let (page, api) = (format!("{host}:{port}"), format!("{host}:{client}"));
        let response = send(node.admin_addr(), "GET", "/console/access.json", &[("host", &page)], "").await;
        assert_eq!(response.json()["client_address"], json!(is_console.then_some(&api)), "{page}");
        assert_eq!(response.json()["data_refusal"].is_null(), is_console, "{page}");
        let sources = response.header("content-security-policy").unwrap().split_once("connect-src 'self'").unwrap().1;
        assert_eq!(sources.trim(), if is_console { api.as_str() } else { "" });

        let origin = format!("http://{page}");
        let response = send(node.client_addr(), "PUT", KEY, &[("host", &api), ("origin", &origin)], "tea").await;
        assert_eq!(response.status, if is_console { 204 } else { 403 }, "{page}");
        assert_eq!(response.header("access-control-allow-origin"), is_console.then_some(origin.as_str()));
    }
    let other_host = [LOCALHOST, ("origin", &format!("http://127.0.0.2:{admin}"))];
    assert_eq!(send(node.client_addr(), "DELETE", KEY, &other_host, "").await.status, 403);
    embedded::stop(vec![node]).await;
}

#[tokio::test]
async fn a_test_node_without_tokens_gives_data_only_to_the_local_console() {
    let node = start(builder(LOOPBACK, LOOPBACK)).await;
    let html = [LOCALHOST, ("content-type", "text/html")];
    assert_eq!(send(node.client_addr(), "PUT", KEY, &html, "<b>tea</b>").await.status, 204);

    // A link or a script tag; DNS rebinding; a reverse proxy.
    assert_no_data(&node, &[LOCALHOST], 404).await;
    assert_no_data(&node, &[("host", "db.test:7401"), FROM_SCRIPT], 403).await;
    assert_no_data(&node, &[("host", "localhost.db.test"), FROM_SCRIPT, ("origin", "http://localhost.db.test")], 403)
        .await;
    assert_no_data(&node, &[LOCALHOST, FROM_SCRIPT, ("x-forwarded-for", "192.0.2.1")], 403).await;
    for (verb, target) in [("PUT", KEY), ("POST", "/admin/drain"), ("OPTIONS", KEY), ("OPTIONS", "/admin/faults")] {
        for headers in [
            &[LOCALHOST, FROM_SCRIPT, ("origin", "http://localhost:8080")][..],
            &[LOCALHOST, FROM_SCRIPT, ("origin", "null")],
            &[LOCALHOST, ("origin", "http://localhost:7401")],
            &[("host", "db.test:7401"), FROM_SCRIPT, ("origin", "http://db.test:7401")],
        ] {
            let response = send(node.admin_addr(), verb, target, headers, "").await;
            assert_eq!(response.status, 403, "{verb} {target} {headers:?}");
            assert_eq!(response.header("access-control-allow-origin"), None);
        }
    }

    let read = from_console(&node, "GET", KEY, "", "").await;
    assert_eq!(read.body, b"<b>tea</b>");
    assert_eq!(read.header("content-security-policy"), Some("sandbox; default-src 'none'"));
    assert_eq!(from_console(&node, "DELETE", KEY, "", "").await.status, 204);
    embedded::stop(vec![node]).await;
}

#[tokio::test]
async fn an_admin_listener_that_reaches_further_than_the_client_listener_serves_no_data() {
    let directory = tempfile::tempdir().unwrap();
    let tokens = tokens_file(directory.path());
    for (builder, reason) in [
        (single_node().insecure(true).admin_listen(LOOPBACK), "no client listener"),
        (single_node().insecure(true).admin_listen(LOOPBACK).tokens_file(&tokens), "no client listener"),
        (builder(LOOPBACK, ANYWHERE).admin_token("writer"), "without tokens"),
        // A firewall may be all that protects the client port.
        (builder(ANYWHERE, ANYWHERE).admin_token("writer"), "without tokens"),
        (builder(LOOPBACK, ANYWHERE).tokens_file(&tokens), "the client port does not"),
    ] {
        let node = start(builder).await;
        assert_no_data(&node, &[LOCALHOST, FROM_SCRIPT, ("authorization", "Bearer writer")], 403).await;
        let access = send(node.admin_addr(), "GET", "/console/access.json", &[("host", "db.test")], "").await.json();
        assert!(access["data_refusal"].as_str().unwrap().contains(reason), "{access}");
        embedded::stop(vec![node]).await;
    }
}

#[tokio::test]
async fn the_console_has_exactly_the_rights_of_its_token() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(builder(ANYWHERE, ANYWHERE).tokens_file(tokens_file(directory.path())).admin_token("root")).await;
    for (token, status) in [("Bearer wrong", 401), ("Bearer root", 401), ("Bearer ops", 403)] {
        assert_no_data(&node, &[LOCALHOST, FROM_SCRIPT, ("authorization", token)], status).await;
    }
    for (token, verb, target, status) in [
        ("writer", "PUT", KEY, 204),
        ("reader", "GET", KEY, 200),
        ("reader", "GET", "/v1/replicas/carts/anna", 200),
        ("reader", "GET", "/v1/replicas/orders/1", 403),
        ("reader", "PUT", KEY, 403),
        ("reader", "DELETE", KEY, 403),
        ("writer", "GET", "/admin/nodes", 403),
        ("writer", "POST", "/admin/faults", 403),
        ("ops", "GET", "/admin/nodes", 200),
    ] {
        assert_eq!(from_console(&node, verb, target, token, "").await.status, status, "{token}: {verb} {target}");
    }
    for (token, grants) in [("writer", json!(["read:carts", "write:carts"])), ("root", json!(["admin"]))] {
        assert_eq!(from_console(&node, "GET", "/console/access.json", token, "").await.json()["grants"], grants);
    }
    assert_eq!(from_console(&node, "GET", "/console/access.json", "wrong", "").await.status, 401);
    let anonymous = send(node.admin_addr(), "GET", "/console/access.json", &[LOCALHOST], "").await;
    assert_eq!((anonymous.status, &anonymous.json()["grants"]), (200, &Value::Null));
    // A page that rebinds a DNS name has no token, so any name will do.
    let named = [("host", "db.test"), FROM_SCRIPT, ("origin", "https://db.test"), ("authorization", "Bearer writer")];
    assert_eq!(send(node.admin_addr(), "DELETE", KEY, &named, "").await.status, 204);
    embedded::stop(vec![node]).await;

    // Without a token file, an admin token also guards the data behind the admin port.
    let node = start(builder(LOOPBACK, LOOPBACK).admin_token("root")).await;
    assert_no_data(&node, &[LOCALHOST, FROM_SCRIPT], 401).await;
    assert_eq!(from_console(&node, "PUT", KEY, "root", "tea").await.status, 204);
    embedded::stop(vec![node]).await;
}

/// Starts n1, n2 and n3 with the usual ports, after `adjust` has changed each builder.
async fn cluster(adjust: impl Fn(&str, Builder) -> Builder) -> Vec<Node> {
    let bases = [(); 3].map(|()| ports::free_base());
    let address = |port: u16| format!("127.0.0.1:{port}");
    let mut nodes = Vec::new();
    for (name, base) in ["n1", "n2", "n3"].into_iter().zip(bases) {
        let mut config = embedded::config(name, &address(base + 2), bases.map(|base| address(base + 2)).into());
        config.node.client_address = address(base);
        let builder = Node::builder().config(config).client_listen(address(base)).admin_listen(address(base + 1));
        nodes.push(adjust(name, builder).start().await.unwrap());
    }
    embedded::wait_until_all_up(&nodes).await;
    for node in &nodes {
        node.wait_until_ready().await.unwrap();
    }
    nodes
}

/// Returns each replica's first value, or its state if it has none, in the order of the nodes' names.
async fn copies(node: &Node, prefix: &str) -> Value {
    let view = from_console(node, "GET", &format!("{prefix}/v1/replicas/carts/anna?timeout=5s"), "", "").await.json();
    let mut replicas = view["replicas"].as_array().unwrap().clone();
    replicas.sort_by_key(|copy| copy["node"].to_string());
    replicas.iter().map(|copy| copy["siblings"][0].get("value").unwrap_or(&copy["state"]).clone()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_relay_cuts_reads_and_heals_a_node_whose_stale_copy_inspection_does_not_repair() {
    let nodes = cluster(|_, builder| builder.link_faults()).await;
    let send = async |verb, target: &str, body| {
        let response = from_console(&nodes[0], verb, target, "", body).await;
        assert!(response.status < 300, "{verb} {target}: {}", String::from_utf8_lossy(&response.body));
        response
    };
    let wait_for = async |state: &str| {
        let sees =
            |node: &Node, name| node.status().members.iter().any(|peer| peer.name == name && peer.state == state);
        while !(sees(&nodes[0], "n3") && sees(&nodes[2], "n1") && sees(&nodes[2], "n2")) {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    assert_eq!(copies(&nodes[0], "").await, json!(["missing", "missing", "missing"]));
    for name in ["n1", "n2", "n3"] {
        send("POST", &format!("/nodes/{name}/admin/workers/hints/pause"), "").await;
        send("POST", &format!("/nodes/{name}/admin/workers/anti-entropy/pause"), "").await;
    }
    send("PUT", &format!("{KEY}?w=all"), "old").await;
    send("POST", "/nodes/n3/admin/faults", r#"{"kind":"cut"}"#).await;
    wait_for("down").await;
    send("DELETE", &format!("{KEY}?w=2"), "").await;
    assert_eq!(copies(&nodes[0], "").await, json!(["deleted", "deleted", "unreachable"]));
    assert_eq!(copies(&nodes[0], "/nodes/n3").await, json!(["unreachable", "unreachable", "old"]));
    assert_eq!(send("GET", &format!("/nodes/n3{KEY}?r=1"), "").await.body, b"old");

    send("POST", "/nodes/n3/admin/faults", r#"{"kind":"heal"}"#).await;
    wait_for("up").await;
    for _ in 0..2 {
        assert_eq!(copies(&nodes[0], "").await, json!(["deleted", "deleted", "old"]));
    }
    embedded::stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_relay_needs_fault_injection_and_the_other_nodes_token() {
    let nodes = cluster(|name, builder| match name {
        "n1" => builder.link_faults(),
        "n2" => builder.link_faults().admin_token("two"),
        _ => builder,
    })
    .await;
    for (from, target, token, status) in [
        (0, "/nodes/n2/admin/faults", "two", 200),
        (0, "/nodes/n2/admin/faults", "wrong", 401),
        (0, "/nodes/n3/admin/status", "", 403),
        (2, "/nodes/n1/admin/status", "", 403),
        (0, "/nodes/n9/admin/status", "", 404),
        (0, "/nodes/n2/nodes/n1/admin/status", "two", 404),
    ] {
        assert_eq!(from_console(&nodes[from], "GET", target, token, "").await.status, status, "{target}");
    }
    embedded::stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_collects_every_members_counters_and_previews_large_values() {
    let mut nodes = cluster(|_, builder| builder.link_faults()).await;
    let value = "€".repeat(1000);
    assert_eq!(from_console(&nodes[1], "PUT", &format!("{KEY}?w=all"), "", &value).await.status, 204);
    let view = from_console(&nodes[0], "GET", "/v1/replicas/carts/anna?timeout=5s", "", "").await.json();
    let sibling = &view["replicas"][0]["siblings"][0];
    assert_eq!((&sibling["value"], &sibling["size"]), (&json!("€".repeat(341)), &json!(3000)));

    embedded::stop(nodes.split_off(2)).await;
    assert!(from_console(&nodes[1], "GET", &format!("{KEY}?r=all"), "", "").await.status >= 500);
    let view = from_console(&nodes[0], "GET", "/admin/nodes?timeout=5s", "", "").await.json();
    let report = |name| &view["nodes"].as_array().unwrap().iter().find(|node| node["name"] == name).unwrap()["report"];
    assert_eq!(report("n1")["writes"]["total"], 0);
    assert_eq!((&report("n2")["writes"]["total"], &report("n2")["writes"]["failed"]), (&json!(1), &json!(0)));
    assert_eq!(report("n2")["reads"]["failed"], 1);
    assert_eq!(report("n2")["writes"]["latency"].as_array().unwrap().last().unwrap()["count"], 1);
    assert!(report("n3").is_null());
    embedded::stop(nodes).await;
}
