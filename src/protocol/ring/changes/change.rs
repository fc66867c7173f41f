//! Rules for which layout may come next, and construction of abort and skip layouts.
//!
//! Only one planned change may be in progress. More would be safe, but each live layout adds a quorum to every write, and
//! changes would queue up. Nodes that arrive during a change join together in the next one. What cannot wait for a long
//! move may follow it unfinished: an abort, a change of buckets, the removal or replacement of a dead member, and the
//! same change planned around members that are down.
//!
//! An *abort* is an ordinary layout that restores the owners of the last complete one; they then merge the writes they
//! missed. A *skip* permanently removes dead stores. Neither can be blocked by the removed stores, since a successor
//! needs only a majority of voters and its own members. [`super::risk`] computes what a skip may lose.

use std::collections::BTreeSet;

use thiserror::Error;

use crate::protocol::ring::planning::planner;
use crate::protocol::ring::{
    BucketSettings, Chain, ChainError, ChainView, Layout, LayoutError, LayoutSpec, Member, MemberIndex, RegionOwners,
};
use crate::protocol::types::{Bucket, StoreId};

/// Maximum number of unfinished layouts that bucket changes may accumulate. Every write names all of them.
const MAX_UNFINISHED: usize = 128;

/// How a successor layout relates to its parent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SuccessorKind {
    /// An ordinary change after a complete layout, a bucket change, or a running change that is planned again.
    Change,
    /// An identical layout. It makes new members voters, or replaces a layout that cannot complete.
    Same,
    /// A layout that restores the owners of the last complete layout.
    Abort,
    /// A layout that removes or replaces members of an unfinished one.
    Skip,
}

/// The reason a layout is not currently allowed as the successor.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum SuccessorError {
    /// The layout does not extend the history, or changes something immutable.
    #[error(transparent)]
    Chain(#[from] ChainError),
    /// A node would join while another change is in progress.
    #[error(
        "layout {unfinished} is not complete yet, so store {store} cannot join; wait for the change to finish or \
     abort it"
    )]
    Joins {
        /// The unfinished layout.
        unfinished: u64,
        /// The joining store.
        store: StoreId,
    },
    /// A change is in progress, and the layout is neither an abort nor a skip.
    #[error(
        "layout {unfinished} is not complete yet; wait for it, skip its dead members, or abort it if it moves data"
    )]
    Unfinished {
        /// The unfinished layout.
        unfinished: u64,
    },
    /// An abort would not change any owner.
    #[error(
        "nothing to abort: layout {unfinished} already has the owners of the last complete layout; an abort keeps a \
         bucket out of a region that it has left, so undo that with `quorate bucket set`"
    )]
    NothingToAbort {
        /// The unfinished layout.
        unfinished: u64,
    },
    /// Buckets would have no owner.
    #[error(
        "the data in {buckets} would be lost, because no remaining region has a replica; add one first, for \
         example with `quorate bucket set {first} regions.{region}={n}`"
    )]
    Unowned {
        /// The buckets' names.
        buckets: String,
        /// The first affected bucket, for the example command.
        first: Bucket,
        /// A region that could store that bucket.
        region: String,
        /// That bucket's default replica count.
        n: u8,
    },
    /// The resulting layout would be invalid.
    #[error("cannot build the new layout: {0}")]
    NoLayout(#[from] LayoutError),
}

