//! Decides whether this node's cluster has taken the place of an older one (I-ONE).
//!
//! Seeds that have lost their data can create a second cluster while no surviving member reaches them. The survivors
//! still list the seeds' addresses as members, and report that when they connect. Such a claim alone does not show which
//! cluster is older: the second one lists those addresses too, and a restored cluster lists addresses at which it never ran.
//!
//! Only a founder, a member of layout 1, judges a claim, and only one to the address at which it was a founder. A cluster
//! lists an address once one of its stores has run there. If the founder has run there ever since the bootstrap, that
//! store came before it, whatever the clocks say. After a restart another disk may have been in its place, so the founder
//! compares the time of the bootstrap with the time since which the caller has been a member.
//!
//! The model is `tests/models/one_cluster.rs`.

use super::restored::is_restored;
use crate::protocol::types::{ClusterId, Wall};

/// A member of its cluster's first layout.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Founder {
    /// The member's peer address at the bootstrap.
    pub address: String,
    /// The time of the bootstrap.
    pub since: Wall,
    /// Whether the running process is another than the one that took part in the bootstrap.
    pub has_restarted: bool,
}

/// The report of another cluster's member that its layout lists a member at the address that it has called.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Claim {
    /// The caller's cluster.
    pub cluster: ClusterId,
    /// The address that it has called.
    pub address: String,
    /// The time since which the caller has been a member. Releases before 0.8.0 did not record it.
    pub member_since: Option<Wall>,
}

impl Founder {
    /// Returns whether the claim shows that this founder's cluster has replaced the caller's.
    #[must_use]
    pub fn has_replaced(&self, claim: &Claim) -> bool {
        if claim.address != self.address {
            return false;
        }

        let is_known_older = claim.member_since.is_some_and(|since| since < self.since);
        if is_restored(claim.cluster) {
            return is_known_older;
        }

        !self.has_restarted || is_known_older || claim.member_since.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cluster_that_came_first_counts_as_replaced() {
        let ordinary = ClusterId::from_bits(1);
        let restored = ClusterId::from_bits(0x5e57_04ed << 64);
        for (cluster, address, member_since, has_restarted, expected) in [
            (ordinary, "a:1", Some(9), false, true),
            (ordinary, "a:1", Some(9), true, false),
            (ordinary, "a:1", Some(1), true, true),
            (ordinary, "a:1", None, true, true),
            (ordinary, "moved:1", Some(1), false, false),
            (restored, "a:1", Some(1), true, true),
            (restored, "a:1", Some(9), false, false),
            (restored, "a:1", None, false, false),
        ] {
            let founder = Founder { address: "a:1".into(), since: Wall(5), has_restarted };
            let claim = Claim { cluster, address: address.into(), member_since: member_since.map(Wall) };
            assert_eq!(founder.has_replaced(&claim), expected, "{founder:?} {claim:?}");
        }
    }
}
