//! Bucket administration and its request and response types.
//!
//! A bucket's settings are stored in two places. N, regions, mode, role and generation are agreed by consensus as part
//! of the layout (`ring::buckets`). The rest is gossiped ([`BucketValues`]). A change can therefore be committed to the
//! layout before a quorum has flushed the gossiped part. The error reports this, and repeating the change completes it.

use std::collections::BTreeMap;
use std::time::Duration;

use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::{BLIND_WRITES, BucketStatistics, BucketValues, CacheView, GuardRails, Placement, blind_writes_name};
use crate::kv::{Error, ErrorCode, ErrorReason, Lifetime, LifetimeError};
use crate::protocol::causality::BlindWrites;
use crate::protocol::causality::mergeable::DataType;
use crate::protocol::quorum::{Level, LevelError};
use crate::protocol::ring::buckets::BucketLayoutSpec;
use crate::protocol::ring::grouping::Delimiter;
use crate::protocol::ring::{BucketKind, BucketSettings, Mode, Role};
use crate::protocol::types::{Bucket, json, parse};

/// Upper bound for a bucket's `max_object`. Concurrent writes may merge into a larger object.
pub const LARGEST_OBJECT: u64 = 16 << 20;
/// Size up to which an import restores an object that concurrent writes have grown past its limit.
pub(crate) const LARGEST_MERGED_OBJECT: u64 = 8 * LARGEST_OBJECT;

const MODES: [(&str, BucketKind); 6] = [
    ("siblings", BucketKind::Siblings),
    ("lww", BucketKind::LastWriteWins),
    ("linearizable", BucketKind::Linearizable),
    ("counter", BucketKind::Mergeable(DataType::Counter)),
    ("set", BucketKind::Mergeable(DataType::Set)),
    ("map", BucketKind::Mergeable(DataType::Map)),
];
const ROLES: [(&str, Role); 2] = [("store", Role::Store), ("cache", Role::Cache)];

/// Effective request defaults and limits of a bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BucketRules {
    /// Default read consistency level.
    pub r: Level,
    /// Default write consistency level.
    pub w: Level,
    /// Policy for writes without a context.
    pub blind_writes: BlindWrites,
    /// Default time to live. `None` means values never expire.
    pub ttl: Option<Duration>,
    /// Maximum value size in bytes.
    pub max_value: u64,
    /// Maximum number of siblings per object.
    pub max_siblings: u32,
    /// Maximum object size in bytes, including all siblings.
    pub max_object: u64,
    /// Whether requests use a sloppy quorum by default.
    pub sloppy: bool,
}

impl BucketRules {
    /// Applies a bucket's overrides to these rules.
    #[must_use]
    pub fn with(self, own: &BucketValues) -> Self {
        Self {
            r: own.r.unwrap_or(self.r),
            w: own.w.unwrap_or(self.w),
            blind_writes: own.blind_writes.unwrap_or(self.blind_writes),
            ttl: own.ttl.or(self.ttl),
            max_value: own.max_value.unwrap_or(self.max_value),
            max_siblings: own.max_siblings.unwrap_or(self.max_siblings),
            max_object: own.max_object.unwrap_or(self.max_object),
            sloppy: own.sloppy.unwrap_or(self.sloppy),
        }
    }

