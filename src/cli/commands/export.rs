//! `quorate export`: writes a bucket to stdout as JSON Lines, one page at a time.

use std::time::Duration;

use clap::Args;

use super::index::BucketIndexes;
use crate::cli::export_format::{Boundary, ExportedKey, ExportedSettings, INCOMPLETE_MARKER};
use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::connect::client;
use crate::cli::support::object_io::parse_bucket;
use crate::cli::support::output::{Failure, note, print, print_if_open};
use crate::client::Client;
use crate::datatypes::redis::is_summary;
use crate::kv::{Error, ErrorCode, KeyView, Kv, ListOptions, Pages, ReadOptions, SiblingView, Value};
use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, ObjectId};

pub(super) const EXPORT: &str = "\
Prints one JSON object per key, in byte order, with its siblings, content types, metadata and expiry times, and the
bucket's mode and indexes. A Redis collection above max_value takes several lines. `quorate import` restores it. If too
few replicas respond for any partition, the export stops with exit code 4.

Examples:
  quorate export towns >towns.jsonl
  quorate export towns --prefix JP/ -r all | gzip >japan.jsonl.gz
  quorate export towns | quorate import towns - --endpoint other:7400";

#[derive(Args, Debug)]
pub(super) struct ExportArgs {
    /// The bucket.
    bucket: String,
    /// Export only keys with this prefix.
    #[arg(long)]
    prefix: Option<String>,
    /// Replicas that must respond for each partition. Default: the bucket's setting.
    #[arg(short, long = "consistency", value_name = "R")]
    r: Option<Level>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) async fn export(args: ExportArgs) -> Result<(), Failure> {
    let bucket = parse_bucket(&args.bucket)?;
    let client = client(&args.connection)?.outwaiting_rate_limits();
    let mut writer = LineWriter::default();
    let exported = write_keys(&client, &bucket, args, &mut writer).await;
    if exported.is_err() {
        writer.abandon()?;
    }
    exported
}

async fn write_keys(
    client: &Client,
    bucket: &Bucket,
    args: ExportArgs,
    writer: &mut LineWriter,
) -> Result<(), Failure> {
    let failed = |error: Error| Failure::from_read_error(&error);
    let timeout = args.connection.timeout.max(ListOptions::default().timeout);
    let details = client.bucket_details(bucket, timeout).await.map_err(failed)?;
    let r = args.r.or(details.view.r.parse().ok()).unwrap_or(Level::Quorum);
    let indexes = BucketIndexes::new(client, bucket, timeout).definitions().await.map_err(failed)?;
    let settings = ExportedSettings::of(&details, indexes);
    let prefix = args.prefix.unwrap_or_default().into();
    let mut pages =
        Pages::new(client, bucket.clone(), ListOptions { prefix, values: true, r, timeout, ..ListOptions::default() });
    let read = ReadOptions { r, timeout, ..ReadOptions::default() };
    let mut count = 0_u64;
    while let Some(page) = pages.next().await.transpose().map_err(failed)? {
        for listed in page.keys {
            let key = listed.key.clone();
            let siblings = all_siblings(client, bucket, listed, &read).await.map_err(failed)?;
            count += u64::from(!siblings.is_empty());
            match &siblings[..] {
                [] => {}
                [only] if only.value.as_ref().is_some_and(|value| is_summary(value.content_type.as_deref())) => {
                    let collection =
                        Collection { id: ObjectId::new(bucket.clone(), key), summary: only, settings: &settings };
                    if !collection.write(client, timeout, writer).await? {
                        return Ok(());
                    }
                }
                _ => writer.push(ExportedKey::new(&key, siblings, settings.clone())),
            }
        }
        if !writer.flush()? {
            return Ok(());
        }
    }
    if count == 0 && !settings.indexes.is_empty() {
        note("note: an export without keys is empty, so it lacks the bucket's indexes");
    }
    if writer.finish()? {
        note(&format!("{bucket}: {count} exported"));
    }
    Ok(())
}

/// A buffer for stdout that marks the first and the last line.
#[derive(Default)]
pub(super) struct LineWriter {
    encoded: Vec<u8>,
    /// Kept back until it is known whether another line follows.
    newest: Option<ExportedKey>,
    lines: u64,
}

