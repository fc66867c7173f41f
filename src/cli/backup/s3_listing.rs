//! Removes the keys that no backup has written from a page of a listing, if they would make `object_store` reject the page.

use object_store::path::Path;

pub(super) fn without_stray_keys(page: &str) -> String {
    let page = retain(page, "Contents", "Key", |key| is_path(key) && !key.ends_with('/'));
    retain(&page, "CommonPrefixes", "Prefix", is_path)
}

/// Keeps each `element` whose `field` is wanted. XML escapes `<`, so no key can look like a tag.
fn retain(page: &str, element: &str, field: &str, is_wanted: fn(&str) -> bool) -> String {
    let element_start = format!("<{element}>");
    let element_end = format!("</{element}>");
    let field_start = format!("<{field}>");
    let mut kept = String::with_capacity(page.len());
    for piece in page.split_inclusive(&element_end) {
        let (before, entry) = piece.split_at(piece.find(&element_start).unwrap_or(piece.len()));
        kept.push_str(before);
        let value = entry.split_once(&field_start).and_then(|(_, rest)| rest.split('<').next());
        if value.is_none_or(is_wanted) {
            kept.push_str(entry);
        }
    }
    kept
}

fn is_path(escaped: &str) -> bool {
    let is_control = |reference: &str| {
        let number = reference.split(';').next().unwrap_or_default();
        let code = number.strip_prefix('x').map_or_else(|| number.parse(), |hex| u8::from_str_radix(hex, 16));
        code.is_ok_and(|code| code.is_ascii_control())
    };
    Path::parse(escaped).is_ok() && !escaped.split("&#").skip(1).any(is_control)
}
