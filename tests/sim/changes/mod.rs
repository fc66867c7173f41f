//! The change feed (I-FEED): a consumer that mirrors a bucket must end with the bucket's contents.

#[cfg(feature = "backup")]
mod archive;
mod random;
mod requests;
mod rules;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::kv::{ChangeCursor, ChangeOptions, ChangePage, ErrorReason, RepairMode};
use quorate::options::ReadOptions;
use quorate::sim::cluster::Cluster;
use quorate::{Bucket, Error, Key, Kv, Level, ObjectId, SiblingView};

use crate::harness::SECOND;

const BUCKET: &str = "followed";

type Contents = BTreeMap<String, Vec<String>>;

fn bucket() -> Bucket {
    Bucket::new(BUCKET).unwrap()
}

fn id(key: &str) -> ObjectId {
    ObjectId::new(bucket(), Key::new(key.to_owned()).unwrap())
}

/// Returns the values that never expire, in order. Those that do are short-lived in these tests.
fn lasting_values(siblings: &[SiblingView]) -> Vec<String> {
    let lasting = siblings.iter().filter(|sibling| sibling.expires_at.is_none());
    let values = lasting.filter_map(|sibling| sibling.value.as_ref());
    let mut values: Vec<String> = values.map(|value| String::from_utf8_lossy(&value.bytes).into_owned()).collect();
    values.sort();
    values
}

/// A consumer with a copy of the bucket. A clone is a checkpoint from which it can restart.
#[derive(Clone, Default, Debug)]
struct Mirror {
    copy: Contents,
    cursor: Option<ChangeCursor>,
    /// The messages of the 410 responses after which it started again.
    expiries: Vec<String>,
    events: usize,
}

impl Mirror {
    /// Applies one page, and returns whether more may be ready.
    async fn step(&mut self, kv: &dyn Kv, options: ChangeOptions) -> Result<bool, Error> {
        match kv.changes(bucket(), options.with_cursor(self.cursor.clone()).with_values()).await {
            Ok(page) => Ok(self.apply(page)),
            Err(error) if error.reason() == Some(ErrorReason::CursorExpired) => {
                self.expiries.push(error.detail);
                (self.copy, self.cursor) = (Contents::new(), None);
                Ok(true)
            }
            Err(error) => Err(error),
        }
    }

    fn apply(&mut self, page: ChangePage) -> bool {
        self.events += page.changes.len();
        for change in page.changes {
            assert_eq!(change.deleted, change.values.is_none(), "{change:?}");
            let key = String::from_utf8_lossy(change.key.as_bytes()).into_owned();
            self.copy.insert(key, lasting_values(&change.values.unwrap_or_default()));
        }
        self.copy.retain(|_, values| !values.is_empty());
        self.cursor = Some(page.cursor);
        page.more
    }

    /// Reads through one node until the feed has nothing more. Returns false if errors persist for ten seconds.
    async fn catch_up(&mut self, cluster: &Cluster, machine: usize) -> bool {
        let until = cluster.time().now() + 10_000_000;
        while cluster.time().now() < until {
            match self.step(&*cluster.kv(machine).unwrap(), ChangeOptions::default().with_limit(50)).await {
                Ok(false) => return true,
                Ok(true) => {}
                Err(_) => cluster.time().sleep(SECOND / 10).await,
            }
        }
        false
    }
}

/// Reads the keys from all replicas. It repairs nothing, because that would add log entries.
async fn contents(kv: &dyn Kv, keys: impl IntoIterator<Item = String>) -> Result<Contents, Error> {
    let mut contents = Contents::new();
    for key in keys {
        let timeout = Duration::from_secs(5);
        let options = ReadOptions { r: Level::All, repair: Some(RepairMode::Off), timeout, ..ReadOptions::default() };
        let values = lasting_values(&kv.get(id(&key), options).await?.siblings);
        contents.extend((!values.is_empty()).then_some((key, values)));
    }
    Ok(contents)
}
