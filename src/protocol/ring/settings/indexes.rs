//! The definitions of secondary indexes, which a layout keeps in its trailer.

use crate::protocol::index::{
    IndexError, IndexId, IndexScope, IndexSpec, IndexVersion, MAX_PER_BUCKET, MAX_PER_CLUSTER, check_name,
};
use crate::protocol::ring::trailer::Trailer;
use crate::protocol::ring::{BucketKind, Layout, LayoutError, LayoutSpec};
use crate::protocol::types::Bucket;

/// A secondary index of a bucket's current generation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Index {
    pub(crate) bucket: Bucket,
    pub(crate) name: String,
    pub(crate) id: IndexId,
    pub(crate) spec: IndexSpec,
    pub(crate) version: IndexVersion,
}

impl Index {
    pub(in crate::protocol::ring) fn sort_key(&self) -> (&Bucket, &str) {
        (&self.bucket, &self.name)
    }
}

impl BucketKind {
    /// Refuses caches, and values that can match after a merge although no replica's copy does.
    pub(crate) const fn check_indexable(self) -> Result<(), IndexError> {
        match self {
            Self::Siblings | Self::LastWriteWins | Self::Linearizable => Ok(()),
            Self::Cache => Err(IndexError::Kind("cache")),
            Self::Mergeable(data_type) => Err(IndexError::Kind(data_type.name())),
        }
    }
}

impl Layout {
    /// Returns all indexes, sorted by bucket and name.
    pub(crate) fn indexes(&self) -> &[Index] {
        self.trailer().map_or(&[], |trailer| &trailer.indexes)
    }

    pub(crate) fn indexes_of<'a>(&'a self, bucket: &'a Bucket) -> impl Iterator<Item = &'a Index> {
        self.indexes().iter().filter(move |index| index.bucket == *bucket)
    }

    pub(crate) fn index(&self, bucket: &Bucket, name: &str) -> Option<&Index> {
        let all = self.indexes();
        all.binary_search_by(|index| index.sort_key().cmp(&(bucket, name))).ok().map(|at| &all[at])
    }

    /// Validates an index that this layout's successor would add. Returns `None` if it exists already.
    pub(crate) fn new_index(&self, bucket: &Bucket, name: &str, spec: &IndexSpec) -> Result<Option<Index>, IndexError> {
        check_name(name)?;
        spec.check()?;
        match self.index(bucket, name) {
            Some(existing) if existing.spec == *spec => return Ok(None),
            Some(existing) => {
                return Err(IndexError::Differs { name: name.to_owned(), existing: existing.spec.clone() });
            }
            None => {}
        }

        let settings = self.settings(bucket);
        settings.kind().check_indexable()?;
        if spec.scope == IndexScope::Group && settings.delimiter().is_none() {
            return Err(IndexError::NoGroups);
        }
        if self.indexes_of(bucket).count() >= MAX_PER_BUCKET || self.indexes().len() >= MAX_PER_CLUSTER {
            return Err(IndexError::TooMany);
        }

        let id = self.next_index_id(bucket, name);
        Ok(Some(Index {
            bucket: bucket.clone(),
            name: name.to_owned(),
            id,
            spec: spec.clone(),
            version: IndexVersion::V2,
        }))
    }

    /// Builds the successor with changed indexes, which starts format version 5 if necessary.
    pub(crate) fn change_indexes(&self, change: impl FnOnce(&mut Vec<Index>)) -> Result<Self, LayoutError> {
        let mut trailer = self.trailer().cloned().unwrap_or_else(Trailer::new);
        change(&mut trailer.indexes);
        trailer.indexes.sort_by(|one, other| one.sort_key().cmp(&other.sort_key()));
        Self::with_trailer(self.next_spec(), Some(trailer))
    }

