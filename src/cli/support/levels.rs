//! Consistency levels of the data commands. A level that no flag sets is left to the bucket, as it is over HTTP.

use std::time::Duration;

use super::output::{Failure, note};
use crate::client::{Client, Inherit};
use crate::kv::cache::{CacheKv as _, CacheRead};
use crate::kv::{ErrorCode, ReadOptions, WriteOptions};
use crate::protocol::quorum::Level;
use crate::protocol::types::ObjectId;

/// The levels requested on the command line.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Levels {
    r: Option<Level>,
    w: Option<Level>,
    sloppy: bool,
}

impl Levels {
    pub(crate) fn for_read(r: Option<Level>, sloppy: bool) -> Self {
        Self { r, w: None, sloppy }
    }

    /// Combines the flags of a command that reads a key's context and then writes.
    pub(crate) fn for_write(r: Option<Level>, w: Option<Level>, consistency: Option<Level>, sloppy: bool) -> Self {
        let w = w.or(consistency);
        // The write overwrites only what the read sees, so a write that counts hints must also read them.
        Self { r: r.or(consistency.map(readable)), w, sloppy: sloppy || w == Some(Level::Any) }
    }

    /// Returns the read level. A write that is confined to one region must not wait for a read of the others.
    pub(crate) fn read_level(self) -> Option<Level> {
        self.r.or(matches!(self.w, Some(Level::LocalOne | Level::LocalQuorum)).then_some(Level::LocalQuorum))
    }

    /// Returns a client that sends only the levels that were requested.
    pub(crate) fn apply_to(self, client: &Client) -> Client {
        client.inheriting(Inherit { r: self.read_level().is_none(), w: self.w.is_none(), sloppy: !self.sloppy })
    }

    pub(crate) fn read_options(self, timeout: Duration) -> ReadOptions {
        let default = ReadOptions::default();
        ReadOptions { r: self.read_level().unwrap_or(default.r), sloppy: self.sloppy, timeout, ..default }
    }

    pub(crate) fn write_options(self, timeout: Duration) -> WriteOptions {
        let default = WriteOptions::default();
        WriteOptions { w: self.w.unwrap_or(default.w), sloppy: self.sloppy, timeout, ..default }
    }

    /// Reads the versions that a write will replace. If no flag sets the read level and too few replicas are up for it,
    /// retries at the write's level. A version that such a read misses survives as a sibling.
    pub(crate) async fn read_before_write(
        self,
        client: &Client,
        id: &ObjectId,
        timeout: Duration,
    ) -> Result<CacheRead, Failure> {
        let read = async |levels: Self| levels.apply_to(client).read(id.clone(), levels.read_options(timeout)).await;
        let error = match read(self).await {
            Err(error) if error.code == ErrorCode::QuorumUnavailable && self.r.is_none() => error,
            result => return result.map_err(|error| Failure::from_read_error(&error)),
        };
        let w = match self.w {
            None => client.bucket(&id.bucket, timeout).await.ok().and_then(|view| view.w.parse().ok()),
            w => w,
        };
        if let Some(w) = w
            && let Ok(seen) = read(Self::for_write(None, None, Some(w), self.sloppy)).await
        {
            note(&format!(
                "note: too few replicas are up for the read level; read the current version at {}",
                readable(w)
            ));
            return Ok(seen);
        }
        Err(Failure::from_read_error(&error))
    }
}

/// Returns the read level that corresponds to a write level.
fn readable(level: Level) -> Level {
    if level == Level::Any { Level::One } else { level }
}

/// Returns whether a write after this read should omit its context, because the bucket overwrites without one. Through
/// a cache, such a write also replaces the siblings that the cache hides. In a linearizable bucket, a context would make
/// it fail after a concurrent write.
pub(crate) fn overwrites_without_context(seen: &CacheRead) -> bool {
    seen.status.is_some() || seen.answer.floor.demands_latest()
}
