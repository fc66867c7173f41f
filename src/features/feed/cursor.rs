//! The content of a [`ChangeCursor`].
//!
//! The text is unpadded base64url of a version byte, a checksum of bucket, prefix and content, and the content as
//! protobuf. It is not signed, because a false position misleads only the client that sends it.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use prost::Message;

use crate::kv::{ChangeCursor, Error};
use crate::platform::transport::messages::changes::LogPosition;
use crate::protocol::ring::FeedId;
use crate::protocol::types::{Bucket, StoreId};

const VERSION: u8 = 1;
const CHECKSUM_LEN: usize = 8;
/// Number of reported states that a cursor remembers.
const MAX_RECENT: usize = 16;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Cursor {
    /// The low half of the cluster ID, which a snapshot restore changes.
    #[prost(fixed64, tag = "1")]
    pub(super) cluster: u64,
    #[prost(message, required, tag = "2")]
    pub(super) feed: FeedId,
    /// The newest layout version of the node that issued the cursor.
    #[prost(uint64, tag = "3")]
    pub(super) layout: u64,
    /// Every delete that was collected in an older layout than this has been reported.
    #[prost(uint64, tag = "4")]
    pub(super) collected_before: u64,
    /// The number of removed stores whose deletes have all been reported.
    #[prost(uint64, tag = "5")]
    pub(super) removed_stores: u64,
    /// The key after which the initial scan continues, until it has finished.
    #[prost(bytes = "bytes", optional, tag = "6")]
    pub(super) scan: Option<Bytes>,
    /// The position in each member's log, unless that is its start.
    #[prost(message, repeated, tag = "7")]
    pub(super) logs: Vec<LogCursor>,
    /// Hashes of the states that were reported last. They suppress the entries of the other replicas.
    #[prost(fixed64, repeated, tag = "8")]
    recent: Vec<u64>,
    /// Whether every page so far was read by the rules for complete pages.
    #[prost(bool, tag = "9")]
    pub(super) can_complete: bool,
    /// Whether those pages also waited for the locks of transactions. Release 0.8.0 does not, and drops this field.
    #[prost(bool, tag = "10")]
    pub(super) waits_for_locks: bool,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct LogCursor {
    /// The low half of the store ID.
    #[prost(fixed64, tag = "1")]
    store: u64,
    #[prost(message, required, tag = "2")]
    pub(super) position: LogPosition,
    /// Whether the log has lost entries since the consumer last reached the end of all logs.
    #[prost(bool, tag = "3")]
    pub(super) is_broken: bool,
}

impl LogCursor {
    pub(super) fn is_at_start(&self) -> bool {
        self.position == LogPosition::default() && !self.is_broken
    }
}

impl Cursor {
    /// Returns the position in a store's log. A store that the cursor does not know is read from the start.
    pub(super) fn log(&self, store: StoreId) -> LogCursor {
        let store = store.bits() as u64;
        self.logs.iter().find(|log| log.store == store).copied().unwrap_or(LogCursor { store, ..LogCursor::default() })
    }

    /// Moves the position in a store's log past entries that have nothing to report, if it is at `from`.
    pub(super) fn skip(&mut self, store: StoreId, from: LogPosition, to: LogPosition) {
        let log = self.log(store);
        if log.position == from && from != to {
            self.logs.retain(|other| other.store != log.store);
            self.logs.push(LogCursor { position: to, ..log });
        }
    }

    /// Records that a state is being reported. Returns false if it has just been reported.
    pub(super) fn remember(&mut self, state: u64) -> bool {
        let is_new = !self.recent.contains(&state);
        if is_new {
            self.recent.push(state);
        }
        is_new
    }

    pub(super) fn encode(mut self, bucket: &Bucket, prefix: &[u8]) -> ChangeCursor {
        self.recent.drain(..self.recent.len().saturating_sub(MAX_RECENT));
        let content = self.encode_to_vec();
        ChangeCursor::new(
            URL_SAFE_NO_PAD.encode([&[VERSION][..], &checksum(bucket, prefix, &content), &content].concat()),
        )
    }

    pub(super) fn parse(cursor: &ChangeCursor, bucket: &Bucket, prefix: &[u8]) -> Result<Self, Error> {
        let damaged =
            || Error::bad_parameter("invalid cursor; send `now`, or the cursor from the previous page unchanged");
        let bytes = URL_SAFE_NO_PAD.decode(cursor.as_str()).map_err(|_| damaged())?;
        let Some((&VERSION, rest)) = bytes.split_first() else { return Err(damaged()) };
        let (sum, content) = rest.split_first_chunk().ok_or_else(damaged)?;
        if *sum != checksum(bucket, prefix, content) {
            return Err(Error::bad_parameter(
                "this cursor is damaged, or is for another bucket or prefix; use the same ones as for the previous page",
            ));
        }
        Self::decode(content).ok().filter(|cursor| cursor.recent.len() <= MAX_RECENT).ok_or_else(damaged)
    }
}

fn checksum(bucket: &Bucket, prefix: &[u8], content: &[u8]) -> [u8; CHECKSUM_LEN] {
    hash_of(&[b"change cursor", bucket.as_str().as_bytes(), prefix, content]).to_be_bytes()
}

pub(super) fn hash_of(parts: &[&[u8]]) -> u64 {
    let mut hasher = blake3::Hasher::new();
    let mut hash = [0; 8];
    for part in parts {
        hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
    }
    hasher.finalize_xof().fill(&mut hash);
    u64::from_be_bytes(hash)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::ErrorCode;

    fn cursor(members: u64) -> Cursor {
        let position = LogPosition { offset: 1 << 40, time: 1_800_000_000_000 };
        Cursor {
            cluster: u64::MAX,
            feed: FeedId { bucket_id: 0x4000_0001_0000_0002, generation: 1 },
            layout: 9,
            collected_before: 8,
            removed_stores: 1,
            scan: None,
            logs: (1..=members).map(|store| LogCursor { store, position, is_broken: false }).collect(),
            recent: Vec::new(),
            can_complete: false,
            waits_for_locks: false,
        }
    }

    #[test]
    fn format_is_stable_and_bound_to_bucket_and_prefix() {
        let bucket = Bucket::new("b").unwrap();
        let other = Bucket::new("c").unwrap();
        let text = cursor(1).encode(&bucket, b"p");
        assert_eq!(
            text.as_str(),
            "AfbRMhuKF_vMCf__________EgsJAgAAAAEAAEAQARgJIAgoAToZCQEAAAAAAAAAEg4IgICAgIAgEICg8cKxNA"
        );
        assert_eq!(Cursor::parse(&text, &bucket, b"p"), Ok(cursor(1)));
        assert!(Cursor::parse(&text, &other, b"p").is_err() && Cursor::parse(&text, &bucket, b"").is_err());
        for len in 0..text.as_str().len() {
            let error = Cursor::parse(&ChangeCursor::new(&text.as_str()[..len]), &bucket, b"p").unwrap_err();
            assert_eq!((error.code, error.reason()), (ErrorCode::BadParameter, None));
        }
    }

    #[test]
    fn length_is_within_the_documented_bound() {
        for members in [3, 200] {
            let mut cursor = cursor(members);
            (1..1000).for_each(|state| assert!(cursor.remember(state) && !cursor.remember(state)));
            let len = cursor.encode(&Bucket::new("b").unwrap(), b"").as_str().len() as u64;
            assert!(len <= 260 + 36 * members, "{len}");
        }
    }
}
