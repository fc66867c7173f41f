//! Checks that some members' copies can do without the others'.

use std::collections::BTreeSet;

use crate::protocol::ring::{BucketSettings, Layout};
use crate::protocol::types::{Bucket, PartitionId, StoreId};

/// A partition of which half or more of the owners are absent.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "partition {partition}{} would have {present} of its {owners} copies, and needs a majority",
    .bucket.as_ref().map(|bucket| format!(" of bucket {bucket}")).unwrap_or_default()
)]
pub(crate) struct NoMajority {
    /// `None` for the buckets with the default replica counts.
    bucket: Option<Bucket>,
    partition: PartitionId,
    present: usize,
    owners: usize,
}

impl Layout {
    /// Checks that every quorum of every stored bucket has an owner that is not `absent`.
    pub(crate) fn check_majority_without(&self, absent: &BTreeSet<StoreId>) -> Result<(), NoMajority> {
        let spec = self.spec();
        let stored = spec.buckets.iter().filter(|(_, settings)| !settings.kind().is_cache());
        let special = stored.filter(|(_, settings)| self.class_of(settings) != 0);
        let special = special.map(|(bucket, settings)| (Some(bucket), settings));
        let mut all = [(None, &spec.default_bucket)].into_iter().chain(special);
        all.try_for_each(|(bucket, settings)| self.check_majority(bucket, settings, absent))
    }

    /// Like [`Layout::check_majority_without`], for one bucket.
    pub(crate) fn check_bucket_without(&self, bucket: &Bucket, absent: &BTreeSet<StoreId>) -> Result<(), NoMajority> {
        let settings = self.settings(bucket);
        if settings.kind().is_cache() { Ok(()) } else { self.check_majority(Some(bucket), settings, absent) }
    }

    /// Like [`Layout::check_majority_without`], for the buckets that have no settings.
    #[cfg(feature = "backup")]
    pub(crate) fn check_defaults_without(&self, absent: &BTreeSet<StoreId>) -> Result<(), NoMajority> {
        self.check_majority(None, &self.spec().default_bucket, absent)
    }

    fn check_majority(
        &self,
        bucket: Option<&Bucket>,
        settings: &BucketSettings,
        absent: &BTreeSet<StoreId>,
    ) -> Result<(), NoMajority> {
        for partition in self.grid().partitions() {
            let all = || self.owners(partition, settings).flat_map(|(_, owners)| owners);
            let owners = all().count();
            let present = all().filter(|owner| !absent.contains(&self.member(**owner).store)).count();
            if present < owners && 2 * present <= owners {
                return Err(NoMajority { bucket: bucket.cloned(), partition, present, owners });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::chain::tests::chain;
    use super::*;
    use crate::protocol::ring::{LayoutSpec, Role};

    #[test]
    fn every_stored_bucket_needs_a_majority() {
        let layout = chain(&[&[1, 2, 3]]).newest().clone();
        let absent = |count| layout.members().iter().take(count).map(|member| member.store).collect();
        assert_eq!(layout.check_majority_without(&absent(1)), Ok(()));
        assert_eq!(layout.check_majority_without(&absent(2)).unwrap_err().bucket, None);
        let name = Bucket::new("small").unwrap();
        for (role, refused) in [(Role::Store, Some(name.clone())), (Role::Cache, None)] {
            let buckets = [(name.clone(), BucketSettings { id: 1, n: 2, role, ..BucketSettings::default() })].into();
            let layout = Layout::new(LayoutSpec { buckets, ..layout.spec().clone() }).unwrap();
            assert_eq!(layout.check_majority_without(&absent(1)).err().and_then(|error| error.bucket), refused);
        }
    }
}
