//! Secondary indexes: queries equal a filtered, sorted map, and no one node holds up a build or a query.
//!
//! [`crate::product`] checks their guarantee under faults.

mod expiry;
mod moving_terms;
mod progress;
mod sorted_map;

use quorate::indexes::{IndexKv as _, IndexQuery, IndexSpec};
use quorate::listing::{KeyPage, ListOptions, ListRange};
use quorate::platform::env::Bug;
use quorate::sim::cluster::{NodeWrappers, Setup};
use quorate::{Bucket, Error, Kv as _, Level, Node};

use crate::harness::SECOND;

const BUCKET: &str = "orders";

fn bucket() -> Bucket {
    Bucket::new(BUCKET).unwrap()
}

async fn create(node: &Node, name: &str, spec: IndexSpec) {
    assert!(node.create_index(bucket(), name.to_owned(), spec, 10 * SECOND).await.unwrap());
}

/// Returns three nodes without hints, which may have an injected bug.
fn setup(broken: Option<Bug>) -> Setup {
    Setup { wraps: NodeWrappers { broken, ..NodeWrappers::default() }, hints: false, ..Setup::new(1, 3) }
}

/// Returns the first page of the index `i`.
async fn first_page(node: &Node, limit: usize) -> Result<KeyPage, Error> {
    let range = ListRange::default().with_index(IndexQuery::new("i"));
    node.list(bucket(), ListOptions { range, r: Level::Quorum, limit, ..ListOptions::default() }).await
}
