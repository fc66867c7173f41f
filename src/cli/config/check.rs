//! Validation of the server settings that are not part of the node's own `Config`.

use std::time::Duration;

use tracing_subscriber::EnvFilter;

use super::settings::Settings;
use super::units::host_port;
use crate::node::ConfigError;
use crate::platform::security::TlsMode;
use crate::server::http::RequestLimits;

const MIN_TIMEOUT: Duration = Duration::from_millis(1);
/// Upper bound of the timeouts for receiving request headers and bodies.
const MAX_RECEIVE_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3600);
/// Upper bound of `node.limits.connections`, chosen to exceed any practical need.
const MAX_CONNECTIONS: usize = 1_000_000;
const MAX_STORAGE_THREADS: usize = 64;

/// Validates timeouts, the log filter, the connection limit and the listen addresses.
pub(super) fn check(settings: &Settings) -> Result<(), ConfigError> {
    let times = [
        ("node.timeout", settings.requests.timeout, RequestLimits::MAX_TIMEOUT),
        ("node.shutdown_timeout", settings.shutdown_timeout, MAX_SHUTDOWN_TIMEOUT),
        ("node.limits.header_timeout", settings.serve.head_time, MAX_RECEIVE_TIMEOUT),
        ("node.limits.body_timeout", settings.requests.body_time, MAX_RECEIVE_TIMEOUT),
    ];
    for (entry, time, longest) in times {
        if !(MIN_TIMEOUT..=longest).contains(&time) {
            return Err(ConfigError::new(
                entry,
                format!("must be {MIN_TIMEOUT:?} to {}s, got {time:?}", longest.as_secs()),
            ));
        }
    }
    if let Err(error) = EnvFilter::builder().parse(&settings.log.filter) {
        let problem = format!(
            "must be a log level or a list of per-module levels (info,quorate::dynamo=debug), got {:?}: {error}",
            settings.log.filter
        );
        return Err(ConfigError::new("node.log.filter", problem));
    }
    let threads = settings.config.node.storage_threads;
    if !(1..=MAX_STORAGE_THREADS).contains(&threads) {
        return Err(ConfigError::new(
            "node.storage.threads",
            format!("must be 1 to {MAX_STORAGE_THREADS}, got {threads}"),
        ));
    }
    let connections = settings.serve.max_connections;
    if !(1..=MAX_CONNECTIONS).contains(&connections) {
        let problem = format!("must be 1 to {MAX_CONNECTIONS}, got {connections}");
        return Err(ConfigError::new("node.limits.connections", problem));
    }
    check_security(settings)?;
    check_distinct_listeners(settings)
}

/// Validates the certificate and token files, and rejects a TLS mode that promises TLS without them.
fn check_security(settings: &Settings) -> Result<(), ConfigError> {
    let tls = &settings.options.tls;
    if settings.origins.given("node.tls.mode").is_some() && tls.mode != TlsMode::Allowed && !tls.is_enabled() {
        return Err(ConfigError::new("node.tls.mode", "needs node.tls.cert_file, key_file and ca_file"));
    }
    settings.options.load_security(&settings.config).map(drop)
}

/// Checks that the listeners have distinct addresses.
fn check_distinct_listeners(settings: &Settings) -> Result<(), ConfigError> {
    let all: Vec<_> = settings.listeners().collect();
    for (index, (entry, address)) in all.iter().enumerate() {
        for (other, taken) in &all[..index] {
            if let (Ok(one), Ok(two)) = (host_port(address), host_port(taken))
                && one == two
            {
                let problem = format!("must differ from {other}, got {address} for both");
                return Err(ConfigError::new(entry, problem).conflicting_with(other));
            }
        }
    }
    Ok(())
}
