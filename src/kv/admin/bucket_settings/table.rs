//! The table of bucket settings.
//!
//! A row is a field of [`BucketSpec`], followed by its [`SettingForm`] and its [`Class`]. A gossiped setting adds a block:
//!
//! - `rule`: a default or limit of requests. It becomes a field of [`BucketRules`] and [`BucketView`].
//! - `cache`: a setting that only caches have. It becomes a field of [`CacheView`].
//! - `guard_rail`: a setting that `gossip` merges on its own. It becomes a field of [`BucketDetails`].
//!
//! In a block, `effective` is the type that requests read, with its built-in default. `stored` is the type in
//! [`BucketPolicy`], with the function that parses it. `gossip` is the protobuf field. Its tag must be below 32, where the
//! guard rails start, and never reused. A new `view` needs `#[serde(default)]`, because backups and older nodes lack it.
//!
//! `spec` applies the other rows to the layout. Comments and attributes become the OpenAPI document.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message;
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::generate::{Gossiped, Parse, Shown, settings};
use super::spec::{LevelValue, one_of};
use super::{Class, Setting, SettingForm};
use crate::kv::admin::Placement;
use crate::kv::cache::MAX_LOAD_TIME;
use crate::kv::{Error, LONGEST_TTL, Lifetime, millis};
use crate::protocol::causality::BlindWrites;
use crate::protocol::quorum::{Level, LevelError};
use crate::protocol::types::{json, parse};

/// Upper bound for a bucket's `max_object`. Concurrent writes may merge into a larger object.
pub const LARGEST_OBJECT: u64 = 16 << 20;
/// Size up to which an import restores an object that concurrent writes have grown past its limit.
pub(crate) const LARGEST_MERGED_OBJECT: u64 = 8 * LARGEST_OBJECT;
/// Time to live in a cache bucket that sets none.
pub(crate) const DEFAULT_CACHE_TTL: Duration = Duration::from_secs(300);
const MAX_JITTER_PERCENT: u32 = 50;

/// Names of the policies for writes without a context.
pub(super) const BLIND_WRITES: [(&str, BlindWrites); 3] =
    [("sibling", BlindWrites::Sibling), ("reject", BlindWrites::Reject), ("overwrite", BlindWrites::Overwrite)];

