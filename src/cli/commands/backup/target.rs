//! The bucket that a restore writes to: whether it may, and the settings that the bucket gets.

use std::time::Duration;

use serde_json::{Map, Value};

use super::original::Original;
use crate::cli::commands::import::{Limits, Row, has_keys};
use crate::cli::commands::index::BucketIndexes;
use crate::cli::support::output::{Exit, Failure, note, warn};
use crate::client::Client;
use crate::kv::admin::{BucketDetails, BucketView, Precondition};
use crate::kv::{Error, ErrorCode};
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Bucket, Wall};

const TIMEOUT: Duration = Duration::from_secs(20);
/// The settings that a smaller cluster, or one with other regions, may refuse.
const PLACEMENT: [&str; 5] = ["n", "regions", "only_listed_regions", "r", "w"];

pub(super) struct Target<'a> {
    pub(super) client: &'a Client,
    pub(super) original: Original,
    pub(super) bucket: Bucket,
}

impl Target<'_> {
    pub(super) fn is_cache(&self) -> bool {
        self.original.kind.is_cache()
    }

    /// Returns whether a URL can name the bucket. Only batches reach the others.
    fn is_addressable(&self) -> bool {
        !matches!(self.bucket.as_str(), "." | "..")
    }

    async fn fetch_view(&self) -> Result<BucketView, Error> {
        if self.is_addressable() {
            return self.client.bucket(&self.bucket, TIMEOUT).await;
        }
        let configured = self.client.buckets(TIMEOUT).await?.buckets;
        if let Some(view) = configured.into_iter().find(|view| view.bucket == self.bucket.as_str()) {
            return Ok(view);
        }
        // No bucket is named after a snapshot's random ID, so that one has the defaults.
        let unused = Bucket::new(&self.original.id).unwrap_or_else(|_| self.bucket.clone());
        self.client.bucket(&unused, TIMEOUT).await
    }

    /// Returns the bucket's settings, unless they or its data keep it from having the original's mode.
    async fn view(&self) -> Result<BucketView, Failure> {
        let Self { client, bucket, original: Original { bucket: source, .. } } = self;
        let view = self.fetch_view().await.map_err(Failure::from_read_error)?;
        // A new mode would change or hide the keys that the bucket already has.
        if view.kind() != Some(self.original.kind) && (view.configured || has_keys(client, bucket, "", TIMEOUT).await?)
        {
            let setting =
                |kind, mode| if kind == Some(BucketKind::Cache) { "role=cache".into() } else { format!("mode={mode}") };
            let was = setting(Some(self.original.kind), self.original.mode_name());
            let is = setting(view.kind(), view.mode.as_str());
            let text = format!("{source} has {was} in the backup, but {bucket} exists with {is}");
            let next = format!("restore --into another bucket, or first `quorate bucket delete {bucket}`");
            return Err(Failure::new(Exit::Condition, text, next));
        }
        Ok(view)
    }

    /// Returns whether the bucket has keys with `prefix`, and the user has not chosen what happens to them. Fails if it
    /// cannot be restored.
    pub(super) async fn needs_choice(&self, prefix: &str, has_chosen: bool) -> Result<bool, Failure> {
        self.view().await?;

        // A bucket that cannot be listed keeps its values, as with --skip-existing.
        if has_chosen || self.is_cache() || !self.is_addressable() {
            return Ok(false);
        }
        has_keys(self.client, &self.bucket, prefix, TIMEOUT).await
    }

    /// Returns whether the original may be of another cluster, whose fencing tokens this one knows nothing of.
    pub(super) async fn is_foreign(&self) -> bool {
        self.client.status().await.ok().and_then(|status| status.cluster).as_ref() != Some(&self.original.cluster)
    }

    /// Gives the bucket the original's settings, unless it has its own. Returns those that it then has.
    pub(super) async fn prepare(&self) -> Result<BucketView, Failure> {
        let Self { client, bucket, .. } = self;
        let view = self.view().await?;
        let has_defaults = !self.original.is_configured && view.kind() == Some(self.original.kind);
        if view.configured || has_defaults && !self.is_addressable() {
            return Ok(view);
        }
        let details = client.bucket_details(bucket, TIMEOUT).await.map_err(Failure::from_read_error)?;
        if has_defaults && !details.needs_creation {
            return Ok(view);
        }

        let guard = Precondition { matches: None, absent: true };
        let create = async |settings| client.set_bucket(bucket, &Value::Object(settings), &guard, TIMEOUT).await;
        let mut settings = self.settings(&view);
        if settings.contains_key("group_by") && has_keys(client, bucket, "", TIMEOUT).await? {
            warn("note:", &format!("{bucket} has keys, so it does not get the backup's group_by"));
            settings.remove("group_by");
        }
        // They would slow or stop the restore.
        let limits =
            ["max_rate", "max_bytes"].map(|name| settings.remove(name).map(|limit| format!(" {name}={limit}")));
        let limits: String = limits.into_iter().flatten().collect();
        if !limits.is_empty() {
            warn(
                "note:",
                &format!("after the restore, set the backup's limits with `quorate bucket set {bucket}{limits}`"),
            );
        }
        let mut portable = settings.clone();
        portable.retain(|name, _| !PLACEMENT.contains(&name.as_str()));
        let excludes_region = self.original.details.as_ref().is_some_and(|details| {
            details.only_listed_regions || details.view.regions.values().any(|count| *count == 0)
        });
        // Only the operator can say where such a bucket may be, unless there is no choice.
        let may_move = !excludes_region || details.placement.is_some_and(|placement| placement.replicas.len() == 1);
        let created = match create(settings.clone()).await {
            Err(error)
                if matches!(error.code, ErrorCode::BadParameter | ErrorCode::LayoutRefused)
                    && may_move
                    && portable != settings =>
            {
                let text = format!(
                    "{bucket} gets this cluster's n, r and w, because the backup's were refused: {}",
                    error.detail
                );
                create(portable).await.inspect(|_| warn("note:", &text))
            }
            created => created,
        };
        let view = created.map_err(|error| {
            let failure = Failure::from_read_error(&error);
            let text = format!("cannot create it with {}: {}", Value::Object(settings), failure.text);
            Failure::new(failure.exit, text, format!("create it with `quorate bucket set {bucket} SETTING=VALUE`"))
        })?;
        note(&format!("note: created {bucket}"));
        Ok(view)
    }

    /// Gives the bucket the original's indexes.
    pub(super) async fn create_indexes(&self) -> Result<(), Failure> {
        BucketIndexes::new(self.client, &self.bucket, TIMEOUT).recreate(self.original.indexes.clone()).await
    }

    /// Returns the settings that the original had of its own, and the limits that exceed the `defaults` here.
    fn settings(&self, defaults: &BucketView) -> Map<String, Value> {
        let original = &self.original;
        let recorded = self.original.details.as_ref();
        let mut settings = recorded.map(BucketDetails::settings).unwrap_or_default();
        let followed = recorded.map_or(&[][..], |details| &details.view.defaults);
        let defaults = serde_json::json!(defaults);
        settings.retain(|name, value| {
            let is_own = !followed.contains(name) || value.as_u64() > defaults[name].as_u64();
            is_own && !value.is_null()
        });
        if original.n == original.default_n && Some(u64::from(original.n)) <= defaults["n"].as_u64() {
            settings.remove("n");
        }
        if recorded.is_none_or(|details| details.view.regions.is_empty()) {
            settings.remove("regions");
        }
        settings.insert("mode".to_owned(), original.mode_name().into());
        settings.insert("role".to_owned(), original.role.as_str().into());
        settings.extend(original.group_by.as_deref().map(|delimiter| ("group_by".to_owned(), delimiter.into())));
        settings.extend(original.order_by.as_deref().map(|pointer| ("order_by".to_owned(), pointer.into())));
        settings
    }
}

/// Checks a row against the bucket that it is restored to.
pub(super) fn check_row(row: Row, limits: &Limits, now: Wall) -> Result<Row, String> {
    let row = limits.check(row).map_err(|error| error.to_string())?;
    row.check_attributes(now).map(|()| row).map_err(|error| error.detail)
}
