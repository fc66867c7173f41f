//! The flags of an experiment that only a measurement uses, and not a prediction.

use clap::Args;

use super::spec_args::set;
use crate::cli::lab::spec::{Fault, KeyDistribution, Kind, ReadRepair, Share, Size, Spec, Switch, Time, ValueError};

#[derive(Args, Debug, Default)]
pub(super) struct WorkloadArgs {
    /// Sloppy quorum modes to compare: off, on. Default: off.
    #[arg(long, value_name = "MODE,...", value_delimiter = ',', num_args = 0..=1, default_missing_value = "on")]
    sloppy: Option<Vec<Switch>>,
    /// Read repair modes to compare: auto, sync, async, off. Default: auto.
    #[arg(long, value_name = "MODE,...", value_delimiter = ',')]
    read_repair: Option<Vec<ReadRepair>>,
    /// Kind of bucket: siblings, lww, counter (also for set and map), or overwrite for blind_writes=overwrite. Default:
    /// siblings.
    #[arg(long)]
    pub(super) kind: Option<Kind>,
    /// Send each write as one request without an idempotency key, instead of what the clients send. A client that
    /// passes a context or one_round_trip is as fast.
    #[arg(long, value_name = "on|off", num_args = 0..=1, require_equals = true, default_missing_value = "on")]
    pub(super) raw_http: Option<Switch>,
    /// Duration of the workload for each setting. Default: 10s, or enough to confirm --stale.
    #[arg(long, value_name = "TIME")]
    pub(super) duration: Option<Time>,
    /// Mean requests per second, sent whether or not earlier ones have completed. Default: 500.
    #[arg(long, value_name = "N")]
    pub(super) rate: Option<u32>,
    /// Percentage of requests that are reads, not counting those with which a client prepares a write. Default: 70%.
    #[arg(long, value_name = "PERCENT", value_parser = read_share)]
    pub(super) reads: Option<Share>,
    /// Percentage of the reads that follow a write to their key at once, from another region if one has clients. Default: 0%.
    #[arg(long, value_name = "PERCENT")]
    pub(super) read_after_write: Option<Share>,
    /// Number of keys. Default: 100.
    #[arg(long)]
    pub(super) keys: Option<usize>,
    /// Popularity of the keys: uniform, zipf or 'zipf(EXPONENT)'. Default: 'zipf(0.99)'.
    #[arg(long, value_name = "NAME")]
    pub(super) distribution: Option<KeyDistribution>,
    /// Size of each value. Default: 100B.
    #[arg(long, value_name = "SIZE")]
    pub(super) value_size: Option<Size>,
    /// Share of messages between nodes that are lost, such as 0.5%.
    #[arg(long, value_name = "PERCENT")]
    loss: Option<Share>,
    /// Time that a simulated disk takes to flush a batch of writes. Default: 2ms.
    #[arg(long, value_name = "TIME")]
    pub(super) flush: Option<Time>,
    /// A fault (crash, pause, partition, slow, slow-disk or hang-disk), such as 'partition n1,n2 at 2s for 5s' or
    /// 'slow-disk n3 at 2s for 5s by 400ms'. A region's name stands for its nodes. May be repeated. Replaces the spec's faults.
    #[arg(long = "fault", value_name = "FAULT")]
    faults: Option<Vec<Fault>>,
}

/// Also accepts a whole percentage without its sign, as `quorate bench` does.
fn read_share(text: &str) -> Result<Share, ValueError> {
    if text.parse::<u8>().is_ok() { format!("{text}%").parse() } else { text.parse() }
}

impl WorkloadArgs {
    pub(super) fn apply(&self, spec: &mut Spec) {
        set(&mut spec.sweep.sloppy, self.sloppy.clone());
        set(&mut spec.sweep.read_repair, self.read_repair.clone());

        set(&mut spec.workload.kind, self.kind);
        set(&mut spec.workload.raw_http, self.raw_http);
        set(&mut spec.workload.duration, self.duration);
        set(&mut spec.workload.rate, self.rate);
        set(&mut spec.workload.reads, self.reads);
        set(&mut spec.workload.read_after_write, self.read_after_write);
        set(&mut spec.workload.keys, self.keys);
        set(&mut spec.workload.distribution, self.distribution);
        set(&mut spec.workload.value_size, self.value_size);

        set(&mut spec.network.loss, self.loss);
        set(&mut spec.disk.flush, self.flush);
        set(&mut spec.faults, self.faults.clone());
    }
}
