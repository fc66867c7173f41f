//! The mock's bucket settings.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::kv::admin::{BucketDetails, BucketPolicy, BucketRules, DEFAULT_CACHE_TTL, parse_spec};
use crate::kv::ensure::Settings;
use crate::kv::{BucketDefaults, Error};
use crate::protocol::causality::{DriftRule, MergeRules};
use crate::protocol::index::OrderBy;
use crate::protocol::quorum::Level;
use crate::protocol::ring::grouping::Delimiter;
use crate::protocol::ring::{BucketKind, BucketSettings, Index};
use crate::protocol::types::{Bucket, ObjectId};

/// The time that a cache allows for a read of its backing bucket.
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings of the configured buckets.
#[derive(Debug, Default)]
pub(super) struct MockBuckets {
    settings: BTreeMap<Bucket, (BucketSettings, BucketPolicy)>,
    /// The backing bucket of each cache that has one.
    backing: BTreeMap<Bucket, Bucket>,
    /// The settings as they were given.
    documents: BTreeMap<Bucket, Settings>,
    /// The indexes, by bucket and name.
    pub(super) indexes: BTreeMap<(Bucket, String), Index>,
}

impl MockBuckets {
    pub(super) fn configure(
        &mut self,
        bucket: Bucket,
        settings: serde_json::Value,
        has_data: bool,
    ) -> Result<(), Error> {
        let document = settings.as_object().cloned().unwrap_or_default();
        let spec = parse_spec(settings)?;
        let (current, _) = self.settings(&bucket);
        let wanted = spec.layout_settings(&current, &BucketSettings::default())?;
        let replicas = wanted.n_in_region.iter().map(|(_, n)| *n).fold(wanted.n, u8::max);
        let policy = spec.policy(BucketPolicy::default(), BucketRules::BUILT_IN, replicas.into())?;
        spec.check_role(&wanted)?;

        let current_mode = current.kind().special_mode();
        if current_mode != wanted.kind().special_mode() && (current_mode.is_some() || has_data) {
            let detail = format!("the mode of {bucket} is fixed; only an empty bucket can get this one");
            return Err(Error::bad_parameter(detail));
        }
        if wanted.mode != current.mode && self.settings.contains_key(&bucket) {
            let detail = format!("mode is fixed when a bucket is created, and {bucket} has settings");
            return Err(Error::bad_parameter(detail));
        }
        if wanted.order_by != current.order_by && (has_data || self.settings.contains_key(&bucket)) {
            let detail = format!("order_by is fixed when a bucket is created, and {bucket} has keys or settings");
            return Err(Error::bad_parameter(detail));
        }
        let delimiter = spec.delimiter(&current, wanted.role)?;
        let keeps_delimiter = delimiter == current.delimiter();
        if !keeps_delimiter && (has_data || self.settings.contains_key(&bucket)) {
            let detail = format!("group_by is fixed when a bucket is created, and {bucket} has keys or settings");
            return Err(Error::bad_parameter(detail));
        }

        let generation = if keeps_delimiter { current.generation } else { current.next_generation(delimiter) };
        let BucketSettings { id, role, mode, order_by, .. } = wanted;
        let settings = BucketSettings { id, role, mode, order_by, generation, ..current };
        if self.indexes_of(&bucket).next().is_some() {
            settings.kind().check_indexable()?;
        }

        let backing = if settings.kind().is_cache() { spec.backing.as_deref() } else { None };
        let backing = backing.map(Bucket::new).transpose();
        match backing.map_err(|error| Error::bad_parameter(format!("backing: {error}")))? {
            Some(backing) => self.backing.insert(bucket.clone(), backing),
            None => self.backing.remove(&bucket),
        };
        self.documents.insert(bucket.clone(), document);
        self.settings.insert(bucket, (settings, policy));
        Ok(())
    }

    pub(super) fn index(&self, bucket: &Bucket, name: &str) -> Option<&Index> {
        self.indexes.get(&(bucket.clone(), name.to_owned()))
    }

    pub(super) fn indexes_of(&self, bucket: &Bucket) -> impl Iterator<Item = &Index> {
        self.indexes.values().filter(move |index| index.bucket == *bucket)
    }

    pub(super) fn delimiter(&self, bucket: &Bucket) -> Option<u8> {
        self.settings.get(bucket)?.0.delimiter().map(Delimiter::byte)
    }

    pub(super) fn order_by(&self, bucket: &Bucket) -> Option<&OrderBy> {
        self.settings.get(bucket)?.0.order_by.as_ref()
    }

    pub(super) fn document(&self, bucket: &Bucket) -> Settings {
        self.documents.get(bucket).cloned().unwrap_or_default()
    }

    /// Returns the object that a request for `id` reads or writes. A cache with a backing bucket keeps no copy.
    pub(super) fn stored_id(&self, id: &ObjectId) -> ObjectId {
        ObjectId::new(self.backing.get(&id.bucket).unwrap_or(&id.bucket).clone(), id.key.clone())
    }

    pub(super) fn defaults(&self, bucket: &Bucket, reject_blind: bool) -> Result<BucketDefaults, Error> {
        let (settings, policy) = self.settings(bucket);
        let defaults = BucketDefaults::of(&BucketDetails::new(bucket, &settings, &policy, BucketRules::BUILT_IN))?;
        let load_timeout = if self.backing.contains_key(bucket) { LOAD_TIMEOUT } else { Duration::ZERO };
        let r = if settings.kind().is_cache() { Level::One } else { defaults.r };
        let defaults = BucketDefaults { r, load_timeout, ..defaults };
        Ok(match settings.kind() {
            BucketKind::Linearizable => {
                BucketDefaults { max_clock_drift: Some(DriftRule::default().max_clock_drift), ..defaults }
            }
            BucketKind::Mergeable(_) => defaults,
            BucketKind::LastWriteWins if !reject_blind => defaults,
            BucketKind::Cache if !reject_blind => {
                BucketDefaults { needs_context: true, accepts_overwrite: true, ..defaults }
            }
            // A blind write would be refused, or become a sibling.
            _ => BucketDefaults { needs_context: true, ..defaults },
        })
    }

    pub(super) fn kind(&self, bucket: &Bucket) -> BucketKind {
        self.settings.get(bucket).map_or(BucketKind::Siblings, |(settings, _)| settings.kind())
    }

    pub(super) fn merge_rules(&self, bucket: &Bucket) -> MergeRules {
        self.kind(bucket).merge_rules(MergeRules::default().idempotency_window)
    }

    /// Returns a number that identifies the bucket's change feed, if it has one.
    pub(super) fn feed(&self, bucket: &Bucket) -> Option<u64> {
        Some(self.settings.get(bucket)?.0.feed()?.bucket_id)
    }

    pub(super) fn ttl(&self, bucket: &Bucket) -> Option<Duration> {
        let (settings, policy) = self.settings(bucket);
        policy.ttl.or(settings.kind().is_cache().then_some(DEFAULT_CACHE_TTL))
    }

    fn settings(&self, bucket: &Bucket) -> (BucketSettings, BucketPolicy) {
        self.settings.get(bucket).cloned().unwrap_or_default()
    }
}
