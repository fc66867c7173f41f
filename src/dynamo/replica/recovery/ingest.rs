//! Stores the pages of a transfer as table files where it can, which saves the log, the memtables and most compactions.
//!
//! Consecutive pages form a *run*. A run covers only a range in which this node has few keys of its own, and all other
//! pages are merged. See `docs/internals/upkeep.md` for the rules.

mod intent;
mod run;

use std::sync::Arc;

use tracing::debug;

pub(in crate::dynamo::replica) use self::intent::undo_unfinished;
use self::run::{Checked, Run};
use super::bulk::KEYS_PER_JOB;
use crate::dynamo::replica::{MergeRequest, Quarantined, Replica, ReplicaError};
use crate::protocol::types::sync::Mutex;

/// Bytes that a transfer merges before its first run, so that a small partition adds no small files.
const FIRST_DELAY: usize = 4 << 20;
/// Bytes of a full run, whose files are about as large as those of a compaction.
const MAX_RUN: usize = 128 << 20;
/// The factor by which runs grow, and by which the delay grows after a short or discarded run.
const GROWTH: usize = 4;

/// The state of the pages that a transfer has received since its last checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Pages {
    Stored,
    /// They are in unfinished table files, so a checkpoint must not cover them.
    Staged,
    /// They must be fetched again.
    Discarded,
}

/// Stores the pages of one transfer, which arrive in key order.
pub(crate) struct PageLoader<'a> {
    replica: &'a Replica,
    run: Option<Arc<Mutex<Run>>>,
    /// Bytes stored since the last short or discarded run. They limit the next run, and so the work that it can waste.
    stored: usize,
    /// The value of `stored` from which runs begin.
    delay: usize,
}

impl<'a> PageLoader<'a> {
    pub(crate) const fn new(replica: &'a Replica) -> Self {
        Self { replica, run: None, stored: 0, delay: FIRST_DELAY }
    }

    pub(crate) const fn is_staging(&self) -> bool {
        self.run.is_some()
    }

    /// Adds a page to a run if possible, and merges it otherwise. Reads must not yet rely on this node for its keys,
    /// because a restart can remove a run that was readable for a moment.
    pub(crate) async fn stage(&mut self, page: Vec<MergeRequest>) -> Result<Pages, ReplicaError> {
        let can_ingest = self.replica.storage().maintenance().is_some_and(|store| store.can_ingest());
        if page.is_empty() || self.stored < self.delay || !can_ingest {
            return self.merge(&page).await;
        }

        let page = Arc::new(page);
        let Some(run) = self.run_for(&page).await? else { return self.merge(&page).await };
        let Checked { rows, to_merge } = self.check(&run, &page).await?;
        self.merge_objects(&to_merge).await?;

        self.run = Some(Arc::clone(&run));
        let limit = self.stored.saturating_mul(GROWTH).min(MAX_RUN);
        let write = self.replica.upkeep().maintain(move |store| {
            let mut run = run.lock();
            run.write(store, &rows).map(|()| run.is_full(limit))
        });
        match write.await {
            Ok(false) => Ok(Pages::Staged),
            Ok(true) => self.finish_run().await,
            Err(error) => Ok(self.discard_run(&error)),
        }
    }

    /// Finishes the run, and merges a page. A quarantined key fails the page, which is retried after recovery.
    pub(crate) async fn merge(&mut self, page: &[MergeRequest]) -> Result<Pages, ReplicaError> {
        if self.finish_run().await? == Pages::Discarded {
            return Ok(Pages::Discarded);
        }
        self.merge_objects(page).await?;
        let bytes = page.iter().map(|request| request.place.stored.len() + request.record.len());
        self.stored = self.stored.saturating_add(bytes.sum());
        Ok(Pages::Stored)
    }

    async fn merge_objects(&self, requests: &[MergeRequest]) -> Result<(), ReplicaError> {
        if self.replica.recovery().merge_many(requests).await? == Quarantined(0) {
            Ok(())
        } else {
            Err(ReplicaError::Damaged)
        }
    }

    /// Returns the current run or a new one, if it can take the page.
    async fn run_for(&self, page: &Arc<Vec<MergeRequest>>) -> Result<Option<Arc<Mutex<Run>>>, ReplicaError> {
        let job = || {
            let run = self.run.clone();
            let page = Arc::clone(page);
            self.replica.run(page[0].place.partition, move |shard| {
                let run = run.unwrap_or_else(|| Arc::new(Mutex::new(Run::begin(shard, &page[0]))));
                Some(run).filter(|run| run.lock().try_extend(shard, &page))
            })
        };
        self.replica.retry_if_overloaded(job).await
    }

    /// Gives a page's objects the checks of a merge, in short jobs.
    async fn check(&self, run: &Arc<Mutex<Run>>, page: &Arc<Vec<MergeRequest>>) -> Result<Checked, ReplicaError> {
        let mut all = Checked::default();
        for start in (0..page.len()).step_by(KEYS_PER_JOB) {
            let job = || {
                let run = Arc::clone(run);
                let page = Arc::clone(page);
                let end = page.len().min(start + KEYS_PER_JOB);
                self.replica.run(page[0].place.partition, move |shard| run.lock().add(shard, &page[start..end]))
            };
            let checked = self.replica.retry_if_overloaded(job).await??;
            all.rows.extend(checked.rows);
            all.to_merge.extend(checked.to_merge);
        }
        Ok(all)
    }

    async fn finish_run(&mut self) -> Result<Pages, ReplicaError> {
        let Some(run) = self.run.take() else { return Ok(Pages::Stored) };
        let partition = run.lock().partition();
        let bytes = run.lock().bytes();

        let unfinished = Arc::clone(&run);
        if let Err(error) = self.replica.upkeep().maintain(move |store| unfinished.lock().finish_files(store)).await {
            return Ok(self.discard_run(&error));
        }

        let job = || {
            let run = Arc::clone(&run);
            self.replica.run(partition, move |shard| run.lock().ingest(shard))
        };
        if let Err(refusal) = self.replica.retry_if_overloaded(job).await?? {
            return Ok(self.discard_run(&refusal));
        }

        debug!(%partition, bytes, "ingested table files");
        self.stored = self.stored.saturating_add(bytes);
        if bytes < FIRST_DELAY * GROWTH {
            self.back_off();
        } else {
            self.delay = FIRST_DELAY;
        }
        Ok(Pages::Stored)
    }

    fn discard_run(&mut self, reason: &dyn std::error::Error) -> Pages {
        debug!(%reason, "cannot ingest table files; the transfer fetches their pages again");
        self.run = None;
        self.back_off();
        Pages::Discarded
    }

    fn back_off(&mut self) {
        self.stored = 0;
        self.delay = self.delay.saturating_mul(GROWTH);
    }
}
