//! A connection's side of `CLIENT TRACKING`.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::client_command::parse_client_id;
use super::failure::Failure;
use super::session::{Call, Session, keyword};
use super::tracker::{Reader, Tracker};
use crate::datatypes::redis::{Access, Reply, Scope};
use crate::kv::MAX_PREFIX_BYTES;
use crate::platform::security::tokens::Right;

/// Maximum number of a connection's prefixes. Every changed key is compared with each.
const MAX_PREFIXES: usize = 64;

/// The keys that a connection gets invalidations for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    AllReads,
    /// Those that it reads after `CLIENT CACHING YES`.
    OptIn,
    /// Those that it does not read after `CLIENT CACHING NO`.
    OptOut,
    /// All that have one of its prefixes.
    Broadcast,
}

/// The settings of a connection that tracks keys. Dropping them ends the invalidations.
pub(super) struct Tracking<'a> {
    tracker: &'a Tracker,
    reader: Reader,
    mode: Mode,
    skips_own_writes: bool,
    /// Whether `CLIENT CACHING` has made an exception for the next command or transaction.
    has_exception: bool,
    databases: BTreeSet<usize>,
}

impl Drop for Tracking<'_> {
    fn drop(&mut self) {
        self.tracker.leave(self.reader.client.id);
    }
}

