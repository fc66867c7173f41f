//! The part of layout churn in which one member stays down across several changes.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Churn, ChurnAction, newest, serving};
use crate::protocol::ring::buckets;
use crate::protocol::types::Bucket;
use crate::sim::net::CrashKind;

/// Number of changes for which the member stays down.
const CHANGES: usize = 4;
/// Longest wait for one of them, which other faults may delay.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(6);
/// The changes that can do without the member. `None` purges an unused bucket.
const ACTIONS: [Option<ChurnAction>; 5] =
    [Some(ChurnAction::Join), Some(ChurnAction::Leave), Some(ChurnAction::Weight), Some(ChurnAction::DieJoining), None];

impl Churn {
    /// Keeps a random member down for several changes, or until the simulated time `end`.
    pub(super) async fn change_without_a_member(&mut self, end: u64) {
        let Some((machine, member)) = self.choose(self.members()) else { return };
        let cluster = self.cluster.clone();
        let time = cluster.time();
        cluster.keep_down(Some(machine));
        cluster.crash(machine, CrashKind::Killed);
        self.absent = BTreeSet::from([member.store]);
        for _ in 0..CHANGES {
            let before = newest(&cluster).map_or(0, |layout| layout.version());
            let decided = match ACTIONS[self.pick(ACTIONS.len())] {
                Some(action) => self.perform(action).await,
                None => {
                    let unused = Bucket::new("unused").expect("the bucket name is valid");
                    self.propose(None, |snapshot| buckets::purge(snapshot.newest(), &unused).ok()).await
                }
            };
            self.done.layouts += u64::from(decided);
            let has_completed = || serving(&cluster).is_some_and(|(_, snapshot)| snapshot.chain.live_from() > before);
            cluster.until(CHANGE_TIMEOUT, || has_completed() || time.now() >= end).await;
            if has_completed() {
                cluster.count_change_without_a_member();
            }
            if time.now() >= end {
                break;
            }
        }
        self.absent.clear();
        cluster.keep_down(None);
        drop(cluster.start(machine).await);
    }
}
