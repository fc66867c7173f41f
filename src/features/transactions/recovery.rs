//! Ends the attempts that no client waits for: in the background, and before a snapshot.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use tracing::debug;

use super::Transactor;
use super::listing::scan_plan;
use super::registers::{Registers, STEPS_IN_FLIGHT, concurrently};
use super::slots::{Slot, SlotState};
use super::time_budget::Timing;
use crate::datatypes::atomic::Step;
use crate::dynamo::coordinator::ListPlan;
use crate::dynamo::replica::snapshot::{RunningTransactions, SlotAccess, SlotVersions};
use crate::kv::{Error, ErrorCode};
use crate::platform::env::Pages;
use crate::platform::env::{BoxFuture, Bug};
use crate::protocol::ring::{BucketKind, Layout};
use crate::protocol::types::lock::{AttemptId, SlotId};
use crate::protocol::types::{Bucket, Mono, ObjectId, StoreId};

/// Interval between sweeps, and the time for which a lock must be unchanged before one examines it.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time for settling one lock or cleaning one slot.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Time after its last use at which a slot is emptied.
const IDLE_TIME: Duration = Duration::from_secs(5);
/// Time for which a snapshot waits for transactions.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(20);
const SNAPSHOT_POLL: Duration = Duration::from_millis(10);

struct Recovery(Arc<Transactor>);

/// Whether each large attempt that a sweep has met is over. Its patience would block its keys for long.
#[derive(Default)]
struct CheckedAttempts(tokio::sync::Mutex<Vec<(Bucket, AttemptId, bool)>>);

impl CheckedAttempts {
    async fn is_over(&self, registers: &Registers, attempt: AttemptId) -> bool {
        let mut all = self.0.lock().await;
        if let Some((.., is_over)) =
            all.iter().find(|(bucket, known, _)| *bucket == registers.bucket && *known == attempt)
        {
            return *is_over;
        }
        let is_over = registers.is_over(attempt).await.unwrap_or(false);
        all.push((registers.bucket.clone(), attempt, is_over));
        is_over
    }
}

pub(super) fn start(transactor: &Arc<Transactor>) {
    let recovery = Arc::new(Recovery(Arc::clone(transactor)));
    let weak = Arc::downgrade(&recovery);
    transactor.replica.recovery().register_transactions(weak);
    transactor.env.tasks.spawn(async move {
        let mut searched = BTreeSet::new();
        loop {
            recovery.0.env.clock.sleep(INTERVAL).await;
            recovery.sweep(&mut searched).await;
        }
    });
}

impl Recovery {
    fn registers(&self, bucket: &Bucket) -> Registers {
        Registers::new(&self.0, bucket.clone(), TIMEOUT).with_timing(Timing::PerKey)
    }

    /// `searched` has the buckets whose slots were listed, with the number of members that the cluster had lost then.
    async fn sweep(&self, searched: &mut BTreeSet<(Bucket, usize)>) {
        let Some(layouts) = self.0.layouts.snapshot() else { return };
        let now = self.0.env.clock.now();
        self.settle_locks(Mono(now.0.saturating_sub(INTERVAL.as_micros() as u64))).await;

        let removed = layouts.chain.removed_stores().len();
        searched.retain(|(_, then)| *then == removed);
        for bucket in layouts.newest().buckets_with_transactions() {
            if !searched.contains(&(bucket.clone(), removed)) && self.find_slots(bucket).await.is_ok() {
                searched.insert((bucket.clone(), removed));
            }
        }
        self.clean(|state| state.needs_reset() || state.used_at.is_some_and(|at| now.since(at) >= IDLE_TIME)).await;
    }

    /// Settles the overdue locks among those that are `unchanged_since` then. If it finds only locks of running attempts, it
    /// stops early, and the next sweep starts elsewhere.
    async fn settle_locks(&self, unchanged_since: Mono) {
        let mut locks = self.0.proposer.seen_locks().before(unchanged_since);
        if locks.len() > STEPS_IN_FLIGHT {
            let start = self.0.env.entropy.below(locks.len() as u64);
            locks.rotate_left(start as usize);
        }

        let checked = &CheckedAttempts::default();
        let settle = |id: ObjectId| async move {
            let settled = self.settle_if_overdue(&id, checked).await;
            match &settled {
                Ok(true) => self.0.proposer.seen_locks().forget(&id, unchanged_since),
                Ok(false) => {}
                Err(error) => {
                    debug!(bucket = %id.bucket, error = error.code.as_str(), "cannot settle a lock; will retry")
                }
            }
            settled.unwrap_or(false)
        };

        for group in locks.chunks(STEPS_IN_FLIGHT) {
            if !concurrently(group.to_vec(), settle).collect::<Vec<_>>().await.contains(&true) {
                break;
            }
        }
        self.0.outcomes.clear();
    }

    fn may_have_locks(&self, bucket: &Bucket) -> bool {
        let is_marked = self.0.layouts.newest().is_some_and(|layout| layout.settings(bucket).has_transactions());
        is_marked || self.0.cache.bucket(bucket).is_some()
    }

    /// Returns whether the key is unlocked afterwards.
    async fn settle_if_overdue(&self, id: &ObjectId, checked: &CheckedAttempts) -> Result<bool, Error> {
        let bucket = id.bucket.parent().unwrap_or_else(|| id.bucket.clone());
        if !self.may_have_locks(&bucket) {
            return Ok(true);
        }
        let registers = self.registers(&bucket);
        let Some(lock) = registers.step(id, Step::Peek { known: None }).await?.lock else { return Ok(true) };
        let is_due = registers.is_overdue(&lock, self.0.env.clock.now())
            || (registers.is_large(&lock) && checked.is_over(&registers, lock.attempt).await);
        if !is_due {
            return Ok(false);
        }
        registers.settle(id, &lock).await.map(|()| true)
    }

