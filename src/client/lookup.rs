//! Name lookups that a caller can stop waiting for.
//!
//! The system's resolver has no timeout, so it runs in a thread. Callers share a lookup, and its result for a few seconds.
//! A lookup that outlasts one attempt therefore serves the next.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::platform::env::Env;
use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;

const RESULT_LIFETIME: Duration = Duration::from_secs(5);
/// Time after which the names of the other endpoints are looked up too.
const SLOW_LOOKUP: Duration = Duration::from_millis(100);

/// A blocking function that returns the addresses of a name. Their ports are ignored.
pub(super) type Resolver = Arc<dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

pub(super) fn system_resolver() -> Resolver {
    Arc::new(|name| Ok((name, 0).to_socket_addrs()?.collect()))
}

/// The end time and result of a lookup, or `None` while it runs.
type Lookup = watch::Receiver<Option<(Mono, Result<Vec<SocketAddr>, String>)>>;

pub(super) struct Lookups {
    resolver: Resolver,
    /// The hosts of the configured endpoints that are not IP addresses.
    endpoint_names: Vec<String>,
    latest: Mutex<BTreeMap<String, Lookup>>,
    env: Env,
}

impl Lookups {
    pub(super) fn new<'a>(resolver: Resolver, endpoint_hosts: impl Iterator<Item = &'a str>, env: Env) -> Self {
        let endpoint_names = endpoint_hosts.filter(|host| host.parse::<IpAddr>().is_err()).map(str::to_owned).collect();
        Self { resolver, endpoint_names, latest: Mutex::default(), env }
    }

    /// Returns the addresses of a host, without their port.
    pub(super) async fn addresses(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = host.parse() {
            return Ok(vec![SocketAddr::new(ip, 0)]);
        }

        let mut lookup = self.join_or_start(host)?;
        if self.env.timeout(SLOW_LOOKUP, lookup.wait_for(Option::is_some)).await.is_err() {
            // An attempt at the next endpoint would have too little time left for a lookup of its own.
            for name in &self.endpoint_names {
                self.join_or_start(name)?;
            }
        }

        let ended = lookup.wait_for(Option::is_some).await.ok().and_then(|ended| (*ended).clone());
        let found = ended.map_or_else(|| Err("the resolver panicked".to_owned()), |(_, found)| found);
        found.map_err(io::Error::other)
    }

    /// Makes the next caller look the name up again.
    pub(super) fn forget(&self, name: &str) {
        self.latest.lock().retain(|other, lookup| other != name || lookup.borrow().is_none());
    }

    fn join_or_start(&self, name: &str) -> io::Result<Lookup> {
        let now = self.env.clock.now();
        let mut latest = self.latest.lock();
        latest.retain(|_, lookup| match &*lookup.borrow() {
            None => lookup.has_changed().is_ok(),
            Some((ended, found)) => found.is_ok() && now.since(*ended) < RESULT_LIFETIME,
        });
        if let Some(lookup) = latest.get(name) {
            return Ok(lookup.clone());
        }

        let (sender, lookup) = watch::channel(None);
        let (resolver, clock, host) = (Arc::clone(&self.resolver), Arc::clone(&self.env.clock), name.to_owned());
        // On tokio's blocking pool, a lookup that hangs would keep the runtime from shutting down.
        std::thread::Builder::new().name("quorate-lookup".to_owned()).spawn(move || {
            let found = resolver(&host).map_err(|error| error.to_string());
            sender.send_replace(Some((clock.now(), found)));
        })?;
        latest.insert(name.to_owned(), lookup.clone());
        Ok(lookup)
    }
}
