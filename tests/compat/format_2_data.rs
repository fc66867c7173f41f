//! The part of a fixture that needs format version 2: linearizable and mergeable buckets, every Redis type and a feed.

use std::path::Path;

use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::support::server::Server;
use crate::{api_request, connect_redis, request, run_cli, send, send_for_json};

/// Each bucket's name and settings. `redis0` is created by its first command.
const BUCKETS: [(&str, &str); 5] = [
    ("registers", "mode=linearizable"),
    ("likes", "mode=counter"),
    ("rooms", "mode=set"),
    ("carts", "mode=map"),
    ("followed", "changes=true"),
];

/// The tokens that a client of the release received.
#[derive(Serialize, Deserialize)]
struct ClientTokens {
    /// The ETag of `registers/name`.
    etag: String,
    /// The context of `rooms/lobby`, before `cleo` was added.
    set_context: String,
    /// A position in the feed of `followed`, between the keys `read` and `unread`.
    cursor: String,
}

async fn header_of(server: &Server, key: &str, name: &str) -> String {
    send(request(server, Method::GET, key)).await.headers()[name].to_str().unwrap().to_owned()
}

async fn patch(server: &Server, key: &str, update: serde_json::Value) -> serde_json::Value {
    send_for_json(request(server, Method::PATCH, &format!("{key}?w=all")).body(update.to_string())).await
}

/// Has a release write the records, and saves the client's tokens in `root`.
pub(crate) async fn write(server: &Server, root: &Path) {
    for (bucket, settings) in BUCKETS {
        run_cli(server, &format!("bucket set {bucket} {settings} --timeout 10s"));
    }
    for key in ["registers/name", "registers/deleted"] {
        send(request(server, Method::PUT, key).header("idempotency-key", key).body("ada")).await;
    }
    send(request(server, Method::DELETE, "registers/deleted")).await;
    send(request(server, Method::PATCH, "registers/stock").body(r#"{"increment": 7}"#)).await;

    patch(server, "likes/post", json!({"increment": 5})).await;
    patch(server, "likes/post", json!({"increment": -2})).await;
    patch(server, "carts/ada", json!({"set": {"coupon": "SPRING"}, "increment": {"tea": 2, "jam": 1}})).await;
    patch(server, "carts/ada", json!({"remove": ["jam"]})).await;
    patch(server, "rooms/lobby", json!({"add": ["ada", "bob"]})).await;
    patch(server, "rooms/lobby", json!({"remove": ["bob"]})).await;
    let set_context = header_of(server, "rooms/lobby", "quorate-context").await;
    patch(server, "rooms/lobby", json!({"add": ["cleo"]})).await;

    send(request(server, Method::PUT, "followed/read?w=all").body("old")).await;
    let page = send_for_json(api_request(server, Method::GET, "buckets/followed/changes?cursor=now")).await;
    send(request(server, Method::PUT, "followed/unread?w=all").body("new")).await;

    let commands = [
        ("SET string text", "OK"),
        (r#"SET binary "\xff\x00""#, "OK"),
        ("SET expiring text EXAT 2082758400", "OK"),
        ("RPUSH list b a b", "3"),
        (r#"RPUSH binary-list "\xff\x00""#, "1"),
        ("HSET hash name ada age 36", "2"),
        ("SADD set a b", "2"),
        ("ZADD sorted 1.5 a -inf b", "2"),
    ];
    connect_redis(server).await.expect(&commands).await;

    let (etag, cursor) = (header_of(server, "registers/name", "etag").await, page["cursor"].as_str().unwrap().into());
    let tokens = serde_json::to_vec(&ClientTokens { etag, set_context, cursor }).unwrap();
    std::fs::write(root.join("client-tokens.json"), tokens).unwrap();
}

/// Checks every value through every node.
pub(crate) async fn assert_values(servers: &[Server]) {
    for server in servers {
        server.wait_until_ready().await;
    }
    for server in servers {
        for (key, value) in [
            ("registers/name", "ada"),
            ("registers/stock", "7"),
            ("likes/post", "3"),
            ("rooms/lobby", r#"["ada","cleo"]"#),
            ("carts/ada", r#"{"coupon":"SPRING","tea":2}"#),
            ("followed/unread", "new"),
        ] {
            assert_eq!(send(request(server, Method::GET, key)).await.text().await.unwrap().trim_end(), value, "{key}");
        }
        assert_eq!(request(server, Method::GET, "registers/deleted").send().await.unwrap().status(), 404);
        let commands = [
            ("GET string", "text"),
            ("GET binary", "\u{fffd}\0"),
            ("STRLEN binary", "2"),
            ("EXPIRETIME expiring", "2082758400"),
            ("LRANGE list 0 -1", "[b, a, b]"),
            (r#"LPOS binary-list "\xff\x00""#, "0"),
            ("HMGET hash name age", "[ada, 36]"),
            ("SMISMEMBER set a b c", "[1, 1, 0]"),
            ("ZRANGE sorted 0 -1 WITHSCORES", "[b, -inf, a, 1.5]"),
            ("DBSIZE", "8"),
        ];
        connect_redis(server).await.expect(&commands).await;
    }
}

/// Checks that the ETag, the context and the cursor that the release issued still work. Changes the values.
pub(crate) async fn assert_client_tokens(servers: &[Server], root: &Path) {
    let tokens: ClientTokens =
        serde_json::from_slice(&std::fs::read(root.join("client-tokens.json")).unwrap()).unwrap();
    for (server, status) in servers.iter().zip([204, 412]) {
        let put = request(server, Method::PUT, "registers/name").header("if-match", &tokens.etag).body("bob");
        assert_eq!(put.send().await.unwrap().status(), status);
    }
    assert!(header_of(&servers[2], "registers/name", "etag").await > tokens.etag, "versions keep rising");

    let clear = request(&servers[1], Method::PATCH, "rooms/lobby").header("quorate-context", &tokens.set_context);
    assert_eq!(send_for_json(clear.body(r#"{"clear": true}"#)).await, json!(["cleo"]));
    assert_eq!(patch(&servers[2], "likes/post", json!({"increment": 1})).await, 4);

    // However old the fixture is, a node keeps its log for ten minutes after a start.
    let path = format!("buckets/followed/changes?cursor={}", tokens.cursor);
    let page = send_for_json(api_request(&servers[1], Method::GET, &path)).await;
    let keys: Vec<_> = page["changes"].as_array().unwrap().iter().map(|change| &change["key"]).collect();
    assert_eq!(keys, ["unread"], "{page}");
}
