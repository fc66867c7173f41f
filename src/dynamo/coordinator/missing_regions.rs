//! Explains a missed quorum in terms of regions.

use crate::protocol::quorum::RegionOwners;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::StoreId;

/// Returns the clauses to append to a quorum error: the regions in which too many replicas `failed`, and whether
/// `local_quorum` would work in region `home`. Returns nothing if all replicas are in `home`.
pub(super) fn describe(
    regions: &[RegionOwners],
    home: &str,
    kind: BucketKind,
    failed: impl Fn(StoreId) -> bool,
) -> String {
    let regions = || regions.iter().filter(|region| !region.owners.is_empty());
    let is_home = |region: &RegionOwners| *region.region == *home;
    let failures = |region: &RegionOwners| region.owners.iter().filter(|owner| failed(**owner)).count();
    let has_quorum = |region: &RegionOwners| 2 * failures(region) < region.owners.len();
    let mut text = String::new();
    if regions().all(is_home) {
        return text;
    }
    for region in regions().filter(|region| failures(region) > 0) {
        let name = &region.region;
        let n = region.owners.len();
        text += &format!("; region {name} is missing {} of {n} replicas", failures(region));
    }

    // A linearizable key needs a majority of all regions. The advice names both options, because a client's write may
    // begin with a read at `r`, and a node's write with one at `w`.
    let can_stay_local =
        kind != BucketKind::Linearizable && regions().any(|region| is_home(region) && has_quorum(region));
    if !text.is_empty() && can_stay_local {
        text += &format!(
            "; to rely on region {home} alone, read with r=local_quorum and write with w=local_quorum (an update needs both)"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_quorum_is_suggested_only_where_it_can_succeed() {
        let region = |name: &str, first: u128| RegionOwners {
            region: name.into(),
            n: 3,
            owners: (first..first + 3).map(StoreId::from_bits).collect(),
        };
        let regions = [region("eu", 1), region("us", 4)];
        let failed = |store: StoreId| store.bits() > 4;
        let missing = "; region us is missing 2 of 3 replicas";
        let kind = BucketKind::LastWriteWins;
        let advised = describe(&regions, "eu", kind, failed);
        assert!(advised.starts_with(&format!("{missing}; to rely on region eu alone, read with r=")), "{advised}");
        assert_eq!(describe(&regions, "eu", BucketKind::Linearizable, failed), missing);
        assert_eq!(describe(&regions, "us", kind, failed), missing);
        assert_eq!(describe(&regions[1..], "eu", kind, failed), missing);
        assert_eq!(describe(&regions[1..], "us", kind, failed), "");
        assert_eq!(describe(&regions, "eu", kind, |_| false), "");
    }
}
