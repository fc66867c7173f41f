//! `FLUSHDB` and `FLUSHALL`.
//!
//! A purge takes constant time, but it is a layout change: it waits for the previous one, and only a few may be
//! unfinished while a node is down. A flush therefore deletes key by key, unless there are many and all nodes are up.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt;
use futures_util::future::try_join_all;

use super::database::Database;
use super::failure::Failure;
use super::session::{Session, keyword};
use super::{outage, redelivery};
use crate::datatypes::redis::Reply;
use crate::kv::MAX_PAGE_KEYS;
use crate::kv::keyspace::{KeyRange, Keyspace};
use crate::platform::security::tokens::Right;

/// Number of keys above which a purge is preferred.
const FEW_KEYS: usize = 256;
/// Time to list a store's few keys above which a purge is preferred, because it also drops earlier flushes' tombstones.
const SLOW_LISTING: Duration = Duration::from_millis(100);

impl Session<'_> {
    pub(super) async fn flush(
        &self,
        name: &'static str,
        numbers: Range<usize>,
        args: &[Bytes],
    ) -> Result<Reply, Failure> {
        if args.len() > 1 || args.iter().any(|mode| !matches!(keyword(mode).as_str(), "sync" | "async")) {
            return Err(Failure::SYNTAX);
        }

        // Check every database first, so that a refusal flushes none.
        let mut databases = Vec::new();
        let mut unconfigured = Vec::new();
        for number in numbers {
            let Some(database) = self.existing_database(number)? else {
                unconfigured.push(number);
                continue;
            };
            self.caller(name, database.bucket)?.require(Right::Manage, database.bucket)?;
            databases.push(database);
        }
        try_join_all(databases.iter().map(Database::check_unprotected)).await?;
        try_join_all(unconfigured.into_iter().map(|number| self.check_unused(name, number))).await?;

        for (flushed, database) in databases.iter().enumerate() {
            match self.manage(name, database.bucket, database.flush()).await {
                Ok(()) => {}
                Err(failure) if flushed == 0 => return Err(failure),
                Err(failure) => return Err(failure.after_changes(format_args!("{flushed} databases were flushed"))),
            }
        }
        Ok(Reply::OK)
    }

    /// Fails if a database's bucket has no settings but has data, which a flush would leave.
    async fn check_unused(&self, name: &'static str, number: usize) -> Result<(), Failure> {
        let bucket = &self.server.buckets[number];
        let mut range = KeyRange { prefix: Bytes::new(), after: Bytes::new(), limit: 1 };
        loop {
            let list =
                |_| self.server.node.keys(bucket, &range, self.server.bucket_timeout()).map_err(Failure::of_read);
            let page = outage::retry(self.server, self.client, self.server.timeout, list).await?;
            if !page.keys.is_empty() {
                self.caller(name, bucket)?.require(Right::Manage, bucket)?;
                return Err(Failure::ForeignData(number, bucket.clone()));
            }
            let Some(after) = page.resume_after else { return Ok(()) };
            range.after = after;
        }
    }
}

impl Database<'_> {
    async fn check_unprotected(&self) -> Result<(), Failure> {
        self.retry(|timeout| self.server.node.check_unprotected(self.bucket, timeout).map_err(Failure::of_read)).await
    }

    async fn flush(&self) -> Result<(), Failure> {
        let members = self.server.node.status().members;
        // A listing shows neither the entries in other regions, nor the expired ones that are served while an origin
        // fails. Deleting a backed cache's keys would delete them from its backing bucket.
        let has_regions = members.windows(2).any(|pair| pair[0].region != pair[1].region);
        if self.kind.is_cache() && (has_regions || !self.kind.is_atomic()) {
            return self.retry(|_| self.purge()).await;
        }
        // This comes first, so that the listing shows any element that was put back.
        let has_deleted = redelivery::delete_records(self).await?;
        let may_purge = members.iter().all(|member| member.state == "up");
        self.delete_keys(may_purge).await.map_err(|failure| redelivery::after_records(failure, has_deleted))
    }

    async fn delete_keys(&self, may_purge: bool) -> Result<(), Failure> {
        let clock = &self.server.env.clock;
        let mut range = KeyRange { prefix: Bytes::new(), after: Bytes::new(), limit: FEW_KEYS };
        let began = clock.now();
        let mut page = self.page(&range).await?;
        let is_slow = !self.kind.is_cache() && clock.now().since(began) > SLOW_LISTING;
        let prefers_purge = page.resume_after.is_some() || is_slow;
        if prefers_purge && may_purge {
            match self.purge().await {
                // Another layout change is in progress, or the bucket has become protected.
                Err(Failure::TryAgain(_) | Failure::Refused(_)) => self.check_unprotected().await?,
                result => return result,
            }
        }
        self.delete_all(&page.keys).await?;
        let partly = |failure: Failure| failure.after_changes("some deletes have run");
        while let Some(after) = page.resume_after {
            range.after = after;
            range.limit = MAX_PAGE_KEYS;
            page = self.page(&range).await.map_err(partly)?;
            self.delete_all(&page.keys).await.map_err(partly)?;
        }
        Ok(())
    }

    async fn purge(&self) -> Result<(), Failure> {
        let purged = self.server.node.purge_bucket(self.bucket.clone(), self.server.bucket_timeout()).await;
        purged.map(drop).map_err(Failure::of_write)
    }
}
