//! Lists the keys of a cluster that has stopped because it replaced an older one. All of them count as stranded.

use std::time::Duration;

use crate::kv::wire::{KeyDocument, PageDocument};
use crate::kv::{Error, KeyGap, KeyPage, Kv as _, ListCursor, ListOptions, ReplicaReport};
use crate::node::Node;
use crate::node::state::NodeState;
use crate::protocol::quorum::Level;
use crate::protocol::types::Bucket;

tokio::task_local! {
    /// Set during an export, the only request that such a cluster serves.
    static EXPORT: ();
}

pub(crate) fn is_exporting() -> bool {
    EXPORT.try_with(|()| ()).is_ok()
}

/// Returns a page of the bucket, from as many replicas as answer. A gap names the members that did not.
pub(super) async fn list(
    node: &Node,
    bucket: Bucket,
    cursor: Option<ListCursor>,
    timeout: Duration,
) -> Result<PageDocument, Error> {
    let list_at = |r| {
        let options = ListOptions {
            cursor: cursor.clone(),
            values: true,
            r,
            allow_gaps: true,
            timeout: timeout / 3,
            ..ListOptions::default()
        };
        EXPORT.scope((), node.list(bucket.clone(), options))
    };

    let mut result = list_at(Level::All).await;
    let mut gaps = Vec::new();
    for level in [Level::Quorum, Level::One] {
        match result {
            Ok(ref page) if page.gaps.is_empty() => break,
            Ok(page) => gaps.extend(page.gaps),
            Err(_) => gaps.push(unconfirmed_members(&node.services().state)?),
        }
        result = list_at(level).await;
    }

    let KeyPage { keys, cursor, gaps: remaining, layout, .. } = result?;
    gaps.extend(remaining);
    Ok(PageDocument {
        bucket: bucket.to_string(),
        keys: keys.iter().map(|key| KeyDocument { context: None, ..key.into() }).collect(),
        folders: None,
        cursor,
        gaps,
        layout,
    })
}

/// Names the members that are down, or else all, because a failed listing does not tell which one is at fault.
fn unconfirmed_members(node: &NodeState) -> Result<KeyGap, Error> {
    let layout = node.newest_layout()?;
    let up = node.peers.up();
    let all_are_up = layout.members().iter().all(|member| up.is_up(member.store));
    let suspects = layout.members().iter().filter(|member| all_are_up || !up.is_up(member.store));
    let replicas = suspects.map(|member| ReplicaReport { node: member.name.clone(), state: "error".into() }).collect();
    Ok(KeyGap { partitions: Vec::new(), replicas })
}
