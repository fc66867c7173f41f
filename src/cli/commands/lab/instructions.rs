//! The commands that apply a recommended setting, and the conditions under which they give the measured result.

use std::fmt::{self, Display};

use serde::Serialize;

use crate::cli::lab::spec::{QuorumSetting, ReadRepair, Spec, list_names};
use crate::cli::support::output::OutputStyle;
use crate::protocol::ring::DEFAULT_REPLICAS_MAX;

/// The steps that reproduce a measured setting.
#[derive(Serialize)]
pub(super) struct Instructions {
    /// The command that configures a bucket.
    bucket: String,
    /// Requirements of the result that no bucket setting can meet.
    conditions: Vec<String>,
    /// The command that starts a cluster with the measured regions, if `quorate dev` can.
    dev: Option<String>,
}

impl Instructions {
    pub(super) fn new(spec: &Spec, setting: QuorumSetting) -> Self {
        let QuorumSetting { n, r, w, sloppy, read_repair, .. } = setting;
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
        conditions.push(placement(spec, setting));
        let dev = spec.regions.as_ref().zip(spec.network.wan.as_ref()).filter(|_| fits_default_cluster);
        Self {
            bucket: format!("quorate bucket set BUCKET n={n} r={r} w={w} sloppy={sloppy}"),
            conditions,
            dev: dev.map(|(regions, wan)| format!("quorate dev --regions={regions} --wan={wan}")),
        }
    }
}

/// Describes the regions in which the setting means what was measured.
fn placement(spec: &Spec, setting: QuorumSetting) -> String {
    let n = setting.n;
    match spec.regions.as_ref().filter(|_| setting.regions > 1) {
        Some(topology) => format!(
            "This stores {} replicas: {n} in each of {}. It holds for these regions only, with clients in {} that use \
             their own region's nodes.",
            setting.replicas(),
            list_names(topology.names()),
            list_names(spec.client_regions().map(|region| &region.name)),
        ),
        None => format!(
            "This holds for one region only, and these results support no setting for several. Each region stores n \
             replicas, so in three regions r={} and w={} would count among {}. To measure regions, start from \
             `quorate lab run --preset regions`.",
            setting.r,
            setting.w,
            3 * usize::from(n),
        ),
    }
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
