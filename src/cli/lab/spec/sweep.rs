//! The quorum settings that an experiment compares.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::setting::{QuorumLevel, QuorumSetting};
use super::values::{ReadRepair, Switch, list};
use crate::protocol::quorum::Level;

/// The levels that are compared by default in several regions.
const REGIONAL_LEVELS: [Level; 4] = [Level::LocalOne, Level::LocalQuorum, Level::Quorum, Level::EachQuorum];

/// The values to try for each parameter. An empty `r` or `w` means 1 to N, or [`REGIONAL_LEVELS`] in several regions.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Sweep {
    #[serde(deserialize_with = "list")]
    pub(crate) n: Vec<u8>,
    #[serde(deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub(crate) r: Vec<Level>,
    #[serde(deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub(crate) w: Vec<Level>,
    #[serde(deserialize_with = "list")]
    pub(crate) sloppy: Vec<Switch>,
    #[serde(deserialize_with = "list")]
    pub(crate) read_repair: Vec<ReadRepair>,
}

impl Default for Sweep {
    fn default() -> Self {
        Self { n: vec![3], r: vec![], w: vec![], sloppy: vec![Switch(false)], read_repair: vec![ReadRepair::Auto] }
    }
}

impl Sweep {
    pub(crate) fn largest_n(&self) -> u8 {
        self.n.iter().copied().max().unwrap_or(0)
    }

    /// Returns every combination that a node accepts, sorted and without duplicates.
    pub(super) fn settings(&self, regions: u8) -> Vec<QuorumSetting> {
        let mut settings = BTreeSet::new();
        for &n in &self.n {
            let writes = resolve_all(&self.w, n, regions);
            for (r, w) in resolve_all(&self.r, n, regions).into_iter().flat_map(|r| writes.iter().map(move |w| (r, *w)))
            {
                for &Switch(sloppy) in &self.sloppy {
                    let modes = self.read_repair.iter().filter(|mode| !(sloppy && **mode == ReadRepair::Sync));
                    settings.extend(modes.map(|&read_repair| QuorumSetting { n, regions, r, w, sloppy, read_repair }));
                }
            }
        }
        settings.into_iter().collect()
    }
}

fn resolve_all(levels: &[Level], n: u8, regions: u8) -> BTreeSet<QuorumLevel> {
    let levels = match levels {
        [] if regions == 1 => return (1..=n).map(QuorumLevel::Count).collect(),
        [] => &REGIONAL_LEVELS,
        listed => listed,
    };
    levels.iter().filter_map(|level| resolve(*level, n, regions)).collect()
}

/// Returns the level to measure, or `None` if it is `any` or exceeds the replicas. In one region, a name means a count.
pub(super) fn resolve(level: Level, n: u8, regions: u8) -> Option<QuorumLevel> {
    let level = QuorumLevel::new(level)?;
    let replies = level.need(n, regions).total(regions);
    if !(1..=usize::from(n) * usize::from(regions)).contains(&replies) {
        return None;
    }
    if regions == 1 { u8::try_from(replies).ok().map(QuorumLevel::Count) } else { Some(level) }
}
