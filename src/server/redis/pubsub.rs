//! The commands of publish and subscribe. Channels belong to no database.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::clients::Client;
use super::failure::Failure;
use super::mailbox::Push;
use super::output::Output;
use super::server::Server;
use super::session::{Call, Session, keyword};
use crate::datatypes::redis::{CommandError, Protocol, Reply};
use crate::features::pubsub::{Published, Selection, Subscriber, Topic, TopicKind};
use crate::platform::security::tokens::Right;

/// Tokens get their rights on channels as on a bucket of this name.
pub(super) const CHANNELS: &str = "redis-channels";
/// Maximum number of channels in `PUBSUB NUMSUB`.
const MAX_COUNTED: usize = 4096;

/// Returns the kind of topic that a command subscribes to or unsubscribes from, and whether it subscribes.
pub(super) fn subscription_change(command: &str) -> Option<(TopicKind, bool)> {
    Some(match command {
        "subscribe" | "unsubscribe" => (TopicKind::Channel, command == "subscribe"),
        "psubscribe" | "punsubscribe" => (TopicKind::Pattern, command == "psubscribe"),
        "ssubscribe" | "sunsubscribe" => (TopicKind::ShardChannel, command == "ssubscribe"),
        _ => return None,
    })
}

/// Returns the right on the channels that a command needs.
pub(super) fn channel_right(command: &str) -> Option<Right> {
    match command {
        "publish" | "spublish" => Some(Right::Write),
        "subscribe" | "psubscribe" | "ssubscribe" | "pubsub" => Some(Right::Read),
        _ => None,
    }
}

/// A connection's subscriptions. Dropping this ends them.
pub(super) struct Subscriptions<'a> {
    server: &'a Server,
    client: &'a Arc<Client>,
    names: [BTreeSet<Bytes>; 3],
}

impl<'a> Subscriptions<'a> {
    pub(super) fn new(server: &'a Server, client: &'a Arc<Client>) -> Self {
        Self { server, client, names: Default::default() }
    }

    pub(super) fn counts(&self) -> [usize; 3] {
        self.names.each_ref().map(BTreeSet::len)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.counts() == [0; 3]
    }

    fn add(&mut self, topic: Topic) -> Result<(), Failure> {
        if !self.names[topic.0 as usize].contains(&topic.1) {
            self.server
                .broker
                .subscribe(Arc::clone(self.client) as _, &topic)
                .map_err(|error| Failure::Declined(error.detail))?;
            self.names[topic.0 as usize].insert(topic.1);
        }
        Ok(())
    }

    fn remove(&mut self, topic: &Topic) {
        self.names[topic.0 as usize].remove(&topic.1);
        self.server.broker.unsubscribe(self.client.id, topic);
    }

    fn confirmation(&self, command: &'static str, kind: TopicKind, name: Option<Bytes>) -> Reply {
        let [channels, patterns, shard_channels] = self.counts();
        let count = if kind == TopicKind::ShardChannel { shard_channels } else { channels + patterns };
        Reply::Push(vec![Reply::bulk(command), Reply::bulk_or_null(name), Reply::count(count)])
    }
}

impl Drop for Subscriptions<'_> {
    fn drop(&mut self) {
        for kind in [TopicKind::Channel, TopicKind::Pattern, TopicKind::ShardChannel] {
            std::mem::take(&mut self.names[kind as usize]).into_iter().for_each(|name| self.remove(&(kind, name)));
        }
    }
}

impl Server {
    /// Runs `PUBLISH` or `SPUBLISH`, whose name is the first argument.
    pub(super) async fn publish(&self, args: &[Bytes]) -> Result<Reply, Failure> {
        CommandError::check_message(&args[1], &args[2])?;
        let is_sharded = args[0].eq_ignore_ascii_case(b"spublish");
        let message = Published { channel: args[1].clone(), is_sharded, payload: args[2].clone() };
        Ok(Reply::count(Arc::clone(&self.broker).publish(message).await as usize))
    }

