//! Token rights on every route, revocation and the audit log.

use std::io::{Read, Write};
use std::net::TcpStream;

use quorate::server::http::openapi;
use serde_json::{Value, json};

use super::site::{Site, TOKENS, reload, wait_for_log};

fn start() -> Site {
    let site = Site::new(1, &[TOKENS]);
    site.create_token("other", "--read 'other*' --write 'other*' --manage 'other*'");
    site.create_token("reader", "--read carts");
    site.create_token("writer", "--write carts");
    site.create_token("monitor", "--monitor");
    site.create_token("manager", "--manage carts");
    site.create_token("operator", "--admin");
    site.run("echo qrt_wrong > wrong.token");
    site.start()
}

/// Sends `METHOD /path` with the named token, and returns the status and body.
async fn send(site: &Site, token: &str, line: &str, body: &str) -> (u16, String) {
    let ((method, path), ports) = (line.split_once(' ').unwrap(), &site.nodes[0].ports);
    let port = if path.starts_with("/v1") { ports.client } else { ports.admin };
    let http = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    let request = http.request(method.parse().unwrap(), format!("http://127.0.0.1:{port}{path}")).body(body.to_owned());
    let request = if token == "none" { request } else { request.bearer_auth(site.secret(token)) };
    let response = request.header("content-type", "application/json").send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

/// Returns the status with which a request must be denied. It is independent of the rights that the routes declare.
fn expected_denial(token: &str, method: &str, path: &str) -> Option<u16> {
    let reads = matches!(method, "GET" | "HEAD");
    let allowed = match (token, path) {
        ("root", _) | (_, "/livez" | "/readyz" | "/v1/identity") => true,
        ("none" | "wrong", _) => return Some(401),
        ("reader" | "writer" | "manager", "/v1/buckets/{bucket}/transaction") => true,
        (_, "/v1/batch" | "/v1/buckets" | "/v1/hot" | "/v1/routing" | "/v1/openapi.json") => true,
        // These need the admin right and a right on buckets.
        (_, "/v1/snapshots/{id}/{member}" | "/v1/snapshots/{id}/{member}/{file}" | "/admin/backups/pages/{bucket}") => {
            false
        }
        ("reader", "/v1/buckets/{bucket}/archive") => method == "POST",
        ("manager", "/v1/buckets/{bucket}/archive") => method == "DELETE",
        // It needs the manage right only for a change.
        ("reader" | "writer", "/v1/buckets/{bucket}") if method == "PATCH" => true,
        ("reader", _) => reads && path.starts_with("/v1"),
        ("writer", "/v1/buckets/{bucket}") => reads,
        ("writer" | "manager", _) if path.contains("/indexes") => reads || token == "manager",
        ("writer", _) => !reads && method != "PATCH" && path.starts_with("/v1/kv"),
        ("monitor", _) => reads && !path.starts_with("/v1"),
        ("manager", "/v1/buckets/{bucket}/stranded") => !reads,
        ("manager", _) => matches!(path, "/v1/buckets/{bucket}" | "/v1/buckets/{bucket}/purge"),
        ("operator", _) => !path.starts_with("/v1"),
        _ => false,
    };
    (!allowed).then_some(403)
}

/// The OpenAPI documents are generated from the route tables.
#[tokio::test]
async fn every_route_declares_and_enforces_a_right() {
    let _cpu = crate::support::cpu::shared().await;
    let (site, mut routes) = (start(), 0);
    for document in [openapi::client(), openapi::admin()] {
        let document: Value = serde_json::from_slice(&document).unwrap();
        for (path, operations) in document["paths"].as_object().unwrap() {
            for (method, operation) in operations.as_object().unwrap() {
                let method = method.to_uppercase();
                assert_ne!(operation["x-right"].as_str().unwrap(), "undeclared", "{method} {path} needs `requires`");
                let query =
                    if operation["operationId"].as_str().unwrap().contains("KeyB64") { "?key_b64=aw" } else { "" };
                let line = format!("{method} {}{query}", path.replace("{bucket}", "carts").replace(['{', '}'], ""));
                for token in ["none", "wrong", "other", "reader", "writer", "monitor", "manager", "operator", "root"] {
                    // The malformed body keeps most permitted changes from taking effect.
                    let (status, body) = send(&site, token, &line, "?").await;
                    let denial = Some(status).filter(|status| matches!(status, 401 | 403));
                    assert_eq!(denial, expected_denial(token, &method, path), "{token}: {line}: {status} {body}");
                }
                routes += 1;
            }
        }
    }
    assert!(routes >= 60, "only {routes} routes");
    let metrics = send(&site, "monitor", "GET /metrics", "").await.1;
    let denied = metrics.lines().find_map(|line| line.strip_prefix("quorate_access_denied_total ")).unwrap();
    let logged = site.nodes[0].log().matches("access denied").count();
    assert!((10..denied.parse().unwrap()).contains(&logged), "{logged} of {denied} denials were logged");
    wait_for_log(&site.nodes[0], "some denials were not logged", 1);
}

#[tokio::test]
async fn rights_cover_batches_returned_values_bucket_lists_and_backing_buckets() {
    let _cpu = crate::support::cpu::shared().await;
    let site = start();
    let status = async |token, line, body| send(&site, token, line, body).await.0;
    assert_eq!(status("root", "PUT /v1/buckets/carts", "{}").await, 201);
    assert_eq!(status("writer", "PUT /v1/kv/carts/k", "private").await, 204);
    assert_eq!(status("writer", "PUT /v1/kv/carts/k?return=body", "x").await, 403);
    assert_eq!(status("writer", "DELETE /v1/kv/carts/k?return=body", "").await, 403);

    let batch = json!({"ops": [
        {"op": "get", "bucket": "carts", "key": "k"},
        {"op": "put", "bucket": "carts", "key": "new", "value": "x"},
        {"op": "put", "bucket": "carts", "key": "k", "value": "x", "return": "body"},
        {"op": "delete", "bucket": "other", "key": "k"},
    ]});
    for (token, expected) in [("writer", [403, 204, 403, 403]), ("reader", [200, 403, 403, 403])] {
        let answer: Value =
            serde_json::from_str(&send(&site, token, "POST /v1/batch", &batch.to_string()).await.1).unwrap();
        assert_eq!(
            [0, 1, 2, 3].map(|index| answer["results"][index]["status"].as_u64().unwrap()),
            expected,
            "{answer}"
        );
    }
    assert!(send(&site, "reader", "GET /v1/buckets", "").await.1.contains("carts"));
    assert!(!send(&site, "other", "GET /v1/buckets", "").await.1.contains("carts"));

    let cache = r#"{"role": "cache", "backing": "carts"}"#;
    assert_eq!(status("other", "PUT /v1/buckets/other-cache", cache).await, 403);
    assert_eq!(status("root", "PUT /v1/buckets/other-cache", cache).await, 201);
    assert_eq!(status("other", "GET /v1/kv/other-cache/k", "").await, 403);
    assert_eq!(status("other", "PUT /v1/kv/other-cache/k", "x").await, 403);
    assert_eq!(send(&site, "root", "GET /v1/kv/other-cache/k", "").await, (200, "private".into()));
}

#[tokio::test]
async fn conditions_and_increments_need_the_read_right() {
    let _cpu = crate::support::cpu::shared().await;
    let site = start();
    site.create_token("both", "--read carts --write carts");
    reload(&site.nodes[0]);
    assert_eq!(send(&site, "root", "PUT /v1/buckets/carts", r#"{"mode": "linearizable"}"#).await.0, 201);
    for (body, expected) in [
        (r#"{"ops": [{"op": "put", "key": "t", "value": "1"}]}"#, [403, 403, 200, 200]),
        (r#"{"ops": [{"op": "get", "key": "t"}]}"#, [403, 200, 403, 200]),
        (r#"{"ops": [{"op": "increment", "key": "t"}]}"#, [403, 403, 403, 200]),
        (
            r#"{"conditions": [{"key": "t", "exists": true}], "ops": [{"op": "delete", "key": "t"}]}"#,
            [403, 403, 403, 200],
        ),
    ] {
        for (token, expected) in ["other", "reader", "writer", "both"].into_iter().zip(expected) {
            let (status, answer) = send(&site, token, "POST /v1/buckets/carts/transaction?timeout=20s", body).await;
            assert_eq!(status, expected, "{token}: {body}: {answer}");
        }
    }
    let batch = json!({"ops": [
        {"op": "put", "bucket": "carts", "key": "a", "value": "x"},
        {"op": "put", "bucket": "carts", "key": "b", "value": "x", "if_none_match": "*"},
        {"op": "put", "bucket": "carts", "key": "c", "value": "x", "context": "absent"},
        {"op": "patch", "bucket": "carts", "key": "d", "increment": 1},
    ]});
    for (token, expected) in [("writer", [204, 403, 403, 403]), ("both", [204, 204, 204, 200])] {
        let answer = send(&site, token, "POST /v1/batch", &batch.to_string()).await.1;
        let answer: Value = serde_json::from_str(&answer).unwrap();
        assert_eq!([0, 1, 2, 3].map(|at| answer["results"][at]["status"].as_u64().unwrap()), expected, "{answer}");
    }
    let delete = r#"curl -s -X DELETE -H "Authorization: Bearer $(cat writer.token)" -H 'If-Match: *'"#;
    site.assert_prints(&format!("{delete} $CLIENT/v1/kv/carts/a"), "no read right on bucket carts");
}

#[tokio::test]
async fn ensure_needs_the_manage_right_only_for_a_change() {
    let _cpu = crate::support::cpu::shared().await;
    let site = start();
    let ensure = async |token, body| send(&site, token, "PATCH /v1/buckets/carts", body).await.0;
    assert_eq!(ensure("writer", r#"{"w": "all"}"#).await, 403);
    assert_eq!(ensure("manager", r#"{"w": "all"}"#).await, 201);
    assert_eq!(ensure("reader", r#"{"w": "all"}"#).await, 200);
    assert_eq!(ensure("reader", r#"{"w": null}"#).await, 403);

    let cache = r#"{"role": "cache", "backing": "carts"}"#;
    assert_eq!(send(&site, "other", "PATCH /v1/buckets/other-cache", cache).await.0, 403);
    let is_audited = |line: &&str| line.contains("action") && line.contains("PATCH") && line.contains("/carts");
    wait_for_log(&site.nodes[0], "/v1/buckets/other-cache", 2);
    assert_eq!(site.nodes[0].log().lines().filter(is_audited).count(), 1);
}

#[tokio::test]
async fn writer_gets_no_value_from_a_touch_or_a_failed_condition() {
    let _cpu = crate::support::cpu::shared().await;
    let site = start();
    assert_eq!(send(&site, "root", "PUT /v1/buckets/carts", r#"{"role": "cache"}"#).await.0, 201);
    assert_eq!(send(&site, "writer", "PUT /v1/kv/carts/k", "private").await.0, 204);
    assert_eq!(send(&site, "writer", "PATCH /v1/kv/carts/k?touch=true&return=body", "").await.0, 403);

    // In a cache, this is the one write that has a condition and needs no read right.
    for (token, is_shown) in [("writer", false), ("root", true)] {
        let curl =
            format!(r#"curl -s -X PUT -H "Authorization: Bearer $(cat {token}.token)" -H 'Quorate-Context: absent'"#);
        let output = format!("{curl} -d v $CLIENT/v1/kv/carts/k?keep_ttl=true | tee failed.json");
        site.assert_prints(&output, "precondition_failed");
        site.assert_prints("grep -c '\"current\"' failed.json || true", if is_shown { "1" } else { "0" });
    }
}

#[tokio::test]
async fn writes_past_the_limits_need_the_manage_right() {
    let _cpu = crate::support::cpu::shared().await;
    let site = start();
    assert_eq!(send(&site, "root", "PUT /v1/buckets/carts", r#"{"max_value": 3}"#).await.0, 201);
    let batch = r#"{"ops": [{"op": "put", "bucket": "carts", "key": "k", "value": "long", "ignore_limits": true}]}"#;
    assert_eq!(send(&site, "root", "PUT /v1/kv/carts/k", "long").await.0, 413);
    for (token, expected) in [("writer", 403), ("root", 204)] {
        assert_eq!(send(&site, token, "PUT /v1/kv/carts/k?ignore_limits=true", "long").await.0, expected);
        let answer: Value = serde_json::from_str(&send(&site, token, "POST /v1/batch", batch).await.1).unwrap();
        assert_eq!(answer["results"][0]["status"], expected, "{answer}");
    }
}

#[cfg(feature = "backup")]
#[tokio::test]
async fn backup_with_only_an_admin_token_file_names_the_missing_token() {
    let _cpu = crate::support::cpu::shared().await;
    let site = start();
    let create = "quorate backup create file://$PWD/backups --endpoint $CLIENT --admin $ADMIN";
    let create = format!("unset QUORATE_TOKEN_FILE; QUORATE_ADMIN_TOKEN_FILE=root.token {create}");
    site.assert_fails(&create, "QUORATE_TOKEN_FILE to a token from `quorate token create backup --admin --read '*'`");
}

#[tokio::test]
async fn import_needs_the_manage_right_only_for_missing_indexes() {
    let _cpu = crate::support::cpu::shared().await;
    let site = Site::new(1, &[TOKENS]);
    site.create_token("app", "--read '*' --write '*'");
    let site = site.start();
    site.run("quorate index create carts by-n /n; quorate put carts k tea");
    site.run("export QUORATE_TOKEN_FILE=app.token; quorate export carts >file; quorate import carts file");
    site.assert_fails("quorate import copy file --token-file app.token", r#"index by-n on ["/n"]: unauthorized"#);
    site.assert_prints("quorate get copy k", "tea");
}

#[tokio::test]
async fn put_is_authorized_again_after_its_body_arrives() {
    let _cpu = crate::support::cpu::shared().await;
    let site = start();
    let mut connection = TcpStream::connect(site.nodes[0].client_address()).unwrap();
    let head = format!(
        "PUT /v1/kv/other-cache/k HTTP/1.1\r\nhost: db\r\nauthorization: Bearer {}\r\ncontent-length: 1\r\n\
         expect: 100-continue\r\nconnection: close\r\n\r\n",
        site.secret("other")
    );
    connection.write_all(head.as_bytes()).unwrap();
    let mut accepted = [0; 25];
    connection.read_exact(&mut accepted).unwrap();
    assert_eq!(&accepted, b"HTTP/1.1 100 Continue\r\n\r\n");

    assert_eq!(send(&site, "root", "PUT /v1/buckets/carts", "{}").await.0, 201);
    let cache = r#"{"role": "cache", "backing": "carts"}"#;
    assert_eq!(send(&site, "root", "PUT /v1/buckets/other-cache", cache).await.0, 201);
    connection.write_all(b"x").unwrap();
    let response = std::io::read_to_string(connection).unwrap();
    assert!(response.starts_with("HTTP/1.1 403") && response.contains("right on bucket carts"), "{response}");
    assert_eq!(send(&site, "root", "GET /v1/kv/carts/k", "").await.0, 404);
}

#[test]
fn read_with_a_lease_needs_the_write_right() {
    let _cpu = crate::support::cpu::shared_blocking();
    let read =
        r#"curl -s -H "Authorization: Bearer $(cat reader.token)" -H 'Quorate-Lease: acquire' $CLIENT/v1/kv/carts/k"#;
    start().assert_prints(read, "no write right on bucket carts");
}

#[tokio::test]
async fn reload_revokes_tokens_and_never_opens_the_node() {
    let _cpu = crate::support::cpu::shared().await;
    let site = start();
    let (node, read) = (&site.nodes[0], async |token| send(&site, token, "GET /v1/kv/carts/k", "").await.0);
    assert_eq!(read("reader").await, 404);
    site.run("quorate token limit reader 1 --file tokens");
    reload(node);
    assert!(futures_util::future::join_all((0..20).map(|_| read("reader"))).await.contains(&429));
    site.run("quorate token limit reader 0 --file tokens");
    reload(node);
    assert_eq!(futures_util::future::join_all((0..20).map(|_| read("reader"))).await, [404; 20]);
    site.run("quorate token revoke reader --file tokens");
    reload(node);
    assert_eq!(read("reader").await, 401);

    site.run("cat root.token >> tokens");
    node.signal("HUP");
    wait_for_log(node, "line 7: expected NAME", 1);
    site.configure(&[]);
    node.signal("HUP");
    wait_for_log(node, "cannot be removed by a reload", 1);
    assert_eq!((read("none").await, read("root").await), (401, 404));
    assert!(!node.log().contains("qrt_"), "{}", node.log());
}

#[tokio::test]
async fn revocation_ends_streams_and_waits_without_further_data() {
    let _cpu = crate::support::cpu::shared().await;
    let site = start();
    assert_eq!(send(&site, "root", "PUT /v1/buckets/carts", r#"{"changes": true}"#).await.0, 201);
    let start = send(&site, "reader", "GET /v1/buckets/carts/invalidations", "").await.1;
    let cursor = serde_json::from_str::<Value>(&start).unwrap()["cursor"].as_str().unwrap().to_owned();
    let requests = [
        ("/v1/kv/carts/private?wait=5m".to_owned(), "*/*"),
        (format!("/v1/buckets/carts/invalidations?wait=5m&cursor={cursor}"), "*/*"),
        ("/v1/buckets/carts/changes?wait=5m".to_owned(), "*/*"),
        ("/v1/buckets/carts/changes".to_owned(), "application/x-ndjson"),
    ];
    let connections = requests.map(|(target, accept)| {
        let (mut connection, secret) =
            (TcpStream::connect(site.nodes[0].client_address()).unwrap(), site.secret("reader"));
        let head = format!("GET {target} HTTP/1.0\r\nauthorization: Bearer {secret}\r\naccept: {accept}\r\n\r\n");
        connection.write_all(head.as_bytes()).unwrap();
        connection
    });
    let metrics = r#"curl -s -H "Authorization: Bearer $(cat root.token)" $ADMIN/metrics"#;
    assert!(super::site::eventually(|| {
        let text = site.run(metrics);
        text.contains("watch_streams 1\n") && !text.contains("watch_waiting 0\n")
    }));
    site.run("quorate token revoke reader --file tokens");
    reload(&site.nodes[0]);
    assert_eq!(send(&site, "root", "PUT /v1/kv/carts/private", "private").await.0, 204);
    for response in connections.map(|connection| std::io::read_to_string(connection).unwrap()) {
        // A new bucket's reset may end the wait for invalidations before the revocation.
        assert!(response.contains(r#""code":"unauthorized""#) || response.contains(r#""keys_b64":[]"#), "{response}");
        assert!(!response.contains("private"), "{response}");
    }
}

#[tokio::test]
async fn audit_log_names_the_token_and_no_secret() {
    let _cpu = crate::support::cpu::shared().await;
    let site = start();
    for (token, line) in [
        ("root", "PUT /v1/kv/carts/k"),
        ("other", "PUT /v1/buckets/other"),
        ("root", "POST /admin/workers/scrub/pause"),
        ("reader", "PUT /v1/kv/carts/private-key"),
        ("wrong", "GET /metrics"),
    ] {
        send(&site, token, line, "{}").await;
    }
    wait_for_log(&site.nodes[0], "quorate::audit", 4);
    let log = site.nodes[0].log();
    let expected = [
        [r#""token":"other""#, "/v1/buckets/other", r#""status":201"#],
        [r#""token":"root""#, "/admin/workers/scrub/pause", r#""remote":"127.0.0.1:"#],
        [r#""token":"reader""#, "access denied", "no write right on bucket carts"],
        [r#""token":"(none)""#, "access denied", "/metrics"],
    ];
    for (line, parts) in log.lines().filter(|line| line.contains("quorate::audit")).zip(expected) {
        assert!(parts.iter().all(|part| line.contains(part)), "{parts:?}: {line}");
    }
    let shown = site.run(
        "cat tokens; quorate token list --file tokens; quorate config show --config quorate.toml
         ! quorate status --token-file $(cat root.token)",
    ) + &log;
    assert!(!shown.contains("qrt_") && !shown.contains("private-key"), "{shown}");
}
