//! A node's connections to origins, and the limit on concurrent requests to each.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::HeaderMap;
use reqwest::{Client, Response, Url};
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};

use crate::protocol::types::sync::Mutex;

/// Maximum number of requests in flight from a node to one `host:port`.
pub(super) const MAX_REQUESTS: usize = 256;
/// Maximum number of those requests and the ones waiting for them, so that a hung origin cannot take all of the
/// node's load slots.
pub(super) const MAX_PENDING: usize = 1024;

#[derive(Default)]
pub(super) struct Connections {
    /// Separate from `https`, so that plain HTTP works on a machine without CA certificates.
    http: Clients,
    https: Clients,
    slots: Mutex<BTreeMap<String, Arc<Semaphore>>>,
}

#[derive(Default)]
struct Clients {
    pooled: OnceCell<Client>,
    /// Opens a new connection for each request.
    unpooled: OnceCell<Client>,
}

impl Connections {
    /// Joins the queue for a request to `address`, or returns `None` if it is full.
    pub(super) fn enqueue(&self, address: &str) -> Option<impl Future<Output = Option<OwnedSemaphorePermit>> + use<>> {
        let mut slots = self.slots.lock();
        // Each waiting or running request holds one reference, and the map holds another.
        slots.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
        let semaphore = slots.entry(address.to_owned()).or_insert_with(|| Arc::new(Semaphore::new(MAX_REQUESTS)));
        if Arc::strong_count(semaphore) > MAX_PENDING {
            return None;
        }

        let semaphore = Arc::clone(semaphore);
        Some(async move { semaphore.acquire_owned().await.ok() })
    }

    /// Sends a GET. If the connection fails before the response, retries once on a new one: an origin can close an
    /// idle connection at any time, and may have closed the others in the pool too (RFC 9112, section 9.3.1).
    pub(super) async fn get(&self, url: &Url, headers: HeaderMap) -> reqwest::Result<Response> {
        match self.client(url, true).await?.get(url.clone()).headers(headers.clone()).send().await {
            Err(error) if error.is_request() && !error.is_connect() => {
                self.client(url, false).await?.get(url.clone()).headers(headers).send().await
            }
            result => result,
        }
    }

    async fn client(&self, url: &Url, is_pooled: bool) -> reqwest::Result<&Client> {
        let is_https = url.scheme() == "https";
        let build = || async {
            let builder = Client::builder()
                .no_proxy()
                .redirect(reqwest::redirect::Policy::none())
                .http1_allow_obsolete_multiline_headers_in_responses(true)
                .pool_max_idle_per_host(if is_pooled { MAX_REQUESTS } else { 0 })
                .user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")));
            #[cfg(feature = "tls")]
            let builder = if is_https { builder } else { builder.tls_certs_only([]) };
            // Without aws-lc, reqwest would panic unless the application has installed a provider.
            #[cfg(all(tls, not(feature = "tls")))]
            let builder = {
                use crate::platform::security::tls::identity::{distrustful_client_config, system_client_config};
                let system = if is_https { system_client_config().ok() } else { None };
                builder.tls_backend_preconfigured(system.unwrap_or_else(distrustful_client_config))
            };
            builder.build()
        };

        let clients = if is_https { &self.https } else { &self.http };
        let cell = if is_pooled { &clients.pooled } else { &clients.unpooled };
        cell.get_or_try_init(build).await
    }
}