settings! {
    /// Replication factor in each region not listed in `regions`.
    n: Option<u32> as Count, Reset;
    /// Replicas by region.
    regions: BTreeMap<String, u32> as Regions, Reset;
    /// Whether only the regions in `regions` have replicas, even if others join later. `n` is then ignored.
    only_listed_regions: Option<bool> as Switch, Kept;
    /// `siblings`, `lww`, `linearizable`, `counter`, `set` or `map`.
    #[schemars(extend("enum" = ["siblings", "lww", "linearizable", "counter", "set", "map", null]))]
    mode: Option<String> as Text, Fixed;
    /// `store` or `cache`.
    #[schemars(extend("enum" = ["store", "cache", null]))]
    role: Option<String> as Text, Fixed;
    /// Store only: one character, such as `/`. Keys that agree up to its first occurrence share a partition. Fixed at
    /// creation.
    group_by: Option<String> as Text, Fixed;
    /// Store with `mode=lww` only: a JSON Pointer, such as `/step`. The value with the highest number or string there wins,
    /// and a delete is final. Fixed at creation.
    order_by: Option<String> as Text, Fixed;

    /// Default read consistency level, as a name or a number.
    r: Option<LevelValue> as Text, Inherited, rule {
        /// Default read consistency level.
        effective: Level = Level::Quorum,
        stored: Level = read_level,
        gossip: Option<String> = (string, optional, tag = "1"),
        view: String,
    };
    /// Default write consistency level, as a name or a number.
    w: Option<LevelValue> as Text, Inherited, rule {
        /// Default write consistency level.
        effective: Level = Level::Quorum,
        stored: Level = level,
        gossip: Option<String> = (string, optional, tag = "2"),
        view: String,
    };
    /// `sibling`, `reject` or `overwrite`.
    #[schemars(extend("enum" = ["sibling", "reject", "overwrite", null]))]
    blind_writes: Option<String> as Text, Inherited, rule {
        /// `sibling`, `reject` or `overwrite`.
        effective: BlindWrites = BlindWrites::Sibling,
        stored: BlindWrites = blind_writes,
        gossip: Option<String> = (string, optional, tag = "3"),
        view: String,
    };
    /// Whether requests use a sloppy quorum by default.
    sloppy: Option<bool> as Switch, Reset, rule {
        /// Whether requests use a sloppy quorum by default.
        effective: bool = false,
        stored: bool = off_by_default,
        gossip: Option<bool> = (bool, optional, tag = "8"),
        view: bool,
    };
    /// Store only: whether the bucket has a change feed. Disabling it expires all cursors.
    changes: Option<bool> as Switch, Kept;
    /// Default time to live.
    #[serde(deserialize_with = "json::text_or_number")]
    #[schemars(extend("type" = ["string", "number", "null"]))]
    ttl: Option<String> as Text, Reset, rule {
        /// Default time to live.
        effective: Option<Duration> = None,
        stored: Duration = lifetime,
        gossip: Option<u64> = (uint64, optional, tag = "7"),
        view: Option<String>,
    };
    /// Maximum value size in bytes.
    #[serde(deserialize_with = "json::size")]
    #[schemars(range(min = 1, max = LARGEST_OBJECT), extend("type" = ["integer", "string", "null"]))]
    max_value: Option<u64> as Size, Inherited, rule {
        /// Maximum value size in bytes.
        effective: u64 = 1 << 20,
        stored: u64 = as_given,
        gossip: Option<u64> = (uint64, optional, tag = "4"),
        view: u64,
    };
    /// Maximum number of siblings per object.
    #[schemars(range(min = 1))]
    max_siblings: Option<u32> as Count, Inherited, rule {
        /// Maximum number of siblings per object.
        effective: u32 = 64,
        stored: u32 = as_given,
        gossip: Option<u32> = (uint32, optional, tag = "5"),
        view: u32,
    };
    /// Maximum object size in bytes, including all siblings.
    #[serde(deserialize_with = "json::size")]
    #[schemars(range(min = 1, max = LARGEST_OBJECT), extend("type" = ["integer", "string", "null"]))]
    max_object: Option<u64> as Size, Inherited, rule {
        /// Maximum object size in bytes, including all siblings.
        effective: u64 = LARGEST_OBJECT,
        stored: u64 = as_given,
        gossip: Option<u64> = (uint64, optional, tag = "6"),
        view: u64,
    };

    /// Maximum requests per second over all nodes, or 0 for no limit.
    max_rate: Option<u64> as Count, Kept, guard_rail {
        /// Maximum requests per second, over all nodes. Absent without a limit.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        view: Option<u64>,
    };
    /// Store only: bytes of keys and values from which writes are refused, or 0 for no limit.
    #[serde(deserialize_with = "json::size")]
    #[schemars(extend("type" = ["integer", "string", "null"]))]
    max_bytes: Option<u64> as Size, Kept, guard_rail {
        /// Bytes of keys and values from which writes are refused. Absent without a limit.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        view: Option<u64>,
    };
    /// Whether the bucket refuses to be purged, deleted or flushed.
    protected: Option<bool> as Switch, Kept, guard_rail {
        /// Whether the bucket refuses to be purged, deleted or flushed. Absent if not.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        view: bool,
    };

    /// Cache only: URL template from which misses are loaded, such as `https://host/path/{key}`.
    origin: Option<String> as Text, CacheOnly, cache {
        /// URL template from which misses are loaded.
        stored: Option<String> = as_given,
        gossip: Option<String> = (string, optional, tag = "16"),
        view: Option<String>,
    };
    /// Cache only: store bucket that is read on a miss and receives all writes. Fixed at creation.
    backing: Option<String> as Text, CacheOnly, cache {
        /// Store bucket that is read on a miss and receives all writes.
        stored: Option<String> = as_given,
        gossip: Option<String> = (string, optional, tag = "17"),
        view: Option<String>,
    };
    /// Cache only: time after expiry in which a value is served while it is reloaded.
    stale_while_revalidate: Option<String> as Text, CacheOnly, cache {
        /// Time after expiry in which a value is served while it is reloaded.
        stored: Duration = seconds_or::<0>,
        gossip: u64 = (uint64, tag = "18"),
        view: String,
    };
    /// Cache only: time after expiry in which a value is served if its source fails.
    stale_if_error: Option<String> as Text, CacheOnly, cache {
        /// Time after expiry in which a value is served if its source fails.
        stored: Duration = seconds_or::<0>,
        gossip: u64 = (uint64, tag = "19"),
        view: String,
    };
    /// Cache only: time for which the absence of a key is cached.
    negative_ttl: Option<String> as Text, CacheOnly, cache {
        /// Time for which the absence of a key is cached.
        stored: Duration = seconds_or::<5>,
        gossip: u64 = (uint64, tag = "20"),
        view: String,
    };
    /// Cache only: maximum percentage by which a loaded value's time to live is randomly shortened.
    #[schemars(range(max = 50))]
    ttl_jitter: Option<u32> as Percent, CacheOnly, cache {
        /// Maximum percentage by which a loaded value's time to live is randomly shortened.
        stored: u32 = jitter,
        gossip: u32 = (uint32, tag = "21"),
        view: u32,
    };
    /// Cache only: time limit for one load from the origin or backing bucket.
    origin_timeout: Option<String> as Text, CacheOnly, cache {
        /// Time limit for one load from the origin or backing bucket.
        stored: Duration = load_time,
        gossip: u64 = (uint64, tag = "22"),
        view: String,
    };

    /// Whether to create the bucket although unreachable members may have keys that it would hide. It is not stored.
    ignore_unreachable: Option<bool> as Switch, Transient;
}

