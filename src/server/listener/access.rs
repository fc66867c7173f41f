//! Access control: identifies the caller of a request, checks its rights and writes the audit log.

use std::net::SocketAddr;
use std::sync::Arc;

use tracing::field::display;

use super::admin_token::AdminToken;
use crate::node::Node;
use crate::platform::env::Clock;
use crate::platform::metrics::Metrics;
use crate::platform::request::{Client, RequestContext};
use crate::platform::security::Security;
use crate::platform::security::policy::AUDIT;
use crate::platform::security::tokens::{Grant, InvalidToken, Right, Token};
use crate::protocol::types::Bucket;

const MAX_LOGGED_PATH_BYTES: usize = 256;

/// A request in some protocol, as access control and the audit log see it.
pub(crate) trait Request {
    /// The protocol's error reply.
    type Refusal;

    /// Returns the name of the operation.
    fn method(&self) -> &str;

    /// Returns what the operation acts on, without the object key, which is user data.
    fn logged_path(&self) -> &str;

    /// Formats a denial as the protocol's error reply.
    fn refusal(denial: Denial) -> Self::Refusal;

    /// Returns the text of a refusal, for the audit log.
    fn reason(refusal: &Self::Refusal) -> &str;
}

/// The reason why a caller is denied access.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Denial {
    #[error(transparent)]
    Token(InvalidToken),
    #[error("the admin token is missing or wrong")]
    WrongAdminToken,
    #[error("token {token} has no {right}")]
    MissingRight { token: String, right: String },
}

/// The parts of a node that access checks need.
pub(crate) struct AccessControl {
    security: Arc<Security>,
    node: Node,
    metrics: Arc<Metrics>,
    clock: Arc<dyn Clock>,
}

impl AccessControl {
    pub(crate) fn new(node: &Node) -> Self {
        let clock = Arc::clone(&node.env().clock);
        Self { security: node.security(), node: node.clone(), metrics: node.metrics(), clock }
    }

    /// Returns the caller of a request before authentication. It passes every check, so use it as it is only for a
    /// request that needs no token.
    pub(crate) fn anonymous<R>(&self, request: R, remote: Option<SocketAddr>) -> Caller<'_, R> {
        Caller { control: self, request, remote, principal: Principal::Anonymous }
    }
}

/// The permission that a route or command requires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Requirement {
    /// No token.
    Public,
    /// Any valid token. The handler checks each bucket that it touches.
    AnyToken,
    /// Any right on the bucket that the request names.
    AnyRight,
    /// This right on the bucket that the request names.
    Bucket(Right),
    Monitor,
    Admin,
    /// The default in a table of client requests, which no token satisfies.
    Undeclared,
}

impl Requirement {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Public => "none",
            Self::AnyToken => "token",
            Self::AnyRight => "any",
            Self::Bucket(right) => right.as_str(),
            Self::Monitor => "monitor",
            Self::Admin => "admin",
            Self::Undeclared => "undeclared",
        }
    }
}

enum Principal {
    /// The listener requires no token.
    Anonymous,
    /// The holder of the secret in `node.admin_token_file`.
    AdminToken,
    Token(Arc<Token>),
}

/// The sender of one request. Every denial is counted and logged.
pub(crate) struct Caller<'a, R> {
    control: &'a AccessControl,
    request: R,
    remote: Option<SocketAddr>,
    principal: Principal,
}

