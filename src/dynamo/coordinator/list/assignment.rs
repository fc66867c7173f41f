//! Chooses the replicas that a query of a secondary index asks for each partition.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::ListPlan;
use crate::dynamo::coordinator::route::Routes;
use crate::dynamo::coordinator::state::Coordinator;
use crate::platform::env::Bug;
use crate::protocol::quorum::list::{Cover, Gap};
use crate::protocol::quorum::{Level, LevelError, NoVote};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Mono, PartitionId, StoreId};

/// Time for which queries share an assignment of all partitions, which costs more than a small page.
const SHARING_TIME: Duration = Duration::from_secs(1);

/// A replica that could not list one partition, or any.
#[derive(Clone, Copy)]
pub(super) struct Failure {
    pub(super) store: StoreId,
    pub(super) partition: Option<PartitionId>,
    pub(super) reason: NoVote,
}

/// The part of a query that one replica answers.
pub(super) struct Share {
    pub(super) store: StoreId,
    pub(super) partitions: Vec<u32>,
    /// Whether it sends records. One replica of each partition must.
    pub(super) sends_records: bool,
}

/// A quorum of replicas for each partition in a range.
pub(super) struct Assignment {
    pub(super) shares: Vec<Share>,
    pub(super) gaps: Vec<Gap>,
    first: u32,
    /// The number of assigned replicas of each partition, from `first` on.
    replicas: Vec<usize>,
}

impl Assignment {
    pub(super) fn new(
        coordinator: &Coordinator,
        routes: &Routes,
        plan: &ListPlan,
        partitions: Range<u32>,
        failures: &[Failure],
    ) -> Result<Self, LevelError> {
        let inner = &coordinator.inner;
        let level = match plan.r {
            Level::Any => return Err(LevelError::AnyReads),
            _ if inner.env.buggify.injects(Bug::QueryAsksOneReplica) => Level::One,
            level => level,
        };
        let first = partitions.start;
        let requirements = partitions.map(|at| routes.get(PartitionId(at), &plan.bucket).read_requirement(level));
        let requirements = requirements.collect::<Result<Vec<_>, _>>()?;
        // The cover numbers its partitions from zero.
        let rows: Vec<_> = (0..requirements.len() as u32).map(PartitionId).collect();
        let up = inner.peers.up();
        let distances = inner.peers.distances();
        let mut cover = Cover::new(inner.me, requirements).avoiding(up.avoided()).with_tiers(distances.tiers());
        for Failure { store, partition, reason } in failures {
            let failed = rows.iter().filter(|row| partition.is_none_or(|partition| partition.0 == first + row.0));
            failed.for_each(|row| cover.fail(*row, *store, *reason));
        }
        let mut assigned =
            cover.assign(&rows, |store| store == inner.me || up.is_up(store), |store| distances.of(store));
        assigned.sort_by_key(|(store, _)| *store != inner.me);
        let mut replicas = vec![0; rows.len()];
        let share = |(store, rows): (StoreId, Vec<PartitionId>)| {
            let sends_records = rows.iter().any(|row| replicas[row.0 as usize] == 0);
            rows.iter().for_each(|row| replicas[row.0 as usize] += 1);
            Share { store, partitions: rows.iter().map(|row| first + row.0).collect(), sends_records }
        };
        Ok(Self { shares: assigned.into_iter().map(share).collect(), gaps: cover.gaps(), first, replicas })
    }

    pub(super) fn stores(&self) -> impl Iterator<Item = StoreId> {
        self.shares.iter().map(|share| share.store)
    }

    pub(super) fn replicas_of(&self, partition: PartitionId) -> Option<usize> {
        self.replicas.get(partition.0.checked_sub(self.first)? as usize).copied()
    }
}

struct SharedAssignment {
    bucket: Bucket,
    level: Level,
    until: Mono,
    assignment: Arc<Assignment>,
}

/// The assignments of all partitions that have just worked, under one set of layouts.
#[derive(Default)]
pub(in crate::dynamo::coordinator) struct RecentAssignments(Mutex<Vec<SharedAssignment>>);

impl RecentAssignments {
    pub(super) fn get(&self, plan: &ListPlan, now: Mono) -> Option<Arc<Assignment>> {
        let is_usable =
            |shared: &&SharedAssignment| shared.bucket == plan.bucket && shared.level == plan.r && now < shared.until;
        self.0.lock().iter().find(is_usable).map(|shared| Arc::clone(&shared.assignment))
    }

    pub(super) fn insert(&self, plan: &ListPlan, now: Mono, assignment: Arc<Assignment>) {
        let mut all = self.0.lock();
        all.retain(|shared| now < shared.until && (shared.bucket != plan.bucket || shared.level != plan.r));
        all.push(SharedAssignment {
            bucket: plan.bucket.clone(),
            level: plan.r,
            until: now + SHARING_TIME,
            assignment,
        });
    }
}