    /// Validates the rules for a bucket with `replicas` replicas in total.
    fn check(&self, own: &BucketValues, replicas: usize) -> Result<(), Error> {
        let source_suffix = |set: bool| if set { "" } else { ", the cluster's default" };
        for (name, level, set) in [("r", self.r, own.r.is_some()), ("w", self.w, own.w.is_some())] {
            if level.number().is_some_and(|count| count > replicas) {
                let suffix = source_suffix(set);
                return Err(Error::bad_parameter(format!(
                    "{name} must be 1 to n ({replicas}), quorum or all, got {level}{suffix}"
                )));
            }
        }
        let value = self.max_value;
        let object = self.max_object;
        if !(1..=LARGEST_OBJECT).contains(&value) {
            return Err(Error::bad_parameter(format!("max_value must be 1 to {LARGEST_OBJECT} bytes, got {value}")));
        }
        if object > LARGEST_OBJECT {
            return Err(Error::bad_parameter(format!(
                "max_object must be at most {LARGEST_OBJECT} bytes to fit in a peer message, got {object}"
            )));
        }
        if object < value {
            let suffix = source_suffix(own.max_object.is_some());
            return Err(Error::bad_parameter(format!(
                "max_object must be at least max_value ({value} bytes), got {object}{suffix}"
            )));
        }
        if self.max_siblings == 0 {
            return Err(Error::bad_parameter("max_siblings must be at least 1, got 0"));
        }
        Ok(())
    }
}

/// A bucket's effective settings.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct BucketView {
    /// Bucket name.
    pub bucket: String,
    /// Whether the bucket was explicitly configured. If not, all settings are cluster defaults.
    pub configured: bool,
    /// Replication factor in each region not listed in `regions`. It is 0 with `only_listed_regions`.
    pub n: u8,
    /// Replicas by region.
    pub regions: BTreeMap<String, u8>,
    /// `siblings`, `lww`, `linearizable`, `counter`, `set` or `map`.
    pub mode: String,
    /// `store` or `cache`.
    pub role: String,
    /// Default read consistency level.
    pub r: String,
    /// Default write consistency level.
    pub w: String,
    /// `sibling`, `reject` or `overwrite`.
    pub blind_writes: String,
    /// Whether requests use a sloppy quorum by default.
    pub sloppy: bool,
    /// Default time to live.
    pub ttl: Option<String>,
    /// Maximum value size in bytes.
    pub max_value: u64,
    /// Maximum number of siblings per object.
    pub max_siblings: u32,
    /// Maximum object size in bytes, including all siblings.
    pub max_object: u64,
    /// Names of the settings that are unset and follow the cluster defaults.
    pub defaults: Vec<String>,
    /// Number of times the bucket has been purged or deleted.
    pub generation: u64,
    /// Layout version these settings were read from.
    pub layout: u64,
    /// Members that may still use an older layout or older settings. Empty once the change is complete.
    pub waits_for: Vec<String>,
    /// Entity tag to send in `If-Match` when updating. Absent if the bucket is not configured.
    pub etag: Option<String>,
}

/// A bucket's effective settings, including those of a cache.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct BucketDetails {
    /// The settings that every bucket has.
    #[serde(flatten)]
    pub view: BucketView,
    /// The cache settings, or `None` for a store bucket.
    #[serde(flatten)]
    pub cache: Option<CacheView>,
    /// For a linearizable bucket, `cluster.max_clock_drift`: a lock may expire this much early. It cannot be set here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_clock_drift: Option<String>,
    /// Whether the bucket has a change feed. Absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub changes: bool,
    /// Whether only the regions in `regions` have replicas. Absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_listed_regions: bool,
    /// The character up to which keys must agree to share a partition. Absent if the bucket has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group_by: Option<String>,
    /// The replicas that the settings amount to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<Placement>,
    /// The bucket's limits and protection.
    #[serde(flatten)]
    pub guard_rails: GuardRails,
}

impl BucketDetails {
    /// Returns the fields that a request can set.
    pub(crate) fn settings(&self) -> serde_json::Map<String, serde_json::Value> {
        let mut settings = serde_json::json!(self).as_object().cloned().unwrap_or_default();
        settings.retain(|name, _| {
            !READ_ONLY_FIELDS.contains(&name.as_str()) && name != "max_clock_drift" && name != "placement"
        });
        settings
    }

    /// Returns the settings that the bucket does not inherit. An unconfigured one inherits all, including n and mode.
    pub(crate) fn own_settings(&self) -> serde_json::Map<String, serde_json::Value> {
        let mut settings = self.settings();
        // An aborted delete leaves the regions of a bucket that is no longer configured.
        let is_own = |name: &str| self.view.configured || name == "regions" && self.only_listed_regions;
        settings.retain(|name, _| is_own(name) && !self.view.defaults.contains(name));
        settings
    }
}

