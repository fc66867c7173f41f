//! The HTTP server. It parses requests, calls a [`Node`](crate::Node) and formats responses. It has no database logic,
//! so HTTP and embedded use behave alike.
//!
//! [`client_router`] serves objects, batches, buckets and owners. [`admin_router`] serves health, metrics and cluster
//! administration. `serve` runs either one, with limits on connections and on the size and duration of headers and
//! bodies. Every error is an RFC 9457 problem that includes an [`Outcome`](crate::kv::Outcome) (I-HONEST).

use std::sync::{Arc, LazyLock};

mod access;
mod admin;
mod api;
mod atomic;
mod backups;
mod batch;
mod body;
mod browsers;
mod buckets;
mod cache;
mod cached_keys;
mod changes;
mod client_api;
mod codes;
mod compact;
mod console;
mod discovery;
mod elements;
mod entity_tags;
mod explain;
mod fields;
mod guarded_body;
mod hang_up;
mod head_timer;
mod headers;
mod hot;
mod index;
mod indexes;
mod kv;
mod lists;
mod negotiation;
pub mod openapi;
mod option_headers;
mod own_addresses;
mod params;
mod problem;
mod range_delete;
mod replicas;
mod response_size;
mod route_table;
mod routes;
mod serve;
mod shed;
mod transaction;
mod uri;
mod watch;

pub use api::Api;
pub(crate) use console::ListenAddresses;
#[cfg(feature = "cli")]
pub(crate) use params::check_header_safe;
pub(crate) use routes::Routes;
pub use serve::serve;
#[cfg(tls)]
pub(crate) use serve::with_tls;

pub use crate::server::listener::accept::{Accept, ServeLimits, Stream};
pub use crate::server::listener::admin_token::AdminToken;
pub use crate::server::listener::connections::Connections;
pub use crate::server::listener::limits::RequestLimits;
pub use crate::server::listener::open_files::connections_within_files;
pub use crate::server::listener::socket::TcpSocket;
use route_table::{Endpoint, RouteTable};

fn client_table() -> &'static [Endpoint] {
    static TABLE: LazyLock<Vec<Endpoint>> =
        LazyLock::new(|| [client_api::TABLE, indexes::TABLE, replicas::TABLE, hot::TABLE].concat());
    &TABLE
}

/// Builds the routes of the client API: objects, batches, buckets and owners.
pub fn client_router(api: Arc<Api>) -> Routes {
    let table = client_table();
    let served = RouteTable { api: Arc::clone(&api), table, openapi: openapi::client, token: None };
    Routes::with_objects(api, served.router())
}

/// Builds the routes of the admin API: health, metrics, status and cluster changes. They include the web console,
/// which shows data only on the listeners that a node runs itself.
pub fn admin_router(api: Arc<Api>, token: Option<AdminToken>) -> Routes {
    let console = console::Console { api: Arc::clone(&api), admin_token: token.clone(), addresses: None };
    Routes::with_console(console, RouteTable { api, table: admin::TABLE, openapi: openapi::admin, token }.router())
}
