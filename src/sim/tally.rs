//! Event counts of simulation runs. Tests sum them over many seeds to verify that every rare path was exercised.

use std::collections::BTreeMap;
use std::fmt;

use super::rare;
use crate::platform::metrics::Metrics;

/// Event counts, summed over all processes of all nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SimStats {
    /// Operations that clients began.
    pub operations: u64,
    /// Operations that succeeded.
    pub answered: u64,
    /// Operations with an unknown outcome.
    pub unknown: u64,
    /// Process runs counted.
    pub lives: u64,
    /// Process runs with a different incarnation from their predecessor.
    pub incarnations: u64,
    /// Writes that left siblings.
    pub siblings: u64,
    /// Replicas updated by read repair.
    pub read_repairs: u64,
    /// Hedged reads sent to an extra replica.
    pub hedges: u64,
    /// Operations forwarded to an owner.
    pub handovers: u64,
    /// Keys put into quarantine.
    pub quarantines: u64,
    /// Data directory rollbacks detected.
    pub rollbacks: u64,
    /// Retried writes deduplicated by their Idempotency-Key.
    pub replays: u64,
    /// Commits that failed.
    pub commit_failures: u64,
    /// Dots found with two different values.
    pub clashes: u64,
    /// Directories wiped.
    pub wipes: u64,
    /// Processes started on a copy of another node's directory.
    pub copies: u64,
    /// Clean stops.
    pub stops: u64,
    /// Gossip exchanges initiated.
    pub exchanges: u64,
    /// Gossip exchanges between nodes with identical views.
    pub equals: u64,
    /// Node state updates received by gossip.
    pub changes: u64,
    /// Layout proposals that were committed.
    pub layouts: u64,
    /// Committed changes of a bucket's replication factor.
    pub replicas: u64,
    /// Records damaged while layouts changed.
    pub damaged: u64,
    /// Power cuts with unflushed writes during layout churn.
    pub unflushed: u64,
    /// Data directory rollbacks during layout churn.
    pub rolled_back: u64,
    /// Rollbacks that restored an old backup.
    pub restored: u64,
    /// Operations retried under a newer layout.
    pub retries: u64,
    /// Requests refused because of a layout mismatch.
    pub refused: u64,
    /// Completed transfers of a partition from one source.
    pub transfers: u64,
    /// Hints stored for owners that missed a write.
    pub hints: u64,
    /// Hints delivered.
    pub hints_replayed: u64,
    /// Hints dropped.
    pub hints_dropped: u64,
    /// Fallback hints that counted towards W.
    pub stand_ins: u64,
    /// Writes that fallbacks coordinated.
    pub stood_in: u64,
    /// Reads that queried fallbacks.
    pub sloppy_reads: u64,
    /// Session floors satisfied only after querying every owner.
    pub widened: u64,
    /// Session floors that could not be satisfied.
    pub unmet: u64,
    /// Objects cleaned up on nodes that do not own them.
    pub forgotten: u64,
    /// Deleted objects removed by tombstone GC.
    pub collected: u64,
    /// Version-vector entries pruned by GC.
    pub retired: u64,
    /// Object states refused for predating a sealed GC epoch. Often zero even across dozens of seeds.
    pub too_old: u64,
    /// Rare paths forced, by name.
    pub forced: BTreeMap<&'static str, u64>,
}

