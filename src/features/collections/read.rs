//! Evaluates functions of a collection, with the pages that they need.

use std::time::Duration;

use super::Collections;
use crate::datatypes::atomic::{Applied, Entry, Version};
use crate::datatypes::btree::Pages;
use crate::datatypes::redis::paged;
use crate::datatypes::transactions::View;
use crate::features::atomic::PageLoader;
use crate::features::transactions::TransactionHost;
use crate::kv::Error;
use crate::platform::env::compute::compute;
use crate::protocol::types::{Bucket, ObjectId};

impl Collections {
    /// Calls `evaluate` until it lacks no page. Returns `false` if one cannot be had, in which case a transaction must do it.
    pub(crate) async fn with_pages(
        &self,
        bucket: &Bucket,
        timeout: Duration,
        is_heavy: bool,
        evaluate: &mut (dyn FnMut(&Pages) + Send),
    ) -> bool {
        let mut loader = PageLoader::new(&self.proposer);
        let deadline = self.env.clock.now() + timeout / 2;
        loop {
            compute(is_heavy, || evaluate(&loader.pages)).await;
            if !loader.pages.is_incomplete() {
                return true;
            }
            if !loader.load(bucket, deadline).await.is_ok_and(|outdated| outdated.is_empty()) {
                return false;
            }
        }
    }

    /// Returns a function of the entry that a read has found, with its version. If the entry's pages have changed since, it
    /// uses the key's current state, which may have no value.
    pub(crate) async fn read<T: Send>(
        &self,
        host: &dyn TransactionHost,
        id: &ObjectId,
        timeout: Duration,
        entry: &Entry,
        version: Version,
        function: impl Fn(&Entry, &Pages) -> T + Sync,
    ) -> Result<(Option<T>, Version), Error> {
        let mut result = None;
        if self.with_pages(&id.bucket, timeout, true, &mut |pages| result = Some(function(entry, pages))).await {
            return Ok((result, version));
        }
        let body = |view: &mut View| {
            let pages = view.pages().clone();
            (view.get(id).map(|entry| function(entry, &pages)), view.version(id))
        };
        self.transact(host, &id.bucket, timeout, body).await
    }

    /// Converts the result of a read to what a client sees; see [`paged::assemble`].
    pub(crate) async fn assemble(
        &self,
        host: &dyn TransactionHost,
        id: &ObjectId,
        timeout: Duration,
        read: Applied,
        max_value: impl FnOnce() -> u64,
    ) -> Result<Applied, Error> {
        let Some(entry) = read.entry.as_ref().filter(|entry| paged::tree_of(entry).is_some()) else { return Ok(read) };
        let max_value = max_value();
        let assemble = |entry: &Entry, pages: &Pages| paged::assemble(entry, pages, max_value);
        let (entry, version) = Box::pin(self.read(host, id, timeout, entry, read.version, assemble)).await?;
        let shown = Applied::new(read.output, version, entry.as_ref());
        Ok(Applied { entry, ..shown })
    }
}
