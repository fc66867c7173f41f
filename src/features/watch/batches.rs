//! The size of the batches in which a source reports all its keys.
//!
//! Each reply costs a peer call, and a change goes to every reader. Batches therefore grow with the number of readers.

use std::collections::BTreeMap;
use std::time::Duration;

use super::follower::PEER_TIMEOUT;
use crate::protocol::types::{Mono, StoreId};

/// Keys in a full batch, for each reader. A source then sends one reply for this many commits.
const KEYS_PER_READER: u64 = 4;
/// The delay for one reader. It grows with the square of their number, as the polls between them do.
const DELAY_UNIT: Duration = Duration::from_millis(2);
const MAX_DELAY: Duration = Duration::from_millis(250);

/// A batch is due when it has this many keys, or after this delay.
pub(super) struct Batch {
    pub(super) keys: u64,
    pub(super) delay: Duration,
}

/// The peers that read all keys of a source, with the time of their latest poll.
#[derive(Default)]
pub(super) struct Batches(BTreeMap<StoreId, Mono>);

impl Batches {
    /// Records a poll, and returns the batch that it may wait for.
    pub(super) fn for_poll(&mut self, reader: StoreId, now: Mono) -> Batch {
        self.0.retain(|_, polled| now.since(*polled) < PEER_TIMEOUT);
        self.0.insert(reader, now);
        let readers = self.0.len() as u32;
        let delay = DELAY_UNIT.saturating_mul(readers.saturating_pow(2)).min(MAX_DELAY);
        Batch { keys: KEYS_PER_READER * u64::from(readers), delay }
    }
}
