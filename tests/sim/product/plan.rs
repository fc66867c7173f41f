//! The choices of a seed. Each seed enables only some features, because a run with all of them explores none in depth.

use std::fmt;
use std::time::Duration;

use quorate::Bucket;
use quorate::platform::env::Entropy;
use quorate::sim::faults::{Profile, Schedule, SimFaultKind};

use super::fleet::{FleetFault, FleetPlan};
use super::overlap;
use crate::harness::SECOND;
use crate::link_faults::{LinkFault, LinkFaultKind};
use crate::sweep::{pick, up_to};

/// Duration of the faults.
pub(super) const LENGTH: Duration = Duration::from_secs(12);
pub(super) const MS: Duration = Duration::from_millis(1);
/// The region of the machines in [`REMOTE_MACHINES`]. The others, and those that join, are in the default region.
pub(super) const REMOTE_REGION: &str = "us";
pub(super) const REMOTE_MACHINES: [usize; 2] = [3, 4];
/// The machine that a plan moves to the remote region. Its configuration keeps the default region.
pub(super) const RELABELLED_MACHINE: usize = 2;
/// The member that is down during a turnover.
pub(super) const ABSENT_MACHINE: usize = 0;
const BUCKETS: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Kind {
    Siblings,
    Overwrite,
    Lww,
    Counter,
    Set,
    Map,
    Linearizable,
    Cache,
}

impl Kind {
    pub(super) const ALL: [Self; 8] = [
        Self::Siblings,
        Self::Overwrite,
        Self::Lww,
        Self::Counter,
        Self::Set,
        Self::Map,
        Self::Linearizable,
        Self::Cache,
    ];

    pub(super) fn is_mergeable(self) -> bool {
        matches!(self, Self::Counter | Self::Set | Self::Map)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Feature {
    /// Some writes have a TTL.
    Ttl,
    /// Most writes have a TTL that outlasts the run.
    LongTtl,
    /// The bucket has a default TTL.
    BucketTtl,
    Groups,
    Sloppy,
    /// Some writes ask for one replica only.
    WeakWrites,
    /// Requests use `local_quorum`, and the bucket may exclude a region.
    LocalLevels,
    Feed,
    Limits,
    ReplicaCounts,
    Purges,
    Indexes,
    Batches,
    Transactions,
    /// Each value of an `lww` bucket has a step, of which the highest must win.
    Steps,
    /// The bucket has `order_by`, without which the check of the steps must fail.
    OrderBy,
}

impl Feature {
    const BASIC: [Self; 10] = [
        Self::Ttl,
        Self::BucketTtl,
        Self::Groups,
        Self::Sloppy,
        Self::WeakWrites,
        Self::LocalLevels,
        Self::Feed,
        Self::Limits,
        Self::ReplicaCounts,
        Self::Purges,
    ];

    fn suits(self, kind: Kind) -> bool {
        match self {
            Self::Sloppy | Self::WeakWrites | Self::LocalLevels => !matches!(kind, Kind::Linearizable | Kind::Cache),
            Self::Groups | Self::Feed => kind != Kind::Cache,
            Self::Indexes => kind != Kind::Cache && !kind.is_mergeable(),
            Self::Transactions => kind == Kind::Linearizable,
            _ => true,
        }
    }
}

/// The moment at which a bucket's clients start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Start {
    /// While the first request to create the bucket is in flight.
    Racing,
    /// As soon as any node shows the bucket.
    OnceVisible,
}

#[derive(Debug)]
pub(super) struct BucketPlan {
    pub(super) name: Bucket,
    pub(super) kind: Kind,
    features: Vec<Feature>,
    pub(super) created_after: Duration,
    pub(super) start: Start,
}

impl BucketPlan {
    pub(super) fn plain(kind: Kind) -> Self {
        let name = Bucket::new("plain").unwrap();
        Self { name, kind, features: Vec::new(), created_after: Duration::ZERO, start: Start::OnceVisible }
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }
}

/// A planned change to the members.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Reshaping {
    /// Every member gets a new zone.
    Zones,
    /// A member moves to the remote region.
    Region,
    /// The same before the clients start, so that the guarantees of local levels hold throughout.
    RegionBeforehand,
    /// New nodes join, and all founders leave.
    Turnover,
    /// The same, except for one founder that is down meanwhile.
    TurnoverBesideDownMember,
}

impl Reshaping {
    pub(super) const ALL: [Self; 5] =
        [Self::Zones, Self::Region, Self::RegionBeforehand, Self::Turnover, Self::TurnoverBesideDownMember];
}

