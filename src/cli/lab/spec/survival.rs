//! The losses that a setting survives. They follow from counting replicas, so the fallbacks of a sloppy quorum add nothing.

use std::fmt::{self, Display};

use serde::{Deserialize, Serialize};

use super::{QuorumLevel, QuorumSetting, Replicas, Spec};

/// The loss of any one part of a cluster. Surviving one includes surviving the smaller ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Loss {
    #[default]
    #[value(alias = "none")]
    Nothing,
    // A node has one disk and cannot serve without it, so a setting survives both losses or neither.
    Disk,
    Node,
    Region,
}

impl Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// The largest loss after which each of three things still holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Survival {
    /// Every acknowledged write is kept.
    pub(crate) data: Loss,
    /// Reads succeed.
    pub(crate) reads: Loss,
    /// Writes succeed.
    pub(crate) writes: Loss,
}

impl Survival {
    pub(crate) fn of(spec: &Spec, setting: QuorumSetting) -> Self {
        let QuorumSetting { replicas, r, w, .. } = setting;
        Self { data: data(spec, replicas, w), reads: requests(spec, replicas, r), writes: requests(spec, replicas, w) }
    }
}

/// Returns the largest loss that cannot include all the replicas that have acknowledged a write.
fn data(spec: &Spec, replicas: Replicas, w: QuorumLevel) -> Loss {
    let counts = replicas.counts();
    let suffices = |region: usize, nodes: usize| {
        let mut acks = vec![0; counts.len()];
        acks[region] = counts[region].min(nodes);
        spec.homes().into_iter().any(|home| replicas.need(w.level(), home).is_met_by(&acks))
    };

    largest_loss(spec, |region, nodes| !suffices(region, nodes))
}

/// Returns the largest loss that leaves enough replicas for a level.
fn requests(spec: &Spec, replicas: Replicas, level: QuorumLevel) -> Loss {
    let sizes = spec.region_sizes();

    largest_loss(spec, |region, nodes| {
        let mut up = replicas.counts();
        up[region] = up[region].saturating_sub(nodes);

        // A region without nodes serves no clients. If it had all of them, they move to another.
        let has_nodes = |home: &usize| *home != region || nodes < sizes[region];
        let mut homes: Vec<usize> = spec.homes().into_iter().filter(has_nodes).collect();
        if homes.is_empty() {
            homes = (0..sizes.len()).filter(has_nodes).collect();
        }

        !homes.is_empty() && homes.iter().all(|home| replicas.need(level.level(), *home).is_met_by(&up))
    })
}

/// Applies a test, which takes a region and the number of its nodes that are lost, to every loss.
fn largest_loss(spec: &Spec, survives: impl Fn(usize, usize) -> bool) -> Loss {
    let sizes = spec.region_sizes();
    if !(0..sizes.len()).all(|region| survives(region, 1)) {
        return Loss::Nothing;
    }

    if sizes.iter().enumerate().all(|(region, nodes)| survives(region, *nodes)) { Loss::Region } else { Loss::Node }
}

#[cfg(test)]
mod tests {
    use super::Loss::{Node, Nothing, Region};
    use super::*;

    #[test]
    fn survival_follows_from_the_replicas_and_levels() {
        let two = "regions = 'eu=3,us=2'";
        let only_eu = "regions = 'eu=3,us=2'\nworkload.clients = 'eu'";
        let three = "regions = 'eu=3,us=3,ap=3'";
        for (cluster, n, r, w, [data, reads, writes]) in [
            ("", "1", "1", "1", [Nothing, Nothing, Nothing]),
            ("", "3", "1", "1", [Nothing, Node, Node]),
            ("", "3", "2", "2", [Node, Node, Node]),
            ("", "3", "1", "3", [Node, Node, Nothing]),
            ("nodes = 1", "3", "1", "1", [Nothing, Nothing, Nothing]),
            (two, "3", "local_one", "each_quorum", [Region, Region, Nothing]),
            (two, "3", "quorum", "quorum", [Node, Node, Node]),
            (two, "3", "local_quorum", "local_quorum", [Node, Nothing, Nothing]),
            (only_eu, "3", "local_quorum", "local_quorum", [Node, Region, Region]),
            (two, "eu=3,us=1", "local_one", "local_quorum", [Nothing, Nothing, Nothing]),
            (two, "eu=3,us=0", "quorum", "each_quorum", [Node, Node, Node]),
            (three, "3", "quorum", "quorum", [Region, Region, Region]),
            (three, "3", "local_quorum", "each_quorum", [Region, Region, Node]),
            ("regions = 'eu=1,us=1,ap=1'", "1", "local_one", "quorum", [Region, Region, Region]),
        ] {
            let text = format!("sweep = {{ n = '{n}', r = '{r}', w = '{w}' }}\n{cluster}");
            let spec = Spec::from_toml(&text).unwrap();
            assert_eq!(Survival::of(&spec, spec.settings()[0]), Survival { data, reads, writes }, "{text}");
        }
    }
}
