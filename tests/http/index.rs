//! The page at `/` of the client and admin ports.

use quorate::node::{Builder, Node};

use crate::raw_http::{self, Response};
use crate::support::embedded;

const LOOPBACK: &str = "127.0.0.1:0";
const ANYWHERE: &str = "0.0.0.0:0";
const CURL: &str = "*/*";
const BROWSER: &str = "text/html,application/xhtml+xml,*/*;q=0.8";

fn builder() -> Builder {
    Node::builder().name("n1").peer_listen(LOOPBACK).insecure(true)
}

/// Starts a node, and also returns its client and admin ports.
async fn start(builder: Builder) -> (Node, u16, u16) {
    let node = builder.start().await.unwrap();
    node.wait_until_ready().await.unwrap();
    let client = node.client_addr().map_or(0, |address| address.port());
    let admin = node.admin_addr().map_or(0, |address| address.port());
    (node, client, admin)
}

async fn send(port: u16, verb_and_target: &str, host: &str, accept: &str) -> Response {
    let request = format!("{verb_and_target} HTTP/1.1\r\nhost: {host}\r\naccept: {accept}\r\n\r\n");
    raw_http::send_unchecked(([127, 0, 0, 1], port).into(), request.as_bytes()).await
}

async fn page(port: u16, host: &str, accept: &str) -> String {
    let response = send(port, "GET /", host, accept).await;
    assert_eq!(response.status, 200);
    let media_type = if accept == BROWSER { "text/html; charset=utf-8" } else { "text/plain; charset=utf-8" };
    assert_eq!(response.header("content-type"), Some(media_type));
    String::from_utf8(response.body).unwrap()
}

#[tokio::test]
async fn both_ports_lead_to_the_apis_and_the_console() {
    let (node, client, admin) = start(builder().client_listen(LOOPBACK).admin_listen(LOOPBACK)).await;
    let links =
        [(admin, "/console/"), (client, "/v1/openapi.json"), (admin, "/admin/openapi.json"), (admin, "/admin/status")];
    for port in [client, admin] {
        let host = format!("localhost:{port}");
        let text = page(port, &host, CURL).await;
        let html = page(port, &host, BROWSER).await;
        assert!(!text.contains('<') && !text.contains("token"), "{text}");
        for (target, path) in links {
            let url = format!("http://localhost:{target}{path}");
            assert!(text.contains(&url), "{text}");
            let href = if target == port { format!(".{path}") } else { url };
            assert!(html.contains(&format!("href=\"{href}\"")), "{html}");
            assert_eq!(send(target, &format!("GET {path}"), "localhost", CURL).await.status, 200, "{path}");
        }
        assert_eq!(send(port, "HEAD /", &host, CURL).await.status, 200);
        assert_eq!(send(port, "DELETE /", &host, CURL).await.header("allow"), Some("GET, HEAD"));
    }
    embedded::stop(vec![node]).await;
}

#[tokio::test]
async fn the_other_port_is_linked_only_if_the_callers_host_leads_to_it() {
    let (node, client, admin) = start(builder().client_listen(ANYWHERE).admin_listen(LOOPBACK)).await;
    for host in ["localhost", "127.0.0.1"] {
        let text = page(client, &format!("{host}:{client}"), CURL).await;
        assert!(text.contains(&format!("http://{host}:{admin}/console/")), "{text}");
        let text = page(admin, &format!("{host}:{admin}"), CURL).await;
        assert!(text.contains(&format!("http://{host}:{client}/v1/openapi.json")), "{text}");
    }
    // Another machine, a port mapping and a proxy.
    for host in [format!("db.test:{client}").as_str(), "localhost:1", "db.test"] {
        let text = page(client, host, CURL).await;
        assert!(text.contains(&format!(" /console/ on the node's admin port ({admin})")), "{text}");
    }
    for host in ["odd'&amp;", "odd\"><b>", "odd@localhost"] {
        let html = page(client, &format!("{host}:{client}"), BROWSER).await;
        assert!(!html.contains("odd"), "{html}");
    }
    embedded::stop(vec![node]).await;
}

#[tokio::test]
async fn a_listener_that_the_node_lacks_is_left_out() {
    let (node, client, _) = start(builder().client_listen(LOOPBACK)).await;
    let text = page(client, "localhost", CURL).await;
    assert!(text.contains("/v1/openapi.json") && !text.contains("console"), "{text}");
    embedded::stop(vec![node]).await;

    let (node, _, admin) = start(builder().admin_listen(LOOPBACK)).await;
    let text = page(admin, "localhost", CURL).await;
    assert!(text.contains("/console/") && !text.contains("/v1/"), "{text}");
    embedded::stop(vec![node]).await;
}

#[tokio::test]
async fn the_page_needs_no_token_and_names_the_apis_that_do() {
    let directory = tempfile::tempdir().unwrap();
    let tokens = directory.path().join("tokens");
    std::fs::write(&tokens, format!("ops blake3:{} admin\n", blake3::hash(b"secret"))).unwrap();
    for (secured, advice) in [
        (builder().secret("sixteen bytes or more").tokens_file(tokens), "The APIs need a token"),
        (builder().admin_token("secret"), "The admin API needs a token"),
    ] {
        let (node, client, admin) = start(secured.client_listen(LOOPBACK).admin_listen(LOOPBACK)).await;
        for port in [client, admin] {
            let text = page(port, "localhost", CURL).await;
            assert!(text.contains(advice), "{text}");
        }
        assert_eq!(send(admin, "GET /admin/status", "localhost", CURL).await.status, 401);
        embedded::stop(vec![node]).await;
    }
}
