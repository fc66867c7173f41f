//! Finds the services behind a [`Node`]. In a fleet, a rejoin replaces them, and the old ones are freed.

use std::ops::Deref;
use std::sync::Arc;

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
}

impl Slot {
    pub(super) fn new(services: Arc<NodeServices>) -> Self {
        Self { host: services.host.clone(), config: services.state.config.clone(), current: services.into() }
    }
}

/// A short-lived reference to a node's services.
pub(crate) enum ServicesRef<'a> {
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
    pub(crate) fn services(&self) -> ServicesRef<'_> {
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
