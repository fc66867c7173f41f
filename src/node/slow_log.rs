//! The slow request log. A request that exceeds `node.log.slow` is logged with its outcome and per-replica timings. If
//! the client disconnected, the outcome is `unknown` and there is no `problem` field.
//!
//! Every operation records its replica requests and replies, which costs a few words of memory and no extra clock
//! reads. Node names and the explain output are built only for slow requests.
//!
//! Logging is limited to one line per second with bursts of ten. The number of suppressed lines is reported in the
//! next line, or separately after a quiet period. Keys are truncated to `MAX_KEY_BYTES`.

use std::time::Duration;

use tracing::warn;

use super::Node;
use crate::kv::Error;
use crate::platform::metrics::OutcomeLabel;
use crate::protocol::quorum::{Explain, Level};
use crate::protocol::types::{ObjectId, Trace};

/// Logged keys are truncated to this length.
const MAX_KEY_BYTES: usize = 64;

/// The request details shown in the slow request log.
pub(super) struct RequestInfo<'a> {
    pub(super) verb: &'static str,
    pub(super) id: &'a ObjectId,
    pub(super) level: Level,
    pub(super) trace: Option<Trace>,
}

impl Node {
    /// Counts and logs an operation that reached the slow request threshold.
    pub(super) fn log_if_slow(
        &self,
        info: &RequestInfo<'_>,
        (took, ended): (Duration, OutcomeLabel),
        explain: Option<&Explain>,
        error: Option<&Error>,
    ) {
        let from = self.inner.coordinator.slow_threshold();
        if from.is_zero() || took < from {
            return;
        }
        self.inner.metrics.quorum.slow.inc();
        let Some(left_out) = self.inner.slow.try_log(self.inner.env.clock.now()) else { return };
        let RequestInfo { verb, id, level, trace } = info;
        let explain =
            explain.or_else(|| error?.explain.as_deref()).and_then(|explain| serde_json::to_string(explain).ok());
        warn!(
            verb,
            bucket = id.bucket.as_str(),
            key = truncate_key(id.key.as_bytes()),
            %level,
            outcome = ended.as_str(),
            took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
            trace = trace.map(|trace| display(trace.id)),
            request = trace.and_then(|trace| trace.request).map(|request| request.text()),
            problem = error.map(|error| error.detail.as_str()),
            explain,
            left_out,
            "slow request"
        );
    }

    /// Logs the number of slow requests that rate limiting suppressed.
    pub(super) fn log_suppressed_slow_requests(&self) {
        if let Some(left_out) = self.inner.slow.take_suppressed(self.inner.env.clock.now()) {
            warn!(left_out, "some slow requests were not logged because of rate limiting");
        }
    }
}

fn truncate_key(key: &[u8]) -> String {
    let text = String::from_utf8_lossy(&key[..key.len().min(MAX_KEY_BYTES)]).into_owned();
    if key.len() > MAX_KEY_BYTES { text + "…" } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_keys_are_truncated() {
        assert_eq!(truncate_key(b"k"), "k");
        assert_eq!(truncate_key(&[b'x'; 100]), "x".repeat(MAX_KEY_BYTES) + "…");
        assert_eq!(truncate_key("ü".repeat(40).as_bytes()), "ü".repeat(32) + "…");
        assert_eq!(truncate_key(&[0xff]), "\u{fffd}");
    }
}
