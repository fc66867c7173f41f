//! The certificates, tokens and origins that a running node enforces.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch;
use tracing::{info, warn};

pub(crate) use super::options::InvalidSetting;
use super::options::{AccessOptions, TlsMode, TlsOptions};
#[cfg(tls)]
use super::tls::identity::Identity;
use super::tokens::Tokens;
use crate::protocol::pacing::LogLimiter;
use crate::protocol::types::{Mono, Wall};

/// Log target of audit lines.
pub(crate) const AUDIT: &str = "quorate::audit";
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(86_400);
const TOKENS_FILE: &str = "node.access.tokens_file";

/// The validated contents of the security settings and their files.
#[derive(Default)]
pub(crate) struct Policy {
    #[cfg(tls)]
    pub(crate) tls: Option<Identity>,
    /// `None` without a certificate.
    pub(crate) tls_mode: Option<TlsMode>,
    pub(crate) tokens: Option<Tokens>,
    pub(crate) origins: Vec<String>,
    pub(crate) hosts: Vec<String>,
    /// The [`Mono`] time at which the expiring tokens are logged next.
    next_expiry_warning: AtomicU64,
}

impl Policy {
    /// Reads and validates the files. `peer_address` is the address at which peers verify this node, if it has peers.
    #[cfg_attr(not(tls), allow(unused_variables, reason = "only TLS needs the address"))]
    pub(crate) fn load(
        tls: &TlsOptions,
        access: &AccessOptions,
        peer_address: Option<&str>,
    ) -> Result<Self, InvalidSetting> {
        if tls.is_enabled() && !cfg!(tls) {
            return Err(InvalidSetting::new("node.tls.cert_file", "needs a build with the `tls` feature"));
        }
        let tokens = access.tokens_file.as_deref().map(Tokens::load).transpose();
        Ok(Self {
            #[cfg(tls)]
            tls: if tls.is_enabled() { Some(Identity::load(tls, peer_address)?) } else { None },
            tls_mode: tls.is_enabled().then_some(tls.mode),
            tokens: tokens.map_err(|error| InvalidSetting::new(TOKENS_FILE, error))?,
            origins: access.origins()?,
            hosts: access.hosts()?,
            next_expiry_warning: AtomicU64::default(),
        })
    }

    /// Returns this policy with the current contents of the token file, unless that is missing or invalid.
    pub(crate) fn with_current_tokens(&self, access: &AccessOptions) -> Option<Self> {
        Some(Self {
            #[cfg(tls)]
            tls: self.tls.clone(),
            tls_mode: self.tls_mode,
            tokens: Some(Tokens::load(access.tokens_file.as_deref()?).ok()?),
            origins: self.origins.clone(),
            hosts: self.hosts.clone(),
            next_expiry_warning: AtomicU64::default(),
        })
    }

    pub(crate) fn requires_tls(&self) -> bool {
        self.tls_mode == Some(TlsMode::Required)
    }

    /// Returns the checksum of the tokens, or 0 without a token file.
    pub(crate) fn tokens_checksum(&self) -> u32 {
        self.tokens.as_ref().map_or(0, Tokens::checksum)
    }

    /// Logs the tokens that expire soon, on the first call and then once a day.
    pub(crate) fn warn_of_expiring_tokens(&self, now: Mono, wall: impl FnOnce() -> Wall) {
        let Some(tokens) = &self.tokens else { return };
        if now.0 < self.next_expiry_warning.load(Ordering::Relaxed) {
            return;
        }
        self.next_expiry_warning.store((now + EXPIRY_WARNING_INTERVAL).0, Ordering::Relaxed);
        let wall = wall();
        for (expiry, token) in tokens.next_expiries(wall).filter(|(expiry, _)| expiry.is_near(wall)) {
            warn!(token, expires_at = %expiry, "a token expires soon; give its clients a new one");
        }
    }

    /// Rejects a reload that turns protection off, so that a truncated configuration file cannot open up a node.
    pub(crate) fn check_successor(&self, next: &Self) -> Result<(), InvalidSetting> {
        let removed = |setting| Err(InvalidSetting::new(setting, "cannot be removed by a reload; restart the node"));
        if self.tokens.is_some() && next.tokens.is_none() {
            return removed(TOKENS_FILE);
        }
        if self.tls_mode.is_some() && next.tls_mode.is_none() {
            return removed("node.tls.cert_file");
        }
        Ok(())
    }

    fn has_same_tls(&self, other: &Self) -> bool {
        #[cfg(tls)]
        if self.tls != other.tls {
            return false;
        }
        self.tls_mode == other.tls_mode
    }
}

/// A node's reloadable security policy, shared by its listeners and peer transport. The default enforces nothing.
#[derive(Default)]
pub struct Security {
    policy: ArcSwap<Policy>,
    tls_changed: watch::Sender<()>,
    handshake_log: LogLimiter,
    /// Rate limit for the audit lines of denied requests.
    pub(crate) denial_log: LogLimiter,
    pub(crate) handshake_failures: Counter,
}

impl std::fmt::Debug for Security {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Security").finish_non_exhaustive()
    }
}

impl Security {
    pub(crate) fn new(policy: Policy) -> Self {
        Self { policy: ArcSwap::from_pointee(policy), ..Self::default() }
    }

    pub(crate) fn policy(&self) -> Guard<Arc<Policy>> {
        self.policy.load()
    }

    /// Installs a policy and returns whether its TLS set-up or tokens differ from the previous one's.
    pub(crate) fn replace(&self, next: Policy) -> bool {
        let next = Arc::new(next);
        let before = self.policy.swap(Arc::clone(&next));
        let tls = !before.has_same_tls(&next);
        let tokens = before.tokens_checksum() != next.tokens_checksum();
        if tls {
            self.tls_changed.send_replace(());
            info!("the TLS certificates or mode have changed; reopening peer connections");
        }
        if tokens {
            info!(checksum = next.tokens_checksum(), "the access tokens have changed");
        }
        tls || tokens
    }

    /// Returns a receiver that is notified when the certificates or the TLS mode change.
    pub(crate) fn watch_tls(&self) -> watch::Receiver<()> {
        self.tls_changed.subscribe()
    }

    /// Counts a failed TLS handshake and logs it, subject to a rate limit.
    pub(crate) fn record_handshake_failure(&self, now: Mono, remote: &str, cause: &dyn std::error::Error) {
        self.handshake_failures.inc();
        if let Some(suppressed) = self.handshake_log.try_log(now) {
            warn!(remote, cause = cause.to_string(), suppressed, "TLS handshake failed");
        }
    }

    /// Logs the number of denials and failed handshakes that rate limiting suppressed at the end of a burst.
    pub(crate) fn log_suppressed(&self, now: Mono) {
        if let Some(suppressed) = self.denial_log.take_suppressed(now) {
            warn!(target: AUDIT, suppressed, "some denials were not logged because of rate limiting");
        }
        if let Some(suppressed) = self.handshake_log.take_suppressed(now) {
            warn!(suppressed, "some failed TLS handshakes were not logged because of rate limiting");
        }
    }
}
