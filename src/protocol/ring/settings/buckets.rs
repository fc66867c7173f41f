//! Builds the layouts that create, reconfigure, purge or delete a bucket.
//!
//! **A bucket name never reuses a generation.** The generation is part of every stored key, so data from before a purge
//! or delete is unreachable even if a message, hint or returning replica still has it. Entries are therefore never
//! removed from the layout. Deleting a bucket, or purging an unconfigured one, leaves a placeholder with its generation
//! and default settings, marked as such in its ID. The next bucket of that name starts from that generation.
//! `Chain::check_successor` rejects any decrease.
//!
//! Configuring a bucket keeps its generation, and so its existing objects. With `mode = lww`, each keeps its sibling
//! with the highest timestamp. The other kinds start a new generation instead; see `creation`.
//!
//! Owner lists are `replicas_max` long and a bucket uses the first n entries, so changing n adds or removes replicas
//! without moving others. The rules in `change` apply as to any layout.
//!
//! Bounds: `BUCKETS_MAX` configured buckets, and `ENTRIES_MAX_BYTES` for all entries, including placeholders.

use thiserror::Error;

use super::bucket_id::{BucketId, KindCode};
use crate::protocol::ring::{BucketKind, BucketSettings, Layout, LayoutError};
use crate::protocol::types::Bucket;

/// Maximum number of configured buckets.
pub(crate) const BUCKETS_MAX: usize = 4096;
/// Maximum encoded size of all entries, for a new name to be added. Every layout contains all of them.
const ENTRIES_MAX_BYTES: usize = 2 << 20;
/// Encoded size of an entry without its name and regions.
const ENTRY_BYTES: usize = 21;

impl BucketSettings {
    /// Returns whether the bucket was explicitly configured, as opposed to using the cluster defaults.
    #[must_use]
    pub(crate) const fn is_configured(&self) -> bool {
        self.id != 0 && !self.is_placeholder()
    }

    /// Returns whether this entry only preserves the generation of a deleted or purged bucket.
    #[must_use]
    pub(crate) const fn is_placeholder(&self) -> bool {
        self.decoded_id().is_placeholder
    }

    /// Returns the requested replica count, summed over the regions of `layout`.
    #[must_use]
    pub fn replicas_in(&self, layout: &Layout) -> usize {
        layout.regions().map(|region| usize::from(self.n_in(region))).sum()
    }

    /// Returns the effective N: the replica count over all regions, limited by the available members.
    #[must_use]
    pub(crate) fn effective_n(&self, layout: &Layout) -> usize {
        layout.spec().regions.iter().map(|table| usize::from(self.n_in(&table.region).min(table.width))).sum()
    }
}

impl Layout {
    /// Returns the buckets whose replica counts differ from the default.
    pub(crate) fn buckets_with_own_counts(&self) -> impl Iterator<Item = &Bucket> {
        let buckets = self.spec().buckets.iter();
        buckets.filter(|(_, settings)| self.class_of(settings) != 0).map(|(bucket, _)| bucket)
    }

    /// Returns the bucket's placement class. Buckets with equal replica counts share a class, and the cluster default
    /// is class 0. Per-region counts are hashed; a collision only makes anti-entropy compare more than necessary.
    #[must_use]
    pub fn class_of(&self, settings: &BucketSettings) -> u16 {
        let default = &self.spec().default_bucket;
        if (settings.n, &settings.n_in_region) == (default.n, &default.n_in_region) {
            return 0;
        }
        if settings.n_in_region.is_empty() {
            return u16::from(settings.n);
        }

        let mut hasher = blake3::Hasher::new();
        hasher.update(&[settings.n]);
        for (region, n) in &settings.n_in_region {
            hasher.update(region.as_bytes()).update(&[0, *n]);
        }
        let [high, low, ..] = *hasher.finalize().as_bytes();
        u16::from_be_bytes([high, low]) | 1 << 15
    }
}

