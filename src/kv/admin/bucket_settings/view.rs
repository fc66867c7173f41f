//! Builds the view of a bucket, and reads settings back from one.

use serde_json::{Map, Value};

use super::{BucketDetails, BucketPolicy, BucketRules, BucketView, Setting};
use crate::protocol::ring::{BucketKind, BucketSettings, Role};
use crate::protocol::types::{Bucket, parse};

impl BucketDetails {
    /// Combines the two halves of a bucket's settings and the defaults. A node adds what it knows of the cluster.
    pub(crate) fn new(
        bucket: &Bucket,
        settings: &BucketSettings,
        policy: &BucketPolicy,
        defaults: BucketRules,
    ) -> Self {
        let shown = policy.show(defaults);
        Self {
            view: BucketView {
                bucket: bucket.as_str().to_owned(),
                configured: settings.is_configured(),
                n: settings.n,
                regions: settings.n_in_region.iter().cloned().collect(),
                mode: settings.mode_name().to_owned(),
                role: settings.role.as_str().to_owned(),
                generation: settings.generation_count(),
                ..shown.view
            },
            changes: settings.feed().is_some(),
            only_listed_regions: settings.has_only_listed_regions() && !settings.n_in_region.is_empty(),
            group_by: settings.delimiter().map(|delimiter| delimiter.to_string()),
            order_by: settings.order_by.as_ref().map(ToString::to_string),
            ..shown
        }
    }

    /// Returns the fields that a request can set.
    pub(crate) fn settings(&self) -> Map<String, Value> {
        let mut settings = serde_json::json!(self).as_object().cloned().unwrap_or_default();
        settings.retain(|name, _| Setting::named(name).is_some());
        settings
    }

    /// Returns the settings that the bucket does not inherit. An unconfigured one inherits all, including n and mode.
    pub(crate) fn own_settings(&self) -> Map<String, Value> {
        let mut settings = self.settings();
        // An aborted delete leaves the regions of a bucket that is no longer configured.
        let is_own = |name: &str| self.view.configured || name == "regions" && self.only_listed_regions;
        settings.retain(|name, _| is_own(name) && !self.view.defaults.contains(name));
        settings
    }
}

impl BucketView {
    /// Returns the bucket's kind, or `None` if only a newer release knows it.
    pub(crate) fn kind(&self) -> Option<BucketKind> {
        match parse::one_of(&self.role, &Role::NAMES).ok()? {
            Role::Cache => Some(BucketKind::Cache),
            Role::Store => BucketKind::of_mode(&self.mode),
        }
    }
}
