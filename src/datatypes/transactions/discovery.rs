//! Finds the keys of a script that ends as soon as one is missing, without running it again for each.
//!
//! At first a missing key reads as absent. If that keeps finding few keys, it gets the value of a similar key, which takes
//! a loop to its end. If that fails too, because each key names the next, the run waits for each load.

#![cfg_attr(not(feature = "redis"), allow(dead_code, reason = "only scripts discover keys"))]

use std::collections::BTreeMap;

use crate::datatypes::redis::paged;
use crate::protocol::types::ObjectId;
use crate::protocol::types::entry::Entry;
use crate::protocol::types::version::Version;

/// The numbers of slow runs after which an attempt guesses, and fetches. A slow run adds less than half to the loaded keys.
const GUESS_AFTER: u32 = 4;
const FETCH_AFTER: u32 = 6;
/// Number of values that a run may guess for each loaded key. A loop over guessed values may never end.
const GUESSES_PER_KEY: usize = 4;
/// Number of keys on each side among which the most similar is chosen.
const NEIGHBOURS: usize = 4;

/// A key's state, as a step found it.
#[derive(Clone, Default, Debug)]
pub(crate) struct KeyState {
    /// The value. It may be omitted if the view knows this version.
    pub(crate) entry: Option<Entry>,
    pub(crate) version: Version,
    /// GC resets a deleted key's version, but only after it has raised this.
    pub(crate) gc_epoch: u64,
}

/// Reads a key, and blocks until it has the result. Returns `None` after a failure.
pub(crate) type Fetch = Box<dyn Fn(&ObjectId) -> Option<KeyState> + Send + Sync>;

#[derive(Default)]
pub(super) struct Discovery {
    slow_runs: u32,
    /// The number of loaded keys at the start of the run.
    loaded: usize,
    /// The number and the size of this run's guesses.
    guesses: usize,
    guessed_bytes: usize,
    fetch: Option<Fetch>,
}

impl Discovery {
    pub(super) fn begin_run(&mut self, loaded: usize) {
        let gained = loaded - self.loaded;
        let slow_runs = self.slow_runs + u32::from(gained > 0 && 2 * gained < self.loaded);
        *self = Self { slow_runs, loaded, ..Self::default() };
    }

    pub(super) const fn wants_fetch(&self) -> bool {
        self.slow_runs >= FETCH_AFTER
    }

    pub(super) fn set_fetch(&mut self, fetch: Option<Fetch>) {
        self.fetch = fetch;
    }

    pub(super) fn fetch(&mut self, id: &ObjectId) -> Option<KeyState> {
        let state = self.fetch.as_ref()?(id);
        self.fetch.take_if(|_| state.is_none());
        state
    }

    /// Returns the value of a loaded key with a similar name. Wrong guesses lead to useless loads, so they get only a part
    /// of the `room` that is left, in bytes.
    pub(super) fn guess(&mut self, id: &ObjectId, known: &BTreeMap<ObjectId, KeyState>, room: usize) -> Option<Entry> {
        if self.slow_runs < GUESS_AFTER
            || self.guesses >= GUESSES_PER_KEY * self.loaded
            || self.guessed_bytes > room / 4
        {
            return None;
        }
        let length = |id: &ObjectId| id.key.as_bytes().len();
        let neighbours = known.range(..id).rev().take(NEIGHBOURS).chain(known.range(id..).take(NEIGHBOURS));
        let (_, similar) = neighbours.min_by_key(|(other, _)| length(other).abs_diff(length(id)))?;
        let guess = similar.entry.clone().filter(|entry| paged::tree_of(entry).is_none())?;
        self.guesses += 1;
        self.guessed_bytes += length(id) + guess.value.len();
        Some(guess)
    }
}