impl LineWriter {
    pub(super) fn push(&mut self, line: ExportedKey) {
        self.release_newest();
        self.newest = Some(line);
        self.lines += 1;
    }

    /// Encodes the newest line as one that does not complete the export.
    fn release_newest(&mut self) {
        self.encode_newest((self.lines == 1).then_some(Boundary::First));
    }

    fn encode_newest(&mut self, boundary: Option<Boundary>) {
        let Some(mut line) = self.newest.take() else { return };
        line.bucket.boundary = boundary;
        serde_json::to_writer(&mut self.encoded, &line).expect("strings serialize to a Vec");
        self.encoded.push(b'\n');
    }

    /// Prints the encoded lines. Returns whether stdout is still open.
    pub(super) fn flush(&mut self) -> Result<bool, Failure> {
        print_if_open(&std::mem::take(&mut self.encoded))
    }

    /// Prints the rest of a failed export.
    pub(super) fn abandon(&mut self) -> Result<(), Failure> {
        self.release_newest();
        self.flush()?;
        print(format!("{INCOMPLETE_MARKER}\n"))
    }

    /// Prints the rest of a complete export. Returns whether stdout is still open.
    pub(super) fn finish(&mut self) -> Result<bool, Failure> {
        self.encode_newest((self.lines > 1).then_some(Boundary::Last { lines: self.lines }));
        self.flush()
    }
}

/// A Redis collection that is too large for one value.
struct Collection<'a> {
    id: ObjectId,
    summary: &'a SiblingView,
    settings: &'a ExportedSettings,
}

impl Collection<'_> {
    /// Writes the value that has replaced the collection, if there is one.
    async fn write_successor(
        &self,
        client: &Client,
        timeout: Duration,
        writer: &mut LineWriter,
    ) -> Result<bool, Failure> {
        let read =
            client.get(self.id.clone(), ReadOptions { r: Level::Quorum, timeout, ..ReadOptions::default() }).await;
        let siblings = read.map_err(Failure::from_read_error)?.siblings;
        if siblings.iter().flat_map(|sibling| &sibling.value).any(|value| is_summary(value.content_type.as_deref())) {
            return Box::pin(self.write(client, timeout, writer)).await;
        }
        if !siblings.is_empty() {
            writer.push(ExportedKey::new(&self.id.key, siblings, self.settings.clone()));
        }
        writer.flush()
    }

    /// Writes one line for each part. Returns whether stdout is still open.
    async fn write(&self, client: &Client, timeout: Duration, writer: &mut LineWriter) -> Result<bool, Failure> {
        let mut cursor = None;
        let mut offset = 0;
        let meta = self.summary.value.as_ref().map(|value| value.meta.clone()).unwrap_or_default();
        loop {
            let page = match client.elements(self.id.clone(), cursor, timeout).await {
                Ok(page) => page,
                // The key was deleted or overwritten after it was listed.
                Err(error) if error.code == ErrorCode::PreconditionFailed && offset == 0 => {
                    return self.write_successor(client, timeout, writer).await;
                }
                Err(error) if error.code == ErrorCode::PreconditionFailed => {
                    let text = format!("{} was deleted, replaced or drained while it was exported", self.id);
                    return Err(Failure::general(text, "export again"));
                }
                Err(error) => return Err(Failure::from_read_error(error)),
            };
            let part = SiblingView { value: Some(Value { meta: meta.clone(), ..page.value }), ..self.summary.clone() };
            let mut exported = ExportedKey::new(&self.id.key, vec![part], self.settings.clone());
            exported.offset = Some(offset);
            writer.push(exported);
            let is_open = writer.flush()?;
            if !is_open || page.cursor.is_none() {
                return Ok(is_open);
            }
            cursor = page.cursor;
            offset += page.count;
        }
    }
}

/// Returns a key's siblings. A listing omits concurrent deletes, so a key that has one is read separately.
async fn all_siblings(
    client: &Client,
    bucket: &Bucket,
    listed: KeyView,
    options: &ReadOptions,
) -> Result<Vec<SiblingView>, Error> {
    match listed.values {
        Some(values) if values.len() == listed.siblings as usize => Ok(values),
        _ => Ok(client.get(ObjectId::new(bucket.clone(), listed.key), options.clone()).await?.siblings),
    }
}
