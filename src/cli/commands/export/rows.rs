//! Exports a bucket's values as plain rows, in JSON Lines or CSV.

use std::collections::{BTreeMap, BTreeSet};

use csv::{QuoteStyle, WriterBuilder};
use serde_json::value::{RawValue, to_raw_value};
use thiserror::Error;

use super::{ExportArgs, Page, RowFormat, Scan, SiblingChoice, is_large_collection};
use crate::cli::support::json_text::{self, Object, compact, text_of};
use crate::cli::support::output::{Exit, Failure, note, print_if_open};
use crate::kv::{SiblingView, Value};
use crate::protocol::types::parse::excerpt;
use crate::protocol::types::{Key, escape};

/// The field of a value that is not an object.
const VALUE_FIELD: &str = "value";
/// Maximum size of the column names in a CSV file.
const MAX_HEADER_BYTES: usize = 1 << 20;

/// The reason that a key cannot be a plain row.
#[derive(Debug, Error)]
enum NotRow {
    #[error("it has {0} siblings")]
    Siblings(usize),
    #[error("its value is not a JSON object")]
    NotObject,
    #[error("the key or its value is not UTF-8")]
    Binary,
    #[error("it is a collection above max_value")]
    LargeCollection,
    #[error("its value has a field {0:?} that differs from the key")]
    KeyFieldTaken(String),
    #[error("with its fields, the names of the columns exceed {MAX_HEADER_BYTES} bytes")]
    TooManyColumns,
    #[error("it got the field {0:?} after the header was written")]
    NewField(String),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Csv(#[from] csv::Error),
}

impl NotRow {
    fn at(self, key: &Key) -> Failure {
        let next = match self {
            Self::Siblings(_) => "resolve them with `quorate siblings`, or pass --siblings newest or --siblings all",
            Self::NotObject => "add --key key, which writes such a value in the column `value` beside its key",
            Self::KeyFieldTaken(_) => "give --key another name",
            Self::TooManyColumns => "use --format jsonl",
            Self::NewField(_) => "export again",
            _ => "omit --format, which exports any value exactly",
        };
        let exit = if matches!(self, Self::Siblings(_)) { Exit::Siblings } else { Exit::Failed };
        Failure::new(exit, format!("the export is incomplete: key {key} cannot be a row, because {self}"), next)
    }
}

pub(super) async fn write(scan: &Scan<'_>, format: RowFormat, args: &ExportArgs) -> Result<(), Failure> {
    let mut table = match format {
        RowFormat::Csv => Some(Table::with_columns_of(scan, args).await?),
        RowFormat::Jsonl => None,
    };

    let mut count = 0_u64;
    let write_page = async |page: Page| {
        let mut text = Vec::new();
        for_each_row(page, args, |row| {
            count += 1;
            match &mut table {
                Some(table) => table.write_row(&row, &mut text)?,
                None => text.extend((compact(&serde_json::to_string(&row)?) + "\n").bytes()),
            }
            Ok(())
        })?;
        print_if_open(&text)
    };
    if !scan.for_each_page(write_page).await? {
        return Ok(());
    }

    if let Some(guarded @ 1..) = table.map(|table| table.guarded_cells) {
        note(&format!("note: {guarded} cells got an apostrophe, or a spreadsheet would run them; --verbatim omits it"));
    }
    note(&format!("{}: {count} exported", args.bucket));
    Ok(())
}

fn for_each_row(
    page: Page,
    args: &ExportArgs,
    mut visit: impl FnMut(Object) -> Result<(), NotRow>,
) -> Result<(), Failure> {
    for (key, siblings) in page {
        let values = chosen_values(siblings, args.siblings).map_err(|reason| reason.at(&key))?;
        for value in values {
            row_of(&key, &value, args.key.as_deref()).and_then(&mut visit).map_err(|reason| reason.at(&key))?;
        }
    }
    Ok(())
}

fn chosen_values(mut siblings: Vec<SiblingView>, choice: Option<SiblingChoice>) -> Result<Vec<Value>, NotRow> {
    if is_large_collection(&siblings) {
        return Err(NotRow::LargeCollection);
    }
    match choice {
        None if siblings.len() > 1 => return Err(NotRow::Siblings(siblings.len())),
        Some(SiblingChoice::Newest) => siblings.truncate(1),
        None | Some(SiblingChoice::All) => {}
    }
    Ok(siblings.into_iter().filter_map(|sibling| sibling.value).collect())
}

fn row_of(key: &Key, value: &Value, key_field: Option<&str>) -> Result<Object, NotRow> {
    let text = std::str::from_utf8(&value.bytes).map_err(|_| NotRow::Binary)?;
    let object = serde_json::from_str::<Object>(text);
    let Some(key_field) = key_field else { return object.map_err(|_| NotRow::NotObject) };

    let mut row = match object {
        Ok(object) => object,
        Err(_) => {
            let is_json = value.content_type.as_deref().is_some_and(|kind| kind.contains("json"));
            let json = serde_json::from_str::<Box<RawValue>>(text).ok().filter(|_| is_json);
            Object(vec![(VALUE_FIELD.to_owned(), json.map_or_else(|| to_raw_value(text), Ok)?)])
        }
    };

    let key = std::str::from_utf8(key.as_bytes()).map_err(|_| NotRow::Binary)?;
    match row.get(key_field).map(text_of) {
        None => row.0.insert(0, (key_field.to_owned(), to_raw_value(key)?)),
        Some(own) if own == key => {}
        Some(_) => return Err(NotRow::KeyFieldTaken(excerpt(key_field))),
    }
    Ok(row)
}

/// A CSV file with one column for each field of any row.
#[derive(Default)]
struct Table {
    columns: Vec<String>,
    is_verbatim: bool,
    has_header: bool,
    guarded_cells: u64,
}

impl Table {
    /// Reads the bucket once for the header, which has the fields in the order of their first appearance.
    async fn with_columns_of(scan: &Scan<'_>, args: &ExportArgs) -> Result<Self, Failure> {
        let mut columns = Vec::new();
        let mut seen = BTreeSet::new();
        let mut bytes = 0;
        let mut add_columns = |row: Object| {
            for (name, _) in row.0 {
                if !seen.contains(&name) {
                    bytes += name.len() + 1;
                    seen.insert(name.clone());
                    columns.push(name);
                }
            }
            if bytes > MAX_HEADER_BYTES { Err(NotRow::TooManyColumns) } else { Ok(()) }
        };
        scan.for_each_page(async |page: Page| for_each_row(page, args, &mut add_columns).map(|()| true)).await?;
        Ok(Self { columns, is_verbatim: args.verbatim, ..Self::default() })
    }

