//! Consistency levels of the data commands. A level that no flag sets is left to the bucket, as it is over HTTP.

use std::time::Duration;

use super::output::{Failure, note};
use crate::client::{Client, Inherit};
use crate::kv::context_read::{ContextRead, implies, lacks_replicas, readable};
use crate::kv::{ErrorCode, Kv as _, ReadAnswer, ReadOptions, WriteOptions};
use crate::platform::request::RequestContext;
use crate::protocol::quorum::Level;
use crate::protocol::types::ObjectId;

/// The effect of a write on the key's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    Stores,
    Removes,
}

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

    /// Returns the read level that a flag has set.
    pub(crate) fn read_level(self) -> Option<Level> {
        self.r
    }

    /// Confines reads to the region if writes are, unless a flag sets their level.
    pub(crate) fn with_local_reads(self) -> Self {
        if self.r.is_none() && self.writes_locally() { Self { r: Some(Level::LocalQuorum), ..self } } else { self }
    }

    fn writes_locally(self) -> bool {
        matches!(self.w, Some(Level::LocalOne | Level::LocalQuorum))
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

    /// Returns whether the bucket's read level can see versions that a write at its own level would miss.
    pub(crate) async fn needs_read_at_r(
        self,
        client: &Client,
        id: &ObjectId,
        timeout: Duration,
    ) -> Result<bool, Failure> {
        match client.bucket_defaults(id.bucket.clone(), timeout).await {
            Ok(defaults) => Ok(ContextRead::new(defaults.r, self.w.unwrap_or(defaults.w)).r.is_some()),
            // A client that may only write has no read to agree with.
            Err(error) if error.code == ErrorCode::Unauthorized => Ok(false),
            Err(error) => Err(Failure::from_read_error(error)),
        }
    }

    /// Reads the versions that a write will replace: those that the read level sees, and those that the write level sees.
    ///
    /// If the bucket's read level is unavailable, a put goes ahead, and a version that it misses survives as a sibling. A
    /// removal could then have no effect, so it goes ahead only if a flag sets the write level.
    pub(crate) async fn read_before_write(
        self,
        client: &Client,
        id: &ObjectId,
        effect: Effect,
        timeout: Duration,
    ) -> Result<ReadAnswer, Failure> {
        let read = async |levels: Self, floor, is_optional| {
            let client = levels.apply_to(client);
            let read = client.get(id.clone(), ReadOptions { floor, ..levels.read_options(timeout) });
            RequestContext { is_optional, ..RequestContext::current() }.scope(read).await
        };
        let failure = |error| Failure::from_read_error(&error);

        let may_miss = self.r.is_none() && (effect == Effect::Stores || self.w.is_some());
        let at_r = match read(self, None, may_miss).await {
            Ok(seen) if overwrites_without_context(&seen) => return Ok(seen),
            Ok(seen) => Some(seen),
            Err(error) if may_miss && lacks_replicas(error.code) => None,
            Err(error) => return Err(failure(error)),
        };

        let defaults = client.bucket_defaults(id.bucket.clone(), timeout).await.map_err(failure)?;
        let w = self.w.unwrap_or(defaults.w);
        let at_w = Self::for_write(None, None, Some(w), self.sloppy);
        let Some(at_r) = at_r else {
            let seen = read(at_w, None, false).await.map_err(failure)?;
            if effect == Effect::Removes || !self.writes_locally() {
                let level = readable(w);
                note(&format!("note: the read level was not reached; read the current version at {level}"));
            }
            return Ok(seen);
        };
        if implies(self.r.unwrap_or(defaults.r), readable(w)) {
            return Ok(at_r);
        }

        match read(at_w, Some(at_r.floor.clone()), effect == Effect::Stores).await {
            // The put needs the same replicas, and its own error says more.
            Err(_) if effect == Effect::Stores => Ok(at_r),
            result => result.map_err(failure),
        }
    }
}

/// Returns whether a write after this read should omit its context, because the bucket overwrites without one. Through
/// a cache, such a write also replaces the siblings that the cache hides. In a linearizable bucket, a context would make
/// it fail after a concurrent write.
pub(crate) fn overwrites_without_context(seen: &ReadAnswer) -> bool {
    seen.cache.is_some() || seen.floor.demands_latest()
}