/// Fields of [`BucketView`] that are informational and cannot be set.
pub(crate) const READ_ONLY_FIELDS: [&str; 7] =
    ["bucket", "configured", "defaults", "generation", "layout", "waits_for", "etag"];

/// All configured buckets.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Buckets {
    /// The buckets, sorted by name.
    pub buckets: Vec<BucketView>,
}

/// A list of buckets that may include those without settings.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Buckets")]
#[non_exhaustive]
pub struct BucketList {
    /// The buckets, sorted by name.
    pub buckets: Vec<BucketView>,
    /// With `allow_gaps`, the members that did not report all their buckets, if an unconfigured one may therefore be missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub incomplete: Vec<String>,
    /// The replicas of each bucket, by its name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub placements: BTreeMap<String, Placement>,
    /// The size and recent requests of each bucket, by its name. Present only with `statistics=true`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub statistics: BTreeMap<String, BucketStatistics>,
    /// Members that are up, and did not report their statistics or are still counting their keys after a start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uncounted: Vec<String>,
}

impl BucketList {
    /// Fails if a bucket may be missing.
    pub(crate) fn check_complete(&self) -> Result<(), Error> {
        if self.incomplete.is_empty() {
            return Ok(());
        }
        let detail = format!(
            "cannot list all buckets, because {} did not answer, or did not finish the search; retry, or allow gaps",
            self.incomplete.join(", ")
        );
        Err(Error::refused(ErrorCode::QuorumUnavailable, detail).with_reason(ErrorReason::IncompleteListing))
    }
}

impl From<Buckets> for BucketList {
    fn from(Buckets { buckets }: Buckets) -> Self {
        Self { buckets, ..Self::default() }
    }
}

