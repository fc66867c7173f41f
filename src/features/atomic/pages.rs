//! Loads the pages that a run of a program or a transaction has lacked.

use std::sync::Arc;

use futures_util::StreamExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::AtomicPlan;
use super::Proposer;
use crate::datatypes::atomic::{Action, Applied, Operation, Register, Step};
use crate::datatypes::btree::{PageCache, PageRef, Pages};
use crate::datatypes::transactions::TooLarge;
use crate::dynamo::coordinator::time_left;
use crate::kv::Error;
use crate::platform::env::{BoxFuture, Bug};
use crate::protocol::causality::decode_object;
use crate::protocol::quorum::Level;
use crate::protocol::types::entry::Entry;
use crate::protocol::types::{Bucket, Mono, ObjectId};

const LOADS_IN_FLIGHT: usize = 64;
/// Size of the pages from which a request counts as large, and the number of those that go on loading.
const LARGE_BYTES: usize = 2 << 20;
const MAX_LARGE_REQUESTS: usize = 2;

/// The state that a node's loaders share.
pub(super) struct PageMemory {
    pub(super) cache: Arc<PageCache>,
    large_requests: Arc<Semaphore>,
}

impl PageMemory {
    pub(super) fn new(cache_bytes: usize) -> Self {
        Self { cache: PageCache::new(cache_bytes), large_requests: Arc::new(Semaphore::new(MAX_LARGE_REQUESTS)) }
    }
}

/// The loader of one request.
pub(crate) struct PageLoader<'a> {
    proposer: &'a Proposer,
    pub(crate) pages: Pages,
    large: Option<OwnedSemaphorePermit>,
}

impl<'a> PageLoader<'a> {
    pub(crate) fn new(proposer: &'a Proposer) -> Self {
        Self { proposer, pages: Pages::new(&proposer.inner.pages.cache), large: None }
    }

    /// Loads the missing pages. Returns those that are not as their root says, because a flush has replaced the root or has
    /// not released them yet.
    pub(crate) fn load<'b>(
        &'b mut self,
        bucket: &'b Bucket,
        deadline: Mono,
    ) -> BoxFuture<'b, Result<Vec<PageRef>, Error>> {
        Box::pin(async move {
            let inner = &self.proposer.inner;
            let missing = self.pages.take_missing();
            if self.pages.is_exhausted() {
                return Err(TooLarge::Pages.into());
            }
            // A flush limits its own reads, and the large requests may be waiting for its lock.
            if self.pages.held_bytes() > LARGE_BYTES && !self.pages.is_flush() && self.large.is_none() {
                let permit = Arc::clone(&inner.pages.large_requests).acquire_owned();
                let permit = inner.env.timeout(time_left(deadline, inner.env.clock.now()), permit).await;
                let busy = || Error::overloaded("this node is reading too many large collections");
                self.large = Some(permit.ok().and_then(Result::ok).ok_or_else(busy)?);
            }
            let loads: Vec<_> = missing.into_iter().map(|wanted| self.load_page(bucket, wanted, deadline)).collect();
            let mut loads = futures_util::stream::iter(loads).buffer_unordered(LOADS_IN_FLIGHT);
            let mut outdated = Vec::new();
            while let Some(loaded) = loads.next().await {
                outdated.extend(loaded?);
            }
            Ok(outdated)
        })
    }

    /// Adds a copy of a page, and returns whether it is the wanted one.
    pub(crate) fn accept(&self, wanted: PageRef, copy: Option<&Entry>) -> bool {
        let Some(mut stored) = copy.map(|entry| entry.value.clone()) else { return false };
        if self.proposer.inner.env.buggify.injects(Bug::AcceptAnyPage) {
            stored = [&stored[..1], &wanted.stamp.to_be_bytes(), &stored[9..]].concat().into();
        }
        self.pages.insert(wanted, &stored)
    }

    /// Returns the page if it is outdated.
    async fn load_page(&self, bucket: &Bucket, wanted: PageRef, deadline: Mono) -> Result<Option<PageRef>, Error> {
        let id = wanted.tree.page(bucket, wanted.number);
        self.proposer.inner.metrics.collections.page_loads.inc();
        if self.accept(wanted, self.read_local(&id, deadline).await.as_ref()) {
            return Ok(None);
        }
        // An undecided flush leaves the wanted page under its lock, and a committed one replaces it at its release.
        for action in [Step::Peek { known: None }.into(), Action::Read] {
            let found = self.read(&id, action, deadline).await?;
            if self.accept(wanted, found.entry.as_ref()) {
                return Ok(None);
            } else if found.lock.is_none() {
                break;
            }
        }
        Ok(Some(wanted))
    }

    /// Returns this node's copy, unless its disk is slow.
    async fn read_local(&self, id: &ObjectId, deadline: Mono) -> Option<Entry> {
        let inner = &self.proposer.inner;
        let located = self.proposer.coordinator().locate(id).ok()?;
        if !self.proposer.coordinator().is_synced_owner(&located)
            || inner.peers.up().rank(inner.me) != crate::dynamo::peers::Rank::Healthy
        {
            return None;
        }
        let patience = time_left(deadline, inner.env.clock.now()) / 4;
        let record = inner.env.timeout(patience, inner.replica.read(located.place.clone())).await.ok()?.ok()??;
        Register::to_read(&decode_object(record).ok()?).entry
    }

    async fn read(&self, id: &ObjectId, action: Action, deadline: Mono) -> Result<Applied, Error> {
        let operation = Operation::new(action);
        let timeout = time_left(deadline, self.proposer.inner.env.clock.now());
        let plan = AtomicPlan { operation, level: Level::Quorum, durable: 0, timeout, explain: false, trace: None };
        // The request that needs the page is admitted already.
        Ok(self.proposer.apply_admitted(id, &plan, deadline).await?.applied)
    }
}
