//! The state machine that builds one page of a key listing.

use bytes::Bytes;

use super::cover::{Cover, Gap};
use super::merge::{Merge, MergeStep};
use crate::protocol::quorum::NoVote;
use crate::protocol::types::{PartitionId, StoreId};

/// Number of consecutive replies without progress after which a replica is replaced.
const MAX_STALLS: u32 = 2;
/// Lowest byte limit to request. Smaller replies would be mostly overhead.
const MIN_REPLY_BYTES: usize = 64 << 10;
/// Least and greatest number of keys to scan per round trip once a page has met deleted keys.
const SCAN_BATCH: (usize, usize) = (1024, 8192);

/// The caller's rules for partitioning, merging and sizing listed keys.
pub trait Keys {
    /// The entry that a replica returns for a key.
    type Said;
    /// Returns the key's partition.
    fn partition_of(&self, key: &Bytes) -> PartitionId;
    /// Merges the replicas' entries for a key. Returns `None` if the key should not be listed.
    fn join(&self, key: &Bytes, entries: Vec<Self::Said>) -> Option<Self::Said>;
    /// Returns the bytes that an entry counts against the page limit.
    fn bytes(&self, key: &Bytes, entries: &Self::Said) -> usize;
}

/// A request for keys to one replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct KeyRangeRequest {
    /// The stream index to pass back with the reply.
    pub(crate) stream: usize,
    /// The replica to query.
    pub(crate) store: StoreId,
    /// The partitions to list.
    pub(crate) partitions: Vec<PartitionId>,
    /// The exclusive start key; empty to start at the beginning.
    pub(crate) after: Bytes,
    /// Approximate number of keys to return.
    pub(crate) keys: usize,
    /// Approximate number of bytes to return.
    pub(crate) bytes: usize,
}

/// A replica's reply to a request for keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct KeyRangeReply<T> {
    /// The keys after the requested start key, in order.
    pub(crate) keys: Vec<(Bytes, T)>,
    /// The inclusive key up to which the reply is complete, or `None` if there are no more keys.
    pub(crate) whole: Option<Bytes>,
    /// The partitions that the replica could not list.
    pub(crate) unable: Vec<(PartitionId, NoVote)>,
}

/// A page with every key from the start position to `upto`, except those in `gaps`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ListPage<T> {
    /// The keys, in order.
    pub(crate) keys: Vec<(Bytes, T)>,
    /// The key after which the next page starts, or `None` on the last page.
    pub(crate) upto: Option<Bytes>,
    /// The partitions with too few responses. None of their keys is on the page.
    pub(crate) gaps: Vec<Gap>,
}

/// The next action for the caller of [`ListCore`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ListStep<T> {
    /// Send these requests, in addition to those in flight.
    Ask(Vec<KeyRangeRequest>),
    /// Wait for a reply or the deadline.
    Wait,
    /// The page is complete.
    Done(ListPage<T>),
}

#[derive(Debug)]
struct ReplicaStream {
    store: StoreId,
    partitions: Vec<PartitionId>,
    in_flight: bool,
    stalls: u32,
}

/// The start position and size limits of a page.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PageBounds {
    /// The exclusive start key; empty to start at the beginning.
    pub(crate) after: Bytes,
    /// Maximum number of keys.
    pub(crate) keys: usize,
    /// The size in bytes at which the page ends.
    pub(crate) bytes: usize,
}

/// The state machine for one page of keys.
#[derive(Debug)]
pub(crate) struct ListCore<K: Keys> {
    rules: K,
    wanted: PageBounds,
    cover: Cover,
    partitions: usize,
    merge: Merge<K::Said>,
    streams: Vec<ReplicaStream>,
    /// Partitions that need a replica, grouped by the key to resume after.
    unassigned: Vec<(Bytes, Vec<PartitionId>)>,
    keys: Vec<(Bytes, K::Said)>,
    bytes: usize,
    /// The last key taken from the merge.
    last_key: Bytes,
    /// Number of keys left off the page because they are deleted or expired.
    skipped: usize,
    deadline_passed: bool,
    /// Whether a timeout ends the page at the key that all streams have reached.
    cut_short: bool,
}