/// The complete desired settings of a bucket. Omitted settings revert to the cluster default, except mode, role,
/// changes, `group_by`, `only_listed_regions`, `max_rate`, `max_bytes` and protected, which are kept. Read-only fields are
/// ignored, so a response can be edited and sent back.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "BucketWish")]
pub struct BucketSpec {
    /// Replication factor in each region not listed in `regions`.
    pub n: Option<u32>,
    /// Replicas by region.
    pub regions: BTreeMap<String, u32>,
    /// Whether only the regions in `regions` have replicas, even if others join later. `n` is then ignored.
    pub only_listed_regions: Option<bool>,
    /// `siblings`, `lww`, `linearizable`, `counter`, `set` or `map`.
    #[schemars(extend("enum" = ["siblings", "lww", "linearizable", "counter", "set", "map", null]))]
    pub mode: Option<String>,
    /// `store` or `cache`.
    #[schemars(extend("enum" = ["store", "cache", null]))]
    pub role: Option<String>,
    /// Store only: one character, such as `/`. Keys that agree up to its first occurrence share a partition. Fixed at
    /// creation.
    pub group_by: Option<String>,
    /// Default read consistency level, as a name or a number.
    pub r: Option<LevelValue>,
    /// Default write consistency level, as a name or a number.
    pub w: Option<LevelValue>,
    /// `sibling`, `reject` or `overwrite`.
    #[schemars(extend("enum" = ["sibling", "reject", "overwrite", null]))]
    pub blind_writes: Option<String>,
    /// Whether requests use a sloppy quorum by default.
    pub sloppy: Option<bool>,
    /// Store only: whether the bucket has a change feed. Disabling it expires all cursors.
    pub changes: Option<bool>,
    /// Default time to live.
    #[serde(deserialize_with = "json::text_or_number")]
    #[schemars(extend("type" = ["string", "number", "null"]))]
    pub ttl: Option<String>,
    /// Maximum value size in bytes.
    #[serde(deserialize_with = "json::size")]
    #[schemars(range(min = 1, max = LARGEST_OBJECT), extend("type" = ["integer", "string", "null"]))]
    pub max_value: Option<u64>,
    /// Maximum number of siblings per object.
    #[schemars(range(min = 1))]
    pub max_siblings: Option<u32>,
    /// Maximum object size in bytes, including all siblings.
    #[serde(deserialize_with = "json::size")]
    #[schemars(range(min = 1, max = LARGEST_OBJECT), extend("type" = ["integer", "string", "null"]))]
    pub max_object: Option<u64>,
    /// Maximum requests per second over all nodes, or 0 for no limit.
    pub max_rate: Option<u64>,
    /// Store only: bytes of keys and values from which writes are refused, or 0 for no limit.
    #[serde(deserialize_with = "json::size")]
    #[schemars(extend("type" = ["integer", "string", "null"]))]
    pub max_bytes: Option<u64>,
    /// Whether the bucket refuses to be purged, deleted or flushed.
    pub protected: Option<bool>,
    /// Cache only: URL template from which misses are loaded, such as `https://host/path/{key}`.
    pub origin: Option<String>,
    /// Cache only: store bucket that is read on a miss and receives all writes. Fixed at creation.
    pub backing: Option<String>,
    /// Cache only: time after expiry in which a value is served while it is reloaded.
    pub stale_while_revalidate: Option<String>,
    /// Cache only: time after expiry in which a value is served if its source fails.
    pub stale_if_error: Option<String>,
    /// Cache only: time for which the absence of a key is cached.
    pub negative_ttl: Option<String>,
    /// Cache only: maximum percentage by which a loaded value's time to live is randomly shortened.
    #[schemars(range(max = 50))]
    pub ttl_jitter: Option<u32>,
    /// Cache only: time limit for one load from the origin or backing bucket.
    pub origin_timeout: Option<String>,
    /// Whether to create the bucket although unreachable members may have keys that it would hide. It is not stored.
    pub ignore_unreachable: Option<bool>,
    #[schemars(with = "serde_json::Value")]
    bucket: IgnoredAny,
    #[schemars(with = "serde_json::Value")]
    configured: IgnoredAny,
    #[schemars(with = "serde_json::Value")]
    defaults: IgnoredAny,
    #[schemars(with = "serde_json::Value")]
    generation: IgnoredAny,
    #[schemars(with = "serde_json::Value")]
    layout: IgnoredAny,
    #[schemars(with = "serde_json::Value")]
    waits_for: IgnoredAny,
    #[schemars(with = "serde_json::Value")]
    etag: IgnoredAny,
    #[schemars(with = "serde_json::Value")]
    max_clock_drift: IgnoredAny,
    #[schemars(with = "serde_json::Value")]
    placement: IgnoredAny,
}

/// A consistency level in JSON: `"quorum"`, `"2"` or `2`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "expected a consistency level, as a name or a number")]
#[schemars(rename = "Word")]
pub enum LevelValue {
    /// A replica count.
    Number(u64),
    /// A level name, or a replica count as a string.
    Text(String),
}

impl std::fmt::Display for LevelValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Number(number) => number.fmt(f),
            Self::Text(text) => f.write_str(text),
        }
    }
}

fn one_of<T: Copy>(name: &str, text: &str, words: &[(&str, T)]) -> Result<T, Error> {
    parse::one_of(text, words).map_err(|error| Error::bad_parameter(format!("{name} {error}")))
}

