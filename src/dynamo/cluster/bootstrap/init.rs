//! An operator's consent to a new cluster (I-ONE).
//!
//! The consent lasts only as long as the call, so that a forgotten one cannot create a cluster later.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::{ClusterEvidence, ClusterService};
use crate::dynamo::cluster::{DirectoryContents, JoinState};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The way in which a call of `init` has ended with a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum InitOutcome {
    Created,
    /// This node belongs to an earlier cluster, or is joining it.
    Exists,
}

/// The reason that this node can create no cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InitError {
    #[error("this node knows that its cluster exists. Only if no member has data any more, {} and restart it", .0.remedy())]
    ClusterExists(ClusterEvidence),
    #[error("{0}")]
    Refused(String),
    #[error("this node has stopped")]
    Stopped,
}

struct Consent<'a>(&'a AtomicUsize);

impl<'a> Consent<'a> {
    fn give(calls: &'a AtomicUsize) -> Self {
        calls.fetch_add(1, Ordering::AcqRel);
        Self(calls)
    }
}

impl Drop for Consent<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl ClusterService {
    /// Lets the seeds create a cluster however few they are, and waits until there is one. All other rules still apply.
    pub(crate) async fn init(&self) -> Result<InitOutcome, InitError> {
        let inner = &*self.inner;
        let was_empty = matches!(inner.manager.directory(), Ok(DirectoryContents::Fresh));
        let _consent = Consent::give(&inner.inits);
        while !inner.env.tasks.is_cancelled() {
            if let JoinState::Refused(why) = inner.manager.join_state() {
                return Err(InitError::Refused(why));
            }
            if let Some(snapshot) = inner.manager.snapshot() {
                let me = &inner.options.me;
                let is_founder = snapshot.chain.get(1).is_some_and(|first| first.has_member(me.node, me.store));
                // Of concurrent calls, only one reports the creation.
                let is_first = was_empty && is_founder && !inner.has_reported_init.swap(true, Ordering::AcqRel);
                return Ok(if is_first { InitOutcome::Created } else { InitOutcome::Exists });
            }

            // Before the end of its first round, the node may yet find its cluster.
            if was_empty && matches!(inner.manager.join_state(), JoinState::Waiting(_)) {
                if self.with_bootstrap(|bootstrap| bootstrap.reported_cluster().is_some()) == Some(true) {
                    return Ok(InitOutcome::Exists);
                }
                if let Some(evidence) = self.evidence() {
                    return Err(InitError::ClusterExists(evidence));
                }
            }
            inner.env.clock.sleep(POLL_INTERVAL).await;
        }
        Err(InitError::Stopped)
    }
}