/// A link fault, which begins `after` the previous one has ended.
#[derive(Debug)]
pub(super) struct LinkOutage {
    pub(super) fault: LinkFault,
    pub(super) after: Duration,
    pub(super) length: Duration,
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) nodes: usize,
    pub(super) has_regions: bool,
    /// The latency to the remote region, or else to the last machine.
    pub(super) distance: Duration,
    pub(super) has_churn: bool,
    pub(super) has_gc: bool,
    pub(super) schedule: Schedule,
    pub(super) buckets: Vec<BucketPlan>,
    pub(super) link_outages: Vec<LinkOutage>,
    /// The time at which all nodes crash and restart.
    pub(super) full_restart: Option<Duration>,
    pub(super) reshaping: Option<Reshaping>,
    /// Whether the nodes take turns to miss writes.
    pub(super) has_lagging_replicas: bool,
    pub(super) has_overlaps: bool,
    /// The time until which operators change the settings of a further bucket.
    pub(super) changes_settings_until: Option<Duration>,
    pub(super) fleet: Option<FleetPlan>,
    /// Whether a further bucket is archived, and undos of it are checked.
    pub(super) has_archive: bool,
    /// The kinds of the further buckets whose one key is busy, and gets late copies of requests.
    pub(super) busy_keys: Vec<Kind>,
}

impl Plan {
    pub(super) fn of(seed: u64) -> Self {
        let entropy = Entropy::seeded(seed ^ 0x0069_6e64_6578_6573);
        let mut plan = Self::basic(seed);
        for (feature, share) in [(Feature::Indexes, 0.7), (Feature::Batches, 0.3), (Feature::Transactions, 0.7)] {
            let chosen = plan.buckets.iter_mut().filter(|bucket| feature.suits(bucket.kind) && entropy.chance(share));
            chosen.for_each(|bucket| bucket.features.push(feature));
        }
        plan
    }

    /// Returns a plan whose buckets all have indexes, and whose replicas often differ.
    pub(super) fn for_queries(seed: u64) -> Self {
        let kinds = [Kind::Overwrite, Kind::Linearizable, Kind::Lww, Kind::Siblings];
        let mut plan = Self { has_lagging_replicas: true, ..Self::basic(seed) };
        plan.buckets.truncate(kinds.len());
        for (bucket, kind) in plan.buckets.iter_mut().zip(kinds) {
            bucket.kind = kind;
            bucket.start = Start::OnceVisible;
            bucket.created_after /= 4;
            bucket.features.extend([Feature::Indexes, Feature::Transactions]);
            bucket
                .features
                .retain(|feature| feature.suits(kind) && !matches!(feature, Feature::Limits | Feature::Feed));
        }
        plan
    }

    /// Returns a plan in which one clock is wrong during the other faults, and many writes expire or meet a purge.
    pub(super) fn with_overlaps(seed: u64) -> Self {
        let entropy = &Entropy::seeded(seed ^ 0x006f_7665_726c_6170);
        let mut plan = Self {
            nodes: pick(entropy, &[3, 3, 5]),
            has_regions: false,
            distance: MS * pick(entropy, &[0, 10, 40]),
            has_overlaps: true,
            ..Self::basic(seed).without_outages()
        };
        plan.schedule.options.kinds = [SimFaultKind::ClockJump].into();
        plan.schedule.events = overlap::events(entropy, plan.nodes);
        // Layout changes wait for each other, so a seed concentrates on purges, on settings or on expiry.
        let main = pick(entropy, &[Feature::Purges, Feature::BucketTtl, Feature::LongTtl]);
        plan.changes_settings_until = (main == Feature::BucketTtl).then(|| 3 * SECOND + up_to(entropy, LENGTH / 2));
        plan.buckets.truncate(if main == Feature::LongTtl { 4 } else { 2 });
        for bucket in &mut plan.buckets {
            bucket.kind = pick(entropy, &Kind::ALL);
            bucket.start = Start::OnceVisible;
            bucket.created_after /= 8;
            bucket.features.retain(|_| entropy.chance(0.3));
            bucket.features.extend([main, Feature::WeakWrites, Feature::Transactions]);
            bucket.features.retain(|feature| feature.suits(bucket.kind));
        }
        plan
    }

