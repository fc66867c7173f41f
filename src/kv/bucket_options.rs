//! A typed builder of the JSON settings of a bucket.

use std::time::Duration;

use serde_json::{Map, Value};

use crate::protocol::quorum::Level;

/// The settings of a bucket, for [`ensure`](super::BucketHandle::ensure) and [`configure`](super::BucketHandle::configure).
/// It has only the settings that you name. The node checks their values and combinations.
///
/// ```
/// use std::time::Duration;
///
/// use quorate::options::BucketOptions;
/// use quorate::{BucketHandle, Level, MockKv};
///
/// # #[tokio::main] async fn main() -> Result<(), quorate::HandleError> {
/// let visits = BucketHandle::new(MockKv::default(), "visits")?;
/// let options = BucketOptions::counter().level(Level::LocalQuorum).ttl(Duration::from_secs(3600));
/// visits.ensure(options.into()).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[must_use]
pub struct BucketOptions(Map<String, Value>);

impl BucketOptions {
    /// Keeps concurrent writes as siblings (`mode=siblings`).
    pub fn siblings() -> Self {
        Self::default().with("mode", "siblings")
    }

    /// Keeps the last of concurrent writes (`mode=lww`).
    pub fn last_write_wins() -> Self {
        Self::default().with("mode", "lww")
    }

    /// Orders all operations on a key, for conditions, locks and transactions (`mode=linearizable`).
    pub fn linearizable() -> Self {
        Self::default().with("mode", "linearizable")
    }

    /// Stores counters (`mode=counter`).
    pub fn counter() -> Self {
        Self::default().with("mode", "counter")
    }

    /// Stores sets (`mode=set`).
    pub fn set() -> Self {
        Self::default().with("mode", "set")
    }

    /// Stores maps (`mode=map`).
    pub fn map() -> Self {
        Self::default().with("mode", "map")
    }

    /// Keeps entries in each region's memory, for `ttl` by default (`role=cache`).
    pub fn cache(ttl: Duration) -> Self {
        Self::default().with("role", "cache").ttl(ttl)
    }

    /// Sets the number of replicas in each region (`n`).
    pub fn replicas(self, count: u8) -> Self {
        self.with("n", count)
    }

    /// Sets the number of replicas in one region, which 0 excludes (`regions`).
    pub fn replicas_in(mut self, region: &str, count: u8) -> Self {
        self.0.entry("regions").or_insert(Value::Null)[region] = count.into();
        self
    }

    /// Keeps replicas only in the regions of [`replicas_in`](Self::replicas_in), even if others join.
    pub fn only_listed_regions(self, enabled: bool) -> Self {
        self.with("only_listed_regions", enabled)
    }

    /// Sets the default level of both reads and writes.
    pub fn level(self, level: Level) -> Self {
        self.read_level(super::context_read::readable(level)).write_level(level)
    }

    /// Sets the default level of reads (`r`).
    pub fn read_level(self, level: Level) -> Self {
        self.with("r", level.to_string())
    }

    /// Sets the default level of writes (`w`).
    pub fn write_level(self, level: Level) -> Self {
        self.with("w", level.to_string())
    }

    /// Lets fallbacks count toward quorums.
    pub fn sloppy(self, enabled: bool) -> Self {
        self.with("sloppy", enabled)
    }

    /// Makes a write without a context replace the current values (`blind_writes=overwrite`).
    pub fn overwrite_on_blind_writes(self) -> Self {
        self.with("blind_writes", "overwrite")
    }

    /// Refuses a write without a context (`blind_writes=reject`).
    pub fn reject_blind_writes(self) -> Self {
        self.with("blind_writes", "reject")
    }

    /// Sets the default lifetime of new values.
    pub fn ttl(self, ttl: Duration) -> Self {
        self.with_time("ttl", ttl)
    }

    /// Stores the keys together that agree up to `delimiter`.
    pub fn group_by(self, delimiter: char) -> Self {
        self.with("group_by", delimiter.to_string())
    }

    /// Lets the value with the highest number or string at a JSON Pointer win, in a [`last_write_wins`](Self::last_write_wins)
    /// bucket. A delete is then final.
    pub fn order_by(self, pointer: &str) -> Self {
        self.with("order_by", pointer)
    }

    /// Keeps a change feed.
    pub fn changes(self, enabled: bool) -> Self {
        self.with("changes", enabled)
    }

    /// Limits the bytes of a value.
    pub fn max_value(self, bytes: u64) -> Self {
        self.with("max_value", bytes)
    }

    /// Limits the bytes of a key's values together.
    pub fn max_object(self, bytes: u64) -> Self {
        self.with("max_object", bytes)
    }

    /// Limits the number of a key's siblings.
    pub fn max_siblings(self, count: u32) -> Self {
        self.with("max_siblings", count)
    }

    /// Limits the requests per second in the whole cluster, unless it is 0.
    pub fn max_rate(self, per_second: u64) -> Self {
        self.with("max_rate", per_second)
    }

    /// Limits the bytes of the bucket, unless it is 0.
    pub fn max_bytes(self, bytes: u64) -> Self {
        self.with("max_bytes", bytes)
    }

    /// Refuses to purge or delete the bucket.
    pub fn protected(self, enabled: bool) -> Self {
        self.with("protected", enabled)
    }

    /// Makes a cache load its entries from a store bucket, and write through to it.
    pub fn backing(self, bucket: &str) -> Self {
        self.with("backing", bucket)
    }

    /// Makes a cache load its entries from a URL that contains `{key}`.
    pub fn origin(self, template: &str) -> Self {
        self.with("origin", template)
    }

    /// Sets the time that a cache allows for a load from its origin or backing bucket.
    pub fn origin_timeout(self, timeout: Duration) -> Self {
        self.with_time("origin_timeout", timeout)
    }

    /// Sets the time for which a cache serves an expired entry while it loads the key again.
    pub fn stale_while_revalidate(self, time: Duration) -> Self {
        self.with_time("stale_while_revalidate", time)
    }

    /// Sets the time for which a cache serves an expired entry if a load fails.
    pub fn stale_if_error(self, time: Duration) -> Self {
        self.with_time("stale_if_error", time)
    }

    /// Sets the time for which a cache records that a key does not exist.
    pub fn negative_ttl(self, time: Duration) -> Self {
        self.with_time("negative_ttl", time)
    }

    /// Shortens the lifetime of each loaded entry by a random share of up to `percent`.
    pub fn ttl_jitter(self, percent: u8) -> Self {
        self.with("ttl_jitter", percent)
    }

    fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.0.insert(name.to_owned(), value.into());
        self
    }

    /// Rounds up to a millisecond, so that a short time does not become zero.
    fn with_time(self, name: &str, time: Duration) -> Self {
        self.with(name, format!("{}ms", time.as_nanos().div_ceil(1_000_000)))
    }
}

impl From<BucketOptions> for Value {
    fn from(options: BucketOptions) -> Self {
        Self::Object(options.0)
    }
}
