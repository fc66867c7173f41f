//! Reads the records of consecutive index entries with one iterator, instead of one lookup each.

use bytes::Bytes;

use crate::platform::storage::Entry;

/// Number of unwanted records that are worth passing to reach a wanted one.
const MAX_PASSED: usize = 4;

/// A scan of the objects that follows a scan of the index. The default has ended.
#[derive(Default)]
pub(super) struct RecordScan<'a>(pub(super) Option<Box<dyn Iterator<Item = Entry> + 'a>>);

impl RecordScan<'_> {
    /// Returns a key's record if it is among the next few. Otherwise the scan ends, and the caller's lookup finds out
    /// whether the record is missing or damaged.
    pub(super) fn advance_to(&mut self, stored: &Bytes) -> Option<Bytes> {
        let mut next = self.0.as_mut()?.take(MAX_PASSED + 1).map_while(Result::ok);
        let record = next.find(|(key, _)| key == stored).map(|(_, record)| record);
        if record.is_none() {
            self.0 = None;
        }
        record
    }
}
