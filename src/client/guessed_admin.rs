//! Confirms an admin address that was guessed from a client address, before any credential is sent there.
//!
//! By convention the admin port follows the client port. Two requests without credentials check that:
//!
//! - The node at the client address objects if its admin listener is elsewhere, so that no other process can pose as it.
//! - The IDs of both responses must name one process. A tunnel or port mapping may forward only the client port.

use std::collections::BTreeSet;

use reqwest::{Method, Url};

use super::attempt::{self, Destination, Request, Timing};
use super::retry::Failure;
use super::{Client, Inner};
use crate::kv::{Error, ErrorCode, wire};
use crate::protocol::types::sync::Mutex;

/// The admin addresses of a client that have been confirmed.
#[derive(Default)]
pub(super) struct Confirmed(Mutex<BTreeSet<Url>>);

impl Client {
    /// Makes each admin endpoint unusable until the node one port below it has confirmed it.
    #[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "only the CLI guesses addresses"))]
    pub(crate) fn confirm_admin_endpoints(&self) {
        self.inner.guessed_admin.get_or_init(Confirmed::default);
    }
}

/// Succeeds if a request may be sent to this admin endpoint.
pub(super) async fn confirm(client: &Inner, admin: &Url, timing: Option<&Timing>) -> Result<(), Failure> {
    let Some(Confirmed(confirmed)) = client.guessed_admin.get() else { return Ok(()) };
    if confirmed.lock().contains(admin) {
        return Ok(());
    }

    let mut endpoint = admin.clone();
    // An endpoint is an http or https URL, which always has a port.
    let _ = endpoint.set_port(admin.port_or_known_default().map(|port| port.saturating_sub(1)));
    let index = Request::new(Method::GET, ("/".to_owned(), Vec::new()));
    let timing = timing.map(|timing| Timing { sends_timeout: false, retry_since: None, ..*timing });
    let get = |url| attempt::send(&client.http, Destination::anonymous(url), &index, timing.as_ref());
    let is_same_node = match get(&endpoint).await {
        Ok(node) if attempt::header(&node, wire::ADMIN_ELSEWHERE).is_none() => {
            let process = |response| Some(attempt::header(response, wire::REQUEST_ID)?.split_once('-')?.0);
            match &get(admin).await {
                Ok(other) => process(&node).is_some_and(|node| process(other) == Some(node)),
                Err(Failure::NotSent(error)) => return Err(Failure::NotSent(error.clone())),
                Err(_) => false,
            }
        }
        Err(Failure::NotSent(error)) => return Err(Failure::NotSent(error)),
        _ => false,
    };

    if is_same_node {
        confirmed.lock().insert(admin.clone());
        return Ok(());
    }
    let detail =
        format!("{endpoint} does not confirm that {admin} is its admin address; give the right one with --admin");
    Err(Failure::NotSent(Error::refused(ErrorCode::Unexpected, detail)))
}