/// Checks whether `next` may be proposed now and returns its kind. `complete` is the proposer's
/// [`is_complete`](super::live::ChainView::is_complete). A stale `false` is safe: aborting a finished change is just
/// another change.
pub fn classify_successor(chain: &Chain, complete: bool, next: &Layout) -> Result<SuccessorKind, SuccessorError> {
    chain.check_successor(next)?;
    let newest = chain.newest();
    if complete {
        let again = *next.spec() == newest.next_spec() && next.has_bucket_trailer_of(newest);
        return Ok(if again { SuccessorKind::Same } else { SuccessorKind::Change });
    }

    let unfinished = newest.version();
    let skips = newest.members().iter().any(|member| !next.has_store(member.store));
    let joins = next.members().iter().find(|member| !newest.has_store(member.store));
    if let Some(joins) = joins
        && (!skips || next.members().len() > newest.members().len())
    {
        return Err(SuccessorError::Joins { unfinished, store: joins.store });
    }

    let base = &chain.live()[0];
    let reverts_n = has_same_placement(base, next) && !has_same_placement(base, newest);
    if is_bucket_change(newest, next) && !reverts_n {
        // Without a trailer the successor makes the joiners voters. Their failure must leave a majority to abort the join.
        let joiners = newest.stores().filter(|store| !base.has_store(*store) && !next.is_non_voter(*store));
        if 2 * joiners.count() >= newest.members().len() || chain.live().len() > MAX_UNFINISHED {
            return Err(SuccessorError::Unfinished { unfinished });
        }
        return Ok(SuccessorKind::Change);
    }

    if *next.spec() == newest.next_spec() {
        return Ok(SuccessorKind::Same);
    }
    let restores_owners = has_same_owners(base, next) && !has_same_owners(base, newest);
    let is_replanned =
        next.members() == newest.members() && !has_same_owners(base, newest) && !has_same_owners(newest, next);
    match () {
        () if reverts_n || restores_owners => Ok(SuccessorKind::Abort),
        () if skips => Ok(SuccessorKind::Skip),
        () if is_replanned => Ok(SuccessorKind::Change),
        () if has_same_placement(base, next) => Err(SuccessorError::NothingToAbort { unfinished }),
        () => Err(SuccessorError::Unfinished { unfinished }),
    }
}

/// Rejects a change that removes the last region storing some bucket, since no node would receive its data.
///
/// Call only after a complete layout, when the operator can add a region first. During a change dead members must
/// remain skippable, so [`super::risk`] reports the bucket instead. A fleet cannot wait for an operator: it gives up
/// caches, and stores in a layout that records the loss.
pub(crate) fn check_buckets_keep_owners(newest: &Layout, next: &Layout) -> Result<(), SuccessorError> {
    let owned = |layout: &Layout, bucket: &Bucket| layout.settings(bucket).replicas_in(layout) > 0;
    let is_given_up = |bucket: &Bucket| {
        next.fleet().is_some() && next.settings(bucket).kind().is_cache()
            || next.closed_partitions(Some(bucket)) == next.grid().q()
    };
    let is_lost = |bucket: &&Bucket| owned(newest, bucket) && !owned(next, bucket) && !is_given_up(bucket);
    let lost: Vec<&Bucket> = next.spec().buckets.keys().filter(is_lost).collect();

    // Suggest an existing region, since a bucket cannot be placed in one without members.
    let region = next.regions().find(|region| newest.regions().any(|now| now == *region)).or(next.regions().next());
    let (Some(first), Some(region)) = (lost.first(), region) else { return Ok(()) };
    let buckets = lost.iter().map(|bucket| bucket.as_str()).collect::<Vec<_>>().join(", ");
    Err(SuccessorError::Unowned {
        buckets,
        first: (*first).clone(),
        region: region.to_owned(),
        n: Some(next.settings(first).n).filter(|n| *n > 0).unwrap_or(next.spec().default_bucket.n),
    })
}

