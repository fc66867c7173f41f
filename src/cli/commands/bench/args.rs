//! Arguments and help text of `quorate bench`.

use std::time::Duration;

use clap::Args;

use crate::cli::config::{duration, size};
use crate::cli::lab::spec::KeyDistribution;
use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::connect::RoutingArgs;
use crate::protocol::quorum::Level;

pub(in crate::cli) const BENCH: &str = "\
Without --rate, each client sends its next request when the previous one completes (closed loop), which measures
maximum throughput. With --rate, requests follow a fixed schedule and latency is measured from the scheduled time
(open loop), so a stall shows in every request that it delays.

Writes overwrite each other in a temporary bucket that is deleted after the run. With --keep or --bucket, the keys
`bench/0`, `bench/1` and so on remain. While a node is down, no bucket is created: writes then carry contexts and a
TTL, and concurrent ones can leave siblings. In a --bucket with mode=counter, each write is an increment.

Each request goes to an owner of its key. With --no-routing, the clients are spread over the given endpoints.

Examples:
  quorate bench                                           10 s, 64 clients, half reads, half writes
  quorate bench --reads 95 --value-size 4KiB --duration 30s
  quorate bench --rate 2000 --reads 100 -r one            latency at a fixed request rate
  quorate bench --no-routing --endpoint http://n1:7400,http://n2:7400 -o json";

#[derive(Args, Debug, Clone)]
pub(in crate::cli) struct BenchArgs {
    /// Number of clients, each with one request in flight.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(super) clients: u32,
    /// Total requests per second. Default: unlimited.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(super) rate: Option<u32>,
    /// Duration of the measurement.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub(super) duration: Duration,
    /// Warm-up time before the measurement.
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = duration)]
    pub(super) warmup: Duration,
    /// Percentage of requests that are reads. The rest are writes.
    #[arg(long, value_name = "PERCENT", default_value_t = 50, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub(super) reads: u8,
    /// Number of keys.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pub(super) keys: u64,
    /// Popularity of the keys: uniform, zipf or 'zipf(EXPONENT)'.
    #[arg(long, value_name = "NAME", default_value = "uniform")]
    pub(super) distribution: KeyDistribution,
    /// Size of each value.
    #[arg(long, value_name = "SIZE", default_value = "100B", value_parser = size)]
    pub(super) value_size: usize,
    /// Read consistency level: a number, one, quorum, all. Default: the bucket's setting.
    #[arg(short, value_name = "R")]
    pub(super) r: Option<Level>,
    /// Write consistency level. Default: the bucket's setting.
    #[arg(short, value_name = "W")]
    pub(super) w: Option<Level>,
    /// Use this bucket with its current settings. The benchmark keys are not deleted.
    #[arg(long)]
    pub(super) bucket: Option<String>,
    /// Leave the bucket and its keys in place.
    #[arg(long)]
    pub(super) keep: bool,
    #[command(flatten)]
    pub(super) routing: RoutingArgs,
    #[command(flatten)]
    pub(super) connection: ConnectionArgs,
}
