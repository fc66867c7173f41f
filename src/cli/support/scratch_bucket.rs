//! Temporary buckets for `bench` and `lab`.
//!
//! A cluster remembers a limited number of deleted bucket names, so runs reuse the first free name of a fixed series.

use std::time::Duration;

use serde_json::Value;

use super::output::{Failure, note};
use crate::client::Client;
use crate::kv::ErrorCode;
use crate::kv::admin::{BucketView, Owners, Precondition};
use crate::protocol::types::{Bucket, Key, ObjectId};

/// Timeout for creating, reading or deleting a bucket.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// An arbitrary part of each name, so that it does not match an application's unconfigured bucket.
const MARKER: &str = "5c7a9e";

/// Creates a bucket that no other run is using.
pub(crate) async fn create(client: &Client, command: &str, settings: &Value) -> Result<(Bucket, BucketView), Failure> {
    let only_new = Precondition { absent: true, ..Precondition::default() };
    for slot in 0..=u8::MAX {
        let bucket = Bucket::new(&format!("{command}-{MARKER}{slot:02x}")).expect("the name is valid");
        match client.set_bucket(&bucket, settings, &only_new, TIMEOUT).await {
            Ok(view) => return Ok((bucket, view)),
            Err(error) if error.code == ErrorCode::PreconditionFailed => {}
            Err(error) => {
                let failure = Failure::from_read_error(&error);
                return Err(Failure {
                    text: format!("cannot create the bucket {bucket}: {}", failure.text),
                    ..failure
                });
            }
        }
    }
    let text = format!("all 256 names for temporary {command} buckets are in use");
    Err(Failure::general(text, "find those of earlier runs with `quorate bucket list` and delete them"))
}

/// Deletes a bucket, or tells the user how to.
pub(crate) async fn delete(client: &Client, bucket: &Bucket) {
    if let Err(error) = client.delete_bucket(bucket, &Precondition::default(), TIMEOUT).await
        && error.code != ErrorCode::NotKnown
    {
        note(&format!("note: cannot delete bucket {bucket}: {}; run `quorate bucket delete {bucket}`", error.detail));
    }
}

/// Returns the owners and fallbacks of an arbitrary key in `bucket`.
pub(crate) async fn owners(client: &Client, bucket: &Bucket) -> Result<Owners, Failure> {
    let object = ObjectId::new(bucket.clone(), Key::new("any").expect("the key is valid"));
    client.owners(&object).await.map_err(Failure::from_read_error)
}

pub(crate) fn down_nodes(owners: &Owners) -> impl Iterator<Item = &String> {
    owners.owners.iter().chain(&owners.fallbacks).filter(|node| node.state == "down").map(|node| &node.node)
}
