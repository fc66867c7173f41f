//! Measures placement quality for various cluster shapes and membership changes.

use std::time::{Duration, Instant};

use quorate::protocol::ring::report::PlacementReport;
use quorate::protocol::ring::{BucketSettings, DEFAULT_REPLICAS_MAX, Grid, Layout, LayoutError, Member, planner};
use quorate::protocol::types::{NodeId, StoreId};

/// Cluster sizes to measure.
pub(crate) const SIZES: [usize; 10] = [3, 4, 5, 7, 10, 16, 31, 100, 300, 1000];

/// Named weight patterns, repeated over the members of a zone.
pub(crate) const WEIGHTS: [(&str, &[u32]); 3] = [
    ("equal", &[1]),
    ("1 2 4", &[1, 2, 4]),
    // One member in 31 has four times the weight.
    ("one heavy", &[4, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1]),
];

/// Named zone patterns, repeated over the members.
pub(crate) const ZONES: [(&str, &[usize]); 5] =
    [("1", &[0]), ("2", &[0, 1]), ("3", &[0, 1, 2]), ("5", &[0, 1, 2, 3, 4]), ("3 uneven", &[0, 1, 2, 0, 0, 1])];

/// Membership changes to measure.
pub(crate) const CHANGES: [&str; 4] = ["add", "remove", "replace", "reweigh"];

/// Size, weights and zones of a cluster.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Shape {
    /// Number of members.
    pub(crate) nodes: usize,
    /// Number of partitions.
    pub(crate) q: u32,
    /// Maximum number of replicas per partition.
    pub(crate) replicas_max: u8,
    /// One of [`WEIGHTS`].
    pub(crate) weights: (&'static str, &'static [u32]),
    /// One of [`ZONES`].
    pub(crate) zones: (&'static str, &'static [usize]),
}

impl Shape {
    /// Creates a shape with equal weights, one zone and default settings.
    pub(crate) fn plain(nodes: usize) -> Self {
        Self { nodes, q: Grid::DEFAULT, replicas_max: DEFAULT_REPLICAS_MAX, weights: WEIGHTS[0], zones: ZONES[0] }
    }

    /// Builds the member with this index.
    pub(crate) fn member(&self, number: usize) -> Member {
        let ((_, weights), (_, zones)) = (self.weights, self.zones);
        let zone_count = zones.iter().max().map_or(1, |last| last + 1);
        Member {
            // Real IDs are random. Multiplicative hashing spreads these while keeping the output deterministic.
            node: NodeId::from_bits((number as u128 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)),
            store: StoreId::from_bits((number as u128 + 1).wrapping_mul(0xd1b5_4a32_d192_ed03_8cb9_2ba7_2f3d_8dd7)),
            name: format!("n{number}"),
            region: "home".into(),
            zone: format!("z{}", zones[number % zones.len()]),
            // Offset the pattern per zone, so that heavy members are spread across zones.
            weight: weights[(number / zone_count + number % zone_count) % weights.len()],
            peer_address: format!("10.0.{}.{}:7400", number / 250, number % 250),
            client_address: format!("10.0.{}.{}:7401", number / 250, number % 250),
        }
    }

    /// Builds all members.
    pub(crate) fn members(&self) -> Vec<Member> {
        (0..self.nodes).map(|number| self.member(number)).collect()
    }

    /// Plans the initial layout.
    pub(crate) fn found(&self) -> Result<Layout, Box<dyn std::error::Error>> {
        let grid = Grid::new(self.q)?;
        Ok(planner::initial_layout("figures", grid, self.replicas_max, BucketSettings::default(), self.members())?)
    }

    /// Returns the members after applying one of [`CHANGES`].
    pub(crate) fn changed(&self, change: &str) -> Vec<Member> {
        let mut members = self.members();
        // Change a middle member, because the last one in a zone or weight pattern is atypical.
        let at = self.nodes / 2;
        match change {
            "add" => members.push(self.member(self.nodes)),
            "remove" => drop(members.remove(at)),
            "replace" => {
                let Member { zone, weight, .. } = members[at].clone();
                members[at] = Member { zone, weight, ..self.member(self.nodes) };
            }
            _ => members[at].weight *= 2,
        }
        members
    }
}

/// Placement statistics for one plan and replica count.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Row {
    /// The measured cluster.
    pub(crate) shape: Shape,
    /// The change applied, or "found" for the initial layout.
    pub(crate) change: &'static str,
    /// Replica count.
    pub(crate) n: u8,
    /// Greatest load relative to the share by weight.
    pub(crate) load: f64,
    /// Lower bound on `load`.
    pub(crate) least_load: f64,
    /// Replicas moved.
    pub(crate) moves: usize,
    /// Lower bound on `moves`.
    pub(crate) least_moves: usize,
    /// Partitions whose replicas share a zone unnecessarily.
    pub(crate) zone_violations: usize,
    /// Planning time.
    pub(crate) time: Duration,
}

/// Measures the initial layout and each of [`CHANGES`] applied to it.
pub(crate) fn measure(shape: Shape) -> Result<Vec<Row>, Box<dyn std::error::Error>> {
    let mut rows = Vec::new();
    let (founded, time) = timed(|| shape.found())?;
    rows.extend(report_rows(shape, "found", None, &founded, time));
    for change in CHANGES {
        let (planned, time) = timed(|| -> Result<_, LayoutError> { planner::plan(&founded, shape.changed(change)) })?;
        rows.extend(report_rows(shape, change, Some(&founded), &planned, time));
    }
    Ok(rows)
}

fn report_rows(
    shape: Shape,
    change: &'static str,
    before: Option<&Layout>,
    layout: &Layout,
    time: Duration,
) -> Vec<Row> {
    let report = PlacementReport::of(before, layout);
    let row = |at: quorate::protocol::ring::report::PlacementStatsAtN| Row {
        shape,
        change,
        n: at.n,
        load: at.max_over_mean,
        least_load: at.least_max_over_mean,
        moves: at.moves,
        least_moves: at.least_moves,
        zone_violations: at.zone_violations,
        time,
    };
    report.figures.into_iter().map(row).collect()
}

#[allow(clippy::disallowed_methods, reason = "planning time is measured in real time")]
fn timed<T, E>(plan: impl FnOnce() -> Result<T, E>) -> Result<(T, Duration), E> {
    let start = Instant::now();
    let done = plan()?;
    Ok((done, start.elapsed()))
}
