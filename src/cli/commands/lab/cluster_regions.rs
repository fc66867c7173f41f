//! Finds the regions of an existing cluster, and the region of each endpoint.

use std::sync::Arc;

use crate::cli::lab::engine::Endpoint;
use crate::cli::lab::spec::{ClientRegion, RegionName, Spec, Topology, TopologyError};
use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::connect::{client, client_with};
use crate::cli::support::output::Failure;
use crate::cli::support::scratch_bucket::{self, owners};
use crate::client::Client;
use crate::kv::admin::Owners;
use crate::protocol::types::Bucket;

/// The regions of an existing cluster. The default is a cluster of one region.
#[derive(Default)]
pub(super) struct ClusterRegions {
    topology: Option<Topology>,
    /// The size of a cluster of one region, if it is small enough to limit N.
    nodes: Option<u8>,
    /// The region of each endpoint, if there are several regions.
    of_endpoints: Vec<RegionName>,
}

impl ClusterRegions {
    pub(super) async fn discover(connection: &ConnectionArgs) -> Result<Self, Failure> {
        let connection = ConnectionArgs { timeout: scratch_bucket::TIMEOUT, ..connection.clone() };
        let Owners { owners, fallbacks, .. } = default_owners(&client(&connection)?).await?;
        if owners.iter().all(|owner| owner.region == owners[0].region) {
            // A key has at most N fallbacks, so only a shorter list reveals the cluster's size.
            let size = u8::try_from(owners.len() + fallbacks.len()).ok();
            let nodes = if fallbacks.len() < owners.len() { size } else { None };
            return Ok(Self { nodes, ..Self::default() });
        }
        let mut topology = Topology::default();
        let mut add = |name: &str, nodes: usize| {
            let name: RegionName = name.parse().map_err(unsupported)?;
            if topology.find(&name).is_err() {
                topology.add(name.clone(), nodes.max(1)).map_err(unsupported)?;
            }
            Ok::<_, Failure>(name)
        };
        let mut of_endpoints = Vec::new();
        for node in node_clients(&connection)? {
            let table = node.routing_table().await.map_err(Failure::from_read_error)?;
            of_endpoints.push(add(&table.region, table.members.len())?);
        }
        // Of a region without an endpoint, only the owners and fallbacks of one key are known.
        for owner in &owners {
            add(&owner.region, owners.iter().chain(&fallbacks).filter(|node| node.region == owner.region).count())?;
        }
        Ok(Self { topology: Some(topology), nodes: None, of_endpoints })
    }

    /// Replaces the spec's regions with the cluster's. By default, the regions with an endpoint have the clients.
    pub(super) fn apply(&self, spec: &mut Spec) {
        spec.is_existing_cluster = true;
        spec.regions.clone_from(&self.topology);
        spec.network.wan = None;
        spec.nodes = self.nodes;

        let Some(topology) = &self.topology else { return };
        if spec.workload.clients.is_empty() {
            let names = topology.names().filter(|name| self.of_endpoints.contains(name));
            spec.workload.clients = names.map(|name| ClientRegion { name: name.clone(), share: None }).collect();
        }
    }

    /// Connects to the endpoints, which must include one in each region with clients.
    pub(super) fn endpoints(&self, spec: &Spec, connection: &ConnectionArgs) -> Result<Vec<Endpoint>, Failure> {
        if let Some(region) = spec.client_regions().find(|region| !self.of_endpoints.contains(&region.name)) {
            let text = format!("region {} has clients, but no --endpoint is in it", region.name);
            return Err(Failure::usage(text, "list the client URL of every node, or change --clients"));
        }
        let connection = ConnectionArgs { timeout: scratch_bucket::TIMEOUT, ..connection.clone() };
        let nodes = node_clients(&connection)?.into_iter().enumerate();
        Ok(nodes
            .map(|(index, kv)| Endpoint { kv: Arc::new(kv), region: self.of_endpoints.get(index).cloned() })
            .collect())
    }
}

/// Returns the owners of a key in a bucket with the cluster's default N.
pub(super) async fn default_owners(client: &Client) -> Result<Owners, Failure> {
    owners(client, &Bucket::new("lab-unconfigured").expect("the name is valid")).await
}

/// Returns a client for each endpoint. They do not retry, and add no idempotency key, which is the workload's choice.
fn node_clients(connection: &ConnectionArgs) -> Result<Vec<Client>, Failure> {
    let connect = |endpoint: &String| {
        let single = ConnectionArgs { endpoints: vec![endpoint.clone()], ..connection.clone() };
        client_with(&single, |config| {
            config.max_attempts = 1;
            config.idempotent = false;
        })
    };
    connection.endpoints.iter().map(connect).collect()
}

pub(super) fn unsupported(error: TopologyError) -> Failure {
    let text = format!("cannot measure this cluster's regions: {error}");
    Failure::usage(text, "simulate it with --regions and --wan, or measure it with `quorate staleness`")
}
