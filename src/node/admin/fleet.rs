//! The warnings that `quorate status` gives only in a fleet, and the checks around accepting a data loss.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::health::Warnings;
use crate::dynamo::cluster::{Fleet, LayoutSnapshot, StoresClosed};
use crate::kv::admin::plans::quoted;
use crate::kv::{Error, ErrorCode};
use crate::node::state::NodeState;
use crate::protocol::ring::fleet::rules::can_spare;
use crate::protocol::ring::{Layout, Member};

/// A tenth of the removed stores that a layout history can hold.
const MANY_FORMER_MEMBERS: usize = 100_000;
const MAX_NAMED_BUCKETS: usize = 10;
const COMPLETION_WAIT: Duration = Duration::from_secs(3);

pub(super) fn add_warnings(node: &NodeState, snapshot: &LayoutSnapshot, list: &mut Warnings) {
    let Some(fleet) = &node.fleet else { return };

    if let Err(closed) = fleet.check_stores(|_| true, |_| false) {
        let text = format!("{closed}. Closed: {}", describe_closed(snapshot.newest()));
        list.add_with_command("data_lost", text, "quorate layout accept-data-loss");
    }
    if let Err(closed @ StoresClosed::Fenced(_)) = fleet.check_stores(|_| false, |_| true) {
        list.add_with_command("no_majority_contact", closed.to_string(), "quorate members");
    }

    if snapshot.is_guest() {
        let text = "a cut keeps the fleet from admitting this node, so it stores nothing and serves through the members of \
                    its region; stop no member until the cut has healed";
        list.add_with_command("guest", text, "quorate members");
    }

    if let Some((space, reserve)) = node.replica.health().disk_space().space() {
        let used = space.total.saturating_sub(space.free);
        let sharers = sharers_of_a_lost_member(snapshot);
        let needed = used + used.checked_div(sharers).unwrap_or(0);
        let limit = space.total.saturating_sub(reserve);
        if sharers > 0 && needed > limit {
            let text = format!(
                "after the loss of one member, this node would need about {} MiB for its store, and it refuses new values \
                 beyond {} MiB; add instances, delete data or raise node.memory",
                needed.div_ceil(1 << 20),
                limit >> 20
            );
            list.add("no_memory_headroom", text);
        }

        if 2 * used > limit
            && let Some(text) = describe_small_zone(snapshot)
        {
            list.add("small_zone", text);
        }
    }

    let former = snapshot.chain.removed_stores().len();
    if former >= MANY_FORMER_MEMBERS {
        let text = format!(
            "this fleet remembers {former} former members, and cannot work with more than a million; replace it \
             with a fleet of another cluster.name"
        );
        list.add("many_former_members", text);
    }
}

/// Warns if this node stores at least twice as much as the members of another zone, because each zone has a replica of every key.
fn describe_small_zone(snapshot: &LayoutSnapshot) -> Option<String> {
    let newest = snapshot.newest();
    let me = snapshot.chain.member(snapshot.me).filter(|me| me.weight > 0)?;
    let mut sizes = BTreeMap::<&str, usize>::new();
    for member in newest.members().iter().filter(|member| member.region == me.region && member.weight > 0) {
        *sizes.entry(&member.zone).or_default() += 1;
    }

    let own = *sizes.get(me.zone.as_str())?;
    let largest = *sizes.values().max()?;
    if sizes.len() != usize::from(newest.spec().default_bucket.n_in(&me.region)) || largest < 2 * own {
        return None;
    }

    Some(format!(
        "this node's store is half full, and will fill before the others: each zone has a replica of every key, and \
         zone {} has {own} of the members while another has {largest}; add instances to that zone",
        me.zone
    ))
}