    /// Returns a plan whose members are a fleet.
    pub(super) fn in_fleet(seed: u64) -> Self {
        let entropy = &Entropy::seeded(seed ^ 0x0066_6c65_6574);
        let mut plan = Self::of(seed).without_outages();
        let fault = pick(entropy, &[FleetFault::Crash, FleetFault::Pause, FleetFault::Cut]);
        let fault = if plan.has_regions { FleetFault::RegionCut } else { fault };
        // Where the grace period is long, only pressure can cause a GC round.
        let has_pressure = !plan.has_gc && !plan.has_regions && entropy.chance(0.4);
        plan.fleet = Some(FleetPlan { fault, has_pressure });
        plan.schedule.options.kinds.clear();
        plan.buckets.truncate(4);
        plan
    }

    /// Returns a plan whose buckets all have steps. Most of those with regions use local levels.
    pub(super) fn with_steps(seed: u64, has_order_by: bool) -> Self {
        let mut plan = Self::of(seed);
        plan.buckets.truncate(4);
        for (number, bucket) in plan.buckets.iter_mut().enumerate() {
            bucket.kind = Kind::Lww;
            bucket.features.retain(|feature| feature.suits(Kind::Lww));
            bucket.features.push(Feature::Steps);
            bucket.features.extend(has_order_by.then_some(Feature::OrderBy));
            bucket.features.extend((number > 0).then_some(Feature::LocalLevels));
            bucket.features.extend((number == 1).then_some(Feature::Sloppy));
        }
        plan
    }

    pub(super) fn with_archive(seed: u64) -> Self {
        let mut plan = Self { has_archive: true, ..Self::of(seed) };
        plan.buckets.truncate(2);
        plan
    }

    /// Returns a plan with busy keys of two kinds. Four consecutive seeds have all kinds.
    pub(super) fn with_late_copies(seed: u64) -> Self {
        let busy_keys = Kind::ALL.into_iter().skip(seed as usize % 4).step_by(4).collect();
        // Churn rolls disks back, which can lose an acknowledged write. GC shortens the idempotency window to three seconds,
        // and a distant replica would keep a key from being busy.
        let mut plan = Self { busy_keys, has_churn: false, has_gc: false, distance: Duration::ZERO, ..Self::of(seed) };
        plan.buckets.truncate(1);
        plan
    }

    /// Keeps only the faults of lagging replicas and delayed builds, so that a run is short and most requests succeed.
    pub(super) fn without_outages(mut self) -> Self {
        self.schedule.events.clear();
        self.link_outages.clear();
        Self { distance: Duration::ZERO, has_churn: false, full_restart: None, reshaping: None, ..self }
    }

    /// Returns the plan without indexes, batches and transactions.
    pub(super) fn basic(seed: u64) -> Self {
        let entropy = &Entropy::seeded(seed ^ 0x0070_726f_6475_6374);
        let has_regions = entropy.chance(0.25);
        let has_churn = entropy.chance(0.3);
        let nodes = match (has_regions, has_churn) {
            (true, _) => 5,
            (false, true) => 4,
            (false, false) => pick(entropy, &[3, 4]),
        };
        let mut kinds: Vec<_> = Kind::ALL.into_iter().filter(|_| entropy.chance(0.5)).collect();
        kinds.push(pick(entropy, &Kind::ALL));
        let features: Vec<_> = Feature::BASIC.into_iter().filter(|_| entropy.chance(0.6)).collect();
        let bucket = |number| {
            let kind = pick(entropy, &kinds);
            BucketPlan {
                name: Bucket::new(&format!("b{number}")).unwrap(),
                kind,
                features: features
                    .iter()
                    .copied()
                    .filter(|feature| feature.suits(kind) && entropy.chance(0.5))
                    .collect(),
                created_after: up_to(entropy, LENGTH - 4 * SECOND),
                start: pick(entropy, &[Start::Racing, Start::OnceVisible, Start::OnceVisible]),
            }
        };
        let mut plan = Self {
            nodes,
            has_regions,
            distance: MS * pick(entropy, &[0, 10, 40, 150]),
            has_churn,
            has_gc: entropy.chance(0.5),
            schedule: Schedule::generate(seed, &fault_profile(entropy, nodes, has_churn)),
            buckets: (0..BUCKETS).map(bucket).collect(),
            link_outages: if entropy.chance(0.4) { link_outages(entropy, nodes) } else { Vec::new() },
            full_restart: entropy.chance(0.2).then(|| up_to(entropy, LENGTH - 2 * SECOND)),
            reshaping: None,
            has_lagging_replicas: false,
            has_overlaps: false,
            changes_settings_until: None,
            fleet: None,
            has_archive: false,
            busy_keys: Vec::new(),
        };
        // The faults that lose a copy are safe only while the other owners stay.
        let may_reshape = !has_churn && !plan.has_fault(&[SimFaultKind::Wipe, SimFaultKind::DiskDamage]);
        if may_reshape && entropy.chance(0.7) {
            plan.choose_reshaping(entropy);
        }
        plan
    }

