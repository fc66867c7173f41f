//! Retry policy: whether to retry a failed attempt, and which error to return. Performs no I/O.

use super::proxy;
use crate::kv::{Error, ErrorCode, ErrorReason, Outcome};

/// Failure of one attempt.
#[derive(Debug)]
pub(super) enum Failure {
    /// The connection failed, so the request was not sent.
    NotSent(Error),
    /// The request was at least partly sent, but no response arrived.
    NoResponse(String),
    /// The node returned an error, or the request or response was invalid.
    Rejected(Error),
}

impl Failure {
    /// Returns whether a `max_rate` has refused the attempt. Behind a proxy, its outcome can still be unknown.
    pub(super) fn is_rate_limit(&self) -> bool {
        matches!(self, Self::Rejected(error) if error.reason() == Some(ErrorReason::RateLimited))
    }
}

/// The next step after a failed attempt.
#[derive(Debug)]
pub(super) enum RetryDecision {
    /// Retry on the next endpoint.
    Again,
    /// Return this error to the caller.
    GiveUp(Error),
}

/// Retry state of one call.
#[derive(Debug)]
pub(super) struct Retry {
    safe: bool,
    max_attempts: u32,
    attempts: u32,
    unknown: bool,
    has_unproven_refusal: bool,
    may_have_applied: bool,
    last: Option<Error>,
}

impl Retry {
    /// Starts tracking a call. `safe` means it is idempotent: a read, or a write with an idempotency key.
    pub(super) fn new(safe: bool, max_attempts: u32) -> Self {
        Self {
            safe,
            max_attempts,
            attempts: 0,
            unknown: false,
            has_unproven_refusal: false,
            may_have_applied: false,
            last: None,
        }
    }

    /// Returns the number of failed attempts.
    pub(super) fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Returns whether another attempt is allowed once `started` have started.
    pub(super) fn may_begin(&self, started: usize) -> bool {
        started < self.max_attempts as usize
    }

    /// Returns whether any failed attempt has an unknown outcome, other than by a proxy's copy.
    pub(super) fn is_unknown(&self) -> bool {
        self.unknown
    }

    /// Returns whether a proxy may have sent another copy of a refused attempt.
    pub(super) fn has_unproven_refusal(&self) -> bool {
        self.has_unproven_refusal
    }

    /// Returns whether any failed attempt may have been applied, or was.
    pub(super) fn may_have_applied(&self) -> bool {
        self.may_have_applied
    }

    /// Records a failed attempt. A write that may have been applied is retried only if it is idempotent (I-HONEST).
    pub(super) fn on_failure(&mut self, failure: Failure) -> RetryDecision {
        self.attempts += u32::from(!failure.is_rate_limit() || self.max_attempts <= 1);
        let (error, transient) = match failure {
            Failure::NotSent(error) => (error, true),
            Failure::NoResponse(detail) => (Error::new(ErrorCode::Unreachable, Outcome::Unknown, detail), true),
            Failure::Rejected(error) => {
                let transient = is_worth_retrying(&error);
                (error, transient)
            }
        };
        let was_refused = error.was_refused();
        let harmless = self.safe || was_refused;
        self.unknown |= error.outcome == Outcome::Unknown && !was_refused;
        self.has_unproven_refusal |= error.outcome == Outcome::Unknown && was_refused;
        self.may_have_applied |= !was_refused;
        let again = transient && harmless && self.attempts < self.max_attempts;
        // An endpoint that is down says less than a serving node's answer, of which it is often the cause.
        let is_answer = |error: &Error| !matches!(error.code, ErrorCode::Unreachable | ErrorCode::NotServing);
        if error.code != ErrorCode::Unreachable || !self.last.as_ref().is_some_and(is_answer) {
            self.last = Some(error);
        }
        if again { RetryDecision::Again } else { RetryDecision::GiveUp(self.final_error()) }
    }

    /// Returns the last telling error, with outcome `Unknown` if any attempt may have applied.
    pub(super) fn final_error(&mut self) -> Error {
        let nothing = || Error::refused(ErrorCode::Unreachable, "the request was not attempted");
        let mut error = self.last.take().unwrap_or_else(nothing);
        include_earlier_attempts(&mut error, self.unknown, self.has_unproven_refusal);
        error
    }
}

/// Makes the outcome of a write's error cover its earlier attempts.
pub(super) fn include_earlier_attempts(error: &mut Error, may_apply: bool, has_unproven_refusal: bool) {
    // After an attempt that may apply, a write carries its age. So the key has looked for that attempt, and now rejects it too.
    if error.is_recorded() {
        return;
    }
    if may_apply {
        error.outcome = Outcome::Unknown;
        error.internal_cause = None;
    } else if has_unproven_refusal {
        proxy::doubt(error);
    }
}

/// Returns whether a `max_rate` has refused the request, and nodes have refused its other attempts too.
pub(crate) fn is_rate_limited(error: &Error) -> bool {
    error.is_rate_limited()
}

