//! Decides whether this node's cluster has taken the place of an older one (I-ONE).
//!
//! Seeds that have lost their data can create a second cluster while no surviving member reaches them. The survivors
//! still list the seeds' addresses as members, and claim them when they connect. A wrong stop is an outage of the real
//! cluster, so a claim counts only if all of these hold:
//!
//! - The caller has reached a member of its own cluster at that address before. A layout can list an address at which
//!   the cluster never served, through a wrong `node.advertise` or a restore. The caller checks this.
//! - The called node was a founder, a member of layout 1, at that address. A joiner does not know its cluster's age.
//! - The caller became a member before that bootstrap. The second cluster lists the same addresses, and a name can lead
//!   to another machine than it once did.
//!
//! The model is `tests/models/one_cluster.rs`.

use crate::protocol::types::Wall;

/// A member of its cluster's first layout.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Founder {
    /// The member's peer address at the bootstrap.
    pub address: String,
    /// The time of the bootstrap.
    pub since: Wall,
}

/// The report of another cluster's member that its cluster has had a member at the address that it has called.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Claim {
    /// The address that it has called.
    pub address: String,
    /// The time since which the caller has been a member. Releases before 0.8.0 did not record it.
    pub member_since: Option<Wall>,
}

impl Founder {
    /// Returns whether the claim shows that this founder's cluster has replaced the caller's.
    #[must_use]
    pub fn has_replaced(&self, claim: &Claim) -> bool {
        claim.address == self.address && claim.member_since.is_none_or(|since| since < self.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cluster_that_came_first_counts_as_replaced() {
        let founder = Founder { address: "a:1".into(), since: Wall(5) };
        for (address, member_since, expected) in
            [("a:1", Some(1), true), ("a:1", None, true), ("a:1", Some(9), false), ("moved:1", Some(1), false)]
        {
            let claim = Claim { address: address.into(), member_since: member_since.map(Wall) };
            assert_eq!(founder.has_replaced(&claim), expected, "{claim:?}");
        }
    }
}
