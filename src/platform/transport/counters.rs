//! Transport counters. These are plain atomics, which the metrics registry reads with [`Counters::snapshot`].

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Transport counters. All are monotonic except the `open_*` gauges.
        #[derive(Debug, Default)]
        pub struct Counters {
            $($(#[$doc])* pub(super) $name: AtomicU64,)*
        }

        /// The counters at one moment.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct Stats {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counters {
            /// Reads every counter. Each is read separately, so the snapshot is not atomic.
            #[must_use]
            pub fn snapshot(&self) -> Stats {
                Stats { $($name: self.$name.load(Ordering::Relaxed),)* }
            }
        }
    };
}

counters! {
    /// Frames read.
    frames_in,
    /// Frames written.
    frames_out,
    /// Bytes read.
    bytes_in,
    /// Bytes written.
    bytes_out,
    /// Reads that returned bytes.
    reads,
    /// Socket writes that sent bytes; `frames_out / writes` measures write coalescing.
    writes,
    /// Connections closed because a checksum did not match.
    bad_checksums,
    /// Connections closed for another [`super::frame::FrameError`].
    bad_frames,
    /// Frames of an unknown kind, answered by a refusal.
    unknown_frames,
    /// Requests that could not be decoded, answered by a refusal.
    malformed_requests,
    /// Handshakes that ended in a refusal, by us or by the peer.
    rejected_handshakes,
    /// Handshakes that were interrupted or timed out.
    failed_handshakes,
    /// Calls rejected by the limit on in-flight calls or queued bytes.
    in_flight_bound_hits,
    /// Connections rejected by the inbound connection limit.
    inbound_bound_hits,
    /// Replies that arrived after their call timed out or was cancelled.
    late_replies,
    /// Connections closed because the peer was silent.
    silent_peers,
    /// Attempts to connect.
    dials,
    /// Attempts to connect that failed before the handshake.
    failed_dials,
    /// Connections accepted and open now.
    open_inbound,
    /// Connections dialled and open now.
    open_outbound,
}

pub(super) fn count(counter: &AtomicU64) {
    add(counter, 1);
}

pub(super) fn add(counter: &AtomicU64, n: usize) {
    counter.fetch_add(n as u64, Ordering::Relaxed);
}

/// Guard that increments a gauge and decrements it on drop.
#[derive(Debug)]
pub(super) struct GaugeGuard<F: Fn(&Counters) -> &AtomicU64>(std::sync::Arc<Counters>, F);

impl<F: Fn(&Counters) -> &AtomicU64> GaugeGuard<F> {
    pub(super) fn raise(counters: std::sync::Arc<Counters>, filter: F) -> Self {
        filter(&counters).fetch_add(1, Ordering::Relaxed);
        Self(counters, filter)
    }
}

impl<F: Fn(&Counters) -> &AtomicU64> Drop for GaugeGuard<F> {
    fn drop(&mut self) {
        (self.1)(&self.0).fetch_sub(1, Ordering::Relaxed);
    }
}
