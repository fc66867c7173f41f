//! The table of all setting keys and their setters. File, environment and flags share it, so they cannot diverge.

use super::settings::{LogFormat, Settings};
use super::value::{RawValue, ValueError};
use crate::node::OnDataLoss;
use crate::platform::security::TlsMode;
use crate::platform::storage::Durability;

fn set<T>(place: &mut T, value: Result<T, ValueError>) -> Result<(), ValueError> {
    *place = value?;
    Ok(())
}

type Setter = fn(&mut Settings, &RawValue) -> Result<(), ValueError>;

/// Key of the inline cluster secret, which is not allowed in configuration files.
pub(super) const SECRET: &str = "cluster.secret";

/// The action needed for a changed setting to take effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AppliesOn {
    /// The setting is reloaded on SIGHUP.
    Reload,
    /// The node must be restarted.
    Restart,
}

use AppliesOn::{Reload, Restart};

/// All settings, as (key, when a change takes effect, setter).
pub(super) const KEYS: &[(&str, AppliesOn, Setter)] = &[
    ("cluster.name", Restart, |s, v| set(&mut s.config.cluster.name, v.text())),
    ("cluster.partitions", Restart, |s, v| set(&mut s.config.cluster.partitions, v.number())),
    ("cluster.replicas_max", Restart, |s, v| set(&mut s.config.cluster.replicas_max, v.number())),
    ("cluster.n", Restart, |s, v| set(&mut s.config.cluster.n, v.number())),
    ("cluster.r", Restart, |s, v| set(&mut s.config.cluster.r, v.level())),
    ("cluster.w", Restart, |s, v| set(&mut s.config.cluster.w, v.level())),
    ("cluster.max_clock_drift", Restart, |s, v| set(&mut s.config.cluster.max_clock_drift, v.duration())),
    ("cluster.auto_create_buckets", Reload, |s, v| {
        set(&mut s.options.refuse_unknown_buckets, v.boolean().map(|creates| !creates))
    }),
    ("cluster.secret_file", Reload, |s, v| set(&mut s.secret_file, v.path().map(Some))),
    (SECRET, Restart, |s, v| set(&mut s.config.cluster.secrets, v.text().map(|secret| vec![secret.into_bytes()]))),
    ("cluster.idempotency.window", Restart, |s, v| set(&mut s.config.cluster.idempotency_window, v.duration())),
    ("cluster.ephemeral", Restart, |s, v| set(&mut s.options.fleet.ephemeral, v.boolean())),
    ("cluster.remove_after", Restart, |s, v| set(&mut s.options.fleet.remove_after, v.duration())),
    ("cluster.on_data_loss", Restart, |s, v| {
        let words = [("refuse", OnDataLoss::Refuse), ("continue", OnDataLoss::Continue)];
        set(&mut s.options.fleet.on_data_loss, v.one_of(&words))
    }),
    ("cluster.allow_missing_seeds", Restart, |s, v| set(&mut s.options.fleet.allow_missing_seeds, v.boolean())),
    ("node.data_dir", Restart, |s, v| set(&mut s.data_dir, v.path())),
    ("node.name", Restart, |s, v| set(&mut s.name, v.text().map(Some))),
    ("node.client_listen", Restart, |s, v| set(&mut s.client_listen, v.address())),
    ("node.admin_listen", Restart, |s, v| set(&mut s.admin_listen, v.address())),
    ("node.peer_listen", Restart, |s, v| set(&mut s.peer_listen, v.address())),
    ("node.redis_listen", Restart, |s, v| set(&mut s.options.redis.listen, v.address().map(Some))),
    ("node.advertise", Restart, |s, v| set(&mut s.advertise, v.address().map(Some))),
    ("node.advertise_client", Restart, |s, v| set(&mut s.advertise_client, v.address().map(Some))),
    ("node.region", Restart, |s, v| set(&mut s.config.node.region, v.text())),
    ("node.zone", Restart, |s, v| set(&mut s.config.node.zone, v.text())),
    ("node.weight", Restart, |s, v| set(&mut s.config.node.weight, v.number())),
    ("node.seeds", Restart, |s, v| set(&mut s.config.node.seeds, v.addresses())),
    ("node.bootstrap_expect", Restart, |s, v| set(&mut s.config.node.bootstrap_expect, v.number().map(Some))),
    ("node.durability", Restart, |s, v| {
        set(&mut s.config.node.durability, v.one_of(&[("flush", Durability::Flush), ("os", Durability::Os)]))
    }),
    ("node.disk_reserve", Reload, |s, v| set(&mut s.config.node.disk_reserve, v.reserve())),
    ("node.timeout", Reload, |s, v| set(&mut s.requests.timeout, v.duration())),
    ("node.shutdown_timeout", Reload, |s, v| set(&mut s.shutdown_timeout, v.duration())),
    ("node.admin_token_file", Reload, |s, v| set(&mut s.admin_token_file, v.path().map(Some))),
    ("node.insecure", Restart, |s, v| set(&mut s.insecure, v.boolean())),
    ("node.memory", Restart, |s, v| set(&mut s.options.resources.memory, v.size().map(Some))),
    ("node.storage.threads", Restart, |s, v| set(&mut s.config.node.storage_threads, v.number())),
    ("node.storage.write_buffers", Restart, |s, v| set(&mut s.options.resources.write_buffers, v.size())),
    ("node.storage.background_jobs", Restart, |s, v| set(&mut s.options.resources.background_jobs, v.number())),
    ("node.storage.open_files", Restart, |s, v| set(&mut s.options.resources.open_files, v.number())),
    ("node.origins.allow", Reload, |s, v| set(&mut s.options.cache.allowed_origins, v.list())),
    ("node.origins.headers_file", Reload, |s, v| set(&mut s.options.cache.origin_headers_file, v.path().map(Some))),
    ("node.cache.buckets", Restart, |s, v| set(&mut s.options.cache.size, v.size())),
    ("node.cache.records", Restart, |s, v| set(&mut s.config.node.record_cache, v.size())),
    ("node.cache.blocks", Restart, |s, v| set(&mut s.config.node.block_cache, v.size())),
    ("node.tls.cert_file", Reload, |s, v| set(&mut s.options.tls.cert_file, v.path().map(Some))),
    ("node.tls.key_file", Reload, |s, v| set(&mut s.options.tls.key_file, v.path().map(Some))),
    ("node.tls.ca_file", Reload, |s, v| set(&mut s.options.tls.ca_file, v.path().map(Some))),
    ("node.tls.peer_name", Reload, |s, v| set(&mut s.options.tls.peer_name, v.text().map(Some))),
    ("node.tls.mode", Reload, |s, v| {
        let words = [("allowed", TlsMode::Allowed), ("preferred", TlsMode::Preferred), ("required", TlsMode::Required)];
        set(&mut s.options.tls.mode, v.one_of(&words))
    }),
    ("node.access.tokens_file", Reload, |s, v| set(&mut s.options.access.tokens_file, v.path().map(Some))),
    ("node.access.allowed_origins", Reload, |s, v| set(&mut s.options.access.allowed_origins, v.list())),
    ("node.access.allowed_hosts", Reload, |s, v| set(&mut s.options.access.allowed_hosts, v.list())),
    ("node.redis.databases", Restart, |s, v| set(&mut s.options.redis.databases, v.list())),
    ("node.redis.timeout", Restart, |s, v| set(&mut s.options.redis.timeout, v.duration())),
    ("node.redis.error_replies", Restart, |s, v| set(&mut s.options.redis.error_replies, v.boolean())),
    ("node.redis.refuse_cross_key", Restart, |s, v| {
        let redis = &mut s.options.redis;
        redis.refuse_cross_key = v.boolean()?;
        redis.split_transactions = !redis.refuse_cross_key;
        Ok(())
    }),
    ("node.redis.redeliver_pops", Restart, |s, v| set(&mut s.options.redis.redeliver_pops, v.boolean())),
    ("node.redis.unordered_pipelines", Restart, |s, v| set(&mut s.options.redis.unordered_pipelines, v.boolean())),
    ("node.limits.max_value", Reload, |s, v| set(&mut s.config.node.max_value, v.size())),
    ("node.limits.max_siblings", Reload, |s, v| set(&mut s.config.node.max_siblings, v.number())),
    ("node.limits.max_object", Reload, |s, v| set(&mut s.config.node.max_object, v.size())),
    ("node.limits.connections", Reload, |s, v| set(&mut s.serve.max_connections, v.number())),
    ("node.limits.requests", Reload, |s, v| set(&mut s.config.node.max_operations, v.number())),
    ("node.limits.bodies", Reload, |s, v| set(&mut s.requests.max_bodies, v.size())),
    ("node.limits.responses", Reload, |s, v| set(&mut s.options.resources.responses, v.size())),
    ("node.limits.transfer_rate", Reload, |s, v| set(&mut s.config.node.transfer_rate, v.size())),
    ("node.limits.header_timeout", Reload, |s, v| set(&mut s.serve.head_time, v.duration())),
    ("node.limits.body_timeout", Reload, |s, v| set(&mut s.requests.body_time, v.duration())),
    ("node.hints.max_bytes", Reload, |s, v| set(&mut s.config.node.max_hint_bytes, v.size())),
    ("node.hints.window", Reload, |s, v| set(&mut s.config.node.hint_window, v.duration())),
    ("node.hints.rate", Reload, |s, v| set(&mut s.config.node.hint_rate, v.size())),
    ("node.changes.retention", Reload, |s, v| set(&mut s.options.changes.retention, v.duration())),
    ("node.changes.max_bytes", Reload, |s, v| set(&mut s.options.changes.max_bytes, v.size())),
    ("node.repair.interval", Reload, |s, v| set(&mut s.config.node.repair_interval, v.duration())),
    ("node.repair.rate", Reload, |s, v| set(&mut s.config.node.repair_rate, v.size())),
    ("node.scrub.interval", Reload, |s, v| set(&mut s.config.node.scrub_interval, v.duration())),
    ("node.scrub.rate", Reload, |s, v| set(&mut s.config.node.scrub_rate, v.size())),
    ("node.staleness.sample", Reload, |s, v| set(&mut s.options.staleness_sample, v.sample_rate())),
    ("node.collect.linger", Restart, |s, v| set(&mut s.config.node.collect_linger, v.duration())),
    ("node.snapshots.dir", Restart, |s, v| set(&mut s.snapshots_dir, v.path().map(Some))),
    ("node.membership.auto_join", Reload, |s, v| set(&mut s.config.node.auto_join, v.boolean())),
    ("node.membership.cluster_exists", Restart, |s, v| set(&mut s.options.cluster_exists, v.boolean())),
    ("node.membership.file", Restart, |s, v| set(&mut s.options.membership_file, v.path().map(Some))),
    ("node.membership.replaces", Restart, |s, v| set(&mut s.options.replaces_cluster, v.cluster_id().map(Some))),
    ("node.log.filter", Reload, |s, v| set(&mut s.log.filter, v.log_filter())),
    ("node.log.slow", Reload, |s, v| set(&mut s.config.node.slow, v.duration())),
    ("node.log.keys", Reload, |s, v| set(&mut s.options.log_keys, v.boolean())),
    ("node.log.format", Restart, |s, v| {
        let words = [("auto", LogFormat::Auto), ("text", LogFormat::Text), ("json", LogFormat::Json)];
        set(&mut s.log.format, v.one_of(&words))
    }),
];
