//! Checks on the members' regions and zones, which the layout determines.

use crate::kv::admin::HealthWarning;
use crate::kv::admin::plans::quoted;
use crate::kv::{Error, ErrorCode};
use crate::node::state::NodeState;
use crate::platform::transport::Hello;
use crate::protocol::ring::{Layout, Member, Release};

/// The first release in which a node takes its region from the layout.
const REGION_FROM_LAYOUT: Release = Release(0, 6);

/// Refuses to move a member whose release would keep counting `local_` levels in its configured region.
pub(super) fn check_moves(node: &NodeState, newest: &Layout, next: &Layout) -> Result<(), Error> {
    let moves = |member: &&Member| {
        next.member_by_store(member.store).is_some_and(|index| next.member(index).region != member.region)
    };
    let is_older = |member: &&Member| {
        node.layout_manager.releases().of(newest, member.store).is_some_and(|release| release < REGION_FROM_LAYOUT)
    };
    let Some(Member { name, .. }) = newest.members().iter().filter(moves).find(is_older) else { return Ok(()) };

    let detail = format!(
        "{name} runs a release that cannot change its region, so its local reads would miss writes; upgrade it first"
    );
    Err(Error::refused(ErrorCode::LayoutRefused, detail))
}

/// Compares a member's labels with those that its process was started with.
pub(super) fn warning(member: &Member, configured: &Hello) -> Option<HealthWarning> {
    let name = &member.name;
    let mut settings = Vec::new();
    let mut wanted = Vec::new();
    let mut command = "quorate layout plan".to_owned();

    for (label, actual, setting) in
        [("region", &member.region, &configured.region), ("zone", &member.zone, &configured.zone)]
    {
        if actual != setting {
            settings.push(format!("node.{label} = {setting:?}"));
            wanted.push(format!("node.{label} = {actual:?}"));
            command += &format!(" --{label} {}", quoted(&format!("{name}={setting}")));
        }
    }

    if settings.is_empty() {
        return None;
    }
    let text = format!(
        "{name} is configured with {}, but follows the layout; set {} and restart it when convenient, so that it would \
         rejoin there with a new disk. To move it to the configured place instead, plan that",
        settings.join(" and "),
        wanted.join(" and ")
    );
    Some(HealthWarning { code: "labels_differ".into(), text, command })
}