/// Builds the layout that aborts the current change and removes `skipped`.
///
/// It restores the owners and replica counts of the last complete layout, but gives no bucket back a region that it has
/// left. Joiners stay members without partitions. Only those of a new region are removed, if they would become voters.
/// The planner reassigns the partitions of removed owners.
pub fn abort(chain: &Chain, skipped: &BTreeSet<StoreId>) -> Result<Layout, SuccessorError> {
    let base = &chain.live()[0];
    let newest = chain.newest();
    let mut spec = newest.next_spec();

    let labels: BTreeSet<&str> = base.regions().collect();
    let mut members = newest.members().to_vec();
    for member in &mut members {
        if let Some(before) = base.member_with(member.store) {
            member.region = before.region.clone();
            member.zone = before.zone.clone();
            member.weight = before.weight;
        }
    }

    let placed = |member: &Member, labels: &BTreeSet<&str>| {
        member.weight == 0 || labels.contains(member.region.as_str()) || newest.is_non_voter(member.store)
    };
    members.retain(|member| !skipped.contains(&member.store) && placed(member, &labels));

    let stays = |store: StoreId| members.iter().any(|member| member.store == store);
    let owners = base.spec().regions.iter().flat_map(|table| &table.owners).map(|owner| base.member(*owner).store);
    let filled = if owners.into_iter().all(stays) {
        base.clone()
    } else {
        let old = members.iter().filter(|member| base.has_store(member.store));
        planner::plan_without(base, old.cloned().collect(), &members.iter().map(|member| member.store).collect())?
    };

    members.retain(|member| placed(member, &filled.regions().collect()));
    spec.regions = filled.spec().regions.iter().map(|table| reindex_owners(&filled, table, &members)).collect();
    spec.members = members;

    spec.default_bucket = with_n_of(&spec.default_bucket, &base.spec().default_bucket);
    let mut keeps_exclusion = false;
    for (name, settings) in &mut spec.buckets {
        let before = base.settings(name);
        if settings.is_configured()
            && base.regions().any(|region| settings.n_in(region) == 0 && before.n_in(region) > 0)
        {
            keeps_exclusion = true;
            continue;
        }
        // Counts that differ only for regions yet to join, as with `only_listed_regions`, have moved nothing.
        let has_moved = base.regions().any(|region| settings.n_in(region) != before.n_in(region));
        // Also restore n for buckets created or deleted by the change, since their objects are on the old replicas.
        if has_moved || !settings.is_configured() {
            *settings = with_n_of(settings, before);
        }
    }

    let next = newest.with_spec(spec)?;
    if has_same_placement(newest, &next) && skipped.is_empty() {
        return Err(SuccessorError::NothingToAbort { unfinished: newest.version() });
    }
    if keeps_exclusion {
        check_buckets_keep_owners(newest, &next)?;
    }
    Ok(next)
}

/// Builds the successor layout without `skipped`, reassigning their partitions.
pub fn skip(chain: &Chain, skipped: &BTreeSet<StoreId>) -> Result<Layout, SuccessorError> {
    let newest = chain.newest();
    let members = newest.members().iter().filter(|member| !skipped.contains(&member.store));
    Ok(planner::plan(newest, members.cloned().collect())?)
}

/// Builds the layout in which `leaving` have weight 0 and no partitions. They stay members while their data is copied,
/// and [`follow_up`] then removes them. Removing a member that still owns data is a skip and needs
/// [`super::risk::data_loss_risks`].
pub fn leave(chain: &Chain, leaving: &BTreeSet<StoreId>) -> Result<Layout, SuccessorError> {
    let newest = chain.newest();
    let mut members = newest.members().to_vec();
    members.iter_mut().filter(|member| leaving.contains(&member.store)).for_each(|member| member.weight = 0);
    Ok(planner::plan(newest, members)?)
}

/// Builds the automatic successor of a complete layout, which removes leaving members and makes new members voters.
/// Returns `None` if neither is needed.
pub fn follow_up(chain: &Chain) -> Result<Option<Layout>, SuccessorError> {
    let newest = chain.newest();
    let due = newest.leaving().next().is_some() || chain.has_non_voters();
    Ok(if due { Some(without_leaving(newest)?) } else { None })
}

/// Returns whether `next` is the automatic successor of `layout`.
#[must_use]
pub(crate) fn is_follow_up(layout: &Layout, next: &Layout) -> bool {
    next.spec().parent == layout.hash() && without_leaving(layout).is_ok_and(|expected| expected == *next)
}

