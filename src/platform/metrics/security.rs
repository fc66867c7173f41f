//! Metrics of TLS and access control.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{counter, gauge};

#[derive(Debug)]
pub(crate) struct SecurityMetrics {
    pub(crate) tls_expiry: Gauge,
    pub(crate) tls_required: Gauge,
    pub(crate) handshake_failures: Counter,
    pub(crate) tokens_checksum: Gauge,
    #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "only the HTTP server denies requests"))]
    pub(crate) denied: Counter,
}

impl SecurityMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        Self {
            tls_expiry: gauge(
                registry,
                "tls_expiry_timestamp_seconds",
                "Unix time at which this node's certificate or one of its CAs expires; 0 without TLS",
            ),
            tls_required: gauge(registry, "tls_required", "1 if this node refuses clear text"),
            handshake_failures: counter(
                registry,
                "tls_handshake_failures",
                "Failed TLS handshakes with clients and peers, and refused clear-text connections",
            ),
            tokens_checksum: gauge(
                registry,
                "access_tokens_checksum",
                "Checksum of the loaded tokens and their rights; 0 without a token file",
            ),
            denied: counter(
                registry,
                "access_denied",
                "Requests and batch operations denied for their token or origin",
            ),
        }
    }
}
