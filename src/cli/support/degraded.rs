//! Shows degraded members in tables. In JSON their state stays `up`, because programs compare it.

use crate::kv::admin::{DegradedMember, MemberView};

/// Returns a label such as `degraded (slow disk)` if the member with this name is degraded.
pub(crate) fn degraded_label(degraded: &[DegradedMember], name: &str) -> Option<String> {
    let member = degraded.iter().find(|member| member.name == name)?;
    Some(format!("degraded ({})", member.cause.replace('_', " ")))
}

/// Replaces the state of each degraded member with `degraded`, for a screen whose warnings give the cause.
pub(crate) fn mark_degraded(members: &mut [MemberView], degraded: &[DegradedMember]) {
    for member in members {
        if degraded.iter().any(|slow| slow.name == member.name) {
            member.state = "degraded".into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_degraded_members_are_marked() {
        let member = |name: &str| MemberView { name: name.into(), state: "up".into(), ..MemberView::default() };
        let mut members = ["n1", "n2"].map(member);
        mark_degraded(&mut members, &[DegradedMember { name: "n2".into(), cause: "stalls".into() }]);
        assert_eq!(members.map(|member| member.state), ["up", "degraded"]);
    }
}
