//! Builds clients from command-line arguments, and collects the responses of commands that query several nodes.

use std::collections::BTreeMap;

use clap::Args;
use serde::Serialize;

use super::args::{AdminArgs, ConnectionArgs, DEFAULT_ENDPOINT};
use super::credentials::unreadable_token;
use super::output::{Exit, Failure, warn};
use super::text_file;
use crate::cli::config::host_port;
use crate::client::{Client, ClientBuildError, ClientBuilder, ClientConfig, ClientError};
use crate::kv::admin::{Status, WithDegraded};
use crate::platform::env::join::join_all;
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::parse;

/// The choice of nodes for a command that sends many requests.
#[derive(Args, Debug, Clone, Copy)]
pub(crate) struct RoutingArgs {
    /// Send requests only to the given endpoints, not to the owners of each key.
    #[arg(long)]
    no_routing: bool,
}

/// Builds a client that uses only the given endpoints, after `adjust` has modified its configuration.
pub(crate) fn client(connection: &ConnectionArgs) -> Result<Client, Failure> {
    client_with(connection, |_| {})
}

/// Like [`client`], with a configuration that `adjust` has changed.
pub(crate) fn client_with(
    connection: &ConnectionArgs,
    adjust: impl FnOnce(&mut ClientConfig),
) -> Result<Client, Failure> {
    routed_client(connection, RoutingArgs { no_routing: true }, adjust)
}

/// Like [`client`], but sends each request to an owner of its key unless `routing` turns that off.
pub(crate) fn routed_client(
    connection: &ConnectionArgs,
    routing: RoutingArgs,
    adjust: impl FnOnce(&mut ClientConfig),
) -> Result<Client, Failure> {
    let mut config = ClientConfig::new(connection.endpoints.iter().map(|url| url.trim_end_matches('/')));
    config.admin_timeout = connection.timeout;
    adjust(&mut config);
    let builder = connection.credentials.token()?.into_iter().fold(ClientBuilder::from(config), ClientBuilder::token);
    let built = connection.credentials.ca_file.iter().fold(builder, ClientBuilder::ca_file).build();
    let built = built.map(Client::probing_endpoints);
    built.map(|client| if routing.no_routing { client.without_routing() } else { client }).map_err(|error| {
        let next = match error {
            ClientBuildError::Token => "--token-file needs the token itself, not the nodes' file of hashes",
            ClientBuildError::CaFile(_) | ClientBuildError::Client(ClientError::Http(_)) => {
                "pass the cluster's CA certificate with --ca-file"
            }
            ClientBuildError::Client(_) => "--endpoint http://127.0.0.1:7400",
        };
        Failure::usage(error.to_string(), next)
    })
}

/// Builds a client with the admin endpoints and token from the arguments.
pub(crate) fn admin_client(args: &AdminArgs) -> Result<Client, Failure> {
    let admin = admin_urls(args);
    let token = admin_token(args)?;
    let has_address = !admin.is_empty();
    let client = client_with(&args.connection, |config| (config.admin_endpoints, config.admin_token) = (admin, token))?;
    if !has_address {
        let text = "cannot derive the admin address from an endpoint that has a path or no port";
        return Err(Failure::usage(text, "give it with --admin or QUORATE_ADMIN_ENDPOINTS"));
    }
    if args.admin.is_empty() && guess_could_leak(args) {
        client.confirm_admin_endpoints();
    }
    Ok(client)
}

/// Builds a client for the admin port and the client port. With `--admin` alone, it uses the client addresses that the
/// cluster reports, because the default endpoint may belong to another cluster or program.
pub(crate) async fn admin_and_data_client(args: &AdminArgs) -> Result<Client, Failure> {
    let mut args = args.clone();
    if has_unrelated_default_endpoint(&args) {
        let Status { node, mut members, .. } = admin_client(&args)?.status().await.map_err(Failure::from_read_error)?;
        members.sort_by_key(|member| (member.name != node, member.state == "down"));
        let credentials = &args.connection.credentials;
        args.connection.endpoints =
            members.iter().map(|member| credentials.discovered_url(&args.admin, &member.addresses.client)).collect();
    }
    admin_client(&args)
}