impl BucketSpec {
    /// Returns the settings that are stored in the layout, given the bucket's current settings `now` and the cluster's
    /// `default`.
    pub(crate) fn layout_settings(
        &self,
        now: &BucketSettings,
        default: &BucketSettings,
    ) -> Result<BucketLayoutSpec, Error> {
        let replicas = |name: &str, n: u32| {
            u8::try_from(n)
                .map_err(|_| Error::bad_parameter(format!("{name} is too large for a replica count, got {n}")))
        };
        let role = self.role.as_deref().map_or(Ok(now.role), |text| one_of("role", text, &ROLES))?;
        let n_in_region = self.regions.iter().map(|(region, n)| Ok((region.clone(), replicas("a region's n", *n)?)));
        let only_listed = self.only_listed_regions.unwrap_or(now.has_only_listed_regions());
        let n = match self.n {
            _ if only_listed && self.regions.is_empty() => {
                return Err(Error::bad_parameter(
                    "a bucket with only_listed_regions=true needs `regions`, such as regions.eu=3",
                ));
            }
            _ if only_listed => 0,
            None => default.n,
            Some(0) if now.has_only_listed_regions() => default.n,
            Some(0) if !self.regions.is_empty() => {
                return Err(Error::bad_parameter(
                    "n must be at least 1; to exclude the other regions, set only_listed_regions=true",
                ));
            }
            Some(n) => replicas("n", n)?,
        };
        Ok(BucketLayoutSpec {
            n,
            n_in_region: n_in_region.collect::<Result<_, Error>>()?,
            mode: if self.stored_kind(now)? == BucketKind::LastWriteWins { Mode::Lww } else { Mode::Siblings },
            role,
        })
    }

    /// Returns the kind that the requested or current `mode` gives a store bucket.
    fn stored_kind(&self, now: &BucketSettings) -> Result<BucketKind, Error> {
        one_of("mode", self.mode.as_deref().unwrap_or(now.mode_name()), &MODES)
    }

    /// Returns the requested kind, given the bucket's current settings.
    pub(crate) fn kind(&self, now: &BucketSettings) -> Result<BucketKind, Error> {
        let role = self.role.as_deref().map_or(Ok(now.role), |text| one_of("role", text, &ROLES))?;
        match (role, self.stored_kind(now)?) {
            (Role::Cache, _) if self.changes == Some(true) => Err(Error::bad_parameter(
                "a cache cannot have changes=true; set it on the store bucket behind the cache",
            )),
            (Role::Cache, _) if self.max_bytes > Some(0) => Err(Error::bad_parameter(
                "a cache cannot have max_bytes, because it evicts entries instead; set it on a store bucket",
            )),
            (Role::Cache, kind) => kind.special_mode().map_or(Ok(BucketKind::Cache), |mode| {
                Err(Error::bad_parameter(format!(
                    "a cache cannot have mode={mode}; set either role=cache or that mode"
                )))
            }),
            (Role::Store, kind) => Ok(kind),
        }
    }

    /// Returns the requested delimiter, given the bucket's current settings.
    pub(crate) fn delimiter(&self, now: &BucketSettings) -> Result<Option<Delimiter>, Error> {
        let invalid = |text| {
            Error::bad_parameter(format!("group_by must be one printable ASCII character, such as /, got {text:?}"))
        };
        let named = self.group_by.as_deref().map(|text| Delimiter::parse(text).ok_or_else(|| invalid(text)));
        let delimiter = named.transpose()?.or(now.delimiter());
        if delimiter.is_some() && self.kind(now)?.is_cache() {
            return Err(Error::bad_parameter(
                "a cache cannot have group_by; set it on the store bucket behind the cache",
            ));
        }
        if delimiter != now.delimiter() && now.is_configured() {
            return Err(Error::bad_parameter(
                "group_by is fixed when a bucket is created; create another bucket, or delete this one first",
            ));
        }
        Ok(delimiter)
    }