/// Error from creating, changing or deleting a bucket.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum BucketError {
    /// A replica count is out of range.
    #[error("{what} must be {least} to {most} (this cluster's replicas_max), got {got}")]
    Replicas {
        /// The setting's name.
        what: String,
        /// The minimum value.
        least: u8,
        /// The maximum value.
        most: u8,
        /// The requested value.
        got: u8,
    },
    /// A listed region has no members.
    #[error("regions: {region:?} has no members; the cluster's regions are {known}")]
    Region {
        /// The region.
        region: String,
        /// The cluster's regions, comma-separated.
        known: String,
    },
    /// A region is listed twice.
    #[error("regions: {0:?} is named twice")]
    Twice(String),
    /// The replica count is zero in every region.
    #[error("regions: no region holds a replica; set at least one region to 1 or more")]
    Nowhere,
    /// The request would change the bucket's mode.
    #[error(
        "mode is fixed when a bucket is created, and {bucket} is {is}; create another bucket, or delete this \
         one first"
    )]
    Mode {
        /// The bucket.
        bucket: Bucket,
        /// The current mode.
        is: &'static str,
    },
    /// The request would change the bucket's role.
    #[error(
        "role is fixed when a bucket is created, and {bucket} is a {is}; create another bucket, or delete this \
         one first"
    )]
    Role {
        /// The bucket.
        bucket: Bucket,
        /// The current role.
        is: &'static str,
    },
    /// The request would change the bucket's `order_by`.
    #[error(
        "order_by is fixed when a bucket is created, and {0} exists; create another bucket, or delete this one first"
    )]
    Order(Bucket),
    /// The bucket to delete is not configured.
    #[error("bucket {0} is not configured, so it cannot be deleted; to remove its data permanently, purge it")]
    NotConfigured(Bucket),
    /// The layout already has `BUCKETS_MAX` configured buckets, or no space for another name.
    #[error(
        "a cluster can have {BUCKETS_MAX} configured buckets, and {} MiB of names including deleted ones; delete a \
         bucket, or reuse the name of a deleted one",
        ENTRIES_MAX_BYTES >> 20
    )]
    TooMany,
    /// The resulting layout would be invalid.
    #[error("cannot build the new layout: {0}")]
    NoLayout(#[from] LayoutError),
}

/// Builds the successor layout in which `bucket` has the replica counts, kind and feed of `wanted`. The layout assigns
/// the ID and the generation. Returns `None` if nothing would change.
pub fn set(newest: &Layout, bucket: &Bucket, wanted: &BucketSettings) -> Result<Option<Layout>, BucketError> {
    let kind = wanted.kind();
    let before = newest.settings(bucket);
    let n_in_region = validate_replica_counts(newest, before, wanted)?;
    if before.is_configured() {
        let bucket = bucket.clone();
        if before.mode != wanted.mode || KindCode::of(before.kind()) != KindCode::of(kind) {
            return Err(BucketError::Mode { bucket, is: before.mode_name() });
        }
        if before.role != wanted.role {
            return Err(BucketError::Role { bucket, is: before.role.as_str() });
        }
        if before.order_by != wanted.order_by {
            return Err(BucketError::Order(bucket));
        }
    }

    let id = if before.is_configured() { before.id } else { new_id(newest, before, kind) };
    let starts_generation = !before.is_configured() && wanted.starts_generation();
    let generation = if starts_generation { before.next_generation(before.delimiter()) } else { before.generation };
    let order_by = wanted.order_by.clone();
    let mut after = BucketSettings { id, generation, mode: wanted.mode, role: wanted.role, order_by, ..before.clone() };
    after.set_replica_counts(wanted.n, n_in_region);
    after.set_changes(wanted.feed().is_some());
    if *before == after { Ok(None) } else { successor_with_bucket(newest, bucket, after).map(Some) }
}

/// Builds the successor layout that makes all existing data in `bucket` unreachable.
pub fn purge(newest: &Layout, bucket: &Bucket) -> Result<Layout, BucketError> {
    let before = newest.settings(bucket);
    let id = if before.is_configured() { before.id } else { placeholder_id(newest, before.was_empty()) };
    let generation = before.next_generation(before.delimiter());
    successor_with_bucket(newest, bucket, BucketSettings { id, generation, ..before.clone() })
}

