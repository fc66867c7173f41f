//! `quorate bucket stranded`: exports or discards the keys that a bucket's creation has hidden.

use std::collections::BTreeSet;
use std::time::Duration;

use super::MIN_LIST_TIMEOUT;
use super::args::StrandedArgs;
use crate::cli::commands::export::LineWriter;
use crate::cli::export_format::{ExportedKey, ExportedSettings};
use crate::cli::support::connect::client;
use crate::cli::support::object_io::parse_bucket;
use crate::cli::support::output::{Failure, confirm, note, warn};
use crate::client::Client;
use crate::kv::admin::plans::quoted;
use crate::platform::env::Pages;
use crate::protocol::types::Bucket;

pub(super) async fn run(args: StrandedArgs) -> Result<(), Failure> {
    let bucket = parse_bucket(&args.bucket)?;
    let client = client(&args.connection)?;
    let timeout = args.connection.timeout.max(MIN_LIST_TIMEOUT);
    if args.discard {
        // A node knows that it has sent the keys, but not that the export has reached a file.
        let question = format!("the stranded keys of {bucket} will remain only in your export. Is that complete?");
        confirm(&question, args.yes)?;
        let next = format!("`quorate bucket stranded {}` exports the keys that remain", quoted(&args.bucket));
        let discarded = client.discard_stranded_keys(&bucket, timeout).await;
        discarded.map_err(|error| Failure::from_write_error(&error).with_next(next))?;
        note(&format!("{bucket}: no stranded keys remain on the members that are up"));
        return Ok(());
    }
    let mut writer = LineWriter::default();
    let exported = export(&client, &bucket, timeout, &mut writer).await;
    if exported.is_err() {
        writer.abandon()?;
    }
    exported
}

async fn export(client: &Client, bucket: &Bucket, timeout: Duration, writer: &mut LineWriter) -> Result<(), Failure> {
    let malformed = || Failure::general("the node sent a malformed key", "retry through another node");
    let failed = |error| Failure::from_read_error(&error).with_next("check `quorate status`, then export again");

    let mut silent = BTreeSet::new();
    let mut count = 0;
    let fetch = |cursor| client.stranded_keys(bucket, cursor, timeout);
    let mut pages = Pages::new(None, fetch, |page| page.cursor.clone().map(Some));
    while let Some(page) = pages.next().await.map_err(failed)? {
        count += page.keys.len();
        for member in page.gaps.into_iter().flat_map(|gap| gap.replicas) {
            if silent.insert(member.node.clone()) {
                warn("warning:", &format!("{} did not answer, and may have other stranded keys", member.node));
            }
        }
        for listed in page.keys {
            let listed = listed.view().ok_or_else(malformed)?;
            let line = ExportedKey::new(&listed.key, listed.values.unwrap_or_default(), ExportedSettings::default());
            writer.push(line);
        }
        if !writer.flush()? {
            return Ok(());
        }
    }

    if writer.finish()? {
        note(&format!("{bucket}: {count} exported"));
    }
    Ok(())
}