impl SimStats {
    /// Adds the metrics of one process.
    pub fn add_process(&mut self, metrics: &Metrics) {
        let Metrics { quorum, sessions, replica, gossip, layout, hints, collect, .. } = metrics;
        self.add(&Self {
            lives: 1,
            siblings: quorum.sibling_writes.get(),
            read_repairs: quorum.read_repairs.get(),
            hedges: quorum.hedges.get(),
            handovers: quorum.handovers.get(),
            replays: quorum.replays.get(),
            quarantines: replica.quarantines.get(),
            rollbacks: replica.rollback_proofs.get(),
            commit_failures: replica.commit_failures.get(),
            clashes: replica.dot_clashes.get(),
            exchanges: gossip.exchanges.get(),
            equals: gossip.equal.get(),
            changes: gossip.changes.get(),
            retries: layout.retries.get(),
            refused: layout.refused.get(),
            transfers: layout.transfers.get(),
            forgotten: replica.forgotten.get(),
            collected: collect.dropped.get(),
            retired: collect.retired.get(),
            too_old: collect.refused.get(),
            hints: hints.left.get(),
            hints_replayed: hints.replayed.get(),
            hints_dropped: hints.all_dropped(),
            stand_ins: quorum.stand_ins.get(),
            stood_in: quorum.stood_in.get(),
            sloppy_reads: quorum.sloppy_reads.get(),
            widened: sessions.widened.get(),
            unmet: sessions.unmet.get(),
            ..Self::default()
        });
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        macro_rules! add {
            ($($count:ident),*) => { $(self.$count += other.$count;)* };
        }

        add!(operations, answered, unknown, lives, incarnations);
        add!(siblings, read_repairs, hedges, handovers);
        add!(quarantines, rollbacks, replays, commit_failures, clashes);
        add!(wipes, copies, stops);
        add!(exchanges, equals, changes);
        add!(layouts, replicas, damaged, unflushed, rolled_back, restored);
        add!(retries, refused, transfers, forgotten);
        add!(collected, retired, too_old);
        add!(hints, hints_replayed, hints_dropped);
        add!(stand_ins, stood_in, sloppy_reads, widened, unmet);

        for (name, times) in &other.forced {
            *self.forced.entry(name).or_default() += times;
        }
    }

    /// Lists the events expected under layout churn that never occurred. Data-loss events are rare, because runs
    /// preserve enough replicas, so they are expected only from 200 `seeds` on.
    #[must_use]
    pub fn missing_churn_events(&self, seeds: u64) -> Vec<&'static str> {
        let often = [
            ("layouts", self.layouts),
            ("replication factor changes", self.replicas),
            ("retries", self.retries),
            ("refused requests", self.refused),
            ("transfers", self.transfers),
            ("cleaned-up objects", self.forgotten),
        ];
        let rare = [
            ("damaged records", self.damaged),
            ("quarantines", self.quarantines),
            ("power cuts without a flush", self.unflushed),
            ("directory rollbacks", self.rolled_back),
            ("rollback proofs", self.rollbacks),
        ];
        if seeds >= 200 { never_seen(often.into_iter().chain(rare)) } else { never_seen(often) }
    }

    /// Lists the events expected in the `Everything` scenario that never occurred.
    #[must_use]
    pub fn missing_combined_events(&self) -> Vec<&'static str> {
        let counted = [
            ("layouts", self.layouts),
            ("transfers", self.transfers),
            ("wiped disks", self.wipes),
            ("restored backups", self.restored),
            ("rollback proofs", self.rollbacks),
            ("replayed hints", self.hints_replayed),
            ("collected tombstones", self.collected),
            ("pruned entries", self.retired),
        ];
        never_seen(counted)
    }

    /// Lists the events expected with sloppy quorums that never occurred.
    #[must_use]
    pub fn missing_sloppy_events(&self) -> Vec<&'static str> {
        let counted = [
            ("quorum-counted hints", self.stand_ins),
            ("writes coordinated by fallbacks", self.stood_in),
            ("sloppy reads", self.sloppy_reads),
            ("replayed hints", self.hints_replayed),
        ];
        never_seen(counted)
    }

    /// Lists the events expected with client sessions that never occurred.
    #[must_use]
    pub fn missing_session_events(&self) -> Vec<&'static str> {
        let counted =
            [("widened reads", self.widened), ("unmet floors", self.unmet), ("forwarded requests", self.handovers)];
        never_seen(counted)
    }

    /// Lists the events expected in ordinary runs that never occurred.
    #[must_use]
    pub fn missing_events(&self) -> Vec<&'static str> {
        let counted = [
            ("siblings", self.siblings),
            ("read repairs", self.read_repairs),
            ("hedges", self.hedges),
            ("forwarded requests", self.handovers),
            ("quarantines", self.quarantines),
            ("incarnation changes", self.incarnations),
            ("rollback proofs", self.rollbacks),
            ("replays", self.replays),
            ("failed commits", self.commit_failures),
            ("unknown outcomes", self.unknown),
            ("clean stops", self.stops),
            ("gossip exchanges", self.exchanges),
            ("gossip exchanges with equal views", self.equals),
            ("gossip updates", self.changes),
            ("hints", self.hints),
            ("replayed hints", self.hints_replayed),
            ("collected tombstones", self.collected),
        ];
        let forced = rare::PATHS.iter().map(|(name, _)| *name).chain([rare::LAG]);
        let forced = forced.map(|name| (name, self.forced.get(name).copied().unwrap_or(0)));
        never_seen(counted.into_iter().chain(forced))
    }
}

