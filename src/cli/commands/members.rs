//! `quorate members`: lists the cluster members and their state, as seen by one node.

use comfy_table::Cell;

use crate::cli::support::args::AdminArgs;
use crate::cli::support::connect::admin_client;
use crate::cli::support::degraded::degraded_label;
use crate::cli::support::output::{Failure, OutputStyle, format_timestamp, print_as, shows_regions, state_cell, table};
use crate::kv::admin::{Members, WithDegraded};

/// Largest phi displayed. Higher values only mean that the member has been down for a long time.
const MAX_DISPLAYED_PHI: f64 = 99.0;

pub(super) async fn members(args: AdminArgs) -> Result<(), Failure> {
    let client = admin_client(&args)?;
    let members = client.members_with_degraded().await.map_err(Failure::from_read_error)?;
    print_as(args.connection.output, &members, |wide, paint| render(&members, wide, paint))
}

fn render(body: &WithDegraded<Members>, wide: bool, paint: OutputStyle) -> String {
    let mut members: Vec<_> = body.view.members.iter().collect();
    if members.is_empty() {
        return "No members: this node has not joined a cluster yet.\n".to_owned();
    }
    members.sort_by(|one, other| one.name.cmp(&other.name));
    let regional = !wide && shows_regions(members.iter().map(|member| &member.region));
    let rows = members.into_iter().map(|member| {
        let phi = match member.phi {
            None => "-".to_owned(),
            Some(phi) if phi > MAX_DISPLAYED_PHI => format!(">{MAX_DISPLAYED_PHI}"),
            Some(phi) => format!("{phi:.1}"),
        };
        let layout = if member.layout == 0 { "-".to_owned() } else { member.layout.to_string() };
        let mut row = vec![
            Cell::new(&member.name),
            state_cell(degraded_label(&body.degraded, &member.name).as_deref().unwrap_or(&member.state)),
            Cell::new(phi),
            Cell::new(format_timestamp(member.since.as_deref())),
            Cell::new(layout),
            Cell::new(&member.zone),
            Cell::new(&member.addresses.client),
        ];
        if regional {
            row.insert(5, Cell::new(&member.region));
        }
        if wide {
            row.extend([
                Cell::new(&member.addresses.peer),
                Cell::new(&member.region),
                Cell::new(member.weight),
                Cell::new(&member.id),
                Cell::new(member.incarnation.as_deref().unwrap_or("-")),
            ]);
        }
        row
    });
    let mut header = vec!["MEMBER", "STATE", "PHI", "SINCE", "LAYOUT", "ZONE", "CLIENTS"];
    if regional {
        header.insert(5, "REGION");
    }
    if wide {
        header.extend(["PEERS", "REGION", "WEIGHT", "ID", "INCARNATION"]);
    }
    table(&header, rows.collect(), paint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::admin::{Addresses, DegradedMember, MemberView};

    fn member(name: &str, state: &str, phi: Option<f64>, layout: u64) -> MemberView {
        MemberView {
            id: format!("id-{name}"),
            name: name.into(),
            incarnation: (layout > 0).then(|| "0a".into()),
            addresses: Addresses { client: format!("{name}:7400"), peer: format!("{name}:7402") },
            region: "default".into(),
            zone: "a".into(),
            weight: 100,
            state: state.into(),
            phi,
            since: (layout > 0).then(|| "2026-01-01T00:00:00Z".into()),
            layout,
        }
    }

    #[test]
    fn renders_members_sorted_by_name() {
        let view = Members {
            members: vec![
                member("n3", "down", Some(4e11), 0),
                member("n1", "up", None, 7),
                member("n2", "up", Some(0.31), 6),
            ],
        };
        let mut members = WithDegraded { view, ..WithDegraded::default() };
        let lines = [
            "MEMBER  STATE  PHI  SINCE                 LAYOUT  ZONE  CLIENTS",
            "n1      up     -    2026-01-01T00:00:00Z  7       a     n1:7400",
            "n2      up     0.3  2026-01-01T00:00:00Z  6       a     n2:7400",
            "n3      down   >99  -                     -       a     n3:7400",
        ];
        let plain = OutputStyle::plain();
        assert_eq!(render(&members, false, plain), lines.join("\n") + "\n");
        let wide = render(&members, true, plain);
        let last = |line: usize| wide.lines().nth(line).unwrap().split_whitespace().rev().take(2).collect::<Vec<_>>();
        assert_eq!((last(0), last(1), last(3)), (vec!["INCARNATION", "ID"], vec!["0a", "id-n1"], vec!["-", "id-n3"]));
        assert!(render(&WithDegraded::default(), false, plain).starts_with("No members"));
        members.degraded.push(DegradedMember { name: "n2".into(), cause: "slow_disk".into() });
        let text = render(&members, false, plain);
        assert!(text.contains("n2      degraded (slow disk)  0.3") && text.contains("n1      up "), "{text}");
    }
}
