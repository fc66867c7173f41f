//! The ledger of a key: its recent updates, and the parts of its shares that do not count.
//!
//! A share only accumulates, and only its actor writes it. Any other writer cancels increments with a **deduction**,
//! either because a remove covered them or because they were applied twice.
//!
//! ```text
//! shares       count, then per share: actor u64, timestamp of its first increment u64 (0 for no share)
//! log          count, then per item, oldest first: share index × 2 + has a request, timestamp − the previous item's,
//!              request ID u64 and fingerprint u32?, timestamp − the share's previous one and amount?
//! deductions   count, then per deduction: actor u64, first u64, reset u64, through u64, amount, time of writing
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BufMut;

use super::entry::{put_signed, signed};
use crate::protocol::causality::codec::{Input, put_dot, put_int, put_len};
use crate::protocol::causality::{Dot, Fingerprint, RecordError, RequestId, stamp_of_retry};
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::{ActorId, Stamp, Wall};

/// Number of latest items that the log keeps.
pub(super) const LOG_ITEMS: usize = 256;
/// Number of earlier items that it also keeps, because they are retries whose first attempt may yet surface.
pub(super) const MAX_KEPT_RETRIES: usize = 256;
/// Time for which increments stay in the log, and a deleted key keeps its deductions.
pub(super) const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
/// Maximum deductions for shares that no longer exist.
pub(super) const MAX_ORPHANS: usize = 1024;

/// Identifies a share by the dot of its first increment.
pub(super) type ShareId = Dot;

/// Short hashes of a request's idempotency key and of its contents.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Request {
    pub(super) id: u64,
    pub(super) fingerprint: u32,
}

impl From<(RequestId, Fingerprint)> for Request {
    fn from((id, fingerprint): (RequestId, Fingerprint)) -> Self {
        Self { id: id.short(), fingerprint: u128::from_le_bytes(fingerprint.0) as u32 }
    }
}

/// An increment, or an update that has an idempotency key but no increment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Item {
    pub(super) stamp: Stamp,
    pub(super) actor: ActorId,
    pub(super) request: Option<Request>,
    pub(super) increment: Option<Increment>,
}

impl Item {
    fn is_retry(&self) -> bool {
        self.request.is_some() && self.stamp == stamp_of_retry(self.stamp)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Increment {
    /// Timestamp of the share's first increment.
    pub(super) first: Stamp,
    /// Timestamp of the share's preceding increment; for the first one, its own.
    pub(super) previous: Stamp,
    pub(super) amount: i64,
}

/// The amount to subtract for a share's increments up to `through`. Of two deductions for one share, the greater holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct Deduction {
    /// The last increment that a remove covered.
    reset: Stamp,
    /// `reset`, or the last duplicate after it that has left the log.
    through: Stamp,
    amount: i128,
    written_at: Wall,
}

/// The progress of a [fold](super::fold). It is stored in its target's deduction, as a `through` after the share's last
/// increment and as the time of writing.
#[derive(Clone, Copy, Default)]
pub(super) struct FoldMark {
    /// The timestamp of the latest step.
    pub(super) stamp: Stamp,
    /// The time of the step before.
    pub(super) horizon: Wall,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Ledger {
    /// Sorted, oldest first.
    log: Vec<Item>,
    deductions: BTreeMap<ShareId, Deduction>,
}

impl Ledger {
    /// Merges the ledger of a concurrent head.
    pub(super) fn join(&mut self, other: Self) {
        self.log.extend(other.log);
        self.log.sort();
        self.log.dedup();
        other.deductions.into_iter().for_each(|(share, deduction)| self.deduct(share, deduction));
    }

    fn deduct(&mut self, share: ShareId, deduction: Deduction) {
        let stored = self.deductions.entry(share).or_insert(deduction);
        *stored = deduction.max(*stored);
    }

    /// Returns the mark of a share whose last increment has the timestamp `last`.
    pub(super) fn fold_mark(&self, share: ShareId, last: Stamp) -> Option<FoldMark> {
        let deduction = self.deductions.get(&share).filter(|deduction| deduction.through > last)?;
        Some(FoldMark { stamp: deduction.through, horizon: deduction.written_at })
    }

    /// Sets the whole amount to subtract from a share, including its duplicates that are still in the log.
    pub(super) fn set_fold_mark(&mut self, share: ShareId, amount: i128, mark: FoldMark) {
        let deduction = self.deductions.entry(share).or_default();
        *deduction = Deduction { reset: deduction.reset, through: mark.stamp, amount, written_at: mark.horizon };
    }

