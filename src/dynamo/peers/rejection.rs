//! Decides for how long a member's rejection keeps a starting node from serving.
//!
//! A disagreement about the secret, TLS, the settings or the protocol may be the member's fault, so it counts only while
//! a member repeats it. So does the report of another process with this store, which at first may be this node's previous
//! one. Evidence of a copied data directory stays true when the member stops, so it lasts until a member accepts the node.

use std::time::Duration;

use crate::protocol::types::Mono;

/// Time for which a rejection counts without being repeated. It covers the reconnect backoff.
pub(super) const REJECTION_LIFETIME: Duration = Duration::from_secs(5);

/// Part of the reason for rejecting a second process with one store. A handshake refusal carries only its text.
pub(super) const ALREADY_RUNNING: &str = "another process is already running";
/// Parts of the reasons for rejecting a copy of a data directory.
const COPIED: [&str; 2] = [" is a copy", " was copied"];

/// The rejections that a starting node has received.
pub(crate) struct Rejections {
    started: Mono,
    current: Option<Rejection>,
}

struct Rejection {
    reason: String,
    /// `None` for evidence of a copy.
    expires: Option<Mono>,
}

impl Rejection {
    fn describe_unrepeated(&self) -> String {
        let outlook = match self.expires {
            Some(_) => "this node starts without them in a moment",
            None => "this node waits until one accepts it, or until it is restarted",
        };
        format!("{}. Since then no member answers, and {outlook}", self.reason)
    }
}

impl Rejections {
    pub(crate) const fn new(started: Mono) -> Self {
        Self { started, current: None }
    }

    /// Returns the reason that must keep the node waiting if no member answers.
    pub(crate) fn reason_without_answers(&self, now: Mono) -> Option<String> {
        let rejection = self.current.as_ref()?;
        if rejection.expires.is_some_and(|expires| now >= expires) {
            return None;
        }

        Some(rejection.describe_unrepeated())
    }

    /// Records the reason for which an identity check has failed.
    pub(crate) fn record(&mut self, reason: &str, now: Mono) {
        if self.current.as_ref().is_some_and(|current| current.describe_unrepeated() == reason) {
            return;
        }

        // By now, the members no longer take the previous process for alive.
        let has_twin = reason.contains(ALREADY_RUNNING) && now.since(self.started) >= REJECTION_LIFETIME;
        if has_twin || COPIED.iter().any(|part| reason.contains(part)) {
            self.current = Some(Rejection { reason: reason.to_owned(), expires: None });
        } else if self.current.as_ref().is_none_or(|current| current.expires.is_some()) {
            self.current = Some(Rejection { reason: reason.to_owned(), expires: Some(now + REJECTION_LIFETIME) });
        }
    }
}
