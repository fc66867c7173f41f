//! The Redis protocol.
//!
//! A `connection` runs the `decoder` and passes each command to its `session`, which checks the caller's `access`.
//! Commands on keys wait in a `pipeline`, and then run on their `database` as pure programs of `datatypes::redis`. One
//! that is `blocking` runs again when its keys change. `pubsub` and `tracking` reach a connection through its
//! `mailbox`. An `outage` makes commands wait, and a write whose reply is lost gets a `repeat`. If a command still fails,
//! `resend` decides how its client learns that. The other files hold the commands that concern several keys, the connection or the node.

mod access;
mod across_keys;
mod blocking;
mod client_command;
mod clients;
mod combine;
mod connection;
mod database;
mod decoder;
mod failure;
mod flush;
mod handshake;
mod health;
mod held_replies;
mod info;
mod key_counts;
mod linger;
mod mailbox;
mod mergeable;
mod metering;
mod multi_key;
mod outage;
mod output;
mod pipeline;
mod port;
mod pubsub;
mod redelivery;
mod repeat;
mod resend;
mod scan;
mod scripts;
mod server;
mod session;
mod socket;
mod tracker;
mod tracking;
mod transaction;
mod watched;
mod write_ids;

pub(crate) use port::Port;
pub(crate) use server::Server;