    pub(super) fn forget_deduction(&mut self, share: ShareId) {
        self.deductions.remove(&share);
    }

    pub(super) fn has_deductions(&self) -> bool {
        !self.deductions.is_empty()
    }

    /// Iterates over the dot and the ID of each logged request.
    pub(super) fn requests(&self) -> impl Iterator<Item = (Dot, u64)> {
        self.log.iter().filter_map(|item| Some((Dot::new(item.actor, item.stamp), item.request?.id)))
    }

    /// Iterates over the logged requests that have this ID.
    pub(super) fn requests_with(&self, id: u64) -> impl Iterator<Item = Request> {
        self.log.iter().filter_map(|item| item.request).filter(move |request| request.id == id)
    }

    /// Returns the time up to which items may have been evicted to stay within [`LOG_ITEMS`], unless none with a
    /// timestamp `above` can have been.
    pub(super) fn evicted_until(&self, above: Stamp) -> Option<Wall> {
        let oldest = self.log.iter().rev().nth(LOG_ITEMS - 1)?.stamp;
        (oldest > above).then_some(oldest.wall())
    }

    /// Appends an item, which must be newer than all others.
    pub(super) fn append(&mut self, item: Item) {
        self.log.push(item);
    }

    /// Returns the increment that has this dot, if it is still in the log.
    pub(super) fn increment_at(&self, dot: Dot) -> Option<Increment> {
        let at = self.log.binary_search_by_key(&(dot.stamp, dot.actor), |item| (item.stamp, item.actor)).ok()?;
        self.log[at].increment
    }

    /// Cancels a share's increments up to the one at `through`, which add up to `total`.
    pub(super) fn reset(&mut self, share: ShareId, through: Stamp, total: i128, now: Wall) {
        self.deduct(share, Deduction { reset: through, through, amount: total, written_at: now });
    }

    /// Returns the increments that another actor applied again later, with their positions in the log, oldest first.
    /// Those that a deduction already covers are left out.
    ///
    /// The latest attempt counts, so a duplicate leaves the log while that attempt is still there to identify it.
    fn duplicates(&self) -> Vec<(usize, ShareId, i64)> {
        let items = self.log.iter().enumerate();
        let mut attempts: Vec<(Request, usize)> = items.filter_map(|(at, item)| Some((item.request?, at))).collect();
        attempts.sort_unstable();

        let mut duplicates = Vec::new();
        for same_request in attempts.chunk_by(|a, b| a.0 == b.0) {
            let [earlier @ .., (_, latest)] = same_request else { continue };
            for &(_, at) in earlier {
                let Item { stamp, actor, increment: Some(increment), .. } = self.log[at] else { continue };
                let share = Dot::new(actor, increment.first);
                let is_deducted = self.deductions.get(&share).is_some_and(|deduction| stamp <= deduction.through);
                if actor != self.log[*latest].actor && !is_deducted {
                    duplicates.push((at, share, increment.amount));
                }
            }
        }

        duplicates.sort_unstable();
        duplicates
    }

    /// Returns the amount to subtract from each share that has one.
    pub(super) fn cancelled(&self) -> BTreeMap<ShareId, i128> {
        let mut cancelled: BTreeMap<_, _> =
            self.deductions.iter().map(|(share, deduction)| (*share, deduction.amount)).collect_map();
        for (_, share, amount) in self.duplicates() {
            let sum = cancelled.entry(share).or_default();
            *sum = sum.wrapping_add(amount.into());
        }
        cancelled
    }

    /// Enforces the limits of the log. A duplicate that leaves it is added to its share's deduction.
    pub(super) fn trim_log(&mut self, now: Wall, idempotency_window: Duration) {
        let is_older = |item: &Item, age| item.stamp.wall() + age < now;
        self.log.retain(|item| item.increment.is_some() || !is_older(item, idempotency_window));

        let outdated = self.log.partition_point(|item| is_older(item, RETENTION));
        let surplus = outdated.max(self.log.len().saturating_sub(LOG_ITEMS));
        if surplus == 0 {
            return;
        }

        let duplicates = self.duplicates();
        for &(at, share, amount) in duplicates.iter().take_while(|(at, ..)| *at < surplus) {
            let deduction = self.deductions.entry(share).or_default();
            deduction.amount = deduction.amount.wrapping_add(amount.into());
            deduction.through = self.log[at].stamp;
            deduction.written_at = now;
        }

        // The first attempt may be on its way, or on a replica that is cut off. Only the retry's item can then cancel it.
        let stays = |at: &usize| self.log[*at].is_retry() && duplicates.iter().all(|(own, ..)| own != at);
        let retries: Vec<Item> =
            (outdated..surplus).rev().filter(stays).take(MAX_KEPT_RETRIES).map(|at| self.log[at]).collect();
        self.log.splice(..surplus, retries.into_iter().rev());
    }