/// Returns whether a retry could succeed soon. A full bucket is full on every node, a retry only gets older, a
/// loss waits for an operator, and a repeat of settings must not delay an application's start.
pub(crate) fn is_worth_retrying(error: &Error) -> bool {
    is_transient(error.code)
        && !matches!(
            error.reason(),
            Some(
                ErrorReason::BucketFull
                    | ErrorReason::RetryTooOld
                    | ErrorReason::DataLost
                    | ErrorReason::UnconfirmedRepeat
            )
        )
}

/// Returns whether a request with this error could succeed later or on another node.
fn is_transient(code: ErrorCode) -> bool {
    match code {
        ErrorCode::QuorumUnavailable
        | ErrorCode::Overloaded
        | ErrorCode::HintsFull
        | ErrorCode::ClockDrift
        | ErrorCode::ReadOnly
        | ErrorCode::DiskFull
        | ErrorCode::NotServing
        | ErrorCode::ReplicasFailed
        | ErrorCode::IdempotencyInFlight
        | ErrorCode::WriteTimeout
        | ErrorCode::ReadTimeout
        | ErrorCode::SessionUnmet
        | ErrorCode::Unreachable
        | ErrorCode::Internal => true,
        ErrorCode::BadParameter
        | ErrorCode::BadContext
        | ErrorCode::BadFloor
        | ErrorCode::ContextTooLarge
        | ErrorCode::ContextRequired
        | ErrorCode::TooManySiblings
        | ErrorCode::ValueTooLarge
        | ErrorCode::ObjectTooLarge
        | ErrorCode::IdempotencyReused
        | ErrorCode::LayoutConflict
        | ErrorCode::LayoutRefused
        | ErrorCode::Paused
        | ErrorCode::Undecided
        | ErrorCode::NotKnown
        | ErrorCode::PreconditionFailed
        | ErrorCode::PreconditionRequired
        | ErrorCode::Unauthorized
        | ErrorCode::Unexpected
        | ErrorCode::NotYet => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lost() -> Failure {
        Failure::NoResponse("reset".to_owned())
    }

    fn rejected(code: ErrorCode, outcome: Outcome) -> Failure {
        Failure::Rejected(Error::new(code, outcome, ""))
    }

    fn gives_up(verdict: RetryDecision) -> Option<(ErrorCode, Outcome)> {
        match verdict {
            RetryDecision::Again => None,
            RetryDecision::GiveUp(error) => Some((error.code, error.outcome)),
        }
    }

    #[test]
    fn write_with_unknown_outcome_is_not_retried_without_idempotency_key() {
        let unknown = Some((ErrorCode::Unreachable, Outcome::Unknown));
        assert_eq!(gives_up(Retry::new(false, 8).on_failure(lost())), unknown);
        assert_eq!(gives_up(Retry::new(true, 8).on_failure(lost())), None);
        let timeout = rejected(ErrorCode::WriteTimeout, Outcome::Unknown);
        assert!(gives_up(Retry::new(false, 8).on_failure(timeout)).is_some());
    }

    #[test]
    fn unapplied_request_is_retried() {
        for safe in [false, true] {
            assert_eq!(
                gives_up(Retry::new(safe, 8).on_failure(Failure::NotSent(Error::refused(ErrorCode::Unreachable, "")))),
                None
            );
            let refused = rejected(ErrorCode::QuorumUnavailable, Outcome::NotApplied);
            assert_eq!(gives_up(Retry::new(safe, 8).on_failure(refused)), None);
        }
    }

    #[test]
    fn endpoint_that_is_down_does_not_hide_missing_replicas() {
        let mut retry = Retry::new(true, 2);
        assert_eq!(gives_up(retry.on_failure(rejected(ErrorCode::QuorumUnavailable, Outcome::NotApplied))), None);
        let reported = gives_up(retry.on_failure(Failure::NotSent(Error::refused(ErrorCode::Unreachable, ""))));
        assert_eq!(reported, Some((ErrorCode::QuorumUnavailable, Outcome::NotApplied)));
    }

    #[test]
    fn unknown_outcome_of_any_attempt_is_reported() {
        let mut retry = Retry::new(true, 2);
        assert_eq!(gives_up(retry.on_failure(lost())), None);
        let reported = gives_up(retry.on_failure(rejected(ErrorCode::QuorumUnavailable, Outcome::NotApplied)));
        assert_eq!(reported, Some((ErrorCode::QuorumUnavailable, Outcome::Unknown)));
        let mut retry = Retry::new(true, 8);
        assert_eq!(gives_up(retry.on_failure(lost())), None);
        let reported = gives_up(retry.on_failure(rejected(ErrorCode::BadContext, Outcome::NotApplied)));
        assert_eq!(reported, Some((ErrorCode::BadContext, Outcome::Unknown)));
    }

    #[test]
    fn invalid_requests_are_not_retried_and_attempts_are_bounded() {
        let invalid = rejected(ErrorCode::BadParameter, Outcome::NotApplied);
        assert!(gives_up(Retry::new(true, 8).on_failure(invalid)).is_some());
        let mut retry = Retry::new(true, 3);
        let tries = std::iter::from_fn(|| gives_up(retry.on_failure(lost())).is_none().then_some(())).count();
        assert_eq!(tries, 2);
    }
}
