//! One digest for a replica's whole reply to a range, which it sends in the place of its keys.

use bytes::Bytes;

use super::FoundKey;
use crate::dynamo::replica::LocalListEntry;
use crate::platform::transport::messages::lists::ListedKey;
use crate::protocol::causality::digest_of_record;
use crate::protocol::quorum::list::KeyRangeReply;
use crate::protocol::types::Digest;

fn digest_of<'a>(keys: impl ExactSizeIterator<Item = (&'a Bytes, Digest)>) -> Digest {
    let mut encoded = Vec::with_capacity(64 * keys.len());
    for (key, digest) in keys {
        encoded.extend_from_slice(&(key.len() as u32).to_be_bytes());
        encoded.extend_from_slice(key);
        encoded.extend_from_slice(&digest.0);
    }
    digest_of_record(&encoded)
}

/// Returns the entry that stands for all `keys`. Its own key is empty, which no real one is.
pub(super) fn summarize(keys: &[(Bytes, LocalListEntry)]) -> ListedKey {
    let digest = digest_of(keys.iter().map(|(key, entry)| (key, entry.digest)));
    ListedKey { digest: Bytes::copy_from_slice(&digest.0), ..ListedKey::default() }
}

/// The keys, object digests and end of a reply.
#[derive(PartialEq, Eq)]
pub(super) struct PageDigest {
    digest: Digest,
    whole: Option<Bytes>,
}

impl PageDigest {
    /// Returns the digest that a replica has sent, or `None` if it has sent its keys.
    pub(super) fn sent_in(reply: &KeyRangeReply<FoundKey>) -> Option<Self> {
        let (_, summary) = reply.keys.first().filter(|(key, _)| key.is_empty())?;
        Some(Self { digest: summary.digest, whole: reply.whole.clone() })
    }

    pub(super) fn of_keys(reply: &KeyRangeReply<FoundKey>) -> Self {
        Self {
            digest: digest_of(reply.keys.iter().map(|(key, found)| (key, found.digest))),
            whole: reply.whole.clone(),
        }
    }
}
