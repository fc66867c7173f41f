//! Where a bucket's replicas are, and what its default levels then guarantee.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::BucketRules;
use crate::protocol::quorum::overlap::overlaps;
use crate::protocol::ring::{BucketKind, Chain, Layout};
use crate::protocol::types::Bucket;
use crate::protocol::types::collect::CollectMap as _;

/// The replicas that a bucket really has. It cannot be set.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Placement {
    /// Replicas of each key in each of the cluster's regions. A region has at most one per member.
    pub replicas: BTreeMap<String, u8>,
    /// Replicas of each key in all regions together.
    pub total: u32,
    /// Which reads at the default `r` see every write that was acknowledged at the default `w`. Absent for a cache.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap: Option<Overlap>,
    /// Excluded regions that keep their copies and receive writes until the layout change is complete.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<String>,
    /// A risk of these replica counts, as a message for people. Absent if there is none to report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// Where a bucket's read and write quorums share a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Overlap {
    /// Whichever regions the reader and the writer are in.
    Everywhere,
    /// Only if they are in the same region.
    InRegion,
    /// Not even then.
    Nowhere,
}

fn replicas_in(layout: &Layout, bucket: &Bucket) -> BTreeMap<String, u8> {
    let settings = layout.settings(bucket);
    let tables = layout.spec().regions.iter();
    tables.map(|table| (table.region.clone(), settings.n_in(&table.region).min(table.width))).collect_map()
}

impl Placement {
    pub(crate) fn new(chain: &Chain, bucket: &Bucket, rules: &BucketRules) -> Self {
        let replicas = replicas_in(chain.newest(), bucket);
        let is_written =
            |region: &str| chain.live().iter().any(|live| replicas_in(live, bucket).get(region) > Some(&0));
        let leaving = replicas.iter().filter(|(region, count)| **count == 0 && is_written(region));
        let counts: Vec<_> = replicas.values().map(|count| usize::from(*count)).filter(|count| *count > 0).collect();
        Self {
            total: replicas.values().map(|count| u32::from(*count)).sum(),
            overlap: (!chain.newest().settings(bucket).kind().is_cache()).then(|| Overlap::of(&counts, rules)),
            leaving: leaving.map(|(region, _)| region.clone()).collect(),
            warning: Self::warning_for(chain.newest(), bucket),
            replicas,
        }
    }

    /// Returns the risks of a bucket's replica counts, if there are any.
    pub(crate) fn warning_for(layout: &Layout, bucket: &Bucket) -> Option<String> {
        let warnings = [Self::even_split_warning(layout, bucket), Self::single_replica_warning(layout, bucket)];
        warnings.into_iter().flatten().reduce(|first, second| format!("{first}. Also, {second}"))
    }

    /// Returns a warning if cutting off one region would leave a linearizable bucket no majority on either side.
    fn even_split_warning(layout: &Layout, bucket: &Bucket) -> Option<String> {
        let settings = layout.settings(bucket);
        if settings.kind() != BucketKind::Linearizable {
            return None;
        }

        let total = settings.effective_n(layout);
        let (region, half) =
            replicas_in(layout, bucket).into_iter().find(|(_, count)| 2 * usize::from(*count) == total)?;
        Some(format!(
            "bucket {bucket} is linearizable and has {half} of its {total} replicas in region {region}, so a cut between \
             the regions stops it on both sides; give one region a majority, use one bucket for each home region \
             (regions.{region}={half} only_listed_regions=true), or spread the replicas evenly over three regions"
        ))
    }

    /// Returns a warning if a fleet's store bucket specifies a single replica in some region.
    fn single_replica_warning(layout: &Layout, bucket: &Bucket) -> Option<String> {
        let settings = layout.settings(bucket);
        if layout.fleet().is_none() || settings.kind().is_cache() {
            return None;
        }
        let region = layout.regions().find(|region| settings.n_in(region) == 1)?;
        let place = if layout.regions().len() > 1 { format!("region {region}") } else { "this fleet".to_owned() };
        Some(format!(
            "bucket {bucket} has only one replica in {place}, so any crash there closes partitions of it until the data \
             loss is accepted; give it three replicas, or use a cache"
        ))
    }
}

impl Overlap {
    fn of(replicas: &[usize], rules: &BucketRules) -> Self {
        let regions = || 0..replicas.len();
        let holds = |reader, writer| overlaps(replicas, rules.r, reader, rules.w, writer);
        if rules.sloppy || replicas.is_empty() || !regions().all(|region| holds(region, region)) {
            return Self::Nowhere;
        }
        let holds_across = regions().all(|reader| regions().all(|writer| holds(reader, writer)));
        if holds_across { Self::Everywhere } else { Self::InRegion }
    }
}
