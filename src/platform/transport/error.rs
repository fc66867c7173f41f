//! The ways in which a peer call fails.

use thiserror::Error;

use super::messages::{RefusalCode, RefusalReply};

/// The reason that a call has no reply. The variant shows whether the peer may have executed the request (I-HONEST).
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub(crate) enum RpcError {
    /// The peer did not receive the request.
    #[error(transparent)]
    NotSent(CallError),
    /// The peer received the request, and declined it.
    #[error("refused: {}", .0.detail)]
    Refused(RefusalReply),
    /// The peer may have executed the request, or may still do so.
    #[error(transparent)]
    Unknown(CallError),
}

impl From<CallError> for RpcError {
    fn from(error: CallError) -> Self {
        if error.is_definitely_undelivered() { Self::NotSent(error) } else { Self::Unknown(error) }
    }
}

impl RpcError {
    /// Creates the error for a reply that does not fit the request with this name.
    pub(crate) fn unreadable_reply(name: &str) -> Self {
        Self::Unknown(CallError::Lost(format!("unreadable reply to {name}")))
    }

    /// Returns the peer's reason, if it has refused the request.
    pub(crate) fn refusal(&self) -> Option<RefusalCode> {
        if let Self::Refused(refusal) = self { Some(refusal.why()) } else { None }
    }

    /// Returns the error's text. That of a refusal is the peer's own, without a prefix.
    pub(crate) fn detail(&self) -> String {
        if let Self::Refused(refusal) = self { refusal.detail.clone() } else { self.to_string() }
    }

    /// Returns whether no process accepted the call. A full local queue is no evidence about the peer.
    pub(crate) const fn reached_no_process(&self) -> bool {
        matches!(self, Self::NotSent(error) if !matches!(error, CallError::Busy(_)))
    }

    /// See [`CallError::found_no_listener`].
    pub(crate) const fn found_no_listener(&self) -> bool {
        matches!(self, Self::NotSent(error) if error.found_no_listener())
    }
}

/// Failure of a transport to carry a call. The variant shows whether the peer may have received the request.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum CallError {
    /// The request was never written to an established connection, so the peer cannot have received it.
    #[error("not sent: {0}")]
    NotSent(Unsent),
    /// The request was not sent because a local limit was reached. This implies nothing about the peer's health.
    #[error("not sent: {0}")]
    Busy(String),
    /// No usable reply arrived. The peer may have executed the request, or may still do so.
    #[error("no answer: {0}")]
    Lost(String),
    /// The deadline passed. The peer may have executed the request, or may still do so.
    #[error("no answer in time")]
    TimedOut,
    /// One side rejected the other (wrong secret, store ID or release). The request was not sent.
    #[error("refused: {0}")]
    Rejected(Rejection),
    /// A node of another cluster refused the connection, which implies nothing about this node's own membership. The
    /// request was not sent.
    #[error("refused: {0}")]
    OtherCluster(String),
}

/// The reason that no connection carried a request.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Unsent {
    /// The called host has reported that nothing listens at this address.
    #[error("connecting to {0}: Connection refused")]
    NoListener(String),
    /// The TLS handshake failed for this reason.
    #[error("TLS handshake failed: {0}")]
    Tls(String),
    /// Any other reason, which no caller acts on.
    #[error("{0}")]
    Other(String),
}

/// One node's refusal of another.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{text}")]
pub struct Rejection {
    /// The kind of disagreement.
    pub cause: RejectionCause,
    /// The reason and the remedy, for an operator.
    pub text: String,
}

/// The kind of a [`Rejection`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RejectionCause {
    /// The called address leads back to this node.
    Myself,
    /// The nodes disagree about the cluster secret or TLS.
    Authentication,
    /// One node runs a release that is too old for the other.
    OldRelease,
    /// The peer takes another process with this node's store for alive.
    AlreadyRunning,
    /// The peer has evidence that a data directory was copied.
    CopiedStore,
    /// Any other cause, which no caller acts on.
    Other,
}

impl CallError {
    /// Creates a [`Self::NotSent`] whose reason no caller acts on.
    pub fn not_sent(reason: impl Into<String>) -> Self {
        Self::NotSent(Unsent::Other(reason.into()))
    }

    /// Creates a [`Self::Rejected`].
    pub fn rejected(cause: RejectionCause, text: impl Into<String>) -> Self {
        Self::Rejected(Rejection { cause, text: text.into() })
    }

    /// Returns whether the called address leads back to this node.
    pub(crate) const fn reached_self(&self) -> bool {
        matches!(self, Self::Rejected(Rejection { cause: RejectionCause::Myself, .. }))
    }

    /// Returns whether the two nodes disagree about the cluster secret or TLS.
    pub(crate) const fn failed_authentication(&self) -> bool {
        matches!(
            self,
            Self::NotSent(Unsent::Tls(_)) | Self::Rejected(Rejection { cause: RejectionCause::Authentication, .. })
        )
    }

    /// Returns whether the called host has reported that nothing listens at the address.
    pub(crate) const fn found_no_listener(&self) -> bool {
        matches!(self, Self::NotSent(Unsent::NoListener(_)))
    }

    /// Returns whether the peer definitely did not receive the request.
    #[must_use]
    pub const fn is_definitely_undelivered(&self) -> bool {
        matches!(self, Self::NotSent(_) | Self::Busy(_) | Self::Rejected(_) | Self::OtherCluster(_))
    }
}
