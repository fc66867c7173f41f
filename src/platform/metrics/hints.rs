//! Metrics of hinted handoff.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{counter, gauge};

/// Values of the `reason` label for dropped hints, in the order of [`HintDropReason`].
const DROP_REASONS: [&str; 6] = ["full", "no_room", "too_old", "gone", "purged", "unreadable"];

/// The reason why a hint was dropped or never stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum HintDropReason {
    /// The hint store reached its size limit.
    Full,
    /// Free disk space is down to the reserve.
    NoRoom,
    /// The hint is older than the hint window, or than the last tombstone GC.
    TooOld,
    /// This node no longer stores the object.
    Gone,
    /// The object's bucket was emptied or deleted since.
    Purged,
    /// The existing hint for the key is unreadable and cannot be replaced, because it may have counted toward a quorum.
    Unreadable,
}

impl HintDropReason {
    /// Returns whether the drop can leave a replica without a write that it needs.
    #[must_use]
    pub(crate) const fn is_missed(self) -> bool {
        !matches!(self, Self::Purged)
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct ReasonLabels {
    reason: &'static str,
}

/// Metrics of hinted handoff.
#[derive(Debug)]
pub struct HintMetrics {
    /// Hints stored, including those merged into an older hint for the same key.
    pub left: Counter,
    /// Hints removed after delivery to all their targets.
    pub replayed: Counter,
    /// Bytes of objects sent by hint replay.
    pub bytes: Counter,
    /// Failed hint deliveries, which are retried.
    pub failures: Counter,
    /// Hints with a full value that this node stored as a fallback, including those merged into an older hint.
    pub kept: Counter,
    /// Fallback writes rejected because the hint store was full.
    pub refused: Counter,
    /// Reads of hints that are corrupt or were written by a newer release.
    pub unreadable: Counter,
    /// Keys with pending hints that counted toward a quorum.
    pub owed: Gauge,
    /// Keys with pending hints, counted once per target replica.
    pub waiting: Gauge,
    /// Bytes of pending hints.
    pub waiting_bytes: Gauge,
    dropped: [Counter; 6],
}

impl HintMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let dropped = Family::<ReasonLabels, Counter>::default();
        registry.register("hints_dropped", "Hints dropped or never stored, by reason", dropped.clone());
        Self {
            left: counter(
                registry,
                "hints_left",
                "Hints stored for replicas that missed a write, including merged hints",
            ),
            replayed: counter(registry, "hints_replayed", "Hints removed after delivery to their target replicas"),
            bytes: counter(registry, "hints_sent_bytes", "Bytes of objects sent by hint replay"),
            failures: counter(registry, "hint_failures", "Failed hint deliveries, which are retried"),
            kept: counter(registry, "hints_kept", "Writes that this node stored as a fallback for a down replica"),
            refused: counter(registry, "hints_refused", "Fallback writes rejected because the hint store was full"),
            unreadable: counter(registry, "hints_unreadable", "Times an unreadable hint was skipped and left in place"),
            owed: gauge(
                registry,
                "hints_owed_keys",
                "Keys with pending hints that counted toward a quorum and are never dropped",
            ),
            waiting: gauge(registry, "hints_waiting_keys", "Keys with hints pending delivery"),
            waiting_bytes: gauge(registry, "hints_waiting_bytes", "Bytes of pending hints"),
            dropped: DROP_REASONS.map(|reason| dropped.get_or_create_owned(&ReasonLabels { reason })),
        }
    }

    /// Returns the counter of hints dropped for this reason.
    #[must_use]
    pub fn dropped(&self, reason: HintDropReason) -> &Counter {
        &self.dropped[reason as usize]
    }

    /// Returns the total number of dropped hints.
    #[must_use]
    pub fn all_dropped(&self) -> u64 {
        self.dropped.iter().map(Counter::get).sum()
    }
}