impl<R: Request> Caller<'_, R> {
    /// Identifies the caller by the secret that it sent. Call this for each request, so that revocation and expiry
    /// take effect on open connections. The caller becomes the client of the connection's [`RequestContext`].
    pub(crate) fn identify(self, secret: Option<&[u8]>, admin_token: Option<&AdminToken>) -> Result<Self, R::Refusal> {
        let is_admin = admin_token.map(|token| secret.is_some_and(|secret| token.matches(secret)));
        let principal = match (is_admin, &self.control.security.policy().tokens) {
            (Some(true), _) => Principal::AdminToken,
            (_, Some(tokens)) => match tokens.find(secret, || self.control.clock.wall()) {
                Ok(token) => Principal::Token(Arc::clone(token)),
                Err(invalid) => return Err(self.deny(R::refusal(Denial::Token(invalid)))),
            },
            (Some(false), None) => return Err(self.deny(R::refusal(Denial::WrongAdminToken))),
            (None, None) => Principal::Anonymous,
        };
        let token = if let Principal::Token(token) = &principal { Some(Arc::clone(token)) } else { None };
        RequestContext::update(|context| context.client = Client { token, address: self.remote });
        Ok(Self { principal, ..self })
    }

    /// Checks a requirement. `bucket` parses the bucket that the request names.
    pub(crate) fn authorize(
        &self,
        requirement: Requirement,
        bucket: impl FnOnce() -> Result<Bucket, R::Refusal>,
    ) -> Result<(), R::Refusal> {
        let Principal::Token(token) = &self.principal else { return Ok(()) };
        match requirement {
            Requirement::Public | Requirement::AnyToken => Ok(()),
            Requirement::Bucket(right) => self.require(right, &bucket()?),
            Requirement::AnyRight => match bucket()? {
                bucket if self.can_see(bucket.as_str()) => Ok(()),
                bucket => Err(self.forbid(format!("right on bucket {bucket}"))),
            },
            Requirement::Monitor if token.grants.contains(&Grant::Monitor) => Ok(()),
            Requirement::Monitor | Requirement::Admin if token.grants.contains(&Grant::Admin) => Ok(()),
            missing => Err(self.forbid(format!("{} right", missing.as_str()))),
        }
    }

    /// Checks a right on a bucket. Reading or writing a cache needs the same right on its backing bucket.
    pub(crate) fn require(&self, right: Right, bucket: &Bucket) -> Result<(), R::Refusal> {
        let Principal::Token(token) = &self.principal else { return Ok(()) };
        if !token.allows(right, bucket.as_str()) {
            return Err(self.forbid(format!("{} right on bucket {bucket}", right.as_str())));
        }
        match self.control.node.backing_bucket(bucket) {
            Some(backing) if right != Right::Manage && !token.allows(right, backing.as_str()) => {
                Err(self.forbid(format!("{} right on bucket {backing}, which backs {bucket}", right.as_str())))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether [`Self::require`] would pass for reading or writing, without logging a denial.
    pub(crate) fn has(&self, right: Right, bucket: &Bucket) -> bool {
        let Principal::Token(token) = &self.principal else { return true };
        let backing = self.control.node.backing_bucket(bucket);
        backing.iter().chain([bucket]).all(|bucket| token.allows(right, bucket.as_str()))
    }

    pub(crate) fn can_monitor(&self) -> bool {
        let Principal::Token(token) = &self.principal else { return true };
        token.grants.contains(&Grant::Monitor) || token.grants.contains(&Grant::Admin)
    }

    /// Lists the caller's rights, in the form of the token file.
    pub(crate) fn grants(&self) -> Vec<String> {
        let admin = Grant::Admin.to_string();
        match &self.principal {
            Principal::Token(token) => token.grants.iter().map(ToString::to_string).collect(),
            // With a token file, the client API does not accept the admin token.
            Principal::AdminToken if self.control.security.policy().tokens.is_some() => vec![admin],
            Principal::AdminToken | Principal::Anonymous => {
                Right::ALL.iter().map(|right| format!("{}:*", right.as_str())).chain([admin]).collect()
            }
        }
    }

    /// Checks that a right covers every bucket, whatever its name.
    pub(crate) fn require_on_all_buckets(&self, right: Right) -> Result<(), R::Refusal> {
        match &self.principal {
            Principal::Token(token) if !token.allows(right, "*") => {
                Err(self.forbid(format!("{} right on all buckets ('*')", right.as_str())))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the caller has any right on a bucket.
    pub(crate) fn can_see(&self, bucket: &str) -> bool {
        let Principal::Token(token) = &self.principal else { return true };
        Right::ALL.into_iter().any(|right| token.allows(right, bucket))
    }

    /// Starts the audit record of a request, if it is an admin action or a bucket change.
    pub(crate) fn audit(&self, requirement: Requirement) -> Option<AuditedAction<'_, R>> {
        let audited = matches!(requirement, Requirement::Admin | Requirement::Bucket(Right::Manage));
        audited.then(|| AuditedAction { caller: self, status: None })
    }

    fn name(&self) -> &str {
        match &self.principal {
            Principal::Anonymous => "(none)",
            Principal::AdminToken => "(admin token)",
            Principal::Token(token) => &token.name,
        }
    }

    fn logged_path(&self) -> &str {
        let path = self.request.logged_path();
        &path[..path.floor_char_boundary(MAX_LOGGED_PATH_BYTES)]
    }

    fn forbid(&self, right: String) -> R::Refusal {
        self.deny(R::refusal(Denial::MissingRight { token: self.name().to_owned(), right }))
    }

    /// Counts and logs a refusal, and returns it.
    pub(crate) fn deny(&self, refusal: R::Refusal) -> R::Refusal {
        let AccessControl { security, metrics, clock, .. } = self.control;
        metrics.security.denied.inc();
        if let Some(suppressed) = security.denial_log.try_log(clock.now()) {
            let token = self.name();
            let remote = self.remote.map(display);
            let path = self.logged_path();
            let method = self.request.method();
            let reason = R::reason(&refusal);
            tracing::warn!(target: AUDIT, token, remote, method, path, reason, suppressed, "access denied");
        }
        refusal
    }
}

/// A guard that logs an action when dropped, so that a caller cannot avoid the audit log by disconnecting.
pub(crate) struct AuditedAction<'a, R: Request> {
    caller: &'a Caller<'a, R>,
    status: Option<u16>,
}

impl<R: Request> AuditedAction<'_, R> {
    /// Records the result, as an HTTP status code.
    pub(crate) fn finish(&mut self, status: impl Into<u16>) {
        self.status = Some(status.into());
    }
}

impl<R: Request> Drop for AuditedAction<'_, R> {
    fn drop(&mut self) {
        let Self { caller, status } = *self;
        let token = caller.name();
        let remote = caller.remote.map(display);
        let path = caller.logged_path();
        tracing::info!(target: AUDIT, token, remote, method = caller.request.method(), path, status, "action");
    }
}
