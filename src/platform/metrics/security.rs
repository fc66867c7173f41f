//! Metrics of TLS and access control.

use super::{Counter, Gauge, group};

group! {
    pub(crate) SecurityMetrics {
        tls_expiry: Gauge = Gauge::default(), "tls_expiry_timestamp_seconds",
            "Unix time at which this node's certificate or one of its CAs expires; 0 without TLS";
        tls_required: Gauge = Gauge::default(), "tls_required",
            "1 if this node refuses clear text";
        handshake_failures: Counter = Counter::default(), "tls_handshake_failures",
            "Failed TLS handshakes with clients and peers, and refused clear-text connections";
        tokens_checksum: Gauge = Gauge::default(), "access_tokens_checksum",
            "Checksum of the loaded tokens and their rights; 0 without a token file";
        #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "only the HTTP server denies requests"))]
        denied: Counter = Counter::default(), "access_denied",
            "Requests and batch operations denied for their token or origin";
    }
}
