//! Builds an experiment's spec from a file or preset, overridden by flags.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};

use crate::cli::lab::spec::{ClientRegion, Delay, ReplicaChoice, RoundTrips, Spec, SpecError, Topology, line_of};
use crate::cli::support::output::Failure;
use crate::cli::support::text_file;
use crate::protocol::quorum::Level;

/// A built-in spec.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Preset {
    /// Slow links, hot keys and one crash.
    Teaching,
    /// One data centre.
    Lan,
    /// One region whose nodes are about 70 ms apart.
    Wan,
    /// Three regions of three nodes, 72 to 191 ms apart.
    Regions,
    /// LinkedIn's delays on SSDs, from the PBS paper.
    Ssd,
    /// LinkedIn's delays on spinning disks, from the PBS paper.
    Disk,
    /// Yammer's delays, from the PBS paper.
    Ymmr,
}

impl Preset {
    const fn toml(self) -> &'static str {
        match self {
            Self::Teaching => include_str!("presets/teaching.toml"),
            Self::Lan => include_str!("presets/lan.toml"),
            Self::Wan => include_str!("presets/wan.toml"),
            Self::Regions => include_str!("presets/regions.toml"),
            Self::Ssd => include_str!("presets/ssd.toml"),
            Self::Disk => include_str!("presets/disk.toml"),
            Self::Ymmr => include_str!("presets/ymmr.toml"),
        }
    }

    pub(super) fn spec(self) -> Spec {
        Spec::from_toml(self.toml()).expect("a preset is valid")
    }
}

/// The arguments that `run` and `predict` share.
#[derive(Args, Debug)]
pub(super) struct SpecArgs {
    /// A TOML file that describes the experiment. Flags override it.
    #[arg(value_name = "SPEC", conflicts_with = "preset")]
    file: Option<PathBuf>,
    /// A built-in spec.
    #[arg(long, value_name = "NAME", ignore_case = true)]
    pub(super) preset: Option<Preset>,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    common: CommonArgs,
}

/// The flags that give the nodes of a cluster.
#[derive(Args, Debug)]
pub(super) struct ClusterArgs {
    /// Cluster size. Default: the largest N, at least 3, plus 2 with sloppy quorums.
    #[arg(long, value_name = "COUNT")]
    nodes: Option<u8>,
    /// Regions and their numbers of nodes, such as eu=3,us=2.
    #[arg(long, value_name = "NAME=NODES,...", conflicts_with = "nodes")]
    regions: Option<Topology>,
}

impl ClusterArgs {
    pub(super) fn apply(&self, spec: &mut Spec) {
        set(&mut spec.nodes, self.nodes.map(Some));
        if self.regions.is_some() {
            spec.nodes = None;
        }
        set(&mut spec.regions, self.regions.clone().map(Some));
    }
}

/// The other flags that both a measurement and a prediction use.
#[derive(Args, Debug, Default)]
pub(super) struct CommonArgs {
    /// Replicas to compare: numbers for each region, where a smaller region stores one on each node, or a count per
    /// region such as eu=3,us=1. May be repeated. Default: 3, or the bucket's in `lab tune`.
    #[arg(short, value_name = "N,...", value_parser = ReplicaChoice::parse_list)]
    n: Vec<ReplicaChoices>,
    /// Read levels to compare: numbers, local_one, local_quorum, quorum, each_quorum or all. Default: 1 to N, or
    /// the first four names with --regions.
    #[arg(short, value_name = "R,...", value_delimiter = ',')]
    r: Option<Vec<Level>>,
    /// Write levels to compare, with the same default.
    #[arg(short, value_name = "W,...", value_delimiter = ',')]
    w: Option<Vec<Level>>,
    /// Round trips between regions, in addition to --delay and up to 400ms: 80ms for all pairs, or a list such as
    /// eu:us=72ms,eu:ap=191ms,us:ap=140ms.
    #[arg(long, value_name = "[A:B=]TIME,...")]
    pub(super) wan: Option<RoundTrips>,
    /// The regions that send requests, such as eu,us or eu=80%,us=20%. Default: all, in equal shares.
    #[arg(long, value_name = "REGION,...", value_delimiter = ',')]
    pub(super) clients: Option<Vec<ClientRegion>>,
    /// One-way delay between nodes: 2ms, 'uniform(1ms, 3ms)', 'lognormal(2ms, 0.5)' or 'pareto(1ms, 3)'. Default:
    /// 'exp(5ms)', or that of a LAN in `lab advise`.
    #[arg(long)]
    pub(super) delay: Option<Delay>,
    /// Delay of the messages that replicate a write. Default: the same as --delay.
    #[arg(long, value_name = "DELAY")]
    write_delay: Option<Delay>,
    /// Seed of all random choices. Default: 1.
    #[arg(long)]
    seed: Option<u64>,
}

/// The values of one `-n`. As an alias, clap takes it for a single value.
type ReplicaChoices = Vec<ReplicaChoice>;

impl CommonArgs {
    pub(super) fn apply(&self, spec: &mut Spec) {
        if !self.n.is_empty() {
            spec.sweep.n = self.n.concat();
        }
        set(&mut spec.sweep.r, self.r.clone());
        set(&mut spec.sweep.w, self.w.clone());

        set(&mut spec.network.wan, self.wan.clone().map(Some));
        set(&mut spec.network.delay, self.delay.clone());
        set(&mut spec.network.write_delay, self.write_delay.clone().map(Some));
        set(&mut spec.workload.clients, self.clients.clone());
        set(&mut spec.seed, self.seed);
    }
}

impl SpecArgs {
    /// Loads the spec, applies these flags and then `adjust`, and checks the result.
    pub(super) fn load(&self, adjust: impl FnOnce(&mut Spec)) -> Result<Spec, Failure> {
        let text = match &self.file {
            None => self.preset.map_or("", Preset::toml).to_owned(),
            Some(path) => read_spec(path)?,
        };
        let mut spec = Spec::from_toml(&text).map_err(|error| self.invalid(&error, error.line))?;
        let without_flags = spec.check();

        self.cluster.apply(&mut spec);
        self.common.apply(&mut spec);
        adjust(&mut spec);

        spec.check().map_err(|error| {
            let caused_by_file = without_flags.is_err_and(|original| original.key == error.key);
            self.invalid(&error, if caused_by_file { line_of(&text, &error.key) } else { None })
        })?;
        Ok(spec)
    }

    fn invalid(&self, error: &SpecError, line: Option<usize>) -> Failure {
        let location = self.file.as_ref().zip(line).map(|(path, line)| format!("{}:{line}: ", path.display()));
        let text = format!("{}{error}", location.unwrap_or_default()).replace(char::is_control, " ");
        Failure::usage(text, "`quorate lab run --help` lists the flags and shows a spec")
    }
}

fn read_spec(path: &Path) -> Result<String, Failure> {
    let problem = match text_file::read(path) {
        Ok(text) if text.trim().is_empty() => "the file is empty".to_owned(),
        Ok(text) => return Ok(text),
        Err(error) => error.to_string(),
    };
    let text = format!("cannot read the spec {}: {problem}", path.display());
    Err(Failure::usage(text, "give a TOML file, or use --preset teaching"))
}

/// Overrides a value of the spec if its flag was given.
pub(super) fn set<T>(value: &mut T, flag: Option<T>) {
    if let Some(flag) = flag {
        *value = flag;
    }
}
