//! Listings on a real node, through `quorate keys` and an ordinary HTTP library.

use reqwest::Method;
use serde_json::Value;

use crate::faults::expect_exit;
use crate::import::{import, single_node};
use crate::support::process::{stderr, stdout};

fn run(base: u16, line: &str) -> String {
    stdout(&expect_exit(0, base, &line.split(' ').collect::<Vec<_>>()))
}

async fn send(method: Method, port: u16, target: &str) -> String {
    let http = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    http.request(method, format!("http://127.0.0.1:{port}{target}")).send().await.unwrap().text().await.unwrap()
}

async fn get(base: u16, target: &str) -> Value {
    serde_json::from_str(&send(Method::GET, base, target).await).unwrap()
}

/// Returns the number of keys that the node's listings have taken from replicas.
async fn keys_read(base: u16) -> u64 {
    let metrics = send(Method::GET, base + 1, "/metrics").await;
    let line = metrics.lines().find(|line| line.starts_with("quorate_list_keys_total")).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn large_folders_are_listed_without_reading_most_of_their_keys() {
    let (_node, base) = single_node();
    let rows: String = (0..15_000).map(|number| format!("dir{}/{number}\n", number % 3)).collect();
    import(0, base, "b --key id", format!("id\ndir1.txt\n{rows}"));

    for (flags, expected) in
        [("", "dir0/\ndir1.txt\ndir1/\ndir2/\n"), (" --reverse", "dir2/\ndir1/\ndir1.txt\ndir0/\n")]
    {
        let before = keys_read(base).await;
        assert_eq!(run(base, &format!("keys b --delimiter /{flags}")), expected);
        let read = keys_read(base).await - before;
        // Each folder costs about one default page, whatever its size.
        assert!((4..=5 * 1000).contains(&read), "the node read {read} of 15,001 keys");
    }

    assert_eq!(run(base, "keys b --delimiter / --count"), "4\n");
    let json = run(base, "keys b --delimiter / --limit 1 -o json");
    assert_eq!(json, "{\"folder\":\"dir0/\",\"folder_b64\":\"ZGlyMC8\"}\n");
    let table = run(base, "keys b --delimiter / --values -o table");
    assert!(table.lines().any(|line| line.split_whitespace().eq(["dir0/", "-", "-"])), "{table}");
}

#[tokio::test]
async fn a_plus_is_a_space_except_in_a_range_delete() {
    let (_node, base) = single_node();
    run(base, "bucket set b changes=true");
    run(base, "bucket set cache role=cache");
    for bucket in ["b", "cache"] {
        for key in ["New York", "New+York"] {
            expect_exit(0, base, &["put", bucket, key, "v"]);
        }
    }

    for (target, field, expected) in [
        ("b/keys?prefix=New+Y", "keys", "New York"),
        ("b/keys?prefix=New%2BY", "keys", "New+York"),
        ("b/keys?start=New+Y&end=New+Z", "keys", "New York"),
        ("cache/cached-keys?prefix=New+Y", "keys", "New York"),
        ("b/changes?prefix=New+Y", "changes", "New York"),
    ] {
        let page = get(base, &format!("/v1/buckets/{target}")).await;
        let keys: Vec<&Value> = page[field].as_array().into_iter().flatten().map(|key| &key["key"]).collect();
        assert_eq!(keys, [expected], "{target}: {page}");
    }

    for query in ["prefix=New+Y", "start=New+Y&end=O", "start=A&end=New+Z"] {
        let refusal = send(Method::DELETE, base, &format!("/v1/buckets/b/keys?{query}")).await;
        assert!(refusal.contains("is ambiguous; use %20"), "{refusal}");
    }
    assert_eq!(run(base, "keys b --count"), "2\n");
}

#[test]
fn the_refusal_to_list_a_cache_names_the_route_that_does() {
    let (_node, base) = single_node();
    run(base, "bucket set cache role=cache");
    let refusal = stderr(&crate::faults::run(base, &["keys", "cache"]));
    assert!(refusal.contains("/v1/buckets/cache/cached-keys"), "{refusal}");
}

#[tokio::test]
async fn a_parameter_of_another_route_gets_advice() {
    let (_node, base) = single_node();
    for (target, advice) in [
        ("/v1/buckets/b/keys?offset=10", "send the cursor of the previous one"),
        ("/v1/buckets/b/keys?page=2", "send the cursor of the previous one"),
        ("/v1/buckets/b/keys?top=10", "this request takes prefix, "),
        ("/v1/kv/b/k?offset=10", "this request takes consistency, "),
    ] {
        let problem = get(base, target).await;
        assert!(problem["detail"].as_str().unwrap().contains(advice), "{problem}");
    }
}