/// Returns whether a wrong admin address would get a credential. With the cluster's own CA, TLS stops it first.
fn guess_could_leak(args: &AdminArgs) -> bool {
    let ConnectionArgs { credentials, endpoints, .. } = &args.connection;
    let has_own_ca =
        credentials.ca_file.is_some() && endpoints.iter().all(|url| credentials.url(url).starts_with("https:"));
    (credentials.token_file.is_some() || args.admin_token_file.is_some()) && !has_own_ca
}

/// Returns whether `--admin` names other nodes than the default endpoint, where any process may then listen.
pub(crate) fn has_unrelated_default_endpoint(args: &AdminArgs) -> bool {
    let is_default_admin = |url: &String| Some(parse::endpoint(url)) == admin_url(DEFAULT_ENDPOINT);
    args.connection.endpoints == [DEFAULT_ENDPOINT]
        && !args.admin.is_empty()
        && !args.admin.iter().any(is_default_admin)
}

/// Returns the given admin addresses, or else those of the endpoints.
fn admin_urls(args: &AdminArgs) -> Vec<String> {
    if args.admin.is_empty() {
        args.connection.endpoints.iter().filter_map(|url| admin_url(&args.connection.credentials.url(url))).collect()
    } else {
        args.admin.iter().map(|url| url.trim_end_matches('/').to_owned()).collect()
    }
}

/// Reads the admin token file, if one was given.
fn admin_token(args: &AdminArgs) -> Result<Option<String>, Failure> {
    let Some(path) = &args.admin_token_file else { return Ok(None) };
    let text = text_file::read_secret(path).map_err(|error| unreadable_token("--admin-token-file", path, &error))?;
    Ok(Some(text.trim().to_owned()))
}

/// Derives the admin URL from a client URL. By convention the admin port is the client port + 1.
fn admin_url(endpoint: &str) -> Option<String> {
    let endpoint = parse::endpoint(endpoint);
    let (scheme, address) = endpoint.split_once("://")?;
    let (host, port) = host_port(address).ok()?;
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    Some(format!("{scheme}://{host}:{}", port.checked_add(1)?))
}

/// Returns a client for each `--admin` address, or for every member if none was given.
pub(crate) async fn target_clients(args: &AdminArgs) -> Result<Vec<(String, Client)>, Failure> {
    if args.admin.is_empty() {
        return member_clients(args).await;
    }
    args.admin
        .iter()
        .map(|url| Ok((url.clone(), client_of(args, Some(url.trim_end_matches('/').to_owned()))?)))
        .collect()
}

/// Fetches the member list and returns an admin client for each member, sorted by name. A member's address is the
/// `--admin` at which it responds, the one that the cluster reports, or else the port after its client address. Each client
/// refuses to act on another node.
pub(crate) async fn member_clients(args: &AdminArgs) -> Result<Vec<(String, Client)>, Failure> {
    let fetched = admin_client(args)?.status_with_degraded().await;
    let WithDegraded { view: Status { cluster, members, .. }, admin_addresses, .. } =
        fetched.map_err(Failure::from_read_error)?;
    let given = if args.admin.is_empty() { &args.connection.endpoints } else { &args.admin };
    let credentials = &args.connection.credentials;
    let identify = async |url: &String| {
        let status = client_of(args, Some(url.trim_end_matches('/').to_owned())).ok()?.status().await.ok()?;
        (status.cluster == cluster).then(|| (status.node, credentials.url(url)))
    };
    let identified: BTreeMap<_, _> =
        join_all(args.admin.iter().map(identify)).await.into_iter().flatten().collect_map();
    let mut clients = Vec::new();
    for member in &members {
        let reported = admin_addresses.get(&member.name).map(|address| credentials.discovered_url(given, address));
        let known = identified.get(&member.name).cloned().or(reported);
        let is_guess = known.is_none();
        let guess = || admin_url(&credentials.discovered_url(given, &member.addresses.client));
        let client = client_of(args, known.or_else(guess))?;
        if is_guess {
            client.confirm_admin_endpoints();
        }
        cluster.iter().for_each(|cluster| client.expect_member(cluster, &member.name));
        clients.push((member.name.clone(), client));
    }
    clients.sort_by(|(first, _), (second, _)| first.cmp(second));
    Ok(clients)
}

