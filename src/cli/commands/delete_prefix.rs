//! `quorate delete --prefix`: lists the keys with a prefix, and deletes each as `quorate delete` would.

use std::time::Duration;

use futures_util::future::join_all;
use indicatif::HumanCount;
use serde_json::json;

use super::bucket::parse_bucket;
use super::keys::{gap_line, render_page};
use super::objects::send_write;
use crate::cli::support::args::{DeleteArgs, Format};
use crate::cli::support::connect::client;
use crate::cli::support::levels::{Levels, overwrites_without_context};
use crate::cli::support::output::{Exit, Failure, confirm, json, note, print, print_if_open};
use crate::client::Client;
use crate::kv::{KeyView, ListOptions, Pages, WriteOptions};
use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, ObjectId};

/// Number of deletes in flight.
const CONCURRENCY: usize = 32;
/// Minimum timeout of a request, because one slow request would stop the whole deletion.
const MIN_TIMEOUT: Duration = Duration::from_secs(10);

struct Deletion {
    client: Client,
    bucket: Bucket,
    listing: ListOptions,
    levels: Levels,
    blind: bool,
}

pub(super) async fn delete_prefix(args: &DeleteArgs, prefix: &str) -> Result<(), Failure> {
    let deletion = Deletion::new(args, prefix).await?;
    let (bucket, is_json) = (&deletion.bucket, args.reach.output == Some(Format::Json));
    let (mut pages, mut found) = (deletion.pages(), 0);
    while let Some(keys) = next_keys(&mut pages).await.map_err(|failure| with_deleted_count(0, failure))? {
        found += keys.len() as u64;
        if args.dry_run && !is_json && !print_if_open(&render_page(&keys, args.reach.output, false)?)? {
            return Ok(());
        }
    }
    let mut deleted = 0;
    if !args.dry_run && found > 0 {
        confirm(
            &format!("delete all keys with the prefix {prefix:?} from {bucket} (now {})?", key_count(found)),
            args.yes,
        )?;
        deletion.delete_all(&mut deleted).await.map_err(|failure| with_deleted_count(deleted, failure))?;
    }
    match (is_json, args.dry_run) {
        (true, dry_run) => print(&json(&json!({ "matched": found, "deleted": deleted, "dry_run": dry_run }))?)?,
        (false, true) => note(&format!("{bucket}: {} would be deleted", key_count(found))),
        (false, false) => note(&format!("{bucket}: {} deleted", key_count(deleted))),
    }
    Ok(())
}

impl Deletion {
    async fn new(args: &DeleteArgs, prefix: &str) -> Result<Self, Failure> {
        let bucket = parse_bucket(&args.object.bucket)?;
        // An unset shell variable must not empty the bucket.
        if prefix.is_empty() {
            let next = format!("to delete every key, run `quorate bucket purge {bucket}`");
            return Err(Failure::new(Exit::Usage, "--prefix is empty", next));
        }
        let levels = Levels::for_write(args.write.r, args.write.w, args.write.consistency, args.write.sloppy);
        let (client, timeout) = (
            levels.apply_to(&client(&args.reach, |_| {})?.outwaiting_rate_limits()),
            args.reach.timeout.max(MIN_TIMEOUT),
        );
        let r = match levels.read_level() {
            Some(r) => r,
            None => {
                let settings =
                    client.bucket(&bucket, timeout).await.map_err(|error| Failure::from_read_error(&error))?;
                settings.r.parse().unwrap_or(Level::Quorum)
            }
        };
        let listing = ListOptions { prefix: prefix.to_owned().into(), r, timeout, ..ListOptions::default() };
        Ok(Self { client, bucket, listing, levels, blind: args.write.blind })
    }

    fn pages(&self) -> Pages<'_> {
        Pages::new(&self.client, self.bucket.clone(), self.listing.clone())
    }

    /// Lists the keys again, so that memory does not grow with their number. Stops at the first failure.
    async fn delete_all(&self, deleted: &mut u64) -> Result<(), Failure> {
        let mut pages = self.pages();
        while let Some(keys) = next_keys(&mut pages).await? {
            for group in keys.chunks(CONCURRENCY) {
                let results = join_all(group.iter().map(|listed| self.delete(listed))).await;
                *deleted += results.iter().filter(|result| matches!(result, Ok(true))).count() as u64;
                // An unknown outcome takes precedence, because scripts take other exit codes to mean "not applied".
                let failures = results.into_iter().filter_map(Result::err);
                failures.min_by_key(|failure| failure.exit != Exit::Unknown).map_or(Ok(()), Err)?;
            }
        }
        Ok(())
    }

    /// Deletes all siblings of a key. Returns `false` if it no longer has a value.
    async fn delete(&self, listed: &KeyView) -> Result<bool, Failure> {
        let (id, timeout) = (ObjectId::new(self.bucket.clone(), listed.key.clone()), self.listing.timeout);
        let (mut context, mut overwrites) = (None, false);
        if !self.blind {
            let seen = self.levels.read_before_write(&self.client, &id, timeout).await?;
            if seen.answer.siblings.is_empty() {
                return Ok(false);
            }
            (overwrites, context) = (overwrites_without_context(&seen), Some(seen.answer.context));
        }
        let options = WriteOptions { context, ..self.levels.write_options(timeout) };
        send_write(&self.client, &id, None, options, overwrites).await.map(|_| true)
    }
}

/// Returns the next page. Fails if it omits a partition, whose keys would silently survive.
async fn next_keys(pages: &mut Pages<'_>) -> Result<Option<Vec<KeyView>>, Failure> {
    let page = pages.next().await.transpose().map_err(|error| Failure::from_read_error(&error))?;
    match page.as_ref().and_then(|page| page.gaps.first()) {
        Some(gap) => {
            Err(Failure::new(Exit::Quorum, gap_line(gap), "check `quorate status` for down nodes, then retry"))
        }
        None => Ok(page.map(|page| page.keys)),
    }
}

/// Adds the number of keys deleted so far to an error.
fn with_deleted_count(deleted: u64, failure: Failure) -> Failure {
    Failure { text: format!("stopped after deleting {}: {}", key_count(deleted), failure.text), ..failure }
}

fn key_count(count: u64) -> String {
    format!("{} {}", HumanCount(count), if count == 1 { "key" } else { "keys" })
}
