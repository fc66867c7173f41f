//! Progress of a layout change, derived from the history and trackers. There is no separate operation record, so any
//! node can answer, even after the initiating node has crashed.

use crate::protocol::ring::changes::change::{continues_change, follow_up, is_follow_up};
use crate::protocol::ring::{ChainView, Layout, LayoutHash};

/// Status of a layout change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LayoutChangeStage {
    /// This node has not seen the version; the layout may still be chosen.
    Unheard,
    /// A different layout was chosen for this version.
    Lost,
    /// The change is in progress.
    Running,
    /// The given version aborted or replaced the change before it completed.
    Superseded(u64),
    /// The change has completed.
    Done,
    /// A later layout is active, and the history no longer shows whether this one was chosen and completed.
    Forgotten,
}

/// Returns the status of layout `version`. `hash`, if given, identifies the expected layout.
///
/// A change includes its automatic [`follow_up`]: a leave is done once the member is removed, and a join once the new
/// members vote. After `Done` it is safe to start the next change or lose another member.
#[must_use]
pub(crate) fn stage(view: ChainView<'_>, version: u64, hash: Option<LayoutHash>) -> LayoutChangeStage {
    let newest = view.chain.newest();
    let Some(layout) = view.chain.get(version) else {
        return if version > newest.version() { LayoutChangeStage::Unheard } else { LayoutChangeStage::Forgotten };
    };
    if hash.is_some_and(|hash| hash != layout.hash()) {
        return LayoutChangeStage::Lost;
    }
    if version < view.chain.live_from() {
        // Only a completed layout gets an automatic follow-up.
        let followed = view.chain.get(version + 1).is_some_and(|next| is_follow_up(layout, next));
        return if followed { LayoutChangeStage::Done } else { LayoutChangeStage::Forgotten };
    }

    let complete = view.chain.live_from() == version || (version == newest.version() && view.is_complete());
    let follows = || match newest.version() - version {
        0 => matches!(follow_up(view.chain), Ok(Some(_))),
        1 => !view.is_complete() && is_follow_up(layout, newest),
        _ => false,
    };

    // A node can learn of the follow-up before it learns that the change has completed.
    let replaces = |pair: &&[Layout]| {
        !continues_change(&view.chain.live()[0], &pair[0], &pair[1]) && !is_follow_up(&pair[0], &pair[1])
    };
    let mut later = view.chain.live().windows(2).filter(|pair| pair[0].version() >= version);
    let replaced_by = later.find(replaces).map(|pair| pair[1].version());

    if !complete {
        replaced_by.map_or(LayoutChangeStage::Running, LayoutChangeStage::Superseded)
    } else if follows() {
        LayoutChangeStage::Running
    } else {
        LayoutChangeStage::Done
    }
}

/// Returns the (finished, total) steps of the newest layout. Each member has three: `ack`, `synced` and `sync_ack`.
#[must_use]
pub(crate) fn steps(view: ChainView<'_>) -> (usize, usize) {
    let newest = view.chain.newest();
    let version = newest.version();
    let total = 3 * newest.members().len();
    if view.is_complete() {
        return (total, total);
    }

    let awaited = view.awaited_members(newest);
    let done = newest.members().iter().map(|member| {
        if !awaited.contains(&member.store) {
            return 3;
        }
        let tracker = view.trackers.of(member.store);
        let passed = [tracker.ack >= version, tracker.synced.contains(&version), tracker.sync_ack >= version];
        passed.into_iter().filter(|passed| *passed).count()
    });
    (done.sum(), total)
}
