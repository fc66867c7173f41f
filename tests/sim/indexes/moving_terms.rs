//! A result that fits in one page lacks no key whose term changes during the query.

use std::cell::Cell;

use futures_util::future::join_all;
use quorate::indexes::IndexSpec;
use quorate::options::WriteOptions;
use quorate::platform::env::{Bug, Entropy};
use serde_json::json;

use super::{BUCKET, create, first_page, setup};
use crate::harness::{SECOND, sim};
use crate::world::{World, id};

const WORKERS: usize = 8;

/// Returns the number of pages that lack a worker. The coordinator's replica has missed the deletes of other keys, so its
/// first reply is too short.
fn incomplete_pages(broken: Option<Bug>) -> usize {
    sim(1, |time| async move {
        let world = World::of(time, setup(broken)).await;
        world.configure(BUCKET, json!({"mode": "lww"})).await;
        let coordinator = world.cluster.node(2).unwrap();
        create(&coordinator, "i", IndexSpec::new(["/seen"])).await;
        let kv = world.cluster.kv(0).unwrap();
        let entropy = Entropy::seeded(1);
        let put = async |key: usize| {
            let value = json!({"seen": entropy.below(1000)}).to_string();
            kv.put(id(BUCKET, &key.to_string()), value.into(), WriteOptions::default()).await.unwrap();
        };
        join_all((0..2 * WORKERS).map(put)).await;
        time.sleep(SECOND).await;
        world.lose_writes_to(2);
        for key in WORKERS..2 * WORKERS {
            kv.delete(id(BUCKET, &key.to_string()), WriteOptions::default()).await.unwrap();
        }
        let is_done = Cell::new(false);
        let work = async |key| {
            while !is_done.get() {
                put(key).await;
            }
        };
        let check = async {
            let mut incomplete = 0;
            for _ in 0..50 {
                let page = first_page(&coordinator, WORKERS).await.unwrap();
                let keys = std::collections::BTreeSet::from_iter(page.keys.iter().map(|row| row.key.as_bytes()));
                assert!(page.keys.is_sorted_by_key(|row| row.term.as_ref().unwrap()[0].as_u64()));
                incomplete += usize::from(keys.len() < WORKERS);
            }
            is_done.set(true);
            incomplete
        };
        tokio::join!(join_all((0..WORKERS).map(work)), check).1
    })
}

#[test]
fn key_whose_term_has_moved_must_keep_its_row() {
    assert_eq!(incomplete_pages(None), 0);
    assert!(incomplete_pages(Some(Bug::QueryDropsMovedRows)) > 0);
}