    /// Lists a bucket's slots, and returns whether that list is complete.
    async fn list_slots(&self, bucket: &Bucket) -> Result<(Vec<SlotId>, bool), Error> {
        let fetch = |after| async move {
            let plan = scan_plan(bucket.hidden(), after, TIMEOUT, self.0.env.clock.wall());
            self.0.proposer.coordinator().list(&ListPlan { prefix: SlotId::PREFIX.into(), ..plan }).await
        };
        let mut pages = Pages::new(Bytes::new(), fetch, |page| page.upto.clone());

        let mut slots = Vec::new();
        while let Some(page) = pages.next().await? {
            slots.extend(page.keys.iter().filter_map(|(key, _)| SlotId::from_key(key)));
            if !page.gaps.is_empty() {
                return Ok((slots, false));
            }
        }
        Ok((slots, true))
    }

    /// Resets the slots of former members, and marks those that an earlier process has used.
    async fn find_slots(&self, bucket: &Bucket) -> Result<(), Error> {
        let Some(layouts) = self.0.layouts.snapshot() else { return Ok(()) };
        let chain = &layouts.chain;
        let me = self.0.replica.identity().store();
        let (slots, is_complete) = self.list_slots(bucket).await?;
        for id in slots {
            if id.store == me {
                let pool = self.0.pools.of(bucket);
                let mut idle = pool.idle();
                for (_, state) in idle.iter_mut().filter(|(index, state)| *index == id.index && state.free_at.is_none())
                {
                    state.used_at = Some(self.0.env.clock.now());
                }
            } else if chain.removed_stores().contains(&id.store) {
                Slot::orphan(id).empty(&self.registers(bucket)).await?;
            } else if chain.member(id.store).is_none() {
                // The store is from before a restore, or has just joined and needs its record to learn an outcome.
                Slot::orphan(id).reset(&self.registers(bucket)).await?;
            }
        }
        if is_complete { Ok(()) } else { Err(incomplete_list()) }
    }

    /// Covers every linearizable bucket, because another node may have marked one since `layout`.
    async fn access_slots(
        &self,
        layout: &Layout,
        stores: &BTreeSet<StoreId>,
        access: SlotAccess,
    ) -> Result<SlotVersions, Error> {
        let mut versions = SlotVersions::new();
        for (bucket, settings) in &layout.spec().buckets {
            if settings.kind() != BucketKind::Linearizable {
                continue;
            }
            let (slots, true) = self.list_slots(bucket).await? else { return Err(incomplete_list()) };

            let registers = &self.registers(bucket);
            let version_of = |id: SlotId| async move {
                let version = match access {
                    SlotAccess::Reset => Slot::orphan(id).reset(registers).await?,
                    SlotAccess::Read => {
                        registers.insist(&registers.slot(id), Step::Peek { known: None }).await?.version
                    }
                };
                Ok::<_, Error>(((bucket.clone(), id), version))
            };

            let slots = slots.into_iter().filter(|id| stores.contains(&id.store)).collect();
            for found in concurrently(slots, version_of).collect::<Vec<_>>().await {
                versions.extend([found?]);
            }
        }
        Ok(versions)
    }

    /// Empties the idle slots whose state is `due`. One that fails stays due.
    async fn clean(&self, due: impl Fn(&SlotState) -> bool) {
        self.0.pools.all().retain(|bucket, pool| self.may_have_locks(bucket) || Arc::strong_count(pool) > 1);
        let pools = self.0.pools.all().clone();
        for (bucket, pool) in pools {
            let registers = &self.registers(&bucket);
            let slots = std::iter::from_fn(|| Slot::try_take(registers, &pool, &due));
            let empty = |mut slot: Slot| async move { drop(slot.empty(registers).await) };
            concurrently(slots.collect(), empty).count().await;
        }
    }

    async fn finish_for_snapshot(&self) -> Result<(), Error> {
        let Some(layout) = self.0.layouts.newest() else { return Ok(()) };
        let buckets: Vec<_> = layout.buckets_with_transactions().collect();
        for bucket in &buckets {
            self.find_slots(bucket).await?;
        }
        // A snapshot holds no caches.
        let is_quiet =
            || self.0.pools.all().iter().all(|(name, pool)| self.0.cache.bucket(name).is_some() || pool.is_quiet());
        while !is_quiet() {
            self.clean(SlotState::needs_reset).await;
            self.0.env.clock.sleep(SNAPSHOT_POLL).await;
        }
        Ok(())
    }
}

impl RunningTransactions for Recovery {
    fn finish(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            let env = &self.0.env;
            env.buggify.injects(Bug::CommitDuringSnapshot)
                || matches!(env.timeout(SNAPSHOT_WAIT, self.finish_for_snapshot()).await, Ok(Ok(())))
        })
    }

    fn slots_of<'a>(
        &'a self,
        layout: &'a Layout,
        stores: &'a BTreeSet<StoreId>,
        access: SlotAccess,
    ) -> BoxFuture<'a, Option<SlotVersions>> {
        Box::pin(async move {
            let versions = self.0.env.timeout(SNAPSHOT_WAIT, self.access_slots(layout, stores, access)).await.ok()?;
            versions.inspect_err(|error| debug!(%error, "cannot access the slots of absent members")).ok()
        })
    }
}

fn incomplete_list() -> Error {
    Error::refused(ErrorCode::QuorumUnavailable, "too few replicas responded to list the slots")
}