    /// Runs `PUBSUB`.
    pub(super) async fn describe_channels(&self, args: &[Bytes]) -> Result<Reply, Failure> {
        let subcommand = keyword(&args[0]);
        let args = &args[1..];
        args.iter().try_for_each(|name| CommandError::check_message(name, b""))?;

        let kind = if subcommand.starts_with("shard") { TopicKind::ShardChannel } else { TopicKind::Channel };
        let matching = Selection::Matching(args.first().cloned().unwrap_or(Bytes::from_static(b"*")));
        let too_many = || Failure::invalid("a node has over 4 MiB of matching channels; use a narrower pattern");
        match (subcommand.as_str(), args.len()) {
            ("channels" | "shardchannels", 0 | 1) => {
                Ok(Reply::bulks(self.broker.census(kind, matching).await.ok_or_else(too_many)?.into_keys()))
            }
            ("numpat", 0) => {
                Ok(Reply::count(self.broker.census(TopicKind::Pattern, matching).await.ok_or_else(too_many)?.len()))
            }
            ("numsub" | "shardnumsub", ..=MAX_COUNTED) => {
                let counts = self.broker.census(kind, Selection::Named(args.to_vec())).await.ok_or_else(too_many)?;
                let pair = |name: &Bytes| {
                    [Reply::Bulk(name.clone()), Reply::count(counts.get(name).map_or(0, |count| *count as usize))]
                };
                Ok(Reply::Array(args.iter().flat_map(pair).collect()))
            }
            ("numsub" | "shardnumsub", _) => {
                Err(Failure::Refused(format!("at most {MAX_COUNTED} channels can be counted at once")))
            }
            _ => Err(Failure::subcommand("pubsub", "CHANNELS, NUMSUB, NUMPAT, SHARDCHANNELS and SHARDNUMSUB")),
        }
    }
}

impl Session<'_> {
    /// Returns whether the client takes every array for a message, and so cannot run other commands.
    pub(super) fn only_listens(&self) -> bool {
        self.protocol == Protocol::Resp2 && !self.subscriptions.is_empty()
    }

    /// Runs a command that changes subscriptions, and queues a confirmation for each.
    pub(super) fn change_subscriptions(
        &mut self,
        call: &Call,
        kind: TopicKind,
        adds: bool,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        let command = call.command.name;
        let mut names = call.args[1..].to_vec();
        names.iter().try_for_each(|name| CommandError::check_message(name, b""))?;

        if names.is_empty() {
            names.extend(self.subscriptions.names[kind as usize].iter().cloned());
        }
        if names.is_empty() {
            output.push(&self.subscriptions.confirmation(command, kind, None), self.protocol);
        }

        for name in names {
            if adds {
                self.subscriptions.add((kind, name.clone()))?;
            } else {
                // The client expects no message for a subscription after this confirmation.
                let was_subscribed = !self.subscriptions.is_empty();
                self.subscriptions.remove(&(kind, name.clone()));
                self.queue_pushes(was_subscribed, true, output);
            }
            output.push(&self.subscriptions.confirmation(command, kind, Some(name)), self.protocol);
        }
        Ok(())
    }

    /// Moves the pushes that are in the mailbox to the output, or as many as keep that small.
    pub(super) fn queue_pushes(&self, is_subscribed: bool, needs_all: bool, output: &mut Output<'_>) {
        let mailbox = &self.client.mailbox;
        let channels = &self.server.channels;
        let mut may_listen = false;
        for push in (0..mailbox.len()).map_while(|_| mailbox.pop()) {
            // The token may have lost its right since the subscription.
            if matches!(push, Push::Message(..))
                && !std::mem::replace(&mut may_listen, true)
                && self.caller("subscribe", channels).and_then(|caller| caller.require(Right::Read, channels)).is_err()
            {
                self.client.disconnect();
                return mailbox.clear();
            }
            if is_subscribed || self.protocol == Protocol::Resp3 {
                output.push_shared(push.into_reply(self.protocol), self.protocol);
            }
            if output.is_large() && !needs_all {
                return;
            }
        }
    }
}