    /// Validates and returns the gossiped settings, for a bucket with `replicas` replicas in total.
    pub fn values(&self, defaults: &BucketRules, replicas: usize) -> Result<BucketValues, Error> {
        let level = |name: &str, level_value: &Option<LevelValue>| {
            // `any` is invalid for reads, which need a response from a node that stores the data.
            let Some(word) = level_value else { return Ok(None) };
            match word.to_string().parse() {
                Ok(Level::Any) if name == "r" => Err(Error::bad_parameter(format!("r: {}", LevelError::AnyReads))),
                Ok(level) => Ok(Some(level)),
                Err(error) => Err(Error::bad_parameter(format!("{name}: {}", LevelError::to_string(&error)))),
            }
        };
        let blind = self.blind_writes.as_deref().map(|text| one_of("blind_writes", text, &BLIND_WRITES));
        let own = BucketValues {
            r: level("r", &self.r)?,
            w: level("w", &self.w)?,
            blind_writes: blind.transpose()?,
            ttl: match self.ttl.as_deref().map(str::parse).transpose() {
                Ok(lifetime) => lifetime.and_then(|lifetime: Lifetime| lifetime.within(None)),
                Err(error) => return Err(Error::bad_parameter(format!("ttl: {}", LifetimeError::to_string(&error)))),
            },
            max_value: self.max_value,
            max_siblings: self.max_siblings,
            max_object: self.max_object,
            // The cluster default is always off, so off is stored as unset.
            sloppy: self.sloppy.filter(|sloppy| *sloppy),
        };
        defaults.with(&own).check(&own, replicas)?;
        Ok(own)
    }
}

impl BucketView {
    /// Returns the bucket's kind, or `None` if only a newer release knows it.
    pub(crate) fn kind(&self) -> Option<BucketKind> {
        match parse::one_of(&self.role, &ROLES).ok()? {
            Role::Cache => Some(BucketKind::Cache),
            Role::Store => parse::one_of(&self.mode, &MODES).ok(),
        }
    }

    /// Combines a bucket's layout settings, its gossiped overrides and the cluster defaults.
    #[must_use]
    pub(crate) fn new(bucket: &Bucket, chained: &BucketSettings, own: &BucketValues, defaults: &BucketRules) -> Self {
        let rules = defaults.with(own);
        let unset = [
            ("r", own.r.is_none()),
            ("w", own.w.is_none()),
            ("blind_writes", own.blind_writes.is_none()),
            ("max_value", own.max_value.is_none()),
            ("max_siblings", own.max_siblings.is_none()),
            ("max_object", own.max_object.is_none()),
        ];
        Self {
            bucket: bucket.as_str().to_owned(),
            configured: chained.is_configured(),
            n: chained.n,
            regions: chained.n_in_region.iter().cloned().collect(),
            mode: chained.mode_name().to_owned(),
            role: chained.role.as_str().to_owned(),
            r: rules.r.to_string(),
            w: rules.w.to_string(),
            blind_writes: blind_writes_name(rules.blind_writes).to_owned(),
            ttl: rules.ttl.map(|time| Lifetime::For(time).to_string()),
            max_value: rules.max_value,
            max_siblings: rules.max_siblings,
            max_object: rules.max_object,
            sloppy: rules.sloppy,
            defaults: unset.into_iter().filter(|(_, unset)| *unset).map(|(name, _)| name.to_owned()).collect(),
            generation: chained.generation_count(),
            ..Self::default()
        }
    }
}

/// Precondition for changing a bucket.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Precondition {
    /// Entity tag the bucket must have (`If-Match`). `*` matches any configured bucket.
    pub matches: Option<String>,
    /// Whether the bucket must be unconfigured (`If-None-Match: *`).
    pub absent: bool,
}

impl Precondition {
    /// Checks the precondition against the bucket's `etag`, which is `None` if it is not configured. If `replaces` is
    /// set, changing a configured bucket requires a tag.
    pub fn check(&self, bucket: &Bucket, etag: Option<&str>, replaces: bool) -> Result<(), Error> {
        let failed = |detail: String| Err(Error::refused(ErrorCode::PreconditionFailed, detail));
        match (etag, &self.matches) {
            (Some(_), _) if self.absent => failed(format!("bucket {bucket} is already configured")),
            (None, Some(_)) => failed(format!("bucket {bucket} is not configured")),
            (Some(etag), Some(known)) if known != "*" && known != etag => failed(format!(
                "bucket {bucket} has changed since it was read (its ETag is now \"{etag}\"); read it again and \
                 retry"
            )),
            (Some(etag), None) if replaces => {
                let detail = format!(
                    "bucket {bucket} is already configured; to avoid overwriting a concurrent change, send \
                     If-Match with the ETag you read (currently \"{etag}\")"
                );
                Err(Error::refused(ErrorCode::PreconditionRequired, detail))
            }
            _ => Ok(()),
        }
    }
}