/// Returns the fewest members that would divide a lost member's data if this node is among them, or 0 if it would get none.
fn sharers_of_a_lost_member(snapshot: &LayoutSnapshot) -> u64 {
    let newest = snapshot.newest();
    let Some(me) = snapshot.chain.member(snapshot.me) else { return 0 };
    let is_neighbor = |member: &&Member| member.region == me.region && member.weight > 0;
    let members: Vec<&Member> = newest.active_members().filter(is_neighbor).collect();
    let zones: BTreeSet<&str> = members.iter().map(|member| member.zone.as_str()).collect();
    let in_zone = members.iter().filter(|member| member.zone == me.zone).count();

    let stores = newest.spec().buckets.values().filter(|settings| !settings.kind().is_cache());
    let counts = stores.chain([&newest.spec().default_bucket]).map(|settings| usize::from(settings.n_in(&me.region)));
    // If every zone has a replica of each key, a member's data stays in its zone.
    let sharers = |n| if zones.len() <= n { in_zone } else { members.len() }.saturating_sub(1) as u64;
    counts.filter(|n| (1..members.len()).contains(n)).map(sharers).filter(|count| *count > 0).min().unwrap_or(0)
}

fn describe_closed(layout: &Layout) -> String {
    if layout.closes_all_stores() || layout.fleet().is_some_and(|fleet| !fleet.is_lost()) {
        return "all partitions of every store bucket".to_owned();
    }

    let usual = layout.closed_partitions(None);
    let stores = layout.spec().buckets.iter().filter(|(_, settings)| !settings.kind().is_cache());
    let counts = stores.map(|(bucket, _)| (bucket, layout.closed_partitions(Some(bucket))));
    let mut exceptions: Vec<String> =
        counts.filter(|(_, count)| *count != usual).map(|(bucket, count)| format!("{count} of {bucket}")).collect();
    if exceptions.len() > MAX_NAMED_BUCKETS {
        exceptions.truncate(MAX_NAMED_BUCKETS);
        exceptions.push("and others".to_owned());
    }

    let but = if exceptions.is_empty() { "" } else { ", but " };
    format!("{usual} of the {} partitions of each store bucket{but}{}", layout.grid().q(), exceptions.join(", "))
}

/// Fails if requests fail because of missing members, which accepting a loss would not change.
pub(super) async fn check_loss_is_acceptable(node: &NodeState, fleet: &Fleet) -> Result<(), Error> {
    fleet.survey().await;
    let snapshot = node.layout_manager.snapshot().ok_or_else(Error::not_in_cluster)?;

    let mut report = fleet.own_report();
    report.missing.retain(|store, _| snapshot.newest().member_by_store(*store).is_some());
    let missing: BTreeSet<_> = report.missing.keys().copied().collect();
    let is_marked = fleet.check_stores(|_| true, |_| false).is_err();
    if missing.is_empty() || is_marked && report.has_majority || can_spare(snapshot.view(), &missing) {
        return Ok(());
    }

    let names: Vec<String> = missing.iter().map(|store| quoted(&snapshot.chain.name(*store))).collect();
    let advice = if report.missing.values().all(|absence| absence.is_gone) {
        "the fleet removes them after cluster.remove_after; retry then".to_owned()
    } else {
        let command = if report.has_majority {
            format!("skip {}", names.join(" "))
        } else {
            format!("force --gone {}", names.join(" --gone "))
        };
        format!(
            "they may only be cut off, so check the network. If they will not return, take them out of the \
             seeds' DNS records, or run `quorate layout {command} --accept-data-loss`"
        )
    };

    let detail = format!(
        "cannot accept a loss while members that do not answer are in the layout ({}); {advice}",
        names.join(", ")
    );
    Err(Error::refused(ErrorCode::LayoutRefused, detail))
}

/// Gives the members a moment to finish a layout, because quorums count the removed members until then.
pub(super) async fn wait_until_complete(node: &NodeState, version: u64) {
    let is_complete = || node.layout_manager.snapshot().is_none_or(|current| current.chain.live_from() >= version);
    node.env.deadline_in(COMPLETION_WAIT).wait_until(node.layout_manager.changes(), is_complete).await;
}
