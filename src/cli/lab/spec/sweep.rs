//! The quorum settings that an experiment compares.

use std::collections::BTreeSet;
use std::fmt::{self, Display};

use serde::{Deserialize, Serialize};

use super::values::{ReadRepair, Switch, list};
use crate::protocol::quorum::Level;

/// The values to try for each parameter. An empty `r` or `w` means 1 to N.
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
    pub(crate) fn settings(&self) -> Vec<QuorumSetting> {
        let mut settings = BTreeSet::new();
        for &n in &self.n {
            for (r, w) in counts(&self.r, n).flat_map(|r| counts(&self.w, n).map(move |w| (r, w))) {
                for &Switch(sloppy) in &self.sloppy {
                    let modes = self.read_repair.iter().filter(|mode| !(sloppy && **mode == ReadRepair::Sync));
                    settings.extend(modes.map(|&read_repair| QuorumSetting { n, r, w, sloppy, read_repair }));
                }
            }
        }
        settings.into_iter().collect()
    }
}

fn counts(levels: &[Level], n: u8) -> impl Iterator<Item = u8> {
    (1..=n)
        .filter(move |count| levels.is_empty() || levels.iter().any(|level| replica_count(*level, n) == Some(*count)))
}

/// Returns the replicas that a level requires, or `None` if it exceeds N or is not a plain count.
pub(super) fn replica_count(level: Level, n: u8) -> Option<u8> {
    match level {
        Level::Quorum => Some(n / 2 + 1),
        Level::All => Some(n),
        Level::Any => None,
        _ => u8::try_from(level.number()?).ok().filter(|count| (1..=n).contains(count)),
    }
}

/// One combination of the sweep.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct QuorumSetting {
    pub(crate) n: u8,
    pub(crate) r: u8,
    pub(crate) w: u8,
    pub(crate) sloppy: bool,
    pub(crate) read_repair: ReadRepair,
}

impl QuorumSetting {
    /// Returns whether R + W > N.
    pub(crate) const fn overlaps(self) -> bool {
        self.r.saturating_add(self.w) > self.n
    }
}

impl Display for QuorumSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "N={} R={} W={}{}", self.n, self.r, self.w, if self.sloppy { " sloppy" } else { "" })?;
        if self.read_repair != ReadRepair::Auto {
            write!(f, " repair={}", self.read_repair)?;
        }
        Ok(())
    }
}
