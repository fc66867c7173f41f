//! Builds a row's key from the columns or fields that `--key` names.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::args::FileArgs;
use super::error::RowError;
use crate::protocol::types::parse::excerpt;

/// Maximum number of field names in an error.
const LISTED_FIELDS: usize = 10;
/// Maximum depth to which an error looks for the key inside an object.
const MAX_WRAPPERS: usize = 4;

type Fields<'a> = BTreeMap<String, &'a RawValue>;

#[derive(Clone)]
pub(super) struct KeySpec {
    /// The value of each `--key`: one name, or several with commas between them.
    names: Vec<String>,
    separator: String,
}

impl KeySpec {
    /// Returns `None` without `--key`, which means that the file is an export.
    pub(super) fn of(args: &FileArgs) -> Option<Self> {
        (!args.key.is_empty()).then(|| Self { names: args.key.clone(), separator: args.key_separator.clone() })
    }

    pub(super) fn names(&self) -> String {
        self.names.join(",")
    }

    pub(super) fn has_unnamed_column(&self) -> bool {
        self.names.iter().any(String::is_empty)
    }

    /// Returns whether the field at `path` is the key or a part of it.
    pub(super) fn uses(&self, path: &str) -> bool {
        self.names.iter().any(|name| name == path || name.split(',').any(|part| part.trim() == path))
    }

    /// Returns the positions of the key columns, if each has exactly this name.
    pub(super) fn exact_columns(&self, header: &[&str]) -> Option<Vec<usize>> {
        resolve(&self.names, |name| header.iter().position(|column| *column == name)).ok()
    }

    /// Returns the positions of the key columns.
    pub(super) fn columns(&self, header: &[&str]) -> Option<Vec<usize>> {
        find_columns(&self.names, header).ok()
    }

    /// Returns the key of a JSON object.
    pub(super) fn of_object(&self, object: &str) -> Result<String, RowError> {
        let fields: Fields<'_> = serde_json::from_str(object)?;
        let found = resolve(&self.names, |path| field(&fields, path).map(|value| (path.to_owned(), value)));
        let values = found.map_err(|missing| {
            let mut parents = fields.iter().filter(|(_, value)| value.get().starts_with('{'));
            let nested = parents.find_map(|(name, value)| {
                path_to_scalar(format!("{name}.{missing}"), find_field(value.get(), missing)?)
            });
            let key = missing.to_owned();
            match nested {
                Some(path) => RowError::WrappedKey { key, path },
                None => RowError::NoKey {
                    key,
                    fields: fields.keys().take(LISTED_FIELDS).map(|name| excerpt(name)).collect(),
                },
            }
        })?;

        let text = |(key, value): (String, &RawValue)| match value.get().as_bytes() {
            [b'"', ..] => Ok(serde_json::from_str(value.get())?),
            [b'-' | b'0'..=b'9', ..] => Ok(value.get().to_owned()),
            _ => Err(match path_to_scalar(key.clone(), value) {
                Some(path) => RowError::WrappedKey { key, path },
                None => RowError::KeyType(excerpt(value.get())),
            }),
        };
        self.join(&values.into_iter().map(text).collect::<Result<Vec<String>, _>>()?)
    }

    /// Joins the parts of a key, unless other parts could give the same key.
    pub(super) fn join(&self, parts: &[String]) -> Result<String, RowError> {
        let separator = &self.separator;
        let hides_boundary = |part: &&String| format!("{part}{separator}").find(separator) != Some(part.len());
        if let Some(part) = parts.iter().rev().skip(1).find(hides_boundary) {
            return Err(RowError::SeparatorInKey { part: excerpt(part), separator: separator.clone() });
        }
        if parts.len() > 1 && parts.iter().any(String::is_empty) {
            return Err(RowError::EmptyKeyPart);
        }
        Ok(parts.join(separator))
    }
}

/// Returns the positions of the named columns. A name matches exactly, or else one column that differs in case.
/// The empty name matches only the first column, in which R and pandas write the names of the rows.
pub(super) fn find_columns<'a>(names: &'a [String], header: &[&str]) -> Result<Vec<usize>, &'a str> {
    let find = |name: &str| {
        let folded = name.trim().to_lowercase();
        if folded.is_empty() {
            return header.first().filter(|column| column.is_empty()).map(|_| 0);
        }

        if let Some(exact) = header.iter().position(|column| *column == name) {
            return Some(exact);
        }

        let similar: Vec<usize> = (0..header.len()).filter(|at| header[*at].to_lowercase() == folded).collect();
        if let [only] = similar[..] { Some(only) } else { None }
    };
    resolve(names, find)
}

/// Looks up each name, or returns the first that is missing. A name is split at commas only if it is missing itself.
fn resolve<T>(names: &[String], find: impl Fn(&str) -> Option<T>) -> Result<Vec<T>, &str> {
    let mut found = Vec::new();
    for name in names {
        match find(name) {
            Some(whole) => found.push(whole),
            None => {
                for part in name.split(',').map(str::trim) {
                    // A stray comma must not select the unnamed column.
                    if part.is_empty() {
                        return Err(part);
                    }
                    found.push(find(part).ok_or(part)?);
                }
            }
        }
    }
    Ok(found)
}

/// Returns the path to the string or number inside a value, if only objects with a single field are around it.
fn path_to_scalar(mut path: String, mut value: &RawValue) -> Option<String> {
    for _ in 0..MAX_WRAPPERS {
        if matches!(value.get().as_bytes(), [b'"' | b'-' | b'0'..=b'9', ..]) {
            return Some(path);
        }
        let mut fields: Fields<'_> = serde_json::from_str(value.get()).ok()?;
        let (name, inner) = fields.pop_first().filter(|_| fields.is_empty())?;
        path = format!("{path}.{}", excerpt(&name));
        value = inner;
    }
    None
}

/// Returns the field of a JSON object at `path`.
pub(super) fn find_field<'a>(object: &'a str, path: &str) -> Option<&'a RawValue> {
    field(&serde_json::from_str(object).ok()?, path)
}

/// Returns the field named `path`, or else the nested field to which its dots lead.
fn field<'a>(fields: &Fields<'a>, path: &str) -> Option<&'a RawValue> {
    fields.get(path).copied().or_else(|| {
        path.match_indices('.').find_map(|(dot, _)| {
            let inner: &'a RawValue = fields.get(&path[..dot])?;
            field(&serde_json::from_str(inner.get()).ok()?, &path[dot + 1..])
        })
    })
}