impl Session<'_> {
    /// Runs `CLIENT TRACKING ON|OFF [REDIRECT id] [PREFIX prefix]... [BCAST] [OPTIN] [OPTOUT] [NOLOOP]`.
    pub(super) async fn set_tracking(&mut self, switch: &Bytes, options: &[Bytes]) -> Result<Reply, Failure> {
        let mut reader =
            Reader { client: Arc::clone(self.client), target: Arc::clone(self.client), prefixes: Vec::new() };
        let mut options = options.iter();
        let mut mode = Mode::AllReads;
        let mut skips_own_writes = false;

        while let Some(option) = options.next() {
            let mut value = || options.next().ok_or(Failure::SYNTAX);
            match (keyword(option).as_str(), mode) {
                ("redirect", _) => {
                    let target =
                        self.server.clients.get(parse_client_id(value()?)?).filter(|target| self.may_control(target));
                    let missing =
                        "The client ID you want redirect to does not exist; it must use the same node and token";
                    reader.target = target.ok_or(Failure::invalid(missing))?;
                }
                ("prefix", _) => reader.prefixes.push(value()?.clone()),
                ("noloop", _) => skips_own_writes = true,
                ("bcast", Mode::AllReads | Mode::Broadcast) => mode = Mode::Broadcast,
                ("optin", Mode::AllReads | Mode::OptIn) => mode = Mode::OptIn,
                ("optout", Mode::AllReads | Mode::OptOut) => mode = Mode::OptOut,
                ("bcast" | "optin" | "optout", _) => {
                    return Err(Failure::invalid("You can't use more than one of BCAST, OPTIN and OPTOUT"));
                }
                _ => return Err(Failure::SYNTAX),
            }
        }

        match keyword(switch).as_str() {
            "on" => self.start_tracking(reader, mode, skips_own_writes).await?,
            "off" => self.tracking = None,
            _ => return Err(Failure::SYNTAX),
        }
        Ok(Reply::OK)
    }

    async fn start_tracking(&mut self, mut reader: Reader, mode: Mode, skips_own_writes: bool) -> Result<(), Failure> {
        if self.tracking.as_ref().is_some_and(|tracking| tracking.mode != mode) {
            return Err(Failure::invalid("You can't switch the mode before disabling tracking for this client"));
        }

        match (mode, reader.prefixes.is_empty()) {
            (Mode::Broadcast, true) => reader.prefixes.push(Bytes::new()),
            (Mode::Broadcast, false) | (_, true) => {}
            (_, false) => return Err(Failure::invalid("PREFIX option requires BCAST mode to be enabled")),
        }
        let earlier = self.tracking.iter().flat_map(|tracking| &tracking.reader.prefixes);
        reader.prefixes = BTreeSet::from_iter(earlier.chain(&reader.prefixes).cloned()).into_iter().collect();
        if reader.prefixes.len() > MAX_PREFIXES || reader.prefixes.iter().any(|prefix| prefix.len() > MAX_PREFIX_BYTES)
        {
            return Err(Failure::Refused(format!(
                "a connection can track {MAX_PREFIXES} prefixes of up to {MAX_PREFIX_BYTES} bytes"
            )));
        }

        let mut databases = self.tracking.as_ref().map(|tracking| tracking.databases.clone()).unwrap_or_default();
        databases.insert(self.selected);
        for database in &databases {
            self.join(*database, &reader).await?;
        }

        match &mut self.tracking {
            Some(tracking) => {
                (tracking.reader, tracking.skips_own_writes, tracking.databases) = (reader, skips_own_writes, databases)
            }
            none => {
                *none = Some(Box::new(Tracking {
                    tracker: &self.server.tracker,
                    reader,
                    mode,
                    skips_own_writes,
                    has_exception: false,
                    databases,
                }))
            }
        }
        Ok(())
    }

    async fn join(&self, database: usize, reader: &Reader) -> Result<(), Failure> {
        let bucket = &self.server.buckets[database];
        // A broadcast shows keys that the client has not read.
        if !reader.prefixes.is_empty() {
            self.caller("client", bucket)?.require(Right::Read, bucket)?;
        }
        self.server.tracker.join(database, bucket, reader.clone()).await.map_err(Failure::of_read)
    }

    /// Extends tracking to a database that the connection is about to select.
    pub(super) async fn track_database(&mut self, database: usize) -> Result<(), Failure> {
        let Some(tracking) = self.tracking.as_ref().filter(|tracking| !tracking.databases.contains(&database)) else {
            return Ok(());
        };
        self.join(database, &tracking.reader).await?;
        self.tracking.iter_mut().for_each(|tracking| _ = tracking.databases.insert(database));
        Ok(())
    }

    /// Records the keys of a command or a transaction. It must run before the connection next sends its pushes.
    pub(super) fn track(&mut self, calls: &[Call]) {
        let Some(tracking) = &mut self.tracking else { return };
        let tracker = tracking.tracker;
        let database = self.selected;
        let id = self.client.id;
        let is_tracked = std::mem::take(&mut tracking.has_exception) == (tracking.mode == Mode::OptIn);
        for call in calls {
            if call.is_write() && !tracking.skips_own_writes {
                tracker.invalidate_own(database, id, call.keys());
            }
            if is_tracked && (call.command.access == Access::Read || call.command.scope == Scope::Script) {
                let prefixes = &tracking.reader.prefixes;
                let is_wanted =
                    |key: &&Bytes| prefixes.is_empty() || prefixes.iter().any(|prefix| key.starts_with(prefix));
                tracker.track(database, id, call.keys().filter(is_wanted));
            }
        }
    }

    pub(super) fn set_caching(&mut self, answer: &Bytes) -> Result<Reply, Failure> {
        match (self.tracking.as_mut(), keyword(answer).as_str()) {
            (Some(tracking), "yes") if tracking.mode == Mode::OptIn => tracking.has_exception = true,
            (Some(tracking), "no") if tracking.mode == Mode::OptOut => tracking.has_exception = true,
            (_, "yes" | "no") => {
                return Err(Failure::invalid("CLIENT CACHING YES needs tracking in OPTIN mode, and NO in OPTOUT mode"));
            }
            _ => return Err(Failure::SYNTAX),
        }
        Ok(Reply::OK)
    }

    /// Returns the ID of the connection that gets this one's invalidations, 0 for this one, or -1 without tracking.
    pub(super) fn redirection(&self) -> i64 {
        let target = self.tracking.as_ref().map_or(-1, |tracking| tracking.reader.target.id);
        if target == self.client.id { 0 } else { target }
    }

    pub(super) fn tracking_info(&self) -> Reply {
        let flags = self.tracking.as_ref().map_or(vec!["off"], |tracking| {
            let mode: &[_] = match tracking.mode {
                Mode::AllReads => &[],
                Mode::Broadcast => &["bcast"],
                Mode::OptIn => &["optin", "caching-yes"],
                Mode::OptOut => &["optout", "caching-no"],
            };
            let mode = mode.iter().copied().take(1 + usize::from(tracking.has_exception));
            ["on"].into_iter().chain(mode).chain(tracking.skips_own_writes.then_some("noloop")).collect()
        });
        Reply::fields([
            ("flags", Reply::Set(flags.into_iter().map(Reply::bulk).collect())),
            ("redirect", Reply::Integer(self.redirection())),
            ("prefixes", Reply::bulks(self.tracking.iter().flat_map(|tracking| tracking.reader.prefixes.clone()))),
        ])
    }
}
