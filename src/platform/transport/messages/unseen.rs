//! The mark in an ack whose replica has a sibling that the write had not seen.
//!
//! [`WriteAck`] is a released type that cannot gain a field, so the mark follows its layout versions. No layout has that
//! version, and an older coordinator ignores it.

use super::WriteAck;

const HAS_UNSEEN: u64 = 0;

impl WriteAck {
    pub(crate) fn with_unseen(mut self, has_unseen: bool) -> Self {
        if has_unseen {
            self.layouts.push(HAS_UNSEEN);
        }
        self
    }

    pub(crate) fn has_unseen(&self) -> bool {
        self.layouts.last() == Some(&HAS_UNSEEN)
    }
}