/// Builds the successor layout that deletes `bucket` and its data. Later writes to the name use the cluster defaults.
pub fn delete(newest: &Layout, bucket: &Bucket) -> Result<Layout, BucketError> {
    let before = newest.settings(bucket);
    if !before.is_configured() {
        return Err(BucketError::NotConfigured(bucket.clone()));
    }
    let id = placeholder_id(newest, before.was_empty() && before.has_same_counts(&newest.spec().default_bucket));
    let generation = before.next_generation(None);
    successor_with_bucket(newest, bucket, BucketSettings { id, generation, ..newest.spec().default_bucket.clone() })
}

/// Returns the ID of a bucket that the successor of `newest` creates. It keeps the mark of the name's settings `before`,
/// whose change may be unfinished.
fn new_id(newest: &Layout, before: &BucketSettings, kind: BucketKind) -> u64 {
    let was_empty = before.was_empty();
    BucketId { created_in: newest.version() + 1, kind: KindCode::of(kind), was_empty, ..BucketId::default() }.encode()
}

/// Returns the ID of a placeholder that the successor of `newest` creates.
fn placeholder_id(newest: &Layout, was_empty: bool) -> u64 {
    BucketId { created_in: newest.version() + 1, is_placeholder: true, was_empty, ..BucketId::default() }.encode()
}

/// Validates the replica counts and returns them sorted by region. An already configured region may have no members,
/// because clients resend it with unrelated changes.
fn validate_replica_counts(
    newest: &Layout,
    now: &BucketSettings,
    wanted: &BucketSettings,
) -> Result<Vec<(String, u8)>, BucketError> {
    let most = newest.spec().replicas_max;
    let number = |what: &str, least: u8, got: u8| {
        let right = (least..=most).contains(&got);
        if right { Ok(()) } else { Err(BucketError::Replicas { what: what.to_owned(), least, most, got }) }
    };
    if wanted.n > 0 || wanted.n_in_region.is_empty() {
        number("n", 1, wanted.n)?;
    }

    let mut regions = wanted.n_in_region.clone();
    regions.sort();
    for (index, (region, n)) in regions.iter().enumerate() {
        number(&format!("regions: {region}"), 0, *n)?;
        let existed = || now.n_in_region.iter().any(|(candidate, _)| candidate == region);
        // A region whose join was aborted has members, but no owners.
        let has_members = newest.members().iter().any(|member| member.region == *region && member.weight > 0);
        if !has_members && !existed() {
            let known = newest.regions().collect::<Vec<_>>().join(", ");
            return Err(BucketError::Region { region: region.clone(), known });
        }
        if index > 0 && regions[index - 1].0 == *region {
            return Err(BucketError::Twice(region.clone()));
        }
    }

    let settings = BucketSettings { n: wanted.n, n_in_region: regions, ..BucketSettings::default() };
    if settings.replicas_in(newest) == 0 { Err(BucketError::Nowhere) } else { Ok(settings.n_in_region) }
}

pub(super) fn successor_with_bucket(
    newest: &Layout,
    bucket: &Bucket,
    settings: BucketSettings,
) -> Result<Layout, BucketError> {
    let mut spec = newest.next_spec();
    let is_created = settings.is_configured() && !newest.settings(bucket).is_configured();
    let is_new_name = spec.buckets.insert(bucket.clone(), settings).is_none();
    if is_created && spec.buckets.values().filter(|settings| settings.is_configured()).count() > BUCKETS_MAX {
        return Err(BucketError::TooMany);
    }
    if is_new_name
        && spec.buckets.keys().map(|name| ENTRY_BYTES + name.as_str().len()).sum::<usize>() > ENTRIES_MAX_BYTES
    {
        return Err(BucketError::TooMany);
    }

    Ok(super::feed::restart_affected_feeds(std::slice::from_ref(newest), newest.with_spec(spec)?, &[])?)
}

#[cfg(test)]
mod tests;
