//! Checks each read against the writes and purges of its key.
//!
//! An acknowledged item must be present unless something *may* have removed it, and absent if something *must* have. A
//! request with an unknown outcome may take effect at any time after it began, and never must.

use std::fmt;
use std::time::Duration;

use quorate::Outcome;

use super::coverage::{Coverage, Event};
use super::history::{Call, History, KeyHistory, Purge, Reach, Read, Source, Timing, Write};
use super::items::terms_of;
use super::operator::BUCKET_TTL;
use super::plan::{BucketPlan, Feature, Kind};

/// Allowance for `max_clock_drift` around an expiry, in microseconds.
const EXPIRY_MARGIN: u64 = 1_000_000;
/// Timestamps order two writes only if they are in different milliseconds.
const TIMESTAMP_MARGIN: u64 = 2_000;

/// The guarantees that a run's faults have left intact.
#[derive(Clone, Copy, Debug)]
pub(super) struct Assumptions {
    /// At most one clock is ever wrong.
    pub(super) has_true_expiry: bool,
    /// Needs true clocks, and no restarts, after which a fallback's timestamps, or those before the creation, lead the clock.
    pub(super) has_true_timestamps: bool,
    /// No disk has lost data, so one copy is enough.
    pub(super) keeps_every_copy: bool,
    /// No replica has answered from a rolled-back directory.
    pub(super) has_overlapping_quorums: bool,
    /// No region has gained or lost a member.
    pub(super) has_fixed_regions: bool,
}

impl Assumptions {
    pub(super) const ALL: Self = Self {
        has_true_expiry: true,
        has_true_timestamps: true,
        keeps_every_copy: true,
        has_overlapping_quorums: true,
        has_fixed_regions: true,
    };
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Rule {
    /// The item's write was refused, or had not begun.
    NeverWritten,
    AppliedTwice,
    Lost(Timing),
    /// A quorum write with a TTL is missing.
    ExpiredEarly {
        is_mergeable: bool,
    },
    LostToEarlierPurge,
    SettingWithoutEffect,
    StartedWithOldSettings,
    SurvivedBlindWrite,
    SurvivedContext,
    SurvivedHigherStep,
    /// A put was reported as superseded although no write could outrank it, or not although an earlier one had to.
    WrongSuperseded,
    SurvivedPurge,
    SurvivedTtl,
    StrayRow,
}

#[derive(Debug)]
pub(super) struct Violation {
    pub(super) rule: Rule,
    pub(super) is_in_query: bool,
    pub(super) detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.detail)
    }
}

/// Returns the first stray row, and the first violation of each key.
pub(super) fn violations(
    bucket: &BucketPlan,
    history: &History,
    assumed: Assumptions,
    coverage: &Coverage,
) -> Vec<Violation> {
    let first_violation = |(name, key): (&&str, &KeyHistory)| {
        let checker = Checker { bucket, key, purges: &history.purges, assumed, coverage };
        let wrong_read = key.reads.iter().find_map(|read| Some((Some(read), checker.check(read)?)));
        let (read, (item, rule)) = wrong_read.or_else(|| Some((None, checker.check_responses()?)))?;
        let mut detail = format!("item {item} of {name} in {bucket:?}\n  {read:?}");
        detail.extend(key.writes.iter().enumerate().map(|(item, write)| format!("\n  {item}: {write:?}")));
        detail.extend(history.purges.iter().map(|purge| format!("\n  {purge:?}")));
        let is_in_query = read.is_some_and(|read| matches!(read.source, Source::Query | Source::GroupQuery));
        Some(Violation { rule, is_in_query, detail })
    };
    let stray = |row| Violation { rule: Rule::StrayRow, is_in_query: true, detail: format!("{row} of {bucket:?}") };
    history.stray_rows.iter().take(1).map(stray).chain(history.keys.iter().filter_map(first_violation)).collect()
}

fn micros(duration: Duration) -> u64 {
    duration.as_micros() as u64
}

struct Checker<'a> {
    bucket: &'a BucketPlan,
    key: &'a KeyHistory,
    purges: &'a [Purge],
    assumed: Assumptions,
    coverage: &'a Coverage,
}

