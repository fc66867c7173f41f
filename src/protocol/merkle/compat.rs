//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::protocol::merkle::{
    CompareParams as Terms, FingerprintWidth as Width, InvalidMerkleReply as Unexpected, KeyComparison as Mark,
    KeyFingerprint as Print, MAX_SCAN_BYTES as LISTED_MAX, MerkleAnswer as Answer, MerkleEntry as Entry,
    MerkleNode as Node, MerkleQuery as Question, MerkleReadPlan as Wanted, MerkleReadResult as Read,
    MerkleReply as Reply, MerkleRequest as Request, MerkleResponder as Answering, MerkleScan as Survey,
    NO_EXPIRY_HOUR as MAIN, first_retained_hour as first_kept,
};

#[doc(hidden)]
impl<'a> crate::protocol::merkle::MerkleResponder<'a> {
    pub fn wanted(&self) -> Option<crate::protocol::merkle::MerkleReadPlan> {
        self.next_read()
    }
}

#[doc(hidden)]
impl crate::protocol::merkle::CompareParams {
    pub fn counts(&self, class: u16, hour: u32) -> bool {
        self.includes(class, hour)
    }
}

#[doc(hidden)]
impl crate::protocol::merkle::Walk {
    pub const fn terms(&self) -> &crate::protocol::merkle::CompareParams {
        self.params()
    }
    pub fn give_up(&mut self) {
        self.abort()
    }
    pub fn wanted(&mut self, first: u32) -> Vec<crate::protocol::merkle::MerkleReadPlan> {
        self.next_reads(first)
    }
    pub fn ask(
        &mut self,
        read: &std::collections::BTreeMap<
            crate::protocol::types::PartitionId,
            crate::protocol::merkle::MerkleReadResult,
        >,
    ) -> Option<crate::protocol::merkle::MerkleRequest> {
        self.build_request(read)
    }
    pub fn answered(
        &mut self,
        reply: crate::protocol::merkle::MerkleReply,
    ) -> Result<Vec<crate::protocol::merkle::Difference>, crate::protocol::merkle::InvalidMerkleReply> {
        self.handle_reply(reply)
    }
    pub fn lost(&mut self) {
        self.requeue()
    }
}

#[doc(hidden)]
impl crate::protocol::merkle::MerkleReadPlan {
    pub fn survey(&self, terms: &crate::protocol::merkle::CompareParams) -> crate::protocol::merkle::MerkleScan {
        self.start_scan(terms)
    }
}

#[doc(hidden)]
impl crate::protocol::merkle::MerkleScan {
    pub const fn wants(&self, leaf: u8) -> bool {
        self.needs_leaf(leaf)
    }
}