    /// Returns the indexes that a layout with `spec` inherits. A deleted bucket loses them, and a purge renews their IDs.
    pub(in crate::protocol::ring) fn indexes_for(&self, spec: &LayoutSpec) -> Vec<Index> {
        let inherit = |index: &Index| {
            let before = self.settings(&index.bucket);
            let after = spec.buckets.get(&index.bucket).unwrap_or(&spec.default_bucket);
            let is_deleted = before.is_configured() && !after.is_configured();
            let is_purged = before.generation != after.generation;
            let id = if is_purged { self.next_index_id(&index.bucket, &index.name) } else { index.id };
            (!is_deleted).then(|| Index { id, ..index.clone() })
        };
        self.indexes().iter().filter_map(inherit).collect()
    }

    /// Uses the hash, because layout versions repeat in the branches of a fleet.
    fn next_index_id(&self, bucket: &Bucket, name: &str) -> IndexId {
        let hash = blake3::keyed_hash(&self.hash().0, format!("{bucket}/{name}").as_bytes());
        IndexId(hash.as_bytes()[..8].iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::protocol::ring::changes::chain::tests::founded;
    use crate::protocol::ring::changes::change;
    use crate::protocol::ring::changes::restored::restored;
    use crate::protocol::ring::settings::buckets::{delete, purge, set};
    use crate::protocol::ring::trailer::tests::admitting;
    use crate::protocol::ring::{BucketSettings, Mode, Release};

    fn bucket() -> Bucket {
        Bucket::new("b").unwrap()
    }

    /// Adds an index of version 1, as release 0.6.0 did.
    fn with_index(layout: &Layout) -> Layout {
        let mut index = layout.new_index(&bucket(), "i", &IndexSpec::new(["/f"])).unwrap().unwrap();
        assert_eq!(index.version, IndexVersion::V2);
        index.version = IndexVersion::V1;
        layout.change_indexes(|all| all.push(index)).unwrap()
    }

    #[test]
    fn first_index_starts_format_5_and_ends_the_encoding() {
        let layout = with_index(founded(&[1, 2, 3]).newest());
        let encoded = layout.encode();
        let id = layout.indexes()[0].id.0.to_be_bytes();
        assert_eq!(encoded[0], 5);
        assert!(encoded.ends_with(&[&b"\0\0\0\x01\x01b\x01i"[..], &id, b"\0\x01\x02/f"].concat()));
        assert_eq!(Layout::decode(&encoded).unwrap().indexes(), layout.indexes());
    }

    #[test]
    fn index_of_version_2_rules_out_release_0_6_even_after_its_drop() {
        let first = with_index(founded(&[1, 2, 3]).newest());
        assert_eq!(first.lowest_release(), Some(Release::TRAILERS));
        let second = first.change_indexes(|all| all[0].version = IndexVersion::V2).unwrap();
        assert!(second.encode().ends_with(b"\x02\x01\x02/f"));
        assert_eq!(Layout::decode(&second.encode()).unwrap().indexes(), second.indexes());
        assert_eq!(second.change_indexes(Vec::clear).unwrap().lowest_release(), Some(Release(0, 7)));
    }

    #[test]
    fn purge_renews_an_index_and_delete_removes_it() {
        let indexed = with_index(founded(&[1, 2, 3]).newest());
        let wanted = BucketSettings { n: 3, mode: Mode::Lww, ..BucketSettings::default() };
        let configured = set(&indexed, &bucket(), &wanted).unwrap().unwrap();
        assert_eq!(configured.indexes(), indexed.indexes());
        assert_ne!(purge(&configured, &bucket()).unwrap().indexes()[0].id, indexed.indexes()[0].id);
        assert_eq!(delete(&configured, &bucket()).unwrap().indexes(), []);
    }

    #[test]
    fn index_created_during_a_join_survives_an_abort_and_a_restore() {
        let mut chain = admitting(&[4], None);
        let indexed = with_index(chain.newest());
        assert_eq!(change::classify_successor(&chain, false, &indexed), Ok(change::SuccessorKind::Change));
        chain.push(indexed.clone()).unwrap();
        let aborted = change::abort(&chain, &BTreeSet::new()).unwrap();
        let restored = restored(&aborted, aborted.version(), b"", &BTreeMap::new()).unwrap();
        assert_eq!(restored.chain.newest().indexes(), indexed.indexes());
    }
}
