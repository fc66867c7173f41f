//! The totals of one or more rounds of load.

use std::fmt;
use std::time::Duration;

#[derive(Default)]
pub(crate) struct Measurement {
    /// The latency of each request, including its retries.
    pub(crate) latencies: Vec<Duration>,
    pub(crate) writes: u64,
    /// Number of attempts that failed and were retried.
    pub(crate) errors: u64,
    pub(crate) elapsed: Duration,
    /// CPU time of all nodes.
    pub(crate) cpu_seconds: f64,
    /// Bytes that all nodes wrote to disk.
    pub(crate) bytes_written: u64,
}

impl Measurement {
    pub(crate) fn add_round(&mut self, round: Self) {
        self.latencies.extend(round.latencies);
        self.writes += round.writes;
        self.errors += round.errors;
        self.elapsed += round.elapsed;
        self.cpu_seconds += round.cpu_seconds;
        self.bytes_written += round.bytes_written;
    }

    pub(crate) fn per_second(&self) -> f64 {
        self.latencies.len() as f64 / self.elapsed.as_secs_f64()
    }

    pub(crate) fn cpu_micros(&self) -> f64 {
        self.cpu_seconds * 1e6 / self.latencies.len() as f64
    }

    pub(crate) fn p99_millis(&self) -> f64 {
        self.quantile_millis(0.99)
    }

    pub(crate) fn p999_millis(&self) -> f64 {
        self.quantile_millis(0.999)
    }

    pub(crate) fn quantile_millis(&self, share: f64) -> f64 {
        let mut sorted = self.latencies.clone();
        sorted.sort_unstable();
        sorted.get((sorted.len() as f64 * share) as usize).map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e3)
    }
}

impl fmt::Display for Measurement {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (rate, p99, cpu) = (self.per_second(), self.p99_millis(), self.cpu_micros());
        write!(formatter, "{rate:.0}/s, p99 {p99:.1} ms, CPU {cpu:.1} µs, {} errors", self.errors)
    }
}
