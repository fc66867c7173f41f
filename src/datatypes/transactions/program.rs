//! Runs Redis commands on a view.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::View;
use crate::datatypes::btree::Head;
use crate::datatypes::redis::{Context, Listings, Program, Reply, Requests, paged};
use crate::protocol::types::entry::{Change, Rejection};
use crate::protocol::types::{Bucket, Key, ObjectId, Wall};

/// A program with its bucket's limits.
pub(crate) struct BoundProgram<'a> {
    pub(crate) program: Program,
    pub(crate) bucket: &'a Bucket,
    pub(crate) is_cache: bool,
    pub(crate) max_value: u64,
    pub(crate) default_ttl: Option<Duration>,
    pub(crate) listings: &'a Listings,
    /// A random number from which new trees get their IDs, if the bucket can have pages.
    pub(crate) tree_seed: Option<u128>,
}

/// The keys that hold collections, with their backlogs.
pub(crate) type Backlogs = Vec<(ObjectId, usize)>;

/// A run's backlogs, expiry times and requests to the listener.
#[derive(Default)]
pub(crate) struct Findings {
    /// The keys that the run wrote, or those that it read if a value became too large.
    pub(crate) backlogs: Backlogs,
    /// The expiry of each key that had a value.
    pub(crate) expiries: BTreeMap<Bytes, Option<Wall>>,
    pub(crate) requests: Requests,
}

impl BoundProgram<'_> {
    /// Returns the output.
    pub(crate) fn run(
        &self,
        view: &mut View,
        Findings { backlogs, expiries, requests }: &mut Findings,
        mut on_read: impl FnMut(&View, &ObjectId),
    ) -> Result<Bytes, Rejection> {
        let now = view.now();
        let pages = &view.pages().clone();
        let id_of = |key: &Bytes| Key::new(key.clone()).map(|key| ObjectId::new(self.bucket.clone(), key));
        // A script that finds nothing often ends early, so it would reach its keys only over several runs.
        if self.program.has_script() && view.prefetch(self.program.keys().flat_map(id_of)) {
            return Ok(Bytes::new());
        }
        // A script can name a key that cannot exist.
        let mut read = |key: &Bytes| {
            let id = id_of(key).ok()?;
            let entry = view.discover(&id);
            on_read(view, &id);
            let entry = entry?;
            expiries.insert(key.clone(), entry.expires_at);
            backlogs.extend(Some((id, paged::backlog_of(&entry))).filter(|(_, backlog)| *backlog > 0));
            Some(entry)
        };
        let context = Context { now, max_value: self.max_value, default_ttl: self.default_ttl, pages };
        let (changes, output) = self.program.run_across(&mut read, self.listings, requests, context, self.tree_seed)?;
        backlogs.clear();
        for (key, change) in changes {
            match (id_of(&key), change) {
                (Ok(id), Change::Invalidate) if self.is_cache => view.set(id, None),
                (_, Change::Keep | Change::Invalidate) => {}
                (Ok(id), Change::Put(entry)) => {
                    // A root can be new or renamed, and the sweeper looks for it at the key that the head names.
                    let has_moved = paged::tree_of(&entry) != view.get(&id).and_then(paged::tree_of);
                    if has_moved && let Some(root) = paged::root_of(&entry) {
                        view.overwrite(
                            root.tree.head(self.bucket),
                            Some(Head::new(Some(id.key.clone()), &root).encode()),
                        );
                    }
                    backlogs.extend(Some((id.clone(), paged::backlog_of(&entry))).filter(|(_, backlog)| *backlog > 0));
                    view.set(id, Some(entry));
                }
                (Ok(id), Change::Delete) => view.set(id, None),
                (Err(invalid), _) => {
                    view.discard_writes();
                    requests.messages.clear();
                    let mut reply = Vec::new();
                    Reply::Error(format!("ERR {invalid}, so nothing was changed"))
                        .encode(self.program.protocol, &mut reply);
                    return Ok(reply.repeat(self.program.commands.len()).into());
                }
            }
        }
        Ok(output)
    }
}