/// Returns the names of the events whose count is zero.
fn never_seen(counts: impl IntoIterator<Item = (&'static str, u64)>) -> Vec<&'static str> {
    counts.into_iter().filter(|(_, count)| *count == 0).map(|(name, _)| name).collect()
}

impl fmt::Display for SimStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            operations,
            answered,
            unknown,
            lives,
            incarnations,
            siblings,
            read_repairs,
            hedges,
            handovers,
            quarantines,
            rollbacks,
            replays,
            commit_failures,
            clashes,
            wipes,
            copies,
            stops,
            exchanges,
            equals,
            changes,
            layouts,
            replicas,
            damaged,
            unflushed,
            rolled_back,
            restored,
            retries,
            refused,
            transfers,
            forgotten,
            collected,
            retired,
            too_old,
            hints,
            hints_replayed,
            hints_dropped,
            stand_ins,
            stood_in,
            sloppy_reads,
            widened,
            unmet,
            forced,
        } = self;

        write!(
            f,
            "{operations} operations ({answered} succeeded, {unknown} unknown), {lives} process runs, \
             {incarnations} new incarnations, {siblings} sibling writes, {read_repairs} read repairs, {hedges} \
             hedges, {handovers} forwarded requests, {quarantines} quarantines, {rollbacks} rollbacks detected, \
             {replays} replays, {commit_failures} failed commits, {clashes} dot clashes, {wipes} wipes, {copies} \
             copies, {stops} clean stops, {exchanges} gossip exchanges ({equals} with equal views, {changes} \
             updates), {layouts} layout changes ({replicas} of N), {damaged} records damaged, {unflushed} power \
             cuts and {rolled_back} rollbacks during churn ({restored} to old backups), {retries} layout retries, \
             {refused} layout refusals, {transfers} transfers, {forgotten} objects cleaned up, {collected} \
             tombstones collected, {retired} context entries pruned, {too_old} states refused by GC, {hints} hints \
             ({hints_replayed} replayed, {hints_dropped} dropped), {stand_ins} fallback acks ({stood_in} writes \
             coordinated by fallbacks), {sloppy_reads} sloppy reads, {widened} floors met by extra reads, {unmet} \
             unmet; forced: {forced:?}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_events_are_listed() {
        let mut all = SimStats { siblings: 1, read_repairs: 1, hedges: 1, handovers: 1, ..SimStats::default() };
        all.add(&SimStats { quarantines: 1, incarnations: 1, rollbacks: 1, unknown: 2, ..SimStats::default() });
        all.add(&SimStats { hints: 2, hints_replayed: 1, collected: 1, ..SimStats::default() });
        all.add(&SimStats { exchanges: 2, equals: 1, changes: 1, ..SimStats::default() });
        all.add(&SimStats { stops: 1, forced: rare::PATHS.map(|(name, _)| (name, 1)).into(), ..SimStats::default() });
        all.add(&SimStats { stand_ins: 1, sloppy_reads: 2, ..SimStats::default() });
        all.add(&SimStats { widened: 1, ..SimStats::default() });
        all.add(&SimStats { layouts: 1, transfers: 1, wipes: 1, ..SimStats::default() });
        assert_eq!(all.missing_combined_events(), ["restored backups", "pruned entries"]);
        assert_eq!(all.missing_session_events(), ["unmet floors"]);
        assert_eq!(all.missing_sloppy_events(), ["writes coordinated by fallbacks"]);
        assert_eq!(all.missing_events(), ["replays", "failed commits", rare::LAG]);
    }
}
