//! Secondary indexes: queries equal a filtered, sorted map, and no one node holds up a build or a query.
//!
//! [`crate::product`] checks their guarantee under faults.

mod progress;
mod sorted_map;

use quorate::indexes::{IndexKv as _, IndexSpec};
use quorate::{Bucket, Node};

use crate::sloppy::SECOND;

const BUCKET: &str = "orders";

fn bucket() -> Bucket {
    Bucket::new(BUCKET).unwrap()
}

async fn create(node: &Node, name: &str, spec: IndexSpec) {
    assert!(node.create_index(bucket(), name.to_owned(), spec, 10 * SECOND).await.unwrap());
}
