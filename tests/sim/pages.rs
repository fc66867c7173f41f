//! Reads all pages of a range or a query.

use quorate::listing::{KeyView, ListOptions, ListRange};
use quorate::{Bucket, Error, Kv};

/// Follows the cursors to the end. No page may have a gap, or exceed its limit.
pub(crate) async fn pages(
    kv: &dyn Kv,
    bucket: Bucket,
    range: &ListRange,
    mut options: ListOptions,
) -> Result<Vec<Vec<KeyView>>, Error> {
    let mut pages = Vec::new();
    loop {
        let page = kv.list(bucket.clone(), ListOptions { range: range.clone(), ..options.clone() }).await?;
        assert!(page.gaps.is_empty() && page.keys.len() <= options.limit, "{page:?}");
        pages.push(page.keys);
        options.cursor = page.cursor;
        if options.cursor.is_none() {
            return Ok(pages);
        }
    }
}

/// Returns the keys of all [`pages`].
pub(crate) async fn all_pages(
    kv: &dyn Kv,
    bucket: Bucket,
    range: &ListRange,
    options: ListOptions,
) -> Result<Vec<KeyView>, Error> {
    Ok(pages(kv, bucket, range, options).await?.into_iter().flatten().collect())
}
