//! A query returns what matched, and a delete does no more than was asked.

use std::cell::Cell;

use futures_util::future::join_all;
use quorate::kv::batch::{BatchResult, Operation};
use quorate::options::WriteOptions;
use serde_json::json;

use super::App;
use crate::linearizable::{TIMEOUT, id};
use crate::support::cpu;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletes_refuse_a_body_and_follow_the_puts_of_their_batch() {
    let _cpu = cpu::shared().await;
    let app = App::start(&[]).await;
    app.fill("k", 10, &json!(1), "never").await;
    for (request, body) in [
        ("DELETE /v1/buckets/b/keys?start=k2", "end=k4"),
        ("DELETE /v1/buckets/b/keys?start=k2", r#"{"end": "k4"}"#),
        ("DELETE /v1/buckets/b/keys?start=k+2", ""),
        ("DELETE /v1/buckets/b", "prefix=k2"),
        ("POST /v1/buckets/b/purge", "prefix=k2"),
    ] {
        assert_eq!(app.0.call(0, "", request, body).await.status, 400, "{request}");
    }
    assert_eq!(app.send("DELETE /v1/buckets/b/keys?start=k2&end=k4", "{}").await["deleted"], 2);

    let options = || WriteOptions { timeout: TIMEOUT, ..WriteOptions::default() };
    let ids = (0..50).map(|n| id("other", &n.to_string()));
    let pairs =
        ids.flat_map(|id| [Operation::Put(id.clone(), "v".into(), options()), Operation::Delete(id, options())]);
    let results = app.0.client().batch(pairs.collect()).await.unwrap();
    assert!(results.iter().all(|result| matches!(result, BatchResult::Wrote(Ok(_)))), "{results:?}");
    assert_eq!(app.send("GET /v1/buckets/other/keys?r=quorum", "").await["keys"], json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn page_has_every_worker_while_their_terms_move() {
    let _cpu = cpu::shared().await;
    let app = App::with_index(&["/state", "/seen"]).await;
    app.fill("w", 20, &json!({"state": "alive", "seen": 0}), "never").await;
    let is_done = Cell::new(false);
    let work = async |worker: usize| {
        for seen in (1..).take_while(|_| !is_done.get()) {
            app.send(&format!("PUT /v1/kv/b/w{worker}"), json!({"state": "alive", "seen": seen})).await;
        }
    };
    let check = async {
        for options in ["limit=1000", "limit=21&reverse=1"].repeat(75) {
            assert_eq!(app.rows(&format!("eq=%22alive%22&{options}")).await, 20);
        }
        is_done.set(true);
    };
    tokio::join!(join_all((0..20).map(work)), check);
    assert!(app.counter("index_reread_rows").await > 0, "no query met a write");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn catalogue_is_searched_and_counted() {
    let _cpu = cpu::shared().await;
    let app = App::with_index(&["/year", "/cast/*/name"]).await;
    let names = ["Ann Lee".to_owned(), "Ann+Bo".to_owned()].into_iter().chain((0..108).map(|n| format!("Extra {n}")));
    let cast: Vec<_> = names.map(|name| json!({ "name": name })).collect();
    app.fill("film", 100, &json!({"year": 1917, "cast": cast, "plot": "p".repeat(5000)}), "never").await;
    // The values exceed a small page, and would exceed a large one if each row had its own copy.
    for (conditions, rows) in [
        ("eq=1917&eq=%22Ann+Lee%22&limit=100", 100),
        ("eq=1917&eq=%22Ann%2BBo%22", 100),
        ("eq=1917&begins_with=%22Ann%22", 200),
        ("eq=1917&through=%22Ann+Lee%22", 100),
        ("through=1916", 0),
        ("eq=1917&begins_with=%22Extra+1%22&limit=2000", 1900),
    ] {
        assert_eq!(app.rows(conditions).await, rows, "{conditions}");
    }
    let first = app.query("count=true&limit=500").await;
    assert_eq!(first["count"], 500);
    let rest = app.query(&format!("count=true&cursor={}", first["cursor"].as_str().unwrap())).await;
    assert_eq!(rest, json!({"count": 10_500, "cursor": null}));
    assert_eq!(app.send("GET /v1/buckets/b/keys?prefix=film1&count=true", "").await["count"], 11);
}