    fn write_row(&mut self, row: &Object, out: &mut Vec<u8>) -> Result<(), NotRow> {
        if !std::mem::replace(&mut self.has_header, true) {
            self.write_record(self.columns.clone(), out)?;
        }

        let mut fields: BTreeMap<&String, &RawValue> = row.0.iter().map(|(name, value)| (name, &**value)).collect();
        let cell = |column| fields.remove(column).filter(|value| value.get() != "null").map(text_of);
        let cells = self.columns.iter().map(cell).map(Option::unwrap_or_default).collect();
        if let Some(name) = fields.into_keys().next() {
            return Err(NotRow::NewField(excerpt(name)));
        }
        self.write_record(cells, out)
    }

    fn write_record(&mut self, mut cells: Vec<String>, out: &mut Vec<u8>) -> Result<(), NotRow> {
        // A negative number is no formula.
        for cell in cells.iter_mut().filter(|cell| !self.is_verbatim && json_text::number(cell).is_none()) {
            let guarded = escape::spreadsheet(cell);
            self.guarded_cells += u64::from(guarded != *cell);
            *cell = guarded;
        }

        // Without quotes, a reader could take a leading apostrophe for one.
        let has_apostrophe = cells.iter().any(|cell| cell.trim_start().starts_with('\''));
        let style = if has_apostrophe { QuoteStyle::Always } else { QuoteStyle::Necessary };
        let mut writer = WriterBuilder::new().quote_style(style).buffer_capacity(256).from_writer(out);
        writer.write_record(&cells)?;
        Ok(writer.flush().map_err(csv::Error::from)?)
    }
}
