//! Finds the services behind a [`Node`]. In a fleet, a rejoin replaces them, and the old ones are freed.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, Guard};

use super::lifecycle::rejoin::Host;
use super::{Config, Node, NodeServices};
use crate::platform::env::BoxFuture;

#[derive(Clone)]
pub(super) enum CurrentServices {
    Fixed(Arc<NodeServices>),
    Replaceable(Arc<Slot>),
}

pub(super) struct Slot {
    pub(super) current: ArcSwap<NodeServices>,
    host: Host,
    config: Config,
    lent: OnceLock<Box<Lent>>,
}

/// A list of the services into which [`Node::lend_services`] has given out references.
struct Lent {
    services: Arc<NodeServices>,
    next: OnceLock<Box<Self>>,
}

impl Slot {
    pub(super) fn new(services: Arc<NodeServices>) -> Self {
        Self {
            host: services.host.clone(),
            config: services.state.config.clone(),
            current: services.into(),
            lent: OnceLock::new(),
        }
    }
}

/// A short-lived reference to a node's services.
pub(super) enum ServicesRef<'a> {
    Borrowed(&'a Arc<NodeServices>),
    Loaded(Guard<Arc<NodeServices>>),
}

impl Deref for ServicesRef<'_> {
    type Target = Arc<NodeServices>;

    fn deref(&self) -> &Self::Target {
        match self {
            Self::Borrowed(services) => services,
            Self::Loaded(services) => services,
        }
    }
}

impl Node {
    pub(super) fn services(&self) -> ServicesRef<'_> {
        match &self.inner {
            CurrentServices::Fixed(services) => ServicesRef::Borrowed(services),
            CurrentServices::Replaceable(slot) => ServicesRef::Loaded(slot.current.load()),
        }
    }

    /// Runs a request on the current services. Outside a fleet, this adds no allocation.
    pub(super) fn with_services<'a, T: 'a>(
        &'a self,
        run: impl FnOnce(&NodeServices) -> BoxFuture<'_, T> + Send + 'a,
    ) -> BoxFuture<'a, T> {
        match &self.inner {
            CurrentServices::Fixed(services) => run(services),
            CurrentServices::Replaceable(slot) => Box::pin(async move { run(&slot.current.load_full()).await }),
        }
    }

    /// Returns a handle that does not follow a rejoin.
    #[cfg(feature = "http")]
    pub(crate) fn until_rejoin(&self) -> Self {
        Self { inner: CurrentServices::Fixed(Arc::clone(&self.services())) }
    }

    /// Returns the current services, and keeps them allocated while any handle exists. It is only for the released methods
    /// that return references.
    pub(super) fn lend_services(&self) -> &NodeServices {
        let slot = match &self.inner {
            CurrentServices::Fixed(services) => return services,
            CurrentServices::Replaceable(slot) => slot,
        };
        let current = slot.current.load();
        let mut link = &slot.lent;
        loop {
            let lent = link.get_or_init(|| Box::new(Lent { services: Arc::clone(&current), next: OnceLock::new() }));
            if Arc::ptr_eq(&lent.services, &current) {
                return &lent.services;
            }
            link = &lent.next;
        }
    }

    pub(super) fn host(&self) -> &Host {
        match &self.inner {
            CurrentServices::Fixed(services) => &services.host,
            CurrentServices::Replaceable(slot) => &slot.host,
        }
    }

    /// Returns the configuration that the node started with.
    #[must_use]
    pub fn config(&self) -> &Config {
        match &self.inner {
            CurrentServices::Fixed(services) => &services.state.config,
            CurrentServices::Replaceable(slot) => &slot.config,
        }
    }
}

#[cfg(test)]
#[cfg(feature = "sim")]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reload_does_not_keep_the_services_past_a_rejoin() {
        let node = Node::builder().ephemeral(true).peer_listen("127.0.0.1:0").start().await.unwrap();
        node.wait_until_serving().await;
        node.reloader().reload_tokens();
        assert!(matches!(&node.inner, CurrentServices::Replaceable(slot) if slot.lent.get().is_none()));
        node.shutdown().await.unwrap();
    }
}
