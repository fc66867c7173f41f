//! Checks on the members' regions and zones, which the layout determines.

use crate::kv::admin::HealthWarning;
use crate::kv::admin::plans::quoted;
use crate::platform::transport::Hello;
use crate::protocol::ring::Member;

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