    /// Drops deductions for shares that no longer exist. Such an orphan is needed only if the share's actor has
    /// incremented it concurrently, which `writer` knows that it has not. Its age proves nothing, because that actor may
    /// be cut off for any time.
    pub(super) fn trim_deductions(&mut self, exists: impl Fn(ShareId) -> bool, writer: ActorId) {
        let mut orphans = Vec::new();
        self.deductions.retain(|&share, deduction| {
            if exists(share) {
                return true;
            }
            let may_return = share.actor != writer;
            if may_return {
                orphans.push((deduction.written_at, deduction.through, share));
            }
            may_return
        });

        orphans.sort_unstable();
        for (.., share) in &orphans[..orphans.len().saturating_sub(MAX_ORPHANS)] {
            self.deductions.remove(share);
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let mut shares = Vec::new();
        let mut log = Vec::with_capacity(24 * self.log.len());
        let mut last = 0;
        for item in &self.log {
            let share = Dot::new(item.actor, item.increment.map_or(Stamp(0), |increment| increment.first));
            let index = shares.iter().rposition(|known| *known == share).unwrap_or_else(|| {
                shares.push(share);
                shares.len() - 1
            });

            put_len(&mut log, index * 2 + usize::from(item.request.is_some()));
            put_int(&mut log, item.stamp.0 - std::mem::replace(&mut last, item.stamp.0));
            if let Some(Request { id, fingerprint }) = item.request {
                log.put_u64(id);
                log.put_u32(fingerprint);
            }
            if let Some(Increment { previous, amount, .. }) = item.increment {
                put_int(&mut log, item.stamp.0 - previous.0);
                put_signed(&mut log, amount.into());
            }
        }

        out.reserve(8 + 16 * shares.len() + log.len() + 48 * self.deductions.len());
        put_len(out, shares.len());
        shares.into_iter().for_each(|share| put_dot(out, share));
        put_len(out, self.log.len());
        out.put_slice(&log);

        put_len(out, self.deductions.len());
        for (share, Deduction { reset, through, amount, written_at }) in &self.deductions {
            put_dot(out, *share);
            out.put_u64(reset.0);
            out.put_u64(through.0);
            put_signed(out, *amount);
            put_int(out, written_at.0);
        }
    }

    pub(super) fn decode(input: &mut Input<'_>) -> Result<Self, RecordError> {
        let invalid = RecordError::Malformed("invalid ledger");
        let shares = (0..input.len()?).map(|_| input.dot()).collect::<Result<Vec<_>, _>>()?;

        let count = input.len()?;
        let mut log = Vec::with_capacity(count.min(LOG_ITEMS) + 1);
        let mut stamp = 0_u64;
        for _ in 0..count {
            let tag = usize::try_from(input.int()?).map_err(|_| invalid)?;
            let Dot { actor, stamp: first } = *shares.get(tag / 2).ok_or(invalid)?;
            stamp = stamp.checked_add(input.int()?).ok_or(invalid)?;
            let mut item = Item { stamp: Stamp(stamp), actor, request: None, increment: None };
            if tag % 2 == 1 {
                item.request = Some(Request { id: input.fixed()?, fingerprint: u32::from_be_bytes(input.array()?) });
            }
            if first != Stamp(0) {
                let previous = Stamp(stamp.checked_sub(input.int()?).ok_or(invalid)?);
                let amount = signed(input)?.try_into().map_err(|_| invalid)?;
                item.increment = Some(Increment { first, previous, amount });
            }
            log.push(item);
        }

        let mut deductions = BTreeMap::new();
        for _ in 0..input.len()? {
            let share = input.dot()?;
            let reset = Stamp(input.fixed()?);
            let through = Stamp(input.fixed()?);
            let amount = signed(input)?;
            let written_at = Wall(input.int()?);
            deductions.insert(share, Deduction { reset, through, amount, written_at });
        }
        Ok(Self { log, deductions })
    }
}