    fn choose_reshaping(&mut self, entropy: &Entropy) {
        use Reshaping::{Region, RegionBeforehand, Turnover, TurnoverBesideDownMember, Zones};
        let reshaping = match self.has_regions {
            true => pick(entropy, &[Region, RegionBeforehand, RegionBeforehand]),
            false => pick(entropy, &[Zones, Turnover, TurnoverBesideDownMember]),
        };
        if reshaping == TurnoverBesideDownMember {
            // The schedule would restart it.
            self.schedule.events.retain(|event| event.fault.machine() != Some(ABSENT_MACHINE));
        }
        if reshaping == RegionBeforehand {
            // A quorum in the wrong region shows only while a write is on its way between the regions.
            self.distance = 150 * MS;
            let suited = self.buckets.iter_mut().filter(|bucket| Feature::LocalLevels.suits(bucket.kind));
            suited.for_each(|bucket| bucket.features.push(Feature::LocalLevels));
        }
        self.reshaping = Some(reshaping);
    }

    /// Returns whether the layout has the machine in the remote region when the clients start.
    pub(super) fn is_remote(&self, machine: usize) -> bool {
        let is_relabelled = machine == RELABELLED_MACHINE && self.reshaping == Some(Reshaping::RegionBeforehand);
        is_relabelled || REMOTE_MACHINES.contains(&machine)
    }

    /// Returns whether members or their labels change while the clients run.
    pub(super) fn changes_members(&self) -> bool {
        self.has_churn
            || self.fleet.is_some()
            || self.reshaping.is_some_and(|reshaping| reshaping != Reshaping::RegionBeforehand)
    }

    pub(super) fn has_fault(&self, kinds: &[SimFaultKind]) -> bool {
        kinds.iter().any(|kind| self.schedule.options.kinds.contains(kind))
    }
}

/// Returns one or two outages that end within [`LENGTH`].
fn link_outages(entropy: &Entropy, nodes: usize) -> Vec<LinkOutage> {
    let count = pick(entropy, &[1, 2]);
    let outage = |_| {
        let kind = pick(entropy, &LinkFaultKind::ALL);
        let machine = entropy.below(nodes as u64) as usize;
        let after = up_to(entropy, LENGTH / count / 2);
        LinkOutage { fault: LinkFault::random(entropy, kind, machine, nodes), after, length: LENGTH / count - after }
    };
    (0..count).map(outage).collect()
}

fn fault_profile(entropy: &Entropy, nodes: usize, has_churn: bool) -> Profile {
    use SimFaultKind::{ClockDrift, ClockJump, Copy, DiskDamage, DiskError, DiskFull, RollBack, Wipe};
    // These can go undetected for a moment, which is a stated limit of I-ACK.
    let mut excluded = vec![RollBack, Copy];
    // Churn loses one copy at a time by itself. Recovery from a failed commit needs every other owner.
    match has_churn || entropy.chance(0.6) {
        true => excluded.extend([Wipe, DiskDamage]),
        false => excluded.extend([DiskError, DiskFull]),
    }
    // The checks of expiry and of last write wins need true clocks.
    if entropy.chance(0.6) {
        excluded.extend([ClockJump, ClockDrift]);
    }
    let mut profile = Profile::quorum(nodes, 3, LENGTH);
    profile.kinds.retain(|kind| !excluded.contains(kind));
    if !excluded.contains(&Wipe) && entropy.chance(0.4) {
        profile.always.insert(Wipe);
    }
    profile.every = MS * pick(entropy, &[500, 1000, 2000]);
    profile
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, has_regions, distance, has_churn, has_gc, schedule, .. } = self;
        if let Some(fleet) = self.fleet {
            writeln!(f, "{fleet:?}")?;
        } else if self.has_overlaps {
            writeln!(f, "{:?}", schedule.events)?;
        } else {
            writeln!(f, "{}", schedule.options)?;
        }
        writeln!(f, "{:?}, full restart: {:?}, reshaping: {:?}", self.link_outages, self.full_restart, self.reshaping)?;
        write!(f, "{nodes} nodes, regions: {has_regions}, distance: {distance:?}, churn: {has_churn}, GC: {has_gc}")
    }
}