impl<K: Keys> ListCore<K> {
    /// Starts a page over all partitions of `cover`. `partitions` is their number.
    #[must_use]
    pub(crate) fn new(rules: K, wanted: PageBounds, cover: Cover, partitions: u32) -> Self {
        let all = (0..partitions).map(PartitionId).collect();
        Self {
            rules,
            cover,
            partitions: nonzero_count(partitions),
            merge: Merge::default(),
            streams: Vec::new(),
            unassigned: vec![(wanted.after.clone(), all)],
            keys: Vec::new(),
            bytes: 0,
            last_key: wanted.after.clone(),
            wanted,
            skipped: 0,
            deadline_passed: false,
            cut_short: false,
        }
    }

    /// Merges the available keys and returns the next action. See [`Cover::assign`] for `up` and `rank`.
    pub(crate) fn step<R: Ord>(
        &mut self,
        up: impl Fn(StoreId) -> bool,
        rank: impl Fn(StoreId) -> R,
    ) -> ListStep<K::Said> {
        loop {
            for (after, partitions) in std::mem::take(&mut self.unassigned) {
                let is_late = self.deadline_passed;
                for (store, mut partitions) in self.cover.assign(&partitions, |store| !is_late && up(store), &rank) {
                    partitions.sort_unstable();
                    self.merge.open(after.clone());
                    self.streams.push(ReplicaStream { store, partitions, in_flight: false, stalls: 0 });
                }
            }

            if self.keys.len() >= self.wanted.keys || self.bytes >= self.wanted.bytes {
                return ListStep::Done(self.finish_page(Some(self.last_key.clone())));
            }

            match self.merge.advance() {
                MergeStep::Done => return ListStep::Done(self.finish_page(None)),
                MergeStep::Key(key, entries) => self.add_key(key, entries),
                MergeStep::Wants(_) if self.cut_short => {
                    return ListStep::Done(self.finish_page(self.merge.reached().cloned()));
                }
                MergeStep::Wants(streams) if self.deadline_passed => {
                    let reached = self.merge.reached().cloned().unwrap_or_default();
                    if reached > self.wanted.after {
                        return ListStep::Done(self.finish_page(Some(reached)));
                    }
                    // Streams without any progress would block the whole page, so fail them.
                    for stream in streams {
                        if self.merge.complete_up_to(stream) == Some(&reached) {
                            self.fail_stream(stream, NoVote::TimedOut);
                        }
                    }
                }
                MergeStep::Wants(streams) => {
                    let idle: Vec<usize> =
                        streams.into_iter().filter(|index| !self.streams[*index].in_flight).collect();
                    if idle.is_empty() {
                        return ListStep::Wait;
                    }
                    return ListStep::Ask(idle.into_iter().map(|at| self.next_request(at)).collect());
                }
            }
        }
    }

    fn add_key(&mut self, key: Bytes, entries: Vec<(usize, K::Said)>) {
        self.last_key = key.clone();
        if self.cover.is_gap(self.rules.partition_of(&key)) {
            return;
        }
        if let Some(joined) = self.rules.join(&key, entries.into_iter().map(|(_, entries)| entries).collect()) {
            self.bytes += self.rules.bytes(&key, &joined);
            self.keys.push((key, joined));
        } else {
            self.skipped += 1;
        }
    }

    /// Builds a stream's next request.
    fn next_request(&mut self, index: usize) -> KeyRangeRequest {
        let stream = &mut self.streams[index];
        stream.in_flight = true;
        let keys = self.wanted.keys - self.keys.len();
        let bytes = self.wanted.bytes - self.bytes;
        // The page limit says nothing about how many deleted keys precede the next live one.
        let keys = match self.skipped {
            0 => keys,
            skipped => keys.max(skipped.saturating_mul(2).clamp(SCAN_BATCH.0, SCAN_BATCH.1)),
        };
        let (keys, bytes) = reply_limits(keys, bytes, stream.partitions.len(), self.partitions);

        KeyRangeRequest {
            stream: index,
            store: stream.store,
            partitions: stream.partitions.clone(),
            after: self.merge.complete_up_to(index).cloned().unwrap_or_default(),
            keys,
            bytes,
        }
    }

