//! Loads the token file in a release's fixture and uses its tokens.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use reqwest::Method;

use crate::format_4_data::wait_for_refusal;
use crate::support::server::{Server, pause};
use crate::{Release, api_request, run};

/// Each token's name and rights.
const TOKENS: [(&str, &str); 4] = [
    ("shop", "--read carts --write carts"),
    ("reports", "--read eu.*"),
    ("ops", "--admin --manage *"),
    ("limited", "--read carts --max-rate 1"),
];

/// Has the previous release write the file `tokens` in `root`, and each secret to `NAME.token`.
pub(crate) fn write(root: &Path) {
    for (name, rights) in TOKENS {
        let mut create = Command::new(Release::PREVIOUS.binary());
        create.args(["token", "create", name, "--file", "tokens"]).args(rights.split(' ')).current_dir(root);
        std::fs::write(root.join(format!("{name}.token")), run(&mut create)).unwrap();
    }
}

test_releases!(grant_the_same_rights: V0_2_0, V0_3_0, V0_4_0, V0_5_0, V0_6_0, V0_7_0, V0_8_0);

async fn grant_the_same_rights(release: Release) {
    let root = release.unpack_fixture();
    let mut server = Server::fresh(root.path(), "secured", &[]);
    server.require_tokens(&root.path().join("tokens"));
    server.set("node.timeout", "10s");
    server.start();
    let status = async |token: &str, method: Method, path: &str| {
        let secret = std::fs::read_to_string(root.path().join(format!("{token}.token"))).unwrap();
        let body = if method == Method::PUT { "{}" } else { "" };
        let response = api_request(&server, method, path).bearer_auth(secret.trim()).body(body).send().await;
        response.ok().map(|response| response.status().as_u16())
    };
    for _ in 0..600 {
        if status("shop", Method::GET, "kv/carts/anna").await.is_some_and(|status| status < 500) {
            break;
        }
        pause(Duration::from_millis(50)).await;
    }

    for (token, method, path, expected) in [
        ("shop", Method::PUT, "kv/carts/anna", 204),
        ("shop", Method::GET, "kv/carts/anna", 200),
        ("shop", Method::GET, "kv/eu.orders/1", 403),
        ("shop", Method::PUT, "buckets/carts", 403),
        ("reports", Method::GET, "kv/eu.orders/1", 404),
        ("reports", Method::PUT, "kv/eu.orders/1", 403),
        ("ops", Method::PUT, "buckets/carts", 201),
        ("ops", Method::GET, "kv/carts/anna", 403),
    ] {
        assert_eq!(status(token, method.clone(), path).await, Some(expected), "{token}: {method} {path}");
    }
    assert_eq!(api_request(&server, Method::GET, "kv/carts/anna").send().await.unwrap().status(), 401);
    if release.has_format_4() {
        let secret = std::fs::read_to_string(root.path().join("limited.token")).unwrap();
        wait_for_refusal(api_request(&server, Method::GET, "kv/carts/anna").bearer_auth(secret.trim()), 429).await;
    }
}
