//! Compares a store's recent commit latency with its usual one.

use std::time::Duration;

use crate::protocol::types::Mono;

const WINDOW: Duration = Duration::from_secs(1);
/// Latency below which a rise does not matter, in seconds.
const NEGLIGIBLE: f64 = 0.001;
/// Growth of the usual latency in each slower window. A lasting rise to twice the latency is usual after six minutes.
const ADAPTATION: f64 = 1.002;
const MAX_SLOWDOWN: u32 = 8;
/// Number of commits that a window needs to lower the usual latency.
const MIN_COMMITS: u32 = 8;

/// The commits of one [`WINDOW`], in seconds.
#[derive(Default, Debug)]
struct Window {
    began: Mono,
    commits: u32,
    time: f64,
    squares: f64,
}

impl Window {
    /// Weights each commit by its duration, because a longer one delays more writes.
    fn latency(&self) -> f64 {
        (self.squares / self.time.max(f64::MIN_POSITIVE)).max(NEGLIGIBLE)
    }
}

#[derive(Default, Debug)]
pub(crate) struct CommitLatency {
    current: Window,
    previous: Window,
    usual: Option<f64>,
}

impl CommitLatency {
    pub(crate) fn record(&mut self, now: Mono, took: Duration) {
        if now.since(self.current.began) >= WINDOW {
            self.previous = std::mem::replace(&mut self.current, Window { began: now, ..Window::default() });
            let measured = (self.previous.commits >= MIN_COMMITS).then(|| self.previous.latency());
            self.usual = self.usual.map(|usual| usual * ADAPTATION).into_iter().chain(measured).reduce(f64::min);
        }
        let seconds = took.as_secs_f64();
        self.current.commits += 1;
        self.current.time += seconds;
        self.current.squares += seconds * seconds;
    }

    /// Returns how many times slower than usual the commits of the last two seconds were, from 1 to [`MAX_SLOWDOWN`].
    pub(crate) fn slowdown(&self, now: Mono) -> u32 {
        let recent = [&self.previous, &self.current].into_iter().filter(|window| now.since(window.began) < 2 * WINDOW);
        let latency = recent.map(Window::latency).fold(0.0, f64::max);
        self.usual.map_or(1, |usual| ((latency / usual) as u32).clamp(1, MAX_SLOWDOWN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slowdown_follows_a_stall_or_a_rise_until_that_ends_or_becomes_usual() {
        let mut latency = CommitLatency::default();
        let mut now = Mono::default();
        let mut after = |commits: u32, millis| {
            for _ in 0..commits {
                now = now + Duration::from_millis(20);
                latency.record(now, Duration::from_millis(millis));
            }
            assert_eq!(latency.slowdown(now + 2 * WINDOW), 1, "a store without commits is not slow");
            latency.slowdown(now)
        };
        assert_eq!(after(200, 4), 1);
        assert_eq!(after(1, 200), MAX_SLOWDOWN);
        assert_eq!(after(110, 4), 1);
        assert_eq!(after(100, 14), 3);
        assert_eq!(after(20_000, 14), 1);
    }
}