fn as_given<T: Clone>(_name: &str, value: &T) -> Result<T, Error> {
    Ok(value.clone())
}

/// Stores off as unset, because the cluster default is always off.
fn off_by_default(_name: &str, switch: &Option<bool>) -> Result<Option<bool>, Error> {
    Ok(switch.filter(|is_on| *is_on))
}

fn level(name: &str, level: &Option<LevelValue>) -> Result<Option<Level>, Error> {
    let parsed = level.as_ref().map(|level| level.to_string().parse::<Level>());
    parsed.transpose().map_err(|error| Error::bad_parameter(format!("{name}: {error}")))
}

/// Refuses `any`, because a read needs a response from a node that stores the data.
fn read_level(name: &str, value: &Option<LevelValue>) -> Result<Option<Level>, Error> {
    match level(name, value)? {
        Some(Level::Any) => Err(Error::bad_parameter(format!("{name}: {}", LevelError::AnyReads))),
        level => Ok(level),
    }
}

fn blind_writes(name: &str, text: &Option<String>) -> Result<Option<BlindWrites>, Error> {
    text.as_deref().map(|text| one_of(name, text, &BLIND_WRITES)).transpose()
}

fn lifetime(name: &str, text: &Option<String>) -> Result<Option<Duration>, Error> {
    let parsed = text.as_deref().map_or(Ok(Lifetime::Forever), str::parse);
    parsed.map(|lifetime| lifetime.within(None)).map_err(|error| Error::bad_parameter(format!("{name}: {error}")))
}

/// Parses a time, which is `DEFAULT` seconds if omitted.
fn seconds_or<const DEFAULT: u64>(name: &str, text: &Option<String>) -> Result<Duration, Error> {
    match text.as_deref().map_or(Ok(Duration::from_secs(DEFAULT)), parse::duration_or_seconds) {
        Ok(time) if time <= LONGEST_TTL => Ok(time),
        Ok(_) => Err(Error::bad_parameter(format!("{name} must be at most {}", Lifetime::For(LONGEST_TTL)))),
        Err(error) => Err(Error::bad_parameter(format!("{name} {error}"))),
    }
}

pub(super) fn jitter(name: &str, percent: &Option<u32>) -> Result<u32, Error> {
    match percent.unwrap_or(10) {
        percent @ ..=MAX_JITTER_PERCENT => Ok(percent),
        got => Err(Error::bad_parameter(format!("{name} must be 0 to {MAX_JITTER_PERCENT} percent, got {got}"))),
    }
}

pub(super) fn load_time(name: &str, text: &Option<String>) -> Result<Duration, Error> {
    let time = seconds_or::<5>(name, text)?;
    if time.is_zero() || time > MAX_LOAD_TIME {
        return Err(Error::bad_parameter(format!("{name} must be 1ms to {MAX_LOAD_TIME:?}, got {}ms", millis(time))));
    }
    Ok(time)
}

pub(super) fn blind_writes_name(blind: BlindWrites) -> &'static str {
    BLIND_WRITES.into_iter().find(|(_, candidate)| *candidate == blind).map_or("sibling", |(word, _)| word)
}

pub(crate) fn parse_blind_writes(text: &str) -> Option<BlindWrites> {
    BLIND_WRITES.into_iter().find(|(word, _)| *word == text).map(|(_, blind)| blind)
}

pub(crate) fn cache_ttl_required() -> Error {
    Error::bad_parameter("ttl cannot be never in a cache bucket; use a time")
}
