//! Explains a missed quorum in terms of regions.

use crate::protocol::quorum::RegionOwners;
use crate::protocol::types::StoreId;

/// Returns the clauses to append to a quorum error: the regions in which too many replicas `failed`, and whether
/// `local_quorum` would work in region `home`. Returns nothing if all replicas are in `home`.
pub(super) fn describe(regions: &[RegionOwners], home: &str, failed: impl Fn(StoreId) -> bool) -> String {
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
    if !text.is_empty() && regions().any(|region| is_home(region) && has_quorum(region)) {
        text += &format!("; use local_quorum to rely on region {home} alone");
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
        assert_eq!(describe(&regions, "eu", failed), format!("{missing}; use local_quorum to rely on region eu alone"));
        assert_eq!(describe(&regions, "us", failed), missing);
        assert_eq!(describe(&regions[1..], "eu", failed), missing);
        assert_eq!(describe(&regions[1..], "us", failed), "");
        assert_eq!(describe(&regions, "eu", |_| false), "");
    }
}
