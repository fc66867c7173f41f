//! The clients of an experiment, and the nodes that each may use.

use rand::RngExt;
use rand::rngs::StdRng;

use crate::cli::lab::spec::Spec;

/// Numbered clients, spread evenly over the regions with clients, and within a region over its nodes.
pub(in crate::cli::lab) struct Clients {
    /// The nodes of each region with clients, in the order of [`Spec::client_regions`]. None is empty.
    regions: Vec<Vec<usize>>,
    /// The part of the workload that each of these regions sends.
    weights: Vec<f64>,
}

impl Clients {
    /// Creates clients for lists of nodes, one list per region.
    pub(in crate::cli::lab) fn new(spec: &Spec, regions: Vec<Vec<usize>>) -> Self {
        let weights = spec.client_regions().map(|region| spec.workload.weight_of(&region.name)).collect();
        Self { regions, weights }
    }

    /// Creates the clients of a cluster that the lab starts.
    pub(in crate::cli::lab) fn of(spec: &Spec) -> Self {
        Self::new(
            spec,
            match spec.regions {
                Some(_) => spec.client_regions().map(|region| region.nodes.clone().collect()).collect(),
                None => vec![(0..spec.node_count()).collect()],
            },
        )
    }

    /// Returns the number of clients after which the assignment of first nodes repeats.
    pub(super) fn count(&self) -> usize {
        let common_multiple = |multiple: usize, nodes: &Vec<usize>| {
            (1..nodes.len()).find(|factor| (multiple * factor).is_multiple_of(nodes.len())).unwrap_or(nodes.len())
                * multiple
        };
        self.regions.len() * self.regions.iter().fold(1, common_multiple)
    }

    /// Draws the client of one of the workload's requests.
    pub(super) fn draw(&self, rng: &mut StdRng) -> usize {
        let regions = self.regions.len();
        let mut region = 0;
        if regions > 1 {
            let mut rest = rng.random_range(0.0..self.weights.iter().sum());
            while region + 1 < regions && rest >= self.weights[region] {
                rest -= self.weights[region];
                region += 1;
            }
        }

        region + regions * rng.random_range(0..self.regions[region].len())
    }

    /// Draws a client of another region than that of `client`, or any client if only one region has some.
    pub(super) fn draw_elsewhere(&self, client: usize, rng: &mut StdRng) -> usize {
        loop {
            let other = self.draw(rng);
            if self.regions.len() == 1 || self.region(other) != self.region(client) {
                return other;
            }
        }
    }

    pub(super) fn region(&self, client: usize) -> usize {
        client % self.regions.len()
    }

    /// Returns the nodes of the client's region, in the order in which it tries them.
    pub(super) fn nodes(&self, client: usize) -> impl Iterator<Item = usize> {
        let nodes = &self.regions[self.region(client)];
        let first = client / self.regions.len();
        (first..first + nodes.len()).map(|position| nodes[position % nodes.len()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_of_different_sizes_get_equal_shares_spread_evenly_over_their_nodes() {
        let clients = Clients::new(&Spec::default(), vec![vec![0, 1], vec![2, 3, 4]]);
        let mut first_choices = [0; 5];
        (0..clients.count()).for_each(|client| first_choices[clients.nodes(client).next().unwrap()] += 1);
        assert_eq!(first_choices, [3, 3, 2, 2, 2]);
        assert_eq!(clients.nodes(3).collect::<Vec<_>>(), [3, 4, 2]);
    }
}
