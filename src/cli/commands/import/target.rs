//! The bucket that an import writes to.

use std::time::Duration;

use super::args::ImportArgs;
use super::source::Limits;
use crate::cli::commands::index::BucketIndexes;
use crate::cli::export_format::{ExportedSettings, IndexDefinitions};
use crate::cli::support::output::{Failure, note, warn};
use crate::client::Client;
use crate::kv::admin::{BucketView, Precondition};
use crate::kv::{ErrorCode, Kv, ListOptions};
use crate::platform::env::Pages;
use crate::protocol::causality::mergeable::DataType;
use crate::protocol::index::OrderBy;
use crate::protocol::quorum::Level;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::Bucket;

pub(super) struct Target<'a> {
    client: &'a Client,
    bucket: &'a Bucket,
    args: &'a ImportArgs,
    timeout: Duration,
    /// `None` in a dry run without a node.
    view: Option<BucketView>,
    order_by: Option<String>,
}

impl<'a> Target<'a> {
    /// Fetches the bucket's settings. Fails if the rows are objects, and the bucket holds counters or sets.
    pub(super) async fn fetch(
        client: &'a Client,
        bucket: &'a Bucket,
        args: &'a ImportArgs,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let (view, order_by) = match client.bucket_details(bucket, timeout).await {
            Ok(details) => (Some(details.view), details.order_by),
            Err(error) if args.dry_run && error.code == ErrorCode::Unreachable => {
                note("note: no node is reachable; checking the file against the default limits");
                (None, None)
            }
            Err(error) => return Err(Failure::from_read_error(error)),
        };
        let target = Self { client, bucket, args, timeout, view, order_by };
        match target.limits().mergeable.map(|bucket| bucket.data_type) {
            Some(data_type @ (DataType::Counter | DataType::Set)) if !args.file.key.is_empty() => {
                let text = format!("--key stores each row as an object, but {bucket} has mode={}", data_type.name());
                let next = "omit --key to restore the output of `quorate export`, or use a bucket with mode=map";
                Err(Failure::usage(text, next))
            }
            _ => Ok(target),
        }
    }

    pub(super) fn limits(&self) -> Limits {
        self.view.as_ref().map(Limits::of).unwrap_or_default()
    }

    pub(super) fn order_by(&self) -> Option<OrderBy> {
        OrderBy::parse(self.order_by.as_deref()?).ok()
    }

    /// Warns if the import could replace a value that a client writes between its read and its write. `--skip-existing`
    /// promises not to, and then fails.
    pub(super) async fn check_concurrent_writers(&self) -> Result<(), Failure> {
        let setting = match self.view.as_ref().and_then(BucketView::kind) {
            _ if self.args.overwrite || self.order_by.is_some() => return Ok(()),
            Some(BucketKind::LastWriteWins) => "mode=lww",
            Some(BucketKind::Mergeable(DataType::Map)) => "mode=map",
            Some(BucketKind::Cache) => "role=cache",
            _ => return Ok(()),
        };
        if !self.args.skip_existing {
            if has_keys(self.client, self.bucket, "", self.timeout).await.unwrap_or(false) {
                let text =
                    format!("with {setting}, the import can replace a value that a client writes at the same moment");
                warn("warning:", &text);
            }
            return Ok(());
        }

        let text = format!(
            "--skip-existing cannot protect concurrent writers in {}, because with {setting} the later write wins",
            self.bucket
        );
        Err(Failure::usage(text, "pause the writers and omit the flag; the import then keeps and lists other values"))
    }

    /// Returns whether a dry run can find keys that have another value.
    pub(super) async fn may_have_keys(&self) -> bool {
        self.view.is_some() && has_keys(self.client, self.bucket, "", self.timeout).await.unwrap_or(true)
    }

    /// Gives the bucket the indexes of an export.
    pub(super) async fn adopt_indexes(&self, wanted: IndexDefinitions) -> Result<(), Failure> {
        if self.args.no_indexes || self.view.is_none() {
            return Ok(());
        }
        let indexes = BucketIndexes::new(self.client, self.bucket, self.timeout);
        if !self.args.dry_run {
            return indexes.recreate(wanted).await;
        }
        for (name, spec) in indexes.missing(wanted).await {
            note(&format!("note: the import would try to create index {name:?} on {spec}"));
        }
        Ok(())
    }

    /// Names the settings of an export that the bucket has not adopted.
    pub(super) async fn note_missing(&self, settings: &ExportedSettings) {
        if settings.is_empty() || self.view.as_ref().is_none_or(|view| self.args.dry_run && !view.configured) {
            return;
        }
        let details = self.client.bucket_details(self.bucket, self.timeout).await;
        let missing = details.map(|details| settings.missing_from(&details)).unwrap_or_default();
        if !missing.is_empty() {
            let (bucket, missing) = (self.bucket, missing.join(" ").replace(char::is_control, " "));
            note(&format!(
                "note: {bucket} keeps its own settings; for the export's, run `quorate bucket set {bucket} {missing}`"
            ));
        }
    }

    /// Gives the bucket the settings of an export, unless it has its own.
    pub(super) async fn adopt(&mut self, settings: &ExportedSettings) -> Result<(), Failure> {
        let Self { client, bucket, timeout, .. } = *self;
        let Some(view) = self.view.as_mut().filter(|view| !view.configured && !settings.is_empty()) else {
            return Ok(());
        };
        let document = serde_json::json!(settings);
        // A new mode would change or hide the keys that the bucket already has.
        if let Some(mode) = document["mode"].as_str().filter(|mode| *mode != "siblings")
            && has_keys(client, bucket, "", timeout).await?
        {
            let text = format!("the export is of a bucket with mode={mode}, but {bucket} has data in another mode");
            let next = format!(
                "import into a new bucket, or as plain values after `quorate bucket set {bucket} mode=siblings`"
            );
            return Err(Failure::usage(text, next));
        }
        let harmless = &settings.for_used_bucket();
        let is_used = harmless != settings && has_keys(client, bucket, "", timeout).await?;
        if is_used {
            note(&format!("note: {bucket} has keys, so it does not get the export's group_by, ttl or blind_writes"));
        }
        let settings = if is_used { harmless } else { settings };
        if settings.is_empty() {
            return Ok(());
        }

        let document = serde_json::json!(settings);
        self.order_by.clone_from(&settings.order_by);
        if self.args.dry_run {
            note(&format!("note: the import would create {bucket} with {document}"));
            settings.apply_to(view);
            return Ok(());
        }
        let created =
            match client.set_bucket(bucket, &document, &Precondition { matches: None, absent: true }, timeout).await {
                // Another import has just created it.
                Err(error) if error.code == ErrorCode::PreconditionFailed => client.bucket(bucket, timeout).await,
                created => created.inspect(|_| note(&format!("note: created {bucket} with {document}"))),
            };
        *view = created.map_err(|error| {
            let failure = Failure::from_read_error(&error);
            let text = format!("cannot create {bucket} with the export's settings {document}: {}", failure.text);
            Failure::new(failure.exit, text, format!("create it first with `quorate bucket set {bucket} mode=MODE`"))
        })?;
        Ok(())
    }
}

pub(crate) async fn has_keys(
    client: &Client,
    bucket: &Bucket,
    prefix: &str,
    timeout: Duration,
) -> Result<bool, Failure> {
    let options = ListOptions {
        prefix: prefix.to_owned().into(),
        limit: 1,
        r: Level::Quorum,
        allow_gaps: true,
        timeout,
        ..ListOptions::default()
    };
    let fetch = |cursor| client.list(bucket.clone(), ListOptions { cursor, ..options.clone() });
    let mut pages = Pages::new(None, fetch, |page| page.cursor.clone().map(Some));
    while let Some(page) = pages.next().await.map_err(Failure::from_read_error)? {
        if !page.keys.is_empty() {
            return Ok(true);
        }
        if !page.gaps.is_empty() {
            let text = format!("cannot check that {bucket} is empty");
            return Err(Failure::general(text, "retry when more nodes are up"));
        }
    }
    Ok(false)
}
