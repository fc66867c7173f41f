//! Performs the listings of a [`FolderWalk`], within the time of one page.

use super::dispatch::Requests;
use super::list::{list_range, page_bytes};
use crate::dynamo::coordinator::ListMode;
use crate::kv::folders::FolderWalk;
use crate::kv::{Error, ListOptions, RangePage};
use crate::protocol::types::{Bucket, ListRange};

/// Lists a page, with folders if the range has a delimiter. Such a page ends early after half its timeout.
pub(super) async fn list_with_folders(
    requests: &Requests,
    bucket: &Bucket,
    range: &ListRange,
    options: ListOptions,
    mode: ListMode,
) -> Result<RangePage, Error> {
    let max_bytes = page_bytes(requests, bucket, range, &options);
    let Some(mut walk) = FolderWalk::new(bucket, range, &options, max_bytes)? else {
        return list_range(requests, bucket, range, options, mode).await;
    };

    let clock = &requests.node.env.clock;
    let began = clock.now();
    let mut timeout = options.timeout;
    while let Some((range, listing)) = walk.next_listing() {
        walk.add(Box::pin(list_range(requests, bucket, &range, ListOptions { timeout, ..listing }, mode)).await?)?;

        timeout = options.timeout.saturating_sub(clock.now().since(began));
        if timeout < options.timeout / 2 {
            break;
        }
    }
    Ok(walk.finish())
}
