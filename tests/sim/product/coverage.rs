//! Counts what the runs have exercised, so that no check passes only because its case never occurs.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;

use super::check::Rule;
use super::fleet::FleetFault;
use super::history::{Source, Timing};
use super::plan::{Kind, Reshaping};
use crate::link_faults::LinkFaultKind;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Event {
    Acknowledged(Kind),
    WriteBegan(Timing),
    UnknownOutcome,
    RefusedByLimit,
    RefusedByClock,
    /// A write had to use a changed setting, and did.
    InForce,
    /// The same through a node that was down during the change, and has just started.
    InForceAtStart,
    /// A read had to show an item, and did.
    Kept(Source),
    /// A read had to lack an item, and did.
    Removed(Source),
    ReplacedBlindly,
    ReplacedByContext,
    /// A read had to lack an item because of a higher step, and did.
    Outranked,
    /// A response said that its put had lost.
    Superseded,
    Purged,
    Expired,
    Created,
    CreationRefused,
    SettingsChanged,
    MirrorCompared,
    Stranded,
    LayoutChanged,
    HintOnFallback,
    TombstoneCollected,
    DiskWiped,
    CallBlocked(LinkFaultKind),
    AllRestarted,
    Reshaped(Reshaping),
    WideBatch,
    AcknowledgedInBatch,
    Committed,
    IndexCreated,
    IndexDropped,
    /// A query had all its pages while the clients and the faults ran.
    QueryAnswered,
    QueryFailed,
    QueriedAfterPurge,
    QueriedWithNewMember,
    Deployed(FleetFault),
    GuestServed,
    /// A copy of a request arrived after more writes than its key remembers.
    LateCopy(Kind),
    /// An undo would have written a key.
    Undone {
        only_deleted: bool,
    },
}

#[derive(Default)]
pub(super) struct Coverage(RefCell<BTreeMap<Event, u64>>);

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0.borrow())
    }
}

impl Coverage {
    pub(super) fn count(&self, event: Event) {
        self.add(event, 1);
    }

    pub(super) fn add(&self, event: Event, count: u64) {
        *self.0.borrow_mut().entry(event).or_default() += count;
    }

    pub(super) fn total(&self, event: Event) -> u64 {
        self.0.borrow().get(&event).copied().unwrap_or(0)
    }

    /// Counts an item whose presence would have broken the rule.
    pub(super) fn count_absence(&self, rule: Rule, source: Source) {
        self.count(Event::Removed(source));
        self.count(match rule {
            Rule::SurvivedBlindWrite => Event::ReplacedBlindly,
            Rule::SurvivedContext => Event::ReplacedByContext,
            Rule::SurvivedHigherStep => Event::Outranked,
            Rule::SurvivedPurge => Event::Purged,
            Rule::SurvivedTtl => Event::Expired,
            _ => unreachable!("{rule:?} requires no absence"),
        });
    }

    /// Like [`Self::missing`], for the plans that concentrate on queries.
    pub(super) fn missing_for_queries(&self, seeds: u64) -> Vec<Event> {
        let mut expected = Vec::new();
        if seeds >= 4 {
            expected.extend([Event::Kept(Source::Query), Event::Removed(Source::Query), Event::Committed]);
            expected.extend([Event::IndexCreated, Event::IndexDropped, Event::TombstoneCollected]);
        }
        if seeds >= 30 {
            expected.extend([Event::Kept(Source::GroupQuery), Event::Removed(Source::GroupQuery), Event::Expired]);
            expected.extend([Event::QueriedAfterPurge, Event::QueriedWithNewMember, Event::AllRestarted]);
        }
        expected.retain(|event| self.total(*event) == 0);
        expected
    }

    /// Like [`Self::missing`], for the plans whose faults overlap.
    pub(super) fn missing_for_overlaps(&self, seeds: u64) -> Vec<Event> {
        let mut expected = Vec::new();
        if seeds >= 4 {
            expected.extend([Event::Kept(Source::Get), Event::InForce]);
        }
        if seeds >= 50 {
            expected.extend([
                Event::RefusedByClock,
                Event::InForceAtStart,
                Event::Purged,
                Event::Stranded,
                Event::Expired,
            ]);
        }
        expected.retain(|event| self.total(*event) == 0);
        expected
    }

    /// Like [`Self::missing`], for the plans that run in a fleet.
    pub(super) fn missing_for_fleets(&self, seeds: u64) -> Vec<Event> {
        use FleetFault::{Crash, Cut, Pause, RegionCut};
        let mut expected = Vec::new();
        if seeds >= 4 {
            expected.extend([Event::Kept(Source::Get), Event::Removed(Source::Get)]);
        }
        if seeds >= 100 {
            expected.extend([Crash, Cut, Pause, RegionCut].map(Event::Deployed));
            expected.extend(Kind::ALL.map(Event::Acknowledged));
            expected.extend([Event::GuestServed, Event::TombstoneCollected, Event::Committed, Event::MirrorCompared]);
        }
        expected.retain(|event| self.total(*event) == 0);
        expected
    }

    /// Returns the events that this many seeds should have had, but did not.
    pub(super) fn missing(&self, seeds: u64) -> Vec<Event> {
        let mut expected = Vec::new();
        if seeds >= 4 {
            let sources = [Source::Get, Source::Listing, Source::Range, Source::Feed, Source::Batch, Source::Query];
            expected.extend(sources.map(Event::Kept));
            expected.extend(sources.map(Event::Removed));
            expected.extend([Timing::BeforeCreation, Timing::CreatedElsewhere, Timing::Created].map(Event::WriteBegan));
            expected.extend([Event::ReplacedBlindly, Event::ReplacedByContext, Event::UnknownOutcome]);
            expected.extend([Event::Created, Event::CreationRefused, Event::SettingsChanged, Event::MirrorCompared]);
            expected.extend([Event::WideBatch, Event::AcknowledgedInBatch, Event::QueryAnswered]);
        }
        if seeds >= 50 {
            expected.extend(Kind::ALL.map(Event::Acknowledged));
            expected.extend([Event::Purged, Event::Expired, Event::RefusedByLimit, Event::LayoutChanged]);
            expected.extend([Event::HintOnFallback, Event::TombstoneCollected, Event::DiskWiped]);
            expected.extend(LinkFaultKind::ALL.map(Event::CallBlocked));
            expected.extend([Event::AllRestarted, Event::Committed]);
        }
        if seeds >= 300 {
            expected.push(Event::Stranded);
            expected.extend(Reshaping::ALL.map(Event::Reshaped));
        }
        expected.retain(|event| self.total(*event) == 0);
        expected
    }
}