/// Builds the successor without the leaving members, in which all owners vote. No partition moves.
fn without_leaving(layout: &Layout) -> Result<Layout, LayoutError> {
    let members = layout.members().iter().filter(|member| member.weight > 0).cloned().collect();
    with_same_owners(layout, members)?.promote_owners_of(layout)
}

/// Builds the successor that has only `members`, which must include all owners.
pub(super) fn with_same_owners(layout: &Layout, members: Vec<Member>) -> Result<Layout, LayoutError> {
    let regions = layout.spec().regions.iter().map(|table| reindex_owners(layout, table, &members)).collect();
    layout.with_spec(LayoutSpec { regions, members, ..layout.next_spec() })
}

impl ChainView<'_> {
    /// Builds the layout that a snapshot records: the newest, with the members, owners and replica counts that reads use.
    pub(crate) fn snapshot_layout(&self) -> Result<Layout, LayoutError> {
        let read = self.read_layout();
        let newest = self.chain.newest();
        if has_same_placement(read, newest) {
            return Ok(newest.clone());
        }

        let mut spec = LayoutSpec {
            members: read.members().to_vec(),
            regions: read.spec().regions.clone(),
            ..newest.spec().clone()
        };
        spec.buckets.iter_mut().for_each(|(name, settings)| *settings = with_n_of(settings, read.settings(name)));
        read.with_spec(spec)?.with_bucket_trailer_of(newest)
    }
}

/// Builds the successor in which the same members, in the same order, have other names or addresses.
pub(crate) fn readdress(newest: &Layout, members: Vec<Member>) -> Result<Layout, LayoutError> {
    newest.with_spec(LayoutSpec { members, ..newest.next_spec() })
}

/// Builds an identical successor of the newest layout.
pub(crate) fn repeat_newest(chain: &Chain) -> Result<Layout, SuccessorError> {
    Ok(chain.newest().with_spec(chain.newest().next_spec())?)
}

/// Returns whether `next` changes buckets or their indexes, but no member or owner list.
fn is_bucket_change(layout: &Layout, next: &Layout) -> bool {
    let differs = next.spec().buckets != layout.spec().buckets || !next.has_bucket_trailer_of(layout);
    differs && next.members() == layout.members() && has_same_owners(layout, next)
}

/// Returns whether `next` carries on the change of `layout` instead of replacing it.
pub(super) fn continues_change(base: &Layout, layout: &Layout, next: &Layout) -> bool {
    let is_abort = has_same_owners(base, next) && !has_same_owners(base, layout)
        || has_same_placement(base, next) && !has_same_placement(base, layout);
    next.members() == layout.members() && !is_abort
}

/// Returns whether the layouts have the same owner lists.
pub(crate) fn has_same_owners(base: &Layout, layout: &Layout) -> bool {
    base.owners_digest == layout.owners_digest
}

/// Returns whether `layout` has the same owners and replica counts as `base`.
pub(crate) fn has_same_placement(base: &Layout, layout: &Layout) -> bool {
    has_same_owners(base, layout) && base.counts_digest == layout.counts_digest
}

fn with_n_of(settings: &BucketSettings, before: &BucketSettings) -> BucketSettings {
    let mut settings = settings.clone();
    settings.set_replica_counts(before.n, before.n_in_region.clone());
    settings
}

/// Converts an owner table of `layout` to indexes into `members`, which must contain all its owners.
fn reindex_owners(layout: &Layout, table: &RegionOwners, members: &[Member]) -> RegionOwners {
    let number = |owner: &MemberIndex| {
        let store = layout.member(*owner).store;
        let index = members.iter().position(|member| member.store == store).unwrap_or(usize::MAX);
        // A missing owner yields an invalid index, which `Layout::new` rejects.
        MemberIndex(u16::try_from(index).unwrap_or(u16::MAX))
    };
    RegionOwners { owners: table.owners.iter().map(number).collect(), ..table.clone() }
}

#[cfg(test)]
mod tests;
