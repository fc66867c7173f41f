//! Arguments and help text of `quorate import`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use encoding_rs::Encoding;

use super::existing::OnExisting;
use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::connect::RoutingArgs;
use crate::kv::Lifetime;
use crate::protocol::quorum::Level;
use crate::protocol::types::parse;

pub(in crate::cli) const IMPORT: &str = "\
Stores each row as a JSON object. CSV cells stay strings, except with --number and --null. The format, delimiter, gzip, a
BOM and the typed JSON of DynamoDB and MongoDB are detected. An export creates its indexes, and gives its settings to a
bucket that has none.

A key that has a different value keeps it, unless you pass --overwrite. Such rows, bad rows and duplicate keys are reported
and skipped, and the exit code is then 1, as it is for an export that lacks lines. Importing a file again needs no flag.

Examples:
  quorate import towns data/cities.tsv --key key --number population
  quorate import users users.csv.gz --key id --dry-run
  quorate import cars cars.csv --key '' --null NA         a data frame from R or pandas
  quorate import users copy.csv --columns id,name,city --key id --escape backslash
  quorate import orders page.json --rows data --key customer.id,number
  quorate import towns towns.jsonl                        restore the output of `quorate export`";

#[derive(Args, Debug)]
pub(in crate::cli) struct ImportArgs {
    /// The bucket.
    pub(super) bucket: String,
    #[command(flatten)]
    pub(super) file: FileArgs,
    /// Replace the value of a key that has a different one.
    #[arg(long)]
    pub(super) overwrite: bool,
    /// Skip the keys that have a value, without an error.
    #[arg(long, conflicts_with = "overwrite")]
    pub(super) skip_existing: bool,
    /// Check the file against the bucket, and write nothing.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Do not create the indexes of an export.
    #[arg(long)]
    pub(super) no_indexes: bool,
    /// Replicas that must acknowledge each write.
    #[arg(short, value_name = "W")]
    pub(super) w: Option<Level>,
    /// Replicas that must respond to the read that precedes each write.
    #[arg(short, value_name = "R")]
    pub(super) r: Option<Level>,
    /// Default for both -r and -w. Without it, the bucket's settings apply.
    #[arg(long, value_name = "LEVEL")]
    pub(super) consistency: Option<Level>,
    /// Batches of up to 100 rows in flight.
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(super) concurrency: u8,
    /// Stop once a batch has made no progress for this long.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse::duration)]
    pub(super) retry_for: Duration,
    #[command(flatten)]
    pub(super) routing: RoutingArgs,
    #[command(flatten)]
    pub(super) connection: ConnectionArgs,
}

impl ImportArgs {
    pub(super) const fn on_existing(&self) -> OnExisting {
        match (self.overwrite, self.skip_existing) {
            (true, _) => OnExisting::Overwrite,
            (_, true) => OnExisting::Skip,
            _ => OnExisting::Reject,
        }
    }
}

/// The file and how to read it.
#[derive(Args, Debug, Clone)]
pub(super) struct FileArgs {
    /// CSV, TSV, JSON Lines or a JSON document; `-` reads stdin.
    #[arg(value_name = "FILE")]
    pub(super) path: PathBuf,
    /// The key's column or field, such as id or user.id, or several, such as country,id. '' is a first column without a name. Omit it to restore an export.
    #[arg(long, value_name = "COLUMN")]
    pub(super) key: Vec<String>,
    /// The text between the parts of a key that has several.
    #[arg(long, value_name = "TEXT", default_value = "/", value_parser = NonEmptyStringValueParser::new())]
    pub(super) key_separator: String,
    /// The names of all columns of a CSV or TSV file that has no header, such as id,name,city.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "key")]
    #[arg(conflicts_with_all = ["header_line", "rows"])]
    pub(super) columns: Vec<String>,
    /// The CSV or TSV columns to store as numbers, such as price,stock. The decimal mark is a dot; an empty cell is null.
    #[arg(long, value_name = "COLUMN", requires = "key")]
    pub(super) number: Vec<String>,
    /// Store CSV or TSV cells with this text as null, such as NA. Outside --number, a quoted cell stays text. Can be repeated.
    #[arg(long, value_name = "TEXT", requires = "key", allow_negative_numbers = true)]
    pub(super) null: Vec<String>,
    /// The array of rows in a JSON document, such as data or result.items. Default: detected.
    #[arg(long, value_name = "FIELD", value_parser = NonEmptyStringValueParser::new())]
    pub(super) rows: Option<String>,
    /// The number of the line with the column names, from 1. Default: detected.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    #[arg(conflicts_with_all = ["skip_lines", "rows"])]
    pub(super) header_line: Option<u64>,
    /// Time to live of every value. Default: the bucket's TTL, or the expiry recorded in an export.
    #[arg(long, value_name = "TIME")]
    pub(super) ttl: Option<Lifetime>,
    /// The column or field with each row's time to live, such as 3600 or 1h. Where it is empty, --ttl applies.
    #[arg(long, value_name = "COLUMN", requires = "key")]
    pub(super) ttl_column: Option<String>,
    /// The column or field with each row's time of expiry, as a Unix time or a date with a time zone.
    #[arg(long, value_name = "COLUMN", requires = "key", conflicts_with = "ttl_column")]
    pub(super) expires_column: Option<String>,
    /// Store the typed JSON of DynamoDB and MongoDB as it is written.
    #[arg(long, requires = "key")]
    pub(super) keep_types: bool,
    /// The file's format. Default: detected.
    #[arg(long, ignore_case = true)]
    pub(super) format: Option<FileFormat>,
    /// The character between cells, or `tab`. Default: detected.
    #[arg(long, value_name = "CHAR", value_parser = delimiter)]
    pub(super) delimiter: Option<u8>,
    /// The file's encoding, such as windows-1252. Default: UTF-8, or UTF-16 with a BOM.
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub(super) encoding: Option<&'static Encoding>,
    /// Ignore this many lines at the start.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(super) skip_lines: u64,
    /// Remove spaces around cells.
    #[arg(long)]
    pub(super) trim: bool,
    /// Treat quotation marks in cells as ordinary characters.
    #[arg(long)]
    pub(super) no_quotes: bool,
    /// The quotation marks around cells. Default: double, and a cell in single ones is rejected.
    #[arg(long, value_name = "KIND", conflicts_with = "no_quotes")]
    pub(super) quote: Option<Quote>,
    /// Whether a backslash escapes the next character, as in the files of cqlsh. Default: none, and a doubtful row is rejected.
    #[arg(long, value_name = "KIND")]
    pub(super) escape: Option<Escape>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Quote {
    #[value(alias = "\"")]
    Double,
    #[value(alias = "'")]
    Single,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Escape {
    #[value(alias = "\\")]
    Backslash,
    #[value(name = "none")]
    Off,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum FileFormat {
    #[value(alias = "tsv")]
    Csv,
    #[value(alias = "ndjson")]
    Jsonl,
    Json,
}

fn delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | br"\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("must be `tab` or one ASCII character other than a quotation mark"),
    }
}

fn encoding(label: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(label.as_bytes())
        .ok_or("must be an encoding such as utf-8, windows-1252 or shift_jis")
}
