//! `quorate bucket stranded`: exports or discards the keys that a bucket's creation has hidden.

use std::time::Duration;

use super::args::StrandedArgs;
use super::{MIN_LIST_TIMEOUT, parse_bucket};
use crate::cli::export_format::{ExportedKey, ExportedSettings, INCOMPLETE_MARKER};
use crate::cli::support::connect::client;
use crate::cli::support::output::{Exit, Failure, note, print, print_if_open};
use crate::client::Client;
use crate::kv::admin::plans::quoted;
use crate::protocol::types::Bucket;

pub(super) async fn run(args: StrandedArgs) -> Result<(), Failure> {
    let bucket = parse_bucket(&args.bucket)?;
    let client = client(&args.reach, |_| {})?;
    let timeout = args.reach.timeout.max(MIN_LIST_TIMEOUT);
    if args.discard {
        let next = format!("`quorate bucket stranded {}` exports the keys that remain", quoted(&args.bucket));
        let discarded = client.discard_stranded_keys(&bucket, timeout).await;
        discarded.map_err(|error| Failure { next, ..Failure::from_write_error(&error) })?;
        note(&format!("{bucket}: stranded keys discarded"));
        return Ok(());
    }
    let exported = export(&client, &bucket, timeout).await;
    if exported.is_err() {
        print(format!("{INCOMPLETE_MARKER}\n").as_bytes())?;
    }
    exported
}

async fn export(client: &Client, bucket: &Bucket, timeout: Duration) -> Result<(), Failure> {
    let malformed = || Failure::new(Exit::Failed, "the node sent a malformed key", "retry through another node");
    let mut cursor = None;
    let mut count = 0;
    loop {
        let page =
            client.stranded_keys(bucket, cursor, timeout).await.map_err(|error| Failure::from_read_error(&error))?;
        count += page.keys.len();
        let mut lines = Vec::new();
        for listed in page.keys {
            let listed = listed.view().ok_or_else(malformed)?;
            let line = ExportedKey::new(&listed.key, listed.values.unwrap_or_default(), ExportedSettings::default());
            serde_json::to_writer(&mut lines, &line).expect("strings serialize to a Vec");
            lines.push(b'\n');
        }
        if !print_if_open(&lines)? {
            return Ok(());
        }
        cursor = page.cursor;
        if cursor.is_none() {
            note(&format!("{bucket}: {count} exported"));
            return Ok(());
        }
    }
}
