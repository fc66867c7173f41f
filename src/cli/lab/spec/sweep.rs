//! The quorum settings that an experiment compares.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::values::{ReadRepair, Switch, list};
use super::{QuorumLevel, QuorumSetting, ReplicaChoice, Replicas, Spec};
use crate::protocol::quorum::Level;

/// The levels that are compared by default in several regions.
const REGIONAL_LEVELS: [Level; 4] = [Level::LocalOne, Level::LocalQuorum, Level::Quorum, Level::EachQuorum];
pub(super) const DEFAULT_N: u8 = 3;

/// The values to try for each parameter. An empty `r` or `w` means 1 to N, or [`REGIONAL_LEVELS`] in several regions.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Sweep {
    #[serde(deserialize_with = "ReplicaChoice::deserialize_list")]
    pub(crate) n: Vec<ReplicaChoice>,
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
        Self {
            n: vec![ReplicaChoice::InEachRegion(DEFAULT_N)],
            r: vec![],
            w: vec![],
            sloppy: vec![Switch(false)],
            read_repair: vec![ReadRepair::Auto],
        }
    }
}

impl Sweep {
    pub(super) fn largest_n(&self) -> u8 {
        self.n.iter().map(ReplicaChoice::largest).max().unwrap_or(0)
    }
}

impl Spec {
    /// Returns every combination of the sweep that a node accepts, sorted and without duplicates.
    pub(crate) fn settings(&self) -> Vec<QuorumSetting> {
        let Sweep { r: reads, w: writes, sloppy: sloppy_modes, read_repair: repair_modes, .. } = &self.sweep;
        let mut settings = BTreeSet::new();

        for replicas in self.replica_choices() {
            let writes = self.resolve_all(writes, replicas);
            for r in self.resolve_all(reads, replicas) {
                for (&w, &Switch(sloppy)) in writes.iter().flat_map(|w| sloppy_modes.iter().map(move |on| (w, on))) {
                    let modes = repair_modes.iter().filter(|mode| !(sloppy && **mode == ReadRepair::Sync));
                    settings.extend(modes.map(|&read_repair| QuorumSetting { replicas, r, w, sloppy, read_repair }));
                }
            }
        }
        settings.into_iter().collect()
    }

    /// Extends the sweep until it includes a setting.
    pub(crate) fn include(&mut self, setting: QuorumSetting) {
        let QuorumSetting { replicas, r, w, sloppy, read_repair } = setting;
        if !self.replica_choices().any(|listed| listed == replicas) {
            self.sweep.n.push(self.choice_for(replicas));
        }

        let fits = |level: &Level| self.replica_choices().any(|listed| self.resolve(*level, listed).is_some());
        let default_levels: Vec<Level> = REGIONAL_LEVELS.into_iter().filter(fits).collect();
        for (levels, level) in [(&mut self.sweep.r, r.level()), (&mut self.sweep.w, w.level())] {
            if levels.is_empty() && replicas.regions() > 1 {
                levels.extend(&default_levels);
            }
            // In one region, an empty list already stands for every level.
            if !levels.is_empty() && !levels.contains(&level) {
                levels.push(level);
            }
        }

        if !self.sweep.sloppy.iter().any(|listed| listed.0 == sloppy) {
            self.sweep.sloppy.push(Switch(sloppy));
        }
        if !self.sweep.read_repair.contains(&read_repair) {
            self.sweep.read_repair.push(read_repair);
        }
    }

    /// Returns the shortest value of `n` that gives these replicas.
    pub(crate) fn choice_for(&self, replicas: Replicas) -> ReplicaChoice {
        let n = replicas.n();
        let follows_n = |(count, nodes): (usize, usize)| count == nodes.min(n.into());
        match replicas.if_uneven() {
            Some(counts) if !replicas.counts().into_iter().zip(self.region_sizes()).all(follows_n) => {
                ReplicaChoice::ByRegion(self.named_counts(replicas).map(|(name, _)| name.clone()).zip(counts).collect())
            }
            _ => ReplicaChoice::InEachRegion(n),
        }
    }

    /// Returns the replicas that the cluster stores for each value of `n`.
    pub(super) fn replica_choices(&self) -> impl Iterator<Item = Replicas> {
        self.sweep.n.iter().map(|choice| {
            let stored = |(index, nodes): (usize, usize)| {
                let name = self.regions.as_ref().map(|topology| &topology.regions()[index].name);
                choice.count_in(name).unwrap_or(0).min(u8::try_from(nodes).unwrap_or(u8::MAX))
            };
            self.region_sizes().into_iter().enumerate().map(stored).collect()
        })
    }

    fn resolve_all(&self, levels: &[Level], replicas: Replicas) -> BTreeSet<QuorumLevel> {
        let levels = match levels {
            [] if replicas.regions() == 1 => return (1..=replicas.n()).map(QuorumLevel::Count).collect(),
            [] => &REGIONAL_LEVELS,
            listed => listed,
        };
        levels.iter().filter_map(|level| self.resolve(*level, replicas)).collect()
    }

    /// Returns the level to measure, or `None` if it is `any` or some clients lack the replicas for it. In one region,
    /// a name means a count.
    pub(crate) fn resolve(&self, level: Level, replicas: Replicas) -> Option<QuorumLevel> {
        let fits = level.number().is_none_or(|count| (1..=replicas.total()).contains(&count))
            && self.homes().into_iter().all(|home| replicas.need(level, home).is_met_by(&replicas.counts()));
        if !fits {
            return None;
        }

        match QuorumLevel::new(level)? {
            _ if replicas.regions() == 1 => u8::try_from(replicas.need(level, 0).total).ok().map(QuorumLevel::Count),
            named => Some(named),
        }
    }
}
