//! A rate limiter for log lines that clients can trigger.

use super::TokenBucket;
use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;

/// Admits one line per second after an initial burst, and counts the suppressed lines.
#[derive(Debug)]
pub(crate) struct LogLimiter(Mutex<(TokenBucket, u64)>);

impl Default for LogLimiter {
    fn default() -> Self {
        Self(Mutex::new((TokenBucket::new(1, Self::BURST, Mono(0)), 0)))
    }
}

impl LogLimiter {
    /// Maximum number of lines in a burst.
    const BURST: u64 = 10;

    /// Returns the number of lines suppressed since the last one, or `None` if this line must be suppressed too.
    pub(crate) fn try_log(&self, now: Mono) -> Option<u64> {
        let mut lines = self.0.lock();
        if lines.0.take(now, 1).is_ok() {
            return Some(std::mem::take(&mut lines.1));
        }
        lines.1 += 1;
        None
    }

    /// Takes the count of unreported suppressed lines once the rate limiter has refilled.
    pub(crate) fn take_suppressed(&self, now: Mono) -> Option<u64> {
        let mut lines = self.0.lock();
        if lines.1 == 0 || lines.0.available(now) < Self::BURST {
            return None;
        }
        Some(std::mem::take(&mut lines.1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_over_the_rate_limit_are_suppressed_and_counted() {
        let second = |number: u64| Mono(number * 1_000_000);
        let lines = LogLimiter::default();
        let written = (0..100).filter_map(|_| lines.try_log(second(0))).collect::<Vec<_>>();
        assert_eq!(written, [0; LogLimiter::BURST as usize]);
        assert_eq!(lines.take_suppressed(second(1)), None, "the limiter has not refilled yet");
        assert_eq!(lines.try_log(second(1)), Some(90));
        assert_eq!(lines.try_log(second(1)), None);
        assert_eq!(lines.take_suppressed(second(30)), Some(1));
        assert_eq!(lines.take_suppressed(second(60)), None);
    }
}