/// The options of a purge.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct PurgeOptions {
    /// Whether to delete the bucket's settings too.
    pub delete_settings: bool,
    /// Whether to go on although unreachable members could acknowledge quorum writes. Such writes become stranded keys.
    pub ignore_unreachable: bool,
}

impl PurgeOptions {
    /// Sets whether to delete the bucket's settings too.
    #[must_use]
    pub const fn delete_settings(self, delete_settings: bool) -> Self {
        Self { delete_settings, ..self }
    }

    /// Sets whether to go on without the unreachable members.
    #[must_use]
    pub const fn ignore_unreachable(self, ignore_unreachable: bool) -> Self {
        Self { ignore_unreachable, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULTS: BucketRules = BucketRules {
        r: Level::Quorum,
        w: Level::Quorum,
        blind_writes: BlindWrites::Sibling,
        ttl: None,
        max_value: 1 << 20,
        max_siblings: 64,
        max_object: 4 << 20,
        sloppy: false,
    };

    fn parse_spec(json: &str) -> serde_json::Result<BucketSpec> {
        serde_json::from_str(json)
    }

    fn values(json: &str, n: usize) -> Result<BucketValues, Error> {
        parse_spec(json).unwrap().values(&DEFAULTS, n)
    }

    #[test]
    fn validation_errors_state_the_allowed_values() {
        let assert_error = |json: &str, n: usize, reason: &str| {
            let error = values(json, n).expect_err(reason).to_string();
            assert!(error.contains(reason), "{error:?} does not say {reason:?}");
        };
        assert_error(r#"{"w":4}"#, 3, "w must be 1 to n (3), quorum or all, got 4");
        assert_error(r#"{"r":"qourum"}"#, 3, &format!("r: {}", "qourum".parse::<Level>().unwrap_err()));
        assert_error(r#"{"w":"0"}"#, 3, &format!("w: {}", "0".parse::<Level>().unwrap_err()));
        assert_error(
            r#"{"blind_writes":"maybe"}"#,
            3,
            "blind_writes must be one of sibling, reject, overwrite, got \"maybe\"",
        );
        assert_error(r#"{"ttl":"a while"}"#, 3, "ttl: a time to live must be 1ms to 3650d");
        assert_error(r#"{"max_value":0}"#, 3, "max_value must be 1 to 16777216 bytes, got 0");
        assert_error(
            r#"{"max_value":5000000}"#,
            3,
            "max_object must be at least max_value (5000000 bytes), got 4194304, the cluster's",
        );
        assert_error(r#"{"max_object":16777217}"#, 3, "to fit in a peer message, got 16777217");
        assert_error(r#"{"max_siblings":0}"#, 3, "max_siblings must be at least 1");
        let three = BucketRules { w: Level::Three, ..DEFAULTS };
        let error = parse_spec("{}").unwrap().values(&three, 2).unwrap_err().to_string();
        assert_eq!(error, "w must be 1 to n (2), quorum or all, got three, the cluster's default");
        assert_error(r#"{"r":"any"}"#, 3, &LevelError::AnyReads.to_string());
        assert!(
            parse_spec(r#"{"max_sibling":3}"#).unwrap_err().to_string().contains("max_siblings"),
            "lists valid fields"
        );
    }

    #[test]
    fn omitted_settings_revert_to_defaults_except_mode_and_role() {
        let now = BucketSettings { id: 4, n: 5, mode: Mode::Lww, ..BucketSettings::default() };
        let wanted = parse_spec("{}").unwrap().layout_settings(&now, &BucketSettings::default()).unwrap();
        assert_eq!((wanted.n, wanted.mode, wanted.role), (3, Mode::Lww, Role::Store));
        let all = parse_spec(r#"{"n":2,"regions":{"eu":1},"mode":"siblings","role":"store"}"#).unwrap();
        let wanted = all.layout_settings(&now, &BucketSettings::default()).unwrap();
        assert_eq!((wanted.n, wanted.n_in_region, wanted.mode), (2, vec![("eu".into(), 1)], Mode::Siblings));
        let code = |json: &str| parse_spec(json).unwrap().layout_settings(&now, &now).unwrap_err().code;
        assert_eq!(code(r#"{"role":"queue"}"#), ErrorCode::BadParameter);
        assert_eq!(code(r#"{"mode":"cas"}"#), ErrorCode::BadParameter);
        assert_eq!(code(r#"{"n":300}"#), ErrorCode::BadParameter);
        assert_eq!(values("{}", 3).unwrap(), BucketValues::default());
        let own = values(r#"{"r":1,"w":"all","blind_writes":"reject","max_value":10}"#, 3).unwrap();
        assert_eq!((own.r, own.w, own.max_value), (Some(Level::Count(1)), Some(Level::All), Some(10)));
        let sloppy = values(r#"{"w":"any","sloppy":true}"#, 3).unwrap();
        assert_eq!((sloppy.w, sloppy.sloppy, DEFAULTS.with(&sloppy).sloppy), (Some(Level::Any), Some(true), true));
        assert_eq!(values(r#"{"sloppy":false}"#, 3).unwrap(), BucketValues::default(), "off is the default");
    }

    #[test]
    fn bucket_view_is_accepted_as_a_spec() {
        let bucket = Bucket::new("b").unwrap();
        let chained = BucketSettings { id: 2, n: 2, mode: Mode::Lww, ..BucketSettings::default() };
        let own =
            BucketValues { w: Some(Level::All), max_siblings: Some(9), sloppy: Some(true), ..BucketValues::default() };
        let view = BucketView::new(&bucket, &chained, &own, &DEFAULTS);
        assert_eq!(view.defaults, ["r", "blind_writes", "max_value", "max_object"]);
        let mut json = serde_json::to_value(&view).unwrap();
        let decoded: BucketSpec = serde_json::from_value(json.clone()).unwrap();
        assert_eq!(decoded.layout_settings(&chained, &BucketSettings::default()).unwrap().n, 2);
        let members = json.as_object_mut().unwrap();
        READ_ONLY_FIELDS.iter().for_each(|name| assert!(members.remove(*name).is_some(), "{name}"));
        view.defaults.iter().for_each(|name| assert!(members.remove(name).is_some(), "{name}"));
        let decoded: BucketSpec = serde_json::from_value(json).unwrap();
        assert_eq!(decoded.values(&DEFAULTS, 2).unwrap(), own, "only explicit settings remain");
    }

    #[test]
    fn updating_a_configured_bucket_requires_a_matching_etag() {
        let b = Bucket::new("b").unwrap();
        let code = |guard: Precondition, etag, replaces| guard.check(&b, etag, replaces).map_err(|error| error.code);
        let matches = |tag: &str| Precondition { matches: Some(tag.into()), absent: false };
        let absent = Precondition { matches: None, absent: true };
        assert_eq!(code(Precondition::default(), None, true), Ok(()));
        assert_eq!(code(Precondition::default(), Some("x"), true), Err(ErrorCode::PreconditionRequired));
        assert_eq!(code(Precondition::default(), Some("x"), false), Ok(()));
        assert_eq!(code(matches("x"), Some("x"), true), Ok(()));
        assert_eq!(code(matches("*"), Some("x"), true), Ok(()));
        assert_eq!(code(matches("y"), Some("x"), false), Err(ErrorCode::PreconditionFailed));
        assert_eq!(code(matches("*"), None, true), Err(ErrorCode::PreconditionFailed));
        assert_eq!(code(absent.clone(), Some("x"), true), Err(ErrorCode::PreconditionFailed));
        assert_eq!(code(absent, None, true), Ok(()));
    }
}
