//! `CLIENT`, which lists the connections of all nodes, and controls those of this one.

use std::sync::Arc;

use bytes::Bytes;

use super::clients::Client;
use super::failure::Failure;
use super::server::Server;
use super::session::{Session, keyword};
use crate::datatypes::redis::{CommandError, Reply, parse_integer};
use crate::features::clients::ListedClient;
use crate::protocol::types::Mono;

const MAX_NAME_BYTES: usize = 1024;
const SUBCOMMANDS: &str =
    "ID, GETNAME, SETNAME, SETINFO, INFO, LIST, KILL, UNBLOCK, TRACKING, TRACKINGINFO, CACHING and GETREDIR";

fn checked_name(name: &Bytes) -> Result<Bytes, Failure> {
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err(Failure::invalid("Client names cannot contain spaces, newlines or special characters."));
    }
    if name.len() > MAX_NAME_BYTES {
        return Err(Failure::Refused(format!("a client name can have at most {MAX_NAME_BYTES} bytes")));
    }
    Ok(name.clone())
}

pub(super) fn parse_client_id(arg: &[u8]) -> Result<i64, Failure> {
    Ok(parse_integer(arg).ok_or(CommandError::NotAnInteger)?)
}

fn address_of(client: &Client) -> String {
    client.connection.remote.map(|address| address.to_string()).unwrap_or_default()
}

/// Returns a client's line in `CLIENT LIST`.
fn describe(client: &Client, now: Mono) -> String {
    let details = client.details();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let [channels, patterns, shard_channels] = details.subscriptions;
    let flags = [
        (details.subscriptions != [0; 3], 'P'),
        (details.queued.is_some(), 'x'),
        (details.is_blocked(), 'b'),
        (details.is_tracking, 't'),
    ];
    let flags: String = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
    format!(
        "id={} addr={} name={} age={} idle={} flags={} db={} sub={channels} psub={patterns} ssub={shard_channels} multi={} \
         cmd={} resp={} lib-name={} lib-ver={}\n",
        client.id,
        address_of(client),
        text(details.name.as_deref().unwrap_or_default()),
        now.since(client.opened).as_secs(),
        now.since(details.last_active).as_secs(),
        if flags.is_empty() { "N" } else { &flags },
        details.database,
        details.queued.map_or(-1, |count| count as i64),
        if details.last_command.is_empty() { "NULL" } else { details.last_command },
        details.protocol.version(),
        text(&details.library_name),
        text(&details.library_version),
    )
}

fn listed(server: &Server, client: &Client) -> ListedClient {
    let description = describe(client, server.env.clock.now());
    let details = client.details();
    ListedClient {
        id: client.id,
        address: address_of(client),
        bucket: server.buckets[details.database].to_string(),
        is_subscriber: details.subscriptions != [0; 3],
        description,
    }
}

/// Lists this node's connections for another. Those with names come first, because libraries find their workers by them.
pub(super) fn list_own(server: &Server) -> Vec<ListedClient> {
    let mut clients = server.clients.all();
    clients.sort_by_cached_key(|client| client.details().name.is_none());
    clients.iter().map(|client| listed(server, client)).collect()
}

/// The conditions of `CLIENT LIST` and `CLIENT KILL`.
#[derive(Default)]
struct Filter {
    ids: Vec<i64>,
    address: Option<Bytes>,
    is_subscriber: Option<bool>,
    skips_caller: bool,
}

impl Filter {
    fn parse(mut args: &[Bytes], skips_caller: bool) -> Result<Self, Failure> {
        let mut filter = Self { skips_caller, ..Self::default() };
        while let [option, value, rest @ ..] = args {
            args = rest;
            match (keyword(option).as_str(), keyword(value).as_str()) {
                ("id", _) => {
                    let (more, after) = rest.split_at(rest.iter().take_while(|id| parse_integer(id).is_some()).count());
                    filter.ids =
                        [value].into_iter().chain(more).map(|id| parse_client_id(id)).collect::<Result<_, _>>()?;
                    filter.ids.sort_unstable();
                    args = after;
                }
                ("addr", _) => filter.address = Some(value.clone()),
                ("type", kind @ ("normal" | "pubsub")) => filter.is_subscriber = Some(kind == "pubsub"),
                // No connection is of these types, and none has this ID.
                ("type", "master" | "replica" | "slave") => filter.ids = vec![0],
                ("skipme", answer @ ("yes" | "no")) => filter.skips_caller = answer == "yes",
                _ => return Err(Failure::SYNTAX),
            }
        }
        if args.is_empty() { Ok(filter) } else { Err(Failure::SYNTAX) }
    }

