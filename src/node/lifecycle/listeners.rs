//! A node's client, admin and Redis listeners.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;

use crate::node::admin::view::report_of;
use crate::node::{Node, NodeServices, StartError};
use crate::platform::transport::address::{host_of, is_loopback};
use crate::protocol::types::Setting;
use crate::protocol::types::sync::Mutex;
use crate::server::http::{
    AdminToken, Api, ListenAddresses, RequestLimits, ServeLimits, TcpSocket, admin_router, client_router, serve,
};
use crate::server::listener::connections::Connections;
use crate::server::listener::open_files::connections_beside;
use crate::server::listener::response_budget::ResponseBudget;
use crate::server::listener::socket;
#[cfg(feature = "redis")]
use crate::server::redis::{Port as RedisPort, Server as RedisServer};

/// Minimum request header timeout of the admin listener, so that a tight client timeout cannot lock operators out.
const MIN_ADMIN_HEADER_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_ADMIN_CONNECTIONS: usize = 64;

/// Addresses and limits of the HTTP listeners. A listener without an address stays closed.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListenerConfig {
    pub(crate) client: Option<String>,
    pub(crate) admin: Option<String>,
    pub(crate) admin_token: Option<AdminToken>,
    pub(crate) requests: RequestLimits,
    pub(crate) connections: ServeLimits,
    /// Whether the listeners answer under any host name even without tokens.
    pub(crate) insecure: bool,
}

impl ListenerConfig {
    /// Binds the addresses. Called before the node starts, so that a bad address fails before any data is touched.
    pub(super) async fn bind(self, redis: Option<&str>) -> Result<BoundListeners, StartError> {
        let client = bind(self.client.as_deref()).await?;
        let admin = bind(self.admin.as_deref()).await?;
        Ok(BoundListeners { config: self, client, admin, redis: bind(redis).await? })
    }
}

async fn bind(address: Option<&str>) -> Result<Option<TcpListener>, StartError> {
    let Some(address) = address else { return Ok(None) };
    let bound = socket::bind(address).await;
    bound.map(Some).map_err(|error| StartError::Listen { address: address.into(), problem: error.to_string() })
}

/// Sockets that are bound but not yet served.
#[derive(Default)]
pub(super) struct BoundListeners {
    config: ListenerConfig,
    client: Option<TcpListener>,
    admin: Option<TcpListener>,
    redis: Option<TcpListener>,
}

impl BoundListeners {
    pub(crate) fn client_addr(&self) -> Option<SocketAddr> {
        self.client.as_ref()?.local_addr().ok()
    }

    /// Returns further handles to the same sockets.
    fn try_clone(&self) -> std::io::Result<Self> {
        let clone = |socket: &Option<TcpListener>| {
            let duplicate = |socket| TcpListener::from_std(socket2::SockRef::from(socket).try_clone()?.into());
            socket.as_ref().map(duplicate).transpose()
        };
        Ok(Self {
            config: self.config.clone(),
            client: clone(&self.client)?,
            admin: clone(&self.admin)?,
            redis: clone(&self.redis)?,
        })
    }

