//! Access control: identifies the caller of a request, checks its rights and writes the audit log.

use std::net::SocketAddr;
use std::sync::Arc;

use http::request::Parts;
use http::{StatusCode, header};
use tracing::field::display;

use super::api::Api;
use super::auth::{AdminToken, bearer_secret};
use super::problem::Problem;
use super::{browsers, codes};
use crate::kv::{Error, ErrorCode};
use crate::security::policy::AUDIT;
use crate::security::tokens::{Grant, Right, Token};
use crate::types::Bucket;

const MAX_LOGGED_PATH_BYTES: usize = 256;

/// The permission that a route requires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Requirement {
    /// No token.
    Public,
    /// Any valid token. The handler checks each bucket that it touches.
    AnyToken,
    /// Any right on the bucket in the path.
    AnyRight,
    /// This right on the bucket in the path.
    Bucket(Right),
    Monitor,
    Admin,
    /// The default in the client route table, which no token satisfies.
    Undeclared,
}

impl Requirement {
    pub(super) const fn as_str(self) -> &'static str {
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

/// The authenticated sender of a request. Every denial is counted and logged.
pub(super) struct Caller<'a> {
    api: &'a Api,
    request: &'a Parts,
    remote: Option<SocketAddr>,
    principal: Principal,
}

impl<'a> Caller<'a> {
    /// Returns the caller of a route that needs no token.
    pub(super) fn anonymous(api: &'a Api, request: &'a Parts, remote: Option<SocketAddr>) -> Self {
        Self { api, request, remote, principal: Principal::Anonymous }
    }

    /// Checks the request's browser origin and bearer token.
    pub(super) fn authenticate(
        api: &'a Api,
        request: &'a Parts,
        remote: Option<SocketAddr>,
        admin_token: Option<&AdminToken>,
    ) -> Result<Self, Problem> {
        let caller = Self::anonymous(api, request, remote);
        browsers::check_origin(request).map_err(|problem| caller.deny(problem))?;
        let principal = match (admin_token.map(|token| token.check(&request.headers)), &api.security.policy().tokens) {
            (Some(Ok(())), _) => Principal::AdminToken,
            (_, Some(tokens)) => match bearer_secret(&request.headers).and_then(|secret| tokens.find(secret)) {
                Some(token) => Principal::Token(Arc::clone(token)),
                None => return Err(caller.deny(unknown_token())),
            },
            (Some(Err(problem)), None) => return Err(caller.deny(problem)),
            (None, None) => Principal::Anonymous,
        };
        Ok(Self { principal, ..caller })
    }

    /// Checks a route's requirement. `bucket` parses the bucket in the path.
    pub(super) fn authorize(
        &self,
        requirement: Requirement,
        bucket: impl FnOnce() -> Result<Bucket, Problem>,
    ) -> Result<(), Problem> {
        let Principal::Token(token) = &self.principal else { return Ok(()) };
        match requirement {
            Requirement::Public | Requirement::AnyToken => Ok(()),
            Requirement::Bucket(right) => self.require(right, &bucket()?),
            Requirement::AnyRight => match bucket()? {
                bucket if self.can_see(bucket.as_str()) => Ok(()),
                bucket => Err(self.forbid(&format!("right on bucket {bucket}"))),
            },
            Requirement::Monitor if token.grants.contains(&Grant::Monitor) => Ok(()),
            Requirement::Monitor | Requirement::Admin if token.grants.contains(&Grant::Admin) => Ok(()),
            missing => Err(self.forbid(&format!("{} right", missing.as_str()))),
        }
    }

    /// Checks a right on a bucket. Reading or writing a cache needs the same right on its backing bucket.
    pub(super) fn require(&self, right: Right, bucket: &Bucket) -> Result<(), Problem> {
        let Principal::Token(token) = &self.principal else { return Ok(()) };
        if !token.allows(right, bucket.as_str()) {
            return Err(self.forbid(&format!("{} right on bucket {bucket}", right.as_str())));
        }
        match self.api.node.bucket_admin().and_then(|admin| admin.backing_bucket(bucket)) {
            Some(backing) if right != Right::Manage && !token.allows(right, backing.as_str()) => {
                Err(self.forbid(&format!("{} right on bucket {backing}, which backs {bucket}", right.as_str())))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the caller has any right on a bucket.
    pub(super) fn can_see(&self, bucket: &str) -> bool {
        let Principal::Token(token) = &self.principal else { return true };
        Right::ALL.into_iter().any(|right| token.allows(right, bucket))
    }

    /// Starts the audit record of a request, if it is an admin action or a bucket change.
    pub(super) fn audit(&self, requirement: Requirement) -> Option<AuditedAction<'_>> {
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

    /// Returns the request path without the object key, which is user data.
    fn logged_path(&self) -> &str {
        let path = self.request.uri.path();
        let has_key = path.starts_with("/v1/kv/") || path.starts_with("/v1/owners/");
        let end = path.match_indices('/').nth(3).filter(|_| has_key).map_or(path.len(), |(at, _)| at);
        &path[..path.floor_char_boundary(end.min(MAX_LOGGED_PATH_BYTES))]
    }

    fn forbid(&self, missing: &str) -> Problem {
        self.deny(Problem::new(codes::FORBIDDEN, format!("token {} has no {missing}", self.name())))
    }

    fn deny(&self, problem: Problem) -> Problem {
        self.api.metrics.security.denied.inc();
        if let Some(suppressed) = self.api.security.denial_log.try_log(self.api.env.clock.now()) {
            let (token, remote, path) = (self.name(), self.remote.map(display), self.logged_path());
            let (method, reason) = (self.request.method.as_str(), problem.detail());
            tracing::warn!(target: AUDIT, token, remote, method, path, reason, suppressed, "access denied");
        }
        problem
    }
}

/// A guard that logs an action when dropped, so that a caller cannot avoid the audit log by disconnecting.
pub(super) struct AuditedAction<'a> {
    caller: &'a Caller<'a>,
    status: Option<u16>,
}

impl AuditedAction<'_> {
    pub(super) fn finish(&mut self, status: StatusCode) {
        self.status = Some(status.as_u16());
    }
}

impl Drop for AuditedAction<'_> {
    fn drop(&mut self) {
        let Self { caller, status } = *self;
        let (token, remote, path) = (caller.name(), caller.remote.map(display), caller.logged_path());
        tracing::info!(target: AUDIT, token, remote, method = caller.request.method.as_str(), path, status, "action");
    }
}

fn unknown_token() -> Problem {
    let detail = "the token is missing, wrong or revoked; send it as Authorization: Bearer <token>";
    Problem::from(Error::refused(ErrorCode::Unauthorized, detail))
        .header(header::WWW_AUTHENTICATE, "Bearer realm=\"quorate\"")
}