fn client_of(args: &AdminArgs, admin_url: Option<String>) -> Result<Client, Failure> {
    let token = admin_token(args)?;
    client_with(&args.connection, |config| {
        (config.admin_endpoints, config.admin_token) = (Vec::from_iter(admin_url), token)
    })
}

/// The nodes that an admin command applies to.
#[derive(Args, Debug)]
pub(crate) struct TargetNodes {
    /// A member's name; may be repeated. Default: all members.
    #[arg(long = "node", value_name = "NAME", value_delimiter = ',')]
    nodes: Vec<String>,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

impl TargetNodes {
    /// Returns whether no node was named, which selects all members.
    pub(crate) fn selects_all(&self) -> bool {
        self.nodes.is_empty() && self.admin.admin.is_empty()
    }

    /// Returns a client for each selected node.
    pub(crate) async fn clients(&self) -> Result<Vec<(String, Client)>, Failure> {
        if self.nodes.is_empty() {
            return target_clients(&self.admin).await;
        }
        let all = member_clients(&self.admin).await?;
        if let Some(unknown) = self.nodes.iter().find(|name| !all.iter().any(|(member, _)| member == *name)) {
            let members: Vec<&str> = all.iter().map(|(name, _)| name.as_str()).collect();
            let text = format!("unknown member {unknown:?}; the members are {}", members.join(", "));
            return Err(Failure::new(Exit::NotFound, text, "`quorate members`"));
        }
        Ok(all.into_iter().filter(|(name, _)| self.nodes.contains(name)).collect())
    }
}

/// One node's response to an admin query, or the error that prevented it.
#[derive(Serialize)]
pub(crate) struct NodeResponse<T> {
    #[serde(rename = "asked")]
    pub(crate) node: String,
    #[serde(flatten)]
    pub(crate) body: Option<T>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unreached: Option<String>,
}

impl<T> NodeResponse<T> {
    /// Wraps a successful response.
    pub(crate) fn success(node: String, body: T) -> Self {
        Self { node, body: Some(body), unreached: None }
    }

    /// Records that the query to `node` failed.
    pub(crate) fn failure(node: &str, reason: &impl std::fmt::Display) -> Self {
        Self { node: node.to_owned(), body: None, unreached: Some(reason.to_string()) }
    }
}

/// Prints a note for each node that could not be queried. Fails if no node responded.
pub(crate) fn report_unreachable<T>(responses: &[NodeResponse<T>]) -> Result<(), Failure> {
    let silent: Vec<_> = responses.iter().filter_map(|one| Some((&one.node, one.unreached.as_ref()?))).collect();
    silent.iter().for_each(|(node, reason)| warn("note:", &format!("cannot query {node}: {reason}")));
    if silent.len() == responses.len() {
        Err(Failure::general("no node could be queried", "`quorate members` shows which nodes are up"))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admin_port_is_client_port_plus_one() {
        assert_eq!(admin_url("http://127.0.0.1:7410/").as_deref(), Some("http://127.0.0.1:7411"));
        assert_eq!(admin_url("http://[::1]:7410").as_deref(), Some("http://[::1]:7411"));
        assert_eq!(admin_url("127.0.0.1:7410").as_deref(), Some("http://127.0.0.1:7411"));
    }
}
