//! Decides for how long a member's rejection keeps a starting node from serving.
//!
//! A disagreement about the secret, TLS, the settings or the release may be the member's fault, so it counts only while
//! a member repeats it. So does the report of another process with this store, which at first may be this node's previous
//! one. Evidence of a copied data directory stays true when the member stops, so it lasts until a member accepts the node.

use std::time::Duration;

use crate::platform::transport::{Rejection, RejectionCause};
use crate::protocol::types::Mono;

/// Time for which a rejection counts without being repeated. It covers the reconnect backoff.
pub(super) const REJECTION_LIFETIME: Duration = Duration::from_secs(5);

/// The rejections that a starting node has received.
pub(crate) struct Rejections {
    started: Mono,
    current: Option<Standing>,
}

struct Standing {
    rejection: Rejection,
    /// `None` for evidence of a copy.
    expires: Option<Mono>,
}

impl Standing {
    fn unrepeated(&self) -> Rejection {
        let outlook = match self.expires {
            Some(_) => "this node starts without them in a moment",
            None => "this node waits until one accepts it, or until it is restarted",
        };
        let text = format!("{}. Since then no member answers, and {outlook}", self.rejection);
        Rejection { cause: self.rejection.cause, text }
    }
}

impl Rejections {
    pub(crate) const fn new(started: Mono) -> Self {
        Self { started, current: None }
    }

    /// Returns the rejection that must keep the node waiting if no member answers.
    pub(crate) fn without_answers(&self, now: Mono) -> Option<Rejection> {
        let standing = self.current.as_ref()?;
        if standing.expires.is_some_and(|expires| now >= expires) {
            return None;
        }

        Some(standing.unrepeated())
    }

    /// Records the rejection with which an identity check has failed.
    pub(crate) fn record(&mut self, rejection: &Rejection, now: Mono) {
        if self.current.as_ref().is_some_and(|current| current.unrepeated() == *rejection) {
            return;
        }

        // By now, the members no longer take the previous process for alive.
        let has_twin =
            rejection.cause == RejectionCause::AlreadyRunning && now.since(self.started) >= REJECTION_LIFETIME;
        if has_twin || rejection.cause == RejectionCause::CopiedStore {
            self.current = Some(Standing { rejection: rejection.clone(), expires: None });
        } else if self.current.as_ref().is_none_or(|current| current.expires.is_some()) {
            self.current = Some(Standing { rejection: rejection.clone(), expires: Some(now + REJECTION_LIFETIME) });
        }
    }
}