    /// Handles a replica's reply.
    pub(crate) fn on_answer(&mut self, stream: usize, answer: KeyRangeReply<K::Said>) {
        self.streams[stream].in_flight = false;
        let Some(before) = self.merge.complete_up_to(stream).cloned() else { return };
        let KeyRangeReply { mut keys, whole, unable } = answer;
        let store = self.streams[stream].store;

        let mut left = Vec::new();
        for (partition, reason) in unable {
            if let Ok(at) = self.streams[stream].partitions.binary_search(&partition) {
                self.streams[stream].partitions.remove(at);
                self.cover.fail(partition, store, reason);
                left.push(partition);
            }
        }
        if !left.is_empty() {
            self.unassigned.push((before.clone(), left));
        }

        if self.streams[stream].partitions.is_empty() {
            return self.merge.close(stream);
        }

        keys.retain(|(key, _)| self.streams[stream].partitions.binary_search(&self.rules.partition_of(key)).is_ok());
        let moved = whole.as_ref().is_none_or(|whole| *whole > before);
        if !self.merge.feed(stream, keys, whole) {
            return self.fail_stream(stream, NoVote::Failed);
        }

        self.streams[stream].stalls = if moved { 0 } else { self.streams[stream].stalls + 1 };
        if self.streams[stream].stalls >= MAX_STALLS {
            self.on_failed(stream, NoVote::TimedOut);
        }
    }

    /// Handles a failed request by reassigning its partitions. A timeout after the page has advanced ends the page
    /// instead: requests get less time as the deadline nears, so the replica may be healthy.
    pub(crate) fn on_failed(&mut self, stream: usize, reason: NoVote) {
        self.streams[stream].in_flight = false;
        if reason == NoVote::TimedOut && self.has_advanced() {
            self.cut_short = true;
        } else {
            self.fail_stream(stream, reason);
        }
    }

    /// Returns whether every partition has been read beyond the start of the page.
    fn has_advanced(&self) -> bool {
        let open = (0..self.streams.len()).filter_map(|at| self.merge.complete_up_to(at));
        open.chain(self.unassigned.iter().map(|(after, _)| after)).all(|bound| *bound > self.wanted.after)
    }

    fn fail_stream(&mut self, stream: usize, reason: NoVote) {
        let Some(before) = self.merge.complete_up_to(stream).cloned() else { return };
        self.merge.close(stream);
        let ReplicaStream { store, partitions, .. } = &mut self.streams[stream];
        let partitions = std::mem::take(partitions);
        partitions.iter().for_each(|partition| self.cover.fail(*partition, *store, reason));
        self.unassigned.push((before, partitions));
    }

    /// Makes the next step finish the page with the keys received so far.
    pub(crate) fn on_deadline(&mut self) {
        self.deadline_passed = true;
    }

    fn finish_page(&mut self, upto: Option<Bytes>) -> ListPage<K::Said> {
        let mut keys = std::mem::take(&mut self.keys);
        keys.retain(|(key, _)| !self.cover.is_gap(self.rules.partition_of(key)));
        ListPage { keys, upto, gaps: self.cover.gaps() }
    }
}

/// Returns the keys and bytes to request from a replica that lists `own` of `all` partitions. They are its share plus a
/// margin, because a few extra keys cost less than another round trip.
pub(crate) fn reply_limits(keys: usize, bytes: usize, own: usize, all: usize) -> (usize, usize) {
    let share = |total: usize| total.saturating_mul(own) / all;
    let likely = share(keys);
    (keys.min(likely + 3 * likely.isqrt() + 8), bytes.min(share(bytes).saturating_mul(2).max(MIN_REPLY_BYTES)))
}

fn nonzero_count(partitions: u32) -> usize {
    usize::try_from(partitions).unwrap_or(usize::MAX).max(1)
}
