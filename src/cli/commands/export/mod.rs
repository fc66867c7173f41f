//! `quorate export`: writes a bucket to stdout, one page at a time.

mod collection;
mod rows;

use clap::{Args, ValueEnum};

use super::index::BucketIndexes;
use crate::cli::export_format::{Boundary, ExportedKey, ExportedSettings, INCOMPLETE_MARKER};
use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::connect::client;
use crate::cli::support::object_io::parse_bucket;
use crate::cli::support::output::{Failure, note, print, print_if_open};
use crate::client::Client;
use crate::datatypes::redis::is_summary;
use crate::kv::admin::BucketDetails;
use crate::kv::{Error, KeyView, Kv, ListOptions, Pages, ReadOptions, SiblingView};
use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, Key, ObjectId};
use collection::Collection;

pub(super) const EXPORT: &str = "\
Prints one JSON object per key, in byte order, with its siblings, content types, metadata and expiry times, and the
bucket's settings and indexes. `quorate import` restores it. A Redis collection above max_value takes several lines, and
fails the export if it keeps changing. If too few replicas respond for any partition, the exit code is 4.

--format prints only the values, as plain rows for other programs. A key with siblings then stops it with exit code 5.

Examples:
  quorate export towns >towns.jsonl
  quorate export towns --prefix JP/ -r all | gzip >japan.jsonl.gz
  quorate export towns | quorate import towns - --endpoint other:7400
  quorate export towns --format csv >towns.csv
  quorate export carts --format jsonl --key user --siblings all";

#[derive(Args, Debug)]
pub(super) struct ExportArgs {
    /// The bucket.
    bucket: String,
    /// Export only keys with this prefix.
    #[arg(long)]
    prefix: Option<String>,
    /// Print each value as a plain row. CSV reads the bucket twice, first for its columns.
    #[arg(long, ignore_case = true)]
    format: Option<RowFormat>,
    /// Add each row's key as this column. A value that is not a JSON object then becomes the column `value`.
    #[arg(long, value_name = "COLUMN", requires = "format")]
    key: Option<String>,
    /// The rows of a key that has siblings. Default: such a key is an error.
    #[arg(long, value_name = "WHICH", requires = "format")]
    siblings: Option<SiblingChoice>,
    /// Add no apostrophe to CSV cells that a spreadsheet would run as formulas.
    #[arg(long, requires = "format")]
    verbatim: bool,
    /// Replicas that must respond for each partition. Default: the bucket's setting.
    #[arg(short, long = "consistency", value_name = "R")]
    r: Option<Level>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum RowFormat {
    #[value(alias = "ndjson")]
    Jsonl,
    Csv,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum SiblingChoice {
    #[value(alias = "latest")]
    Newest,
    All,
}

pub(super) async fn export(args: ExportArgs) -> Result<(), Failure> {
    let bucket = parse_bucket(&args.bucket)?;
    let client = client(&args.connection)?.outwaiting_rate_limits();
    let scan = Scan::new(&client, &bucket, &args).await;
    if let Some(format) = args.format {
        return Box::pin(rows::write(&scan?, format, &args)).await;
    }

    let mut writer = LineWriter::default();
    let exported = match scan {
        Ok(scan) => Box::pin(write_keys(&scan, &mut writer)).await,
        Err(failure) => Err(failure),
    };
    if exported.is_err() {
        writer.abandon()?;
    }
    exported
}

async fn write_keys(scan: &Scan<'_>, writer: &mut LineWriter) -> Result<(), Failure> {
    let Scan { client, bucket, .. } = *scan;
    let timeout = scan.options.timeout;
    let indexes = BucketIndexes::new(client, bucket, timeout).definitions().await.map_err(Failure::from_read_error)?;
    let settings = ExportedSettings::of(&scan.details, indexes);

    let mut count = 0_u64;
    let write_page = async |page: Page| {
        for (key, siblings) in page {
            count += 1;
            if !is_large_collection(&siblings) {
                writer.push(ExportedKey::new(&key, siblings, settings.clone()));
                continue;
            }
            let collection =
                Collection { client, id: ObjectId::new(bucket.clone(), key), settings: &settings, timeout };
            if !collection.write(writer).await? {
                return Ok(false);
            }
        }
        writer.flush()
    };
    if !scan.for_each_page(write_page).await? {
        return Ok(());
    }

    if count == 0 && !settings.is_empty() {
        note("note: an export without keys is empty, so it lacks the bucket's indexes and settings");
    }
    if writer.finish()? {
        note(&format!("{bucket}: {count} exported"));
    }
    Ok(())
}

/// Returns whether a key's value only describes a collection, whose elements must be read separately.
fn is_large_collection(siblings: &[SiblingView]) -> bool {
    matches!(siblings, [SiblingView { value: Some(value), .. }] if is_summary(value.content_type.as_deref()))
}

/// Some consecutive keys, each with at least one sibling.
type Page = Vec<(Key, Vec<SiblingView>)>;

/// The keys to export.
struct Scan<'a> {
    client: &'a Client,
    bucket: &'a Bucket,
    details: BucketDetails,
    options: ListOptions,
}

impl<'a> Scan<'a> {
    async fn new(client: &'a Client, bucket: &'a Bucket, args: &ExportArgs) -> Result<Self, Failure> {
        let timeout = args.connection.timeout.max(ListOptions::default().timeout);
        let details = client.bucket_details(bucket, timeout).await.map_err(Failure::from_read_error)?;
        let r = args.r.or(details.view.r.parse().ok()).unwrap_or(Level::Quorum);
        let prefix = args.prefix.clone().unwrap_or_default().into();
        let options = ListOptions { prefix, values: true, r, timeout, ..ListOptions::default() };
        Ok(Self { client, bucket, details, options })
    }

    /// Calls `visit` until it returns false. Returns whether it has seen all pages.
    async fn for_each_page(&self, mut visit: impl AsyncFnMut(Page) -> Result<bool, Failure>) -> Result<bool, Failure> {
        let mut pages = Pages::new(self.client, self.bucket.clone(), self.options.clone());
        while let Some(listing) = pages.next().await.transpose().map_err(Failure::from_read_error)? {
            let mut page = Page::new();
            for listed in listing.keys {
                let key = listed.key.clone();
                let siblings = self.all_siblings(listed).await.map_err(Failure::from_read_error)?;
                if !siblings.is_empty() {
                    page.push((key, siblings));
                }
            }
            if !visit(page).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns a key's siblings. A listing omits concurrent deletes, so a key that has one is read separately.
    async fn all_siblings(&self, listed: KeyView) -> Result<Vec<SiblingView>, Error> {
        if let Some(values) = listed.values.filter(|values| values.len() == listed.siblings as usize) {
            return Ok(values);
        }
        let options = ReadOptions { r: self.options.r, timeout: self.options.timeout, ..ReadOptions::default() };
        Ok(self.client.get(ObjectId::new(self.bucket.clone(), listed.key), options).await?.siblings)
    }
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
