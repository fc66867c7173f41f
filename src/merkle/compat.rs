//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::merkle::{
    CompareParams as Terms, FingerprintWidth as Width, InvalidMerkleReply as Unexpected, KeyComparison as Mark,
    KeyFingerprint as Print, MAX_SCAN_BYTES as LISTED_MAX, MerkleAnswer as Answer, MerkleEntry as Entry,
    MerkleNode as Node, MerkleQuery as Question, MerkleReadPlan as Wanted, MerkleReadResult as Read,
    MerkleReply as Reply, MerkleRequest as Request, MerkleResponder as Answering, MerkleScan as Survey,
    NO_EXPIRY_HOUR as MAIN, first_retained_hour as first_kept,
};

#[doc(hidden)]
impl<'a> crate::merkle::MerkleResponder<'a> {
    pub fn wanted(&self) -> Option<crate::merkle::MerkleReadPlan> {
        self.next_read()
    }
}

#[doc(hidden)]
impl crate::merkle::CompareParams {
    pub fn counts(&self, class: u16, hour: u32) -> bool {
        self.includes(class, hour)
    }
}

#[doc(hidden)]
impl crate::merkle::Walk {
    pub const fn terms(&self) -> &crate::merkle::CompareParams {
        self.params()
    }
    pub fn give_up(&mut self) {
        self.abort()
    }
    pub fn wanted(&mut self, first: u32) -> Vec<crate::merkle::MerkleReadPlan> {
        self.next_reads(first)
    }
    pub fn ask(
        &mut self,
        read: &std::collections::BTreeMap<crate::types::PartitionId, crate::merkle::MerkleReadResult>,
    ) -> Option<crate::merkle::MerkleRequest> {
        self.build_request(read)
    }
    pub fn answered(
        &mut self,
        reply: crate::merkle::MerkleReply,
    ) -> Result<Vec<crate::merkle::Difference>, crate::merkle::InvalidMerkleReply> {
        self.handle_reply(reply)
    }
    pub fn lost(&mut self) {
        self.requeue()
    }
}

#[doc(hidden)]
impl crate::merkle::MerkleReadPlan {
    pub fn survey(&self, terms: &crate::merkle::CompareParams) -> crate::merkle::MerkleScan {
        self.start_scan(terms)
    }
}

#[doc(hidden)]
impl crate::merkle::MerkleScan {
    pub const fn wants(&self, leaf: u8) -> bool {
        self.needs_leaf(leaf)
    }
}
