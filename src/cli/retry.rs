//! Repeats the requests of long commands, such as imports and backups, so that they outlast a short outage.

use std::time::Duration;

use crate::client::{is_rate_limited, is_worth_retrying};
use crate::kv::Error;
use crate::platform::env::Env;
use crate::protocol::pacing::Backoff;

pub(super) const BACKOFF: Backoff = Backoff { base: Duration::from_millis(100), cap: Duration::from_secs(5) };

/// Repeats a request for up to `retry_for` while it fails for a reason that may pass. A rate limit is no failure, so it
/// is waited out without a deadline.
pub(super) async fn insist<T>(
    env: &Env,
    retry_for: Duration,
    request: impl AsyncFn() -> Result<T, Error>,
    on_retry: impl Fn(),
) -> Result<T, Error> {
    let deadline = env.deadline_in(retry_for);
    let delay_after = |error: &Error, failures| {
        let may_pass = is_rate_limited(error) || is_worth_retrying(error) && !deadline.has_passed();
        if !may_pass {
            return None;
        }

        on_retry();
        Some(retry_delay(env, error, failures))
    };
    env.no_deadline().retry(|| request(), delay_after).await
}

/// Returns the time that the node asked for, plus the backoff after `failures` earlier failures.
pub(super) fn retry_delay(env: &Env, error: &Error, failures: u32) -> Duration {
    error.retry_after.unwrap_or_default() + env.backoff(BACKOFF, failures)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::kv::ErrorCode;

    #[tokio::test]
    async fn retry_waits_as_long_as_the_node_asks() {
        let env = Env::real();
        let asked = 2 * BACKOFF.base;
        let busy = Error { retry_after: Some(asked), ..Error::refused(ErrorCode::Overloaded, "") };
        let retries = Cell::new(0);
        let request = &async || if retries.get() == 0 { Err(busy.clone()) } else { Ok(()) };
        let count = || retries.set(retries.get() + 1);
        assert!(insist(&env, Duration::ZERO, request, count).await.is_err());

        let earliest = env.deadline_in(asked);
        assert!(insist(&env, Duration::from_secs(60), request, count).await.is_ok());
        assert!(earliest.has_passed());
        assert_eq!(retries.get(), 1);
    }
}
