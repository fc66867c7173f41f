//! Metrics of backups.

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::gauge;

#[derive(Debug)]
pub(crate) struct BackupMetrics {
    pub(crate) last: Gauge,
}

impl BackupMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let help = "Unix time at which the last complete backup that this node knows of began, or 0 if none";
        Self { last: gauge(registry, "backup_last_timestamp_seconds", help) }
    }
}
