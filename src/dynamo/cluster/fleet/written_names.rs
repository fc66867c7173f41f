//! The names that clients of a fleet have written to without creating a bucket.
//!
//! After a loss, such a name may have no key left, and still must not pass for a new bucket. The members exchange the set with
//! every query. It only grows, and may contain other names too.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::protocol::types::Bucket;

const WORDS: usize = 32;

/// One bit for each hash of a name.
#[derive(Default)]
pub(crate) struct WrittenNames([AtomicU64; WORDS]);

impl WrittenNames {
    pub(crate) fn insert(&self, bucket: &Bucket) {
        let (word, bit) = self.position(bucket);
        // Nearly every write finds the bit set, and then does not contend for it.
        if word.load(Ordering::Relaxed) & bit == 0 {
            word.fetch_or(bit, Ordering::Relaxed);
        }
    }

    pub(crate) fn may_contain(&self, bucket: &Bucket) -> bool {
        let (word, bit) = self.position(bucket);
        word.load(Ordering::Relaxed) & bit != 0
    }

    pub(super) fn to_wire(&self) -> Vec<u64> {
        self.0.iter().map(|word| word.load(Ordering::Relaxed)).collect()
    }

    pub(super) fn merge(&self, words: &[u64]) {
        for (own, other) in self.0.iter().zip(words) {
            own.fetch_or(*other, Ordering::Relaxed);
        }
    }

    fn position(&self, bucket: &Bucket) -> (&AtomicU64, u64) {
        let hash = crc32fast::hash(bucket.as_str().as_bytes()) as usize;
        (&self.0[hash / 64 % WORDS], 1 << (hash % 64))
    }
}
