//! Reads all pages of a range or a query.

use quorate::listing::{ListOptions, ListRange, RangeKey};
use quorate::{Bucket, Error, Kv};

/// Follows the cursors to the end. No page may have a gap, or exceed its limit.
pub(crate) async fn all_pages(
    kv: &dyn Kv,
    bucket: Bucket,
    range: &ListRange,
    mut options: ListOptions,
) -> Result<Vec<RangeKey>, Error> {
    let mut keys = Vec::new();
    loop {
        let page = kv.list_range(bucket.clone(), range.clone(), options.clone()).await?;
        assert!(page.gaps.is_empty() && page.keys.len() <= options.limit, "{page:?}");
        keys.extend(page.keys);
        options.cursor = page.cursor;
        if options.cursor.is_none() {
            return Ok(keys);
        }
    }
}