    /// Serves `node` on the sockets until it shuts down.
    pub(crate) fn serve(self, node: &Node) {
        let node = &node.until_rejoin();
        let services = node.services();
        let state = &services.state;

        // Another member's admin listener may collect the report, even if this node has no listener.
        let reporting = node.clone();
        state.inspector.serve_reports(move || report_of(&reporting.services()));
        if self.client.is_none() && self.admin.is_none() && self.redis.is_none() {
            return;
        }

        let spare = state.fleet.as_ref().and_then(|_| {
            self.try_clone().inspect_err(|error| warn!(%error, "this node's listeners will not survive a rejoin")).ok()
        });
        let env = &state.env;
        let metrics = &state.metrics;
        let cluster = &node.config().cluster;
        let max_value = node.config().node.max_value;
        let listeners = services.listeners.get_or_init(|| Listeners {
            client_addr: self.client_addr(),
            admin_addr: self.admin.as_ref().and_then(|socket| socket.local_addr().ok()),
            #[cfg(feature = "redis")]
            redis_addr: self.redis.as_ref().and_then(|socket| socket.local_addr().ok()),
            requests: RequestLimits { r: cluster.r, w: cluster.w, max_value, ..self.config.requests }.into(),
            clients: client_limits(node, self.config.connections).into(),
            admins: admin_limits(self.config.connections).into(),
            responses: ResponseBudget::new(node.options().resources.responses, env.clone(), Arc::clone(metrics)),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
            spare: Mutex::new(spare),
        });

        let advertised = &node.config().node.client_address;
        if let Some(address) =
            listeners.admin_addr.and_then(|admin| admin_address(advertised, listeners.client_addr, admin))
        {
            state.gossiper.advertise_admin_address(address);
        }

        let api = Api::new(node, env.clone(), listeners.requests.clone());
        let api = Arc::new(api.with_response_budget(Arc::clone(&listeners.responses)));

        let clients = Connections::new();
        let mut client_routes = client_router(Arc::clone(&api));
        client_routes.advertise(advertised);
        let has_admin_token = self.config.admin_token.is_some();
        let mut admin_routes = admin_router(Arc::clone(&api), self.config.admin_token);
        if !self.config.insecure {
            let own = &node.config().node;
            let addresses = [&own.peer_address, &own.client_address].into_iter();
            let addresses = addresses.chain(&self.config.client).chain(&self.config.admin);
            let names: Arc<[String]> = addresses.map(|address| host_of(address).to_owned()).collect();
            if !has_admin_token {
                admin_routes.restrict_hosts(Arc::clone(&names));
            }
            client_routes.restrict_hosts(names);
        }
        if let (Some(client), Some(admin)) = (listeners.client_addr, listeners.admin_addr) {
            admin_routes.connect_console(&mut client_routes, ListenAddresses { client, admin });
        }

        for (socket, routes, connections, limits) in [
            (self.client, client_routes, Arc::clone(&clients), listeners.clients.clone()),
            (self.admin, admin_routes, Connections::new(), listeners.admins.clone()),
        ] {
            let Some(socket) = socket else { continue };
            let socket = TcpSocket::new(socket, env.clone());
            #[cfg(tls)]
            let socket = crate::server::http::with_tls(socket, &api);
            let stop = listeners.stop.clone();
            listeners.tasks.spawn(serve(socket, routes, connections, limits, env.clone(), Arc::clone(metrics), stop));
        }

        #[cfg(feature = "redis")]
        if let (Some(socket), Some(address)) = (self.redis, listeners.redis_addr) {
            let requests = listeners.requests.clone();
            let responses = Arc::clone(&listeners.responses);
            let server = RedisServer::start(node, &node.options().redis, requests, Arc::clone(&api.bodies), responses);
            let port = RedisPort {
                server,
                address,
                connections: clients.sharing_limit(),
                limits: listeners.clients.clone(),
                shutdown: listeners.stop.clone(),
            };
            listeners.tasks.spawn(port.serve(socket));
        }
        listeners.tasks.close();
    }
}

/// The running listeners, with the limits that a reload can change.
pub(crate) struct Listeners {
    pub(crate) client_addr: Option<SocketAddr>,
    pub(crate) admin_addr: Option<SocketAddr>,
    #[cfg(feature = "redis")]
    pub(crate) redis_addr: Option<SocketAddr>,
    requests: Setting<RequestLimits>,
    clients: Setting<ServeLimits>,
    admins: Setting<ServeLimits>,
    responses: Arc<ResponseBudget>,
    stop: CancellationToken,
    tasks: TaskTracker,
    /// In a fleet, the handles that keep the ports open during a rejoin.
    spare: Mutex<Option<BoundListeners>>,
}

