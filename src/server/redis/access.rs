//! The Redis side of [access control](crate::server::listener::access). A connection's password is a token.

use bytes::Bytes;

use super::clients::Client;
use super::failure::Failure;
use super::pubsub::channel_right;
use super::server::Server;
use super::session::{Call, Session};
use crate::datatypes::redis::{Access, Reply};
use crate::platform::security::tokens::Right;
use crate::protocol::types::Bucket;
use crate::protocol::types::secret::without_bom;
use crate::server::listener::access::{self, Denial, Request, Requirement};

/// The sender of a command.
pub(super) type Caller<'a> = access::Caller<'a, RedisRequest<'a>>;

pub(super) struct RedisRequest<'a> {
    command: &'static str,
    bucket: &'a Bucket,
}

/// The error reply to a caller that was denied access.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Refusal(String);

impl Request for RedisRequest<'_> {
    type Refusal = Refusal;

    fn method(&self) -> &str {
        self.command
    }

    fn logged_path(&self) -> &str {
        self.bucket.as_str()
    }

    fn refusal(denial: Denial) -> Refusal {
        Refusal(match denial {
            Denial::MissingRight { .. } => format!("NOPERM {denial}"),
            Denial::Token(_) | Denial::WrongAdminToken => format!("NOAUTH Authentication required: {denial}"),
        })
    }

    fn reason(refusal: &Refusal) -> &str {
        &refusal.0
    }
}

/// Checks that a client's script may publish.
pub(super) fn authorize_script_message(server: &Server, client: &Client) -> Result<(), Refusal> {
    let request = RedisRequest { command: "publish", bucket: &server.channels };
    let secret = client.details().secret.clone();
    server
        .access
        .anonymous(request, client.connection.remote)
        .identify(secret.as_deref(), None)?
        .require(Right::Write, &server.channels)
}

impl<'a> Session<'a> {
    fn identify(
        &self,
        command: &'static str,
        bucket: &'a Bucket,
        secret: Option<&[u8]>,
    ) -> Result<Caller<'a>, Refusal> {
        self.server
            .access
            .anonymous(RedisRequest { command, bucket }, self.client.connection.remote)
            .identify(secret, None)
    }

    /// Checks the connection's token again, so that revocation and expiry take effect.
    pub(super) fn caller(&self, command: &'static str, bucket: &'a Bucket) -> Result<Caller<'a>, Refusal> {
        self.identify(command, bucket, self.secret.as_deref())
    }

    pub(super) fn needs_token(&self) -> bool {
        self.server.security.policy().tokens.is_some()
    }

    /// Returns whether the client has sent a valid token, or needs none.
    pub(super) fn is_authenticated(&self) -> bool {
        self.secret.is_some() || !self.needs_token()
    }

    /// Checks the rights of a command on the selected database.
    pub(super) fn authorize(&self, Call { command, args }: &Call) -> Result<(), Refusal> {
        if matches!(command.name, "auth" | "hello" | "quit" | "reset") {
            return Ok(());
        }
        if let Some(right) = channel_right(command.name) {
            return self.caller(command.name, &self.server.channels)?.require(right, &self.server.channels);
        }
        let bucket = self.bucket();
        let caller = self.caller(command.name, bucket)?;
        match command.access {
            // A flush checks each bucket that it empties.
            Access::None | Access::Manage => Ok(()),
            Access::Read => caller.require(Right::Read, bucket),
            Access::Write if command.is_plain(args) => caller.require(Right::Write, bucket),
            // The reply of any other write depends on the value.
            Access::Write => caller.require(Right::Write, bucket).and_then(|()| caller.require(Right::Read, bucket)),
        }
    }

    /// Runs an action that needs the `manage` right, and writes it to the audit log.
    pub(super) async fn manage(
        &self,
        action: &'static str,
        bucket: &'a Bucket,
        run: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let caller = self.caller(action, bucket)?;
        caller.require(Right::Manage, bucket)?;
        let mut audited = caller.audit(Requirement::Bucket(Right::Manage));
        let result = run.await;
        let status: u16 = match result {
            Ok(()) => 200,
            Err(Failure::Unknown(_)) => 504,
            Err(Failure::TryAgain(_)) => 503,
            Err(_) => 400,
        };
        audited.iter_mut().for_each(|audited| audited.finish(status));
        result
    }

    /// Runs `AUTH [username] password`. The user name is ignored, because a token names its holder.
    pub(super) fn auth(&mut self, args: &[Bytes]) -> Result<Reply, Failure> {
        let ([password] | [_, password]) = args else { return Err(Failure::SYNTAX) };
        if args.len() == 1 && !self.needs_token() {
            return Err(Failure::invalid(
                "AUTH <password> called without any password configured for the default user. Are you sure your \
                 configuration is correct?",
            ));
        }
        let secret = without_bom(password);
        self.identify("auth", self.bucket(), Some(secret)).map_err(|_| {
            Refusal("WRONGPASS invalid username-password pair: the token is wrong, expired or revoked".into())
        })?;
        self.secret = Some(Bytes::copy_from_slice(secret));
        self.client.details().secret.clone_from(&self.secret);
        Ok(Reply::OK)
    }

    /// Records in the audit log that a client sent HTTP, which may be an attack by a web page.
    pub(super) fn deny_http(&self) {
        let request = RedisRequest { command: "http", bucket: self.bucket() };
        let reason = Refusal("an HTTP request was sent to the Redis port".into());
        self.server.access.anonymous(request, self.client.connection.remote).deny(reason);
    }
}