impl Checker<'_> {
    /// Returns an item on which the read is wrong.
    fn check(&self, read: &Read) -> Option<(usize, Rule)> {
        if let Some(pair) = read.items.windows(2).find(|pair| pair[0] == pair[1]) {
            return Some((pair[0], Rule::AppliedTwice));
        }
        let puts = || self.key.writes.iter().enumerate().filter(|(_, write)| !write.is_delete);
        let is_written = |item: &usize| puts().any(|(own, write)| own == *item && write.call.may_precede(&read.call));
        if let Some(item) = read.items.iter().find(|item| !is_written(item)) {
            return Some((*item, Rule::NeverWritten));
        }
        let explained = self.explained_writes(read);
        for (item, write) in puts() {
            let is_present = read.items.contains(&item);
            match self.reason_for_absence(item, read) {
                Some(rule) if is_present => return Some((item, rule)),
                Some(rule) => self.coverage.count_absence(rule, read.source),
                None if !self.must_see(write, read) => {}
                None if is_present => self.coverage.count(Event::Kept(read.source)),
                None if explained[item] => {}
                None => return Some((item, self.kind_of_loss(write))),
            }
        }
        None
    }

    /// Returns a put whose response was wrong about being superseded.
    fn check_responses(&self) -> Option<(usize, Rule)> {
        let writes = &self.key.writes;
        let is_wrong = |(item, put): &(usize, &Write)| {
            let mut others = writes.iter().enumerate().filter(|(other, _)| other != item).map(|(_, other)| other);
            if put.is_superseded {
                return !others.any(|other| other.step >= put.step && other.call.may_precede(&put.call));
            }
            let is_met = |other: &Write| other.call.succeeded_before(&put.call) && self.overlaps(other, put.reach);
            others.any(|other| is_met(other) && self.must_outrank(other, put, &put.call))
        };
        let puts = writes.iter().enumerate().filter(|(_, put)| !put.is_delete && put.call.outcome == Outcome::Applied);
        puts.filter(|(_, put)| put.step.is_some()).find(is_wrong).map(|(item, _)| (item, Rule::WrongSuperseded))
    }

    /// Returns whether `higher` has a higher step, which the key still had when `lower` arrived and when `call` ended.
    fn must_outrank(&self, higher: &Write, lower: &Write, call: &Call) -> bool {
        let arrival = if lower.call.outcome == Outcome::Applied { &lower.call } else { call };
        // The key is forgotten with whichever write has won.
        let may_have_expired = self.key.writes.iter().any(|write| self.may_have_expired(write, arrival));
        let may_be_purged = |purge: &Purge| is_in_purged_generation(higher, purge) && purge.call.may_precede(call);
        higher.step > lower.step
            && higher.call.kind == Kind::Lww
            && !may_have_expired
            && !self.purges.iter().any(may_be_purged)
    }

    fn kind_of_loss(&self, write: &Write) -> Rule {
        if self.has_missed_purge(write) {
            Rule::LostToEarlierPurge
        } else if write.ttl.is_some() && write.reach != Reach::Few {
            Rule::ExpiredEarly { is_mergeable: self.bucket.kind.is_mergeable() }
        } else {
            Rule::Lost(write.call.timing)
        }
    }

    fn has_missed_purge(&self, write: &Write) -> bool {
        self.purges
            .iter()
            .any(|purge| is_in_purged_generation(write, purge) && purge.call.succeeded_before(&write.call))
    }

    /// A write that follows a purge is stranded instead, but only on its coordinator's disk.
    fn may_purge(&self, purge: &Purge, write: &Write) -> bool {
        is_in_purged_generation(write, purge)
            && !(self.assumed.keeps_every_copy && purge.call.succeeded_before(&write.call))
    }

    /// Returns whether every request with the reach `later` meets a replica that has the write.
    fn overlaps(&self, write: &Write, later: Reach) -> bool {
        let Assumptions { keeps_every_copy, has_overlapping_quorums, has_fixed_regions, .. } = self.assumed;
        if write.is_cached {
            return write.reach == Reach::All;
        }
        match (write.reach, later) {
            (Reach::Few, Reach::AllAtRest) => keeps_every_copy,
            (Reach::Region { .. }, Reach::AllAtRest) => has_fixed_regions,
            (_, Reach::AllAtRest) => true,
            _ if !has_overlapping_quorums => false,
            (Reach::Few, _) | (_, Reach::Few) => false,
            (Reach::Majority | Reach::All, Reach::Majority | Reach::All) => true,
            (Reach::All, _) | (_, Reach::All) => has_fixed_regions,
            (earlier, later) => earlier == later && has_fixed_regions,
        }
    }

    fn must_see(&self, write: &Write, read: &Read) -> bool {
        write.call.succeeded_before(&read.call) && self.overlaps(write, read.reach)
    }

    /// Returns, for each write, whether the read shows it or may lack it.
    ///
    /// A write that may have been replaced counts only if its replacement does, so two puts cannot excuse each other.
    fn explained_writes(&self, read: &Read) -> Vec<bool> {
        let writes = &self.key.writes;
        let is_explained = |(item, write): (usize, &Write)| {
            // A creation may hide only what no quorum has acknowledged.
            let may_be_stranded =
                write.reach == Reach::Few || write.call.outcome == Outcome::Unknown || self.has_missed_purge(write);
            read.items.contains(&item)
                || read.only_terms.as_ref().is_some_and(|terms| !terms_of(item).iter().any(|term| terms.contains(term)))
                || write.is_delete
                || write.is_cached
                || may_be_stranded && self.key.stranded.contains(&item)
                || self.may_have_expired(write, &read.call)
                || self.purges.iter().any(|purge| self.may_purge(purge, write) && purge.call.may_precede(&read.call))
        };
        let mut explained: Vec<_> = writes.iter().enumerate().map(is_explained).collect();
        loop {
            let is_replaced = |item: usize| {
                let mut others = writes.iter().zip(&explained).filter(|(_, is_explained)| **is_explained);
                others.any(|(other, _)| other.call.may_precede(&read.call) && self.may_replace(other, item))
            };
            match (0..writes.len()).find(|item| !explained[*item] && is_replaced(*item)) {
                Some(item) => explained[item] = true,
                None => return explained,
            }
        }
    }

    fn may_have_expired(&self, write: &Write, call: &Call) -> bool {
        let has_passed = |write: &Write| {
            let ttl = write.ttl.or(self.bucket.has(Feature::BucketTtl).then_some(BUCKET_TTL));
            let is_due = |ttl| write.call.began + micros(ttl) <= call.ended + EXPIRY_MARGIN;
            write.call.may_precede(call) && ttl.is_some_and(|ttl| is_due(ttl) || !self.assumed.has_true_expiry)
        };
        // A counter, set or map expires as a whole.
        if self.bucket.kind.is_mergeable() { self.key.writes.iter().any(has_passed) } else { has_passed(write) }
    }

    fn may_replace(&self, later: &Write, item: usize) -> bool {
        let earlier = &self.key.writes[item].call;
        let may_follow = earlier.may_precede(&later.call);
        match (self.bucket.kind, &later.context) {
            // A bucket whose creation was refused has siblings.
            (_, Some(context))
                if later.step.is_some() && later.call.kind != Kind::Lww && context.items.contains(&item) =>
            {
                true
            }
            _ if later.step != self.key.writes[item].step => later.step > self.key.writes[item].step,
            (Kind::Lww, _) => {
                may_follow || !self.assumed.has_true_timestamps || earlier.began <= later.call.ended + TIMESTAMP_MARGIN
            }
            (Kind::Linearizable, _) => may_follow,
            (_, Some(context)) => context.items.contains(&item),
            (kind, None) => may_follow && (later.is_delete || kind == Kind::Overwrite || later.is_cached),
        }
    }

    /// Returns the rule that the read would break by showing the item.
    fn reason_for_absence(&self, item: usize, read: &Read) -> Option<Rule> {
        let write = &self.key.writes[item];
        let is_purged = |purge: &Purge| {
            // An isolated member serves the old data until it learns of the purge.
            let is_known = purge.generation.is_some_and(|generation| generation <= read.call.generation);
            write.call.succeeded_before(&purge.call) && purge.call.succeeded_before(&read.call) && is_known
        };
        // A later update can extend the life of a counter, set or map.
        let is_expired = |ttl| {
            self.assumed.has_true_expiry
                && !self.bucket.kind.is_mergeable()
                && write.call.outcome == Outcome::Applied
                && write.call.ended + micros(ttl) + EXPIRY_MARGIN < read.call.began
        };
        let mut seen_writes = self.key.writes.iter().filter(|later| self.must_see(later, read));
        seen_writes
            .find_map(|later| self.must_replace(later, item, read))
            .or_else(|| self.purges.iter().any(is_purged).then_some(Rule::SurvivedPurge))
            .or_else(|| write.ttl.is_some_and(is_expired).then_some(Rule::SurvivedTtl))
    }

    fn must_replace(&self, later: &Write, item: usize, read: &Read) -> Option<Rule> {
        let earlier = &self.key.writes[item];
        if later.step.is_some() {
            return self.must_outrank(later, earlier, &read.call).then_some(Rule::SurvivedHigherStep);
        }
        // Until it is acknowledged, a write can get a second version that the context lacks.
        let is_covered = |context: &Read| context.items.contains(&item) && earlier.call.succeeded_before(&context.call);
        if let Some(context) = later.context.as_ref().filter(|_| !later.is_cached) {
            return is_covered(context).then_some(Rule::SurvivedContext);
        }
        let replaces_earlier_writes = match self.bucket.kind {
            Kind::Lww => {
                self.assumed.has_true_timestamps
                    && earlier.call.ended + TIMESTAMP_MARGIN < later.call.began
                    && (later.is_delete || later.call.kind == Kind::Lww)
            }
            _ => later.is_delete || matches!(later.call.kind, Kind::Overwrite | Kind::Linearizable | Kind::Cache),
        };
        let is_earlier = earlier.call.succeeded_before(&later.call) && self.overlaps(earlier, later.reach);
        (replaces_earlier_writes && is_earlier).then_some(Rule::SurvivedBlindWrite)
    }
}

fn is_in_purged_generation(write: &Write, purge: &Purge) -> bool {
    purge.generation.is_none_or(|generation| write.call.generation < generation)
}