fn client_limits(node: &Node, limits: ServeLimits) -> ServeLimits {
    ServeLimits {
        max_connections: connections_beside(node.options().resources.open_files.into(), limits.max_connections),
        ..limits
    }
}

fn admin_limits(limits: ServeLimits) -> ServeLimits {
    let head_time = limits.head_time.max(MIN_ADMIN_HEADER_TIMEOUT);
    ServeLimits { max_connections: MAX_ADMIN_CONNECTIONS, head_time, ..limits }
}

/// Returns the address under which others reach the admin listener. There is none if only the admin listener is on loopback.
/// It is unknown if the `advertised` client address has another port than the listener, as when a container's ports are
/// published under other numbers.
fn admin_address(advertised: &str, client: Option<SocketAddr>, admin: SocketAddr) -> Option<String> {
    let (host, port) = advertised.rsplit_once(':')?;
    let ip = admin.ip();
    if ip.is_loopback() && !is_loopback(advertised) {
        return None;
    }
    if !ip.is_unspecified() && client.is_none_or(|client| ip != client.ip()) {
        return Some(admin.to_string());
    }
    client.is_none_or(|client| port.parse() == Ok(client.port())).then(|| format!("{host}:{}", admin.port()))
}

/// Replaces the limits of new requests and connections.
#[cfg(feature = "cli")]
pub(crate) fn set_http_limits(node: &Node, requests: RequestLimits, connections: ServeLimits) {
    let services = node.services();
    let Some(listeners) = services.listeners.get() else { return };
    if let Some(spare) = &mut *listeners.spare.lock() {
        spare.config = ListenerConfig { requests, connections, ..spare.config.clone() };
    }
    listeners.requests.set(requests);
    listeners.responses.set_limit(node.options().resources.responses);
    listeners.clients.set(client_limits(node, connections));
    listeners.admins.set(admin_limits(connections));
}

/// Returns the sockets that a fleet's member has kept open.
pub(super) fn take_over(services: &NodeServices) -> BoundListeners {
    services.listeners.get().and_then(|listeners| listeners.spare.lock().take()).unwrap_or_default()
}

/// Like [`stop_serving`], and frees the ports.
pub(super) async fn close_listeners(services: &NodeServices, drain: Duration) {
    drop(take_over(services));
    stop_serving(services, drain).await;
}

/// Stops accepting connections, and closes the open ones when their requests finish or after `drain`.
pub(super) async fn stop_serving(services: &NodeServices, drain: Duration) {
    let Some(listeners) = services.listeners.get() else { return };
    for limits in [&listeners.clients, &listeners.admins] {
        limits.set(ServeLimits { drain, ..limits.get() });
    }
    listeners.stop.cancel();
    listeners.tasks.wait().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_admin_address_is_one_on_which_the_node_listens() {
        for (advertised, client, admin, expected) in [
            ("alpha:7400", Some("0.0.0.0:7400"), "0.0.0.0:7401", Some("alpha:7401")),
            ("alpha:7400", Some("10.0.0.1:7400"), "10.0.0.1:7401", Some("alpha:7401")),
            ("alpha:7400", Some("0.0.0.0:7400"), "10.9.0.1:7401", Some("10.9.0.1:7401")),
            ("alpha:7400", None, "10.9.0.1:7401", Some("10.9.0.1:7401")),
            ("localhost:7400", Some("127.0.0.1:7400"), "127.0.0.1:7401", Some("localhost:7401")),
            ("alpha:7400", Some("0.0.0.0:7400"), "127.0.0.1:7401", None),
            ("alpha:7400", None, "127.0.0.1:7401", None),
            ("alpha:17400", Some("0.0.0.0:7400"), "0.0.0.0:7401", None),
        ] {
            let reported = admin_address(advertised, client.map(|text| text.parse().unwrap()), admin.parse().unwrap());
            assert_eq!(reported.as_deref(), expected, "{advertised} {client:?} {admin}");
        }
    }
}
