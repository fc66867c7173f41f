//! The requests and responses of the admin API: status, buckets, layout changes, repair, snapshots and workers.
//!
//! A node and the client share these types, which are also the JSON bodies of the HTTP endpoints.

pub(crate) mod archives;
pub(crate) mod backups;
mod bucket_settings;
mod buckets;
mod degraded;
mod drain;
mod faults;
mod hints;
pub mod layouts;
mod nodes;
mod overrides;
mod placement;
pub(crate) mod plans;
pub mod progress;
mod regions;
mod repairs;
mod replicas;
mod routing;
mod snapshots;
mod staleness;
mod status;
mod tombstones;
mod workers;

pub use crate::kv::usage::BucketStatistics;
pub use bucket_settings::{BucketDetails, BucketSpec, BucketView, CacheView, LARGEST_OBJECT};
pub(crate) use bucket_settings::{
    BucketPolicy, BucketRules, DEFAULT_CACHE_TTL, GossipedSettings, LARGEST_MERGED_OBJECT, LevelValue, Setting,
    SettingForm, SettingsTable, cache_ttl_required, parse_blind_writes, parse_spec,
};
pub(crate) use buckets::EnsuredBucket;
pub use buckets::{BucketList, Precondition, PurgeOptions};
pub(crate) use degraded::DegradedMember;
#[cfg(feature = "http")]
pub(crate) use degraded::WithDegraded;
pub use drain::DrainView;
pub use faults::{DiskFault, DiskFaultView, FaultKind, FaultRequest, FaultView, FaultsView};
pub use hints::{HintTarget, HintsLeft, HintsView, HintsWaited};
pub(crate) use nodes::{LatencyBucket, NodeEntry, NodeReport, NodesView, RequestCounts};
pub use overrides::{ClockConfirmation, ConfirmedClock, InitView};
pub use placement::{Overlap, Placement};
pub use regions::{Reachability, RegionView, RegionsView};
pub(crate) use repairs::REPAIR_ID;
pub use repairs::{RepairBegun, RepairRequest, RepairView};
pub(crate) use replicas::{CopyState, ReplicaCopy, ReplicasView, SiblingPreview};
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) use routing::{DEGRADED_HEADER, MEMBER_HEADER, STALLING_HEADER};
pub(crate) use routing::{MemberIdentity, RoutingMember, RoutingTable};
pub(crate) use snapshots::SNAPSHOT_ID;
pub use snapshots::{SnapshotBegun, SnapshotMember, SnapshotRequest, SnapshotView, SnapshotsView, UnreachableMember};
pub use staleness::{BucketSamples, ReadSamples, StalenessCounts, StalenessView};
pub use status::{
    Addresses, ChangeView, HealthWarning, MemberView, Members, OlderRing, OwnerView, Owners, PartitionView, RingView,
    Status,
};
pub use tombstones::{GcBlocker, TombstonesView};
pub(crate) use workers::unknown_worker;
pub use workers::{ScrubView, WorkerCommand, WorkerView, WorkersView};
