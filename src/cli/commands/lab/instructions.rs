//! The commands that apply a recommended setting, and the conditions under which they give the measured result.

use std::fmt::{self, Display};

use serde::Serialize;

use crate::cli::lab::spec::{QuorumSetting, ReadRepair, RegionName, Replicas, Spec, Topology, list_names};
use crate::cli::support::output::OutputStyle;
use crate::protocol::ring::DEFAULT_REPLICAS_MAX;
use crate::protocol::types::Bucket;

/// The bucket of a running cluster that the advice is for.
pub(super) struct ExistingBucket {
    pub(super) name: Bucket,
    pub(super) replicas: Replicas,
    /// The cluster's only region, if the bucket's settings give it a count of its own.
    pub(super) only_region: Option<RegionName>,
    /// Whether fallbacks can acknowledge its writes, through sloppy quorums or `w=any`.
    pub(super) uses_fallbacks: bool,
    /// `None` if the lab cannot measure it.
    pub(super) setting: Option<QuorumSetting>,
    /// The inputs that were read from the cluster, for the JSON output.
    pub(super) inputs: serde_json::Value,
}

/// The steps that reproduce a measured setting.
#[derive(Serialize)]
pub(super) struct Instructions {
    /// The command that configures a bucket.
    pub(super) bucket: String,
    /// Requirements of the result that no bucket setting can meet.
    pub(super) conditions: Vec<String>,
    /// The command that starts a cluster with the measured regions, if `quorate dev` can.
    dev: Option<String>,
}

impl Instructions {
    pub(super) fn new(spec: &Spec, setting: QuorumSetting, bucket: Option<&ExistingBucket>) -> Self {
        let QuorumSetting { replicas, r, w, sloppy, read_repair } = setting;
        let n = replicas.n();

        let mut conditions = Vec::new();
        if read_repair != ReadRepair::Auto {
            conditions
                .push(format!("No bucket setting selects read repair, so send repair={read_repair} with each read."));
        }
        let fits_default_cluster = n <= DEFAULT_REPLICAS_MAX;
        if !fits_default_cluster {
            conditions.push(format!(
                "This needs a cluster that was created with cluster.replicas_max of at least {n}. The default \
                 is {DEFAULT_REPLICAS_MAX}."
            ));
        }

        let (name, placement) = match bucket {
            Some(bucket) => (bucket.name.as_str(), changed_replicas(spec, replicas, bucket)),
            None => ("BUCKET", new_bucket(spec, replicas)),
        };
        if bucket.is_none() || replicas.regions() > 1 {
            conditions.push(describe_regions(spec, setting));
        }

        let mut dev = None;
        if let Some(bucket) = bucket {
            if !placement.is_empty() {
                conditions.push("Changing the replicas moves data.".to_owned());
            }
            if bucket.uses_fallbacks && !sloppy {
                conditions
                    .push("Fallbacks then no longer count, so requests fail wherever too few replicas respond.".into());
            }
        } else if let (Some(regions), Some(wan)) = (&spec.regions, &spec.network.wan)
            && fits_default_cluster
            && regions.nodes() <= Topology::MAX_NODES
        {
            dev = Some(format!("quorate dev --regions={regions} --wan={wan}"));
        }

        Self { bucket: format!("quorate bucket set {name}{placement} r={r} w={w} sloppy={sloppy}"), conditions, dev }
    }
}

/// Returns the settings that give a new bucket its kind and replicas, each after a space.
fn new_bucket(spec: &Spec, replicas: Replicas) -> String {
    let kind = spec.workload.kind.bucket_setting().map(|(name, value)| format!(" {name}={value}"));
    format!("{} n={}{}", kind.unwrap_or_default(), replicas.n(), region_counts(spec.reduced_counts(replicas)))
}

/// Returns the settings that change a bucket's replicas, if they differ. They name every region, as the bucket may.
fn changed_replicas(spec: &Spec, replicas: Replicas, bucket: &ExistingBucket) -> String {
    if bucket.replicas == replicas {
        return String::new();
    }

    match &bucket.only_region {
        Some(region) => format!(" regions.{region}={}", replicas.n()),
        None if replicas.regions() == 1 => format!(" n={}", replicas.n()),
        None => region_counts(spec.named_counts(replicas)),
    }
}

fn region_counts<'a>(counts: impl Iterator<Item = (&'a RegionName, usize)>) -> String {
    counts.map(|(region, count)| format!(" regions.{region}={count}")).collect::<Vec<_>>().concat()
}

/// Describes the regions in which the setting means what was measured.
fn describe_regions(spec: &Spec, QuorumSetting { replicas, r, w, .. }: QuorumSetting) -> String {
    if replicas.regions() == 1 {
        return format!(
            "This holds for one region only, and these results support no setting for several. Each region stores n \
             replicas, so in three regions r={r} and w={w} would count among {}. To compare regions, give --regions.",
            3 * replicas.total(),
        );
    }

    let counts: Vec<_> = spec.named_counts(replicas).map(|(region, count)| format!("{count} in {region}")).collect();
    format!(
        "This stores {} replicas: {}. It holds only for clients in {} that use their own region's nodes.",
        replicas.total(),
        counts.join(", "),
        list_names(spec.client_regions().map(|region| &region.name)),
    )
}

impl Display for Instructions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "  {}", self.bucket)?;
        for condition in &self.conditions {
            writeln!(f, "{}", OutputStyle::stdout().wrapped(condition, 0))?;
        }
        match &self.dev {
            Some(command) => {
                writeln!(f, "To try it with the same round trips, but without other delays or faults:\n  {command}")
            }
            None => Ok(()),
        }
    }
}
