//! `quorate delete` with a prefix or range: lists the keys, and deletes each like a single key.

use std::time::Duration;

use indicatif::HumanCount;
use serde_json::json;

use super::keys::render_page;
use crate::cli::support::args::DeleteArgs;
use crate::cli::support::connect::client;
use crate::cli::support::levels::Levels;
use crate::cli::support::object_io::parse_bucket;
use crate::cli::support::output::{Exit, Failure, Format, confirm, note, print_if_open, print_json};
use crate::client::Client;
use crate::kv::range_delete::{RangeDelete, listing_levels};
use crate::kv::{BucketDefaults, Error, ErrorCode, KeyPage, Kv as _, ListCursor, ListOptions, ListRange};
use crate::platform::env::Pages;
use crate::protocol::quorum::Level;
use crate::protocol::types::Bucket;

/// Minimum timeout of a request, because one slow request would stop the whole deletion.
const MIN_TIMEOUT: Duration = Duration::from_secs(10);

struct Deletion {
    client: Client,
    bucket: Bucket,
    listing: ListOptions,
    defaults: BucketDefaults,
    blind: bool,
}

pub(super) async fn delete_range(args: &DeleteArgs) -> Result<(), Failure> {
    let deletion = Deletion::new(args).await?;
    let bucket = &deletion.bucket;
    let is_json = args.connection.output == Some(Format::Json);

    // This completes the deletes of an earlier run, even if it finds no key left to delete.
    let range = ListRange { repairs_deletes: !args.dry_run, ..deletion.listing.range.clone() };
    let mut pages = Pages::new(None, |cursor| deletion.list(&range, cursor), |page| page.cursor.clone().map(Some));
    let failed = |failure| if args.dry_run { failure } else { with_deleted_count(0, failure) };
    let mut found = 0;
    while let Some(page) = pages.next().await.map_err(failed)? {
        found += page.keys.len() as u64;
        if args.dry_run && !is_json && !print_if_open(&render_page(&page.keys, args.connection.output, false)?)? {
            return Ok(());
        }
    }

    let mut deleted = 0;
    if !args.dry_run && found > 0 {
        confirm(
            &format!("delete all keys {} from {bucket} (now {})?", describe_bounds(args), key_count(found)),
            args.yes,
        )?;
        deleted = deletion.delete_all().await?;
    }

    match (is_json, args.dry_run) {
        (true, dry_run) => print_json(&json!({ "matched": found, "deleted": deleted, "dry_run": dry_run }))?,
        (false, true) => note(&format!("{bucket}: {} would be deleted", key_count(found))),
        (false, false) => note(&format!("{bucket}: {} deleted", key_count(deleted))),
    }
    Ok(())
}

impl Deletion {
    async fn new(args: &DeleteArgs) -> Result<Self, Failure> {
        let bucket = parse_bucket(&args.object.bucket)?;
        // An unset shell variable must not widen the range.
        let bounds = [("--prefix", &args.prefix), ("--start", &args.start), ("--end", &args.end)];
        if let Some((flag, _)) = bounds.iter().find(|(_, bound)| bound.as_deref() == Some("")) {
            let next = format!("give it a value; to delete every key, run `quorate bucket purge {bucket}`");
            return Err(Failure::usage(format!("{flag} is empty"), next));
        }
        let start = args.start.clone().unwrap_or_default().into();
        let range = ListRange { start, end: args.end.clone().map(Into::into), ..ListRange::default() };
        let levels = Levels::for_write(args.write.r, args.write.w, args.write.consistency, args.write.sloppy);
        let client = client(&args.connection)?.outwaiting_rate_limits();
        let timeout = args.connection.timeout.max(MIN_TIMEOUT);
        let mut defaults = client.bucket_defaults(bucket.clone(), timeout).await.map_err(Failure::from_read_error)?;
        defaults.w = args.write.w.or(args.write.consistency).unwrap_or(defaults.w);
        defaults.sloppy |= levels.write_options(timeout).sloppy;
        let r = levels.read_level().unwrap_or(defaults.r);
        let listing = ListOptions {
            prefix: args.prefix.clone().unwrap_or_default().into(),
            range,
            r,
            timeout,
            ..ListOptions::default()
        };
        Ok(Self { client, bucket, listing, defaults, blind: args.write.blind })
    }

    fn range_delete(&self) -> Result<RangeDelete<'_>, Failure> {
        RangeDelete::new(&self.client, self.bucket.clone(), self.listing.clone(), self.defaults)
            .map_err(Failure::from_read_error)
    }

    /// Returns a page of the keys that the deletion would find.
    async fn list(&self, range: &ListRange, cursor: Option<ListCursor>) -> Result<KeyPage, Failure> {
        let (r, other_level) = listing_levels(self.listing.r, &self.defaults);
        let page = self.list_at(range, r, cursor.clone()).await?;
        let Some(level) = other_level else { return Ok(page) };
        let other = self.list_at(range, level, cursor).await?;
        self.range_delete()?.merge(page, other).map_err(Failure::from_read_error)
    }

    async fn list_at(&self, range: &ListRange, r: Level, cursor: Option<ListCursor>) -> Result<KeyPage, Failure> {
        let options = ListOptions { range: range.clone(), r, cursor, ..self.listing.clone() };
        let page = self.client.list(self.bucket.clone(), options).await;
        page.map_err(Failure::from_read_error)
    }

    /// Lists the keys again, so that memory does not grow with their number. Stops at the first failure.
    async fn delete_all(&self) -> Result<u64, Failure> {
        let mut deletion = self.range_delete()?;
        deletion.is_blind = self.blind;
        deletion.all().await.map_err(|error| with_deleted_count(deletion.deleted, delete_failure(&error)))?;
        Ok(deletion.deleted)
    }
}

fn describe_bounds(args: &DeleteArgs) -> String {
    let bounds = [("with the prefix", &args.prefix), ("at or above", &args.start), ("below", &args.end)];
    let given = bounds.iter().filter_map(|(words, bound)| Some(format!("{words} {:?}", bound.as_ref()?)));
    given.collect::<Vec<_>>().join(" and ")
}

fn delete_failure(error: &Error) -> Failure {
    let failure = Failure::from_write_error(error);
    if failure.exit == Exit::Unknown {
        return failure.with_next("run the command again, which also completes this delete");
    }
    if error.code == ErrorCode::PreconditionFailed {
        return Failure::new(Exit::Condition, failure.text, "the key was written meanwhile; run the command again");
    }
    failure
}

/// Adds the number of keys deleted so far to an error.
fn with_deleted_count(deleted: u64, failure: Failure) -> Failure {
    Failure { text: format!("stopped after deleting {}: {}", key_count(deleted), failure.text), ..failure }
}

fn key_count(count: u64) -> String {
    format!("{} {}", HumanCount(count), if count == 1 { "key" } else { "keys" })
}
