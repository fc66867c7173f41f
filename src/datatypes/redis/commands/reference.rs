//! The tables of `docs/reference/redis.md`.

use super::mergeable::Merging;
use super::table::{Access, GROUPS, UNSUPPORTED};

/// Returns the Markdown sections that list every Redis command with its difference from Redis. Commands with the
/// same properties share a row.
#[must_use]
pub fn reference_tables() -> String {
    let code = |name: &str| format!("`{}`", name.to_uppercase());
    let mut text = String::new();
    for (heading, commands) in GROUPS {
        text += &format!(
            "### {heading}\n\n| Commands | Right | Plain | Merges | Difference from Redis |\n|---|---|---|---|---|\n"
        );
        let mut rows = Vec::<(Vec<String>, String)>::new();
        for command in *commands {
            let right = match command.access {
                Access::None => "",
                Access::Read => "read",
                Access::Write => "write",
                Access::Manage => "manage",
            };
            let plain = if command.plain { "yes" } else { "" };
            let merges = match command.merging {
                Merging::Never => "",
                merging => merging.data_type().map_or("all", |data_type| data_type.name()),
            };
            let properties = format!("{right} | {plain} | {merges} | {}", command.difference);
            match rows.iter_mut().find(|(_, other)| *other == properties) {
                Some((names, _)) => names.push(code(command.name)),
                None => rows.push((vec![code(command.name)], properties)),
            }
        }

        for (names, properties) in rows {
            text += &format!("| {} | {properties} |\n", names.join(", "));
        }
        text.push('\n');
    }
    text += "### Unsupported\n\n| Commands | Reason in the error |\n|---|---|\n";
    for (reason, names) in UNSUPPORTED {
        text += &format!("| {} | {reason} |\n", names.split(' ').map(code).collect::<Vec<_>>().join(", "));
    }
    text
}
