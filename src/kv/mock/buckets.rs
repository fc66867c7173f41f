//! The mock's bucket settings.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::causality::BlindWrites;
use crate::kv::admin::{BucketRules, BucketValues, BucketView, LARGEST_OBJECT};
use crate::kv::defaults::parse_spec;
use crate::kv::{BucketDefaults, Error};
use crate::quorum::Level;
use crate::ring::BucketSettings;
use crate::types::Bucket;

const CLUSTER_DEFAULTS: BucketRules = BucketRules {
    r: Level::Quorum,
    w: Level::Quorum,
    blind_writes: BlindWrites::Sibling,
    ttl: None,
    max_value: 1 << 20,
    max_siblings: 64,
    max_object: LARGEST_OBJECT,
    sloppy: false,
};

/// The settings of the configured buckets.
#[derive(Debug, Default)]
pub(super) struct MockBuckets(BTreeMap<Bucket, (BucketSettings, BucketValues)>);

impl MockBuckets {
    pub(super) fn configure(&mut self, bucket: Bucket, settings: serde_json::Value) -> Result<(), Error> {
        let (spec, (current, _)) = (parse_spec(settings)?, self.settings(&bucket));
        let wanted = spec.layout_settings(&current, &BucketSettings::default())?;
        let values = spec.values(&CLUSTER_DEFAULTS, wanted.n.into())?;
        self.0.insert(bucket, (BucketSettings { role: wanted.role, ..current }, values));
        Ok(())
    }

    pub(super) fn defaults(&self, bucket: &Bucket) -> Result<BucketDefaults, Error> {
        let (settings, values) = self.settings(bucket);
        let defaults = BucketDefaults::of(&BucketView::new(bucket, &settings, &values, &CLUSTER_DEFAULTS), None)?;
        // The mock keeps siblings in every bucket.
        Ok(BucketDefaults { needs_context: true, ..defaults })
    }

    pub(super) fn ttl(&self, bucket: &Bucket) -> Option<Duration> {
        self.settings(bucket).1.ttl
    }

    fn settings(&self, bucket: &Bucket) -> (BucketSettings, BucketValues) {
        self.0.get(bucket).cloned().unwrap_or_default()
    }
}