    fn accepts(&self, id: i64, address: &str, is_subscriber: bool) -> bool {
        (self.ids.is_empty() || self.ids.binary_search(&id).is_ok())
            && self.address.as_ref().is_none_or(|wanted| wanted == address)
            && self.is_subscriber.is_none_or(|wanted| wanted == is_subscriber)
    }

    /// Returns the matching connections of this node.
    fn select(&self, session: &Session<'_>) -> Vec<Arc<Client>> {
        let mut clients = session.server.clients.all();
        clients.retain(|client| {
            let is_subscriber = client.details().subscriptions != [0; 3];
            self.accepts(client.id, &address_of(client), is_subscriber)
                && !(self.skips_caller && client.id == session.client.id)
        });
        clients
    }
}

impl Session<'_> {
    pub(super) fn set_name(&self, name: &Bytes) -> Result<Reply, Failure> {
        self.client.details().name = Some(checked_name(name)?).filter(|name| !name.is_empty());
        Ok(Reply::OK)
    }

    /// Returns whether this connection may act on another, which takes the same token.
    pub(super) fn may_control(&self, other: &Client) -> bool {
        !self.needs_token() || other.details().secret == self.secret
    }

    pub(super) async fn client(&mut self, args: &[Bytes]) -> Result<Reply, Failure> {
        self.share_details();
        let now = self.server.env.clock.now();
        match (keyword(&args[0]).as_str(), &args[1..]) {
            ("id", []) => Ok(Reply::Integer(self.client.id)),
            ("getname", []) => Ok(Reply::bulk_or_null(self.client.details().name.clone())),
            ("setname", [name]) => self.set_name(name),
            ("setinfo", [attribute, value]) => {
                match keyword(attribute).as_str() {
                    "lib-name" => self.client.details().library_name = checked_name(value).unwrap_or_default(),
                    "lib-ver" => self.client.details().library_version = checked_name(value).unwrap_or_default(),
                    _ => {}
                }
                Ok(Reply::OK)
            }
            ("info", []) => Ok(Reply::text(describe(self.client, now))),
            ("list", conditions) => self.list(&Filter::parse(conditions, false)?).await,
            ("kill", [address]) => match self.kill(&Filter { address: Some(address.clone()), ..Filter::default() }) {
                0 => Err(Failure::invalid("No such client")),
                _ => Ok(Reply::OK),
            },
            ("kill", conditions @ [_, ..]) => Ok(Reply::count(self.kill(&Filter::parse(conditions, true)?))),
            ("unblock", [id, reason @ ..]) if reason.len() <= 1 => self.unblock(parse_client_id(id)?, reason.first()),
            ("tracking", [switch, options @ ..]) => self.set_tracking(switch, options).await,
            ("trackinginfo", []) => Ok(self.tracking_info()),
            ("caching", [answer]) => self.set_caching(answer),
            ("getredir", []) => Ok(Reply::Integer(self.redirection())),
            _ => Err(Failure::subcommand("client", SUBCOMMANDS)),
        }
    }

    async fn list(&self, filter: &Filter) -> Result<Reply, Failure> {
        let elsewhere = Box::pin(self.server.directory.list_others()).await;
        let caller = self.caller("client", self.bucket())?;
        let here =
            filter.select(self).into_iter().map(|client| (self.may_control(&client), listed(self.server, &client)));
        let elsewhere =
            elsewhere.into_iter().filter(|other| filter.accepts(other.id, &other.address, other.is_subscriber));
        let visible = here
            .chain(elsewhere.map(|other| (false, other)))
            .filter(|(is_own, other)| *is_own || caller.can_see(&other.bucket));
        Ok(Reply::text(visible.map(|(_, client)| client.description).collect::<String>()))
    }

    fn kill(&self, filter: &Filter) -> usize {
        filter
            .select(self)
            .iter()
            .filter(|other| self.may_control(other))
            .map(|other| other.connection.finish())
            .count()
    }

    fn unblock(&self, id: i64, reason: Option<&Bytes>) -> Result<Reply, Failure> {
        let reply = match reason.map(|reason| keyword(reason)).as_deref() {
            None | Some("timeout") => Reply::NullArray,
            Some("error") => Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
            Some(_) => return Err(Failure::invalid("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        };
        let other = self.server.clients.get(id).filter(|other| self.may_control(other));
        let unblock = other.and_then(|other| other.details().unblock.take());
        Ok(Reply::flag(unblock.is_some_and(|unblock| unblock.send(reply).is_ok())))
    }
}
