//! The tables of `docs/reference/redis.md`.

use super::mergeable::Merging;
use super::table::{Access, GROUPS, UNSUPPORTED};

/// Returns the Markdown sections that list every Redis command with its difference from Redis.
#[must_use]
pub fn reference_tables() -> String {
    let code = |name: &str| format!("`{}`", name.to_uppercase());
    let mut text = String::new();
    for (heading, commands) in GROUPS {
        text += &format!(
            "### {heading}\n\n| Command | Right | Plain | Merges | Difference from Redis |\n|---|---|---|---|---|\n"
        );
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
            text += &format!("| {} | {right} | {plain} | {merges} | {} |\n", code(command.name), command.difference);
        }
        text.push('\n');
    }
    text += "### Unsupported\n\n| Commands | Reason in the error |\n|---|---|\n";
    for (reason, names) in UNSUPPORTED {
        text += &format!("| {} | {reason} |\n", names.split(' ').map(code).collect::<Vec<_>>().join(", "));
    }
    text
}
