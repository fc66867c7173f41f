//! The mark in an ack whose replica has a sibling that the write had not seen.
//!
//! In protocol 2, the mark follows its layout versions. No layout has that
//! version.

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
