//! The headings under which `quorate --help` lists the commands. clap itself prints only one flat list.

use clap::Command;
use clap::builder::Styles;

use super::terminal::wrap;

/// Each heading with its commands, in the order shown.
const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Data",
        &[
            "put",
            "get",
            "delete",
            "patch",
            "incr",
            "touch",
            "transaction",
            "lock",
            "keys",
            "watch",
            "siblings",
            "resolve",
            "import",
            "export",
            "bucket",
            "index",
        ],
    ),
    ("Server", &["dev", "demo", "server", "init", "config", "credentials", "cert", "token"]),
    (
        "Monitoring",
        &[
            "status",
            "ping",
            "top",
            "hot",
            "doctor",
            "members",
            "ring",
            "where",
            "regions",
            "staleness",
            "hints",
            "tombstones",
        ],
    ),
    ("Maintenance", &["layout", "drain", "repair", "compact", "workers", "confirm-clock"]),
    ("Backup and recovery", &["backup", "snapshot", "restore", "salvage"]),
    ("Testing", &["bench", "lab", "fault"]),
    ("Help", &["completions", "man", "version", "help"]),
];

/// The summary of `help`, a command that clap adds only when it parses the arguments.
const HELP_SUMMARY: &str = "Print this message or the help of a command";

/// Makes the help of `root` list its commands under headings, in lines of at most `width` columns.
pub(crate) fn group_commands(root: Command, width: usize) -> Command {
    let styles = Styles::default();
    let header = styles.get_header();
    let literal = styles.get_literal();
    let name_width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or_default();
    let indent = " ".repeat(name_width + 4);
    let entry = |name: &&str| {
        let summary = match *name {
            "help" => HELP_SUMMARY.to_owned(),
            // A build without RocksDB has no `salvage`.
            _ => summary(root.find_subcommand(name)?)?,
        };
        let summary = wrap(&format!("{indent}{summary}"), width).join("\n");
        Some(format!("  {literal}{name:name_width$}{literal:#}  {}\n", summary.trim_start()))
    };
    let group = |(heading, names): (&str, &[&str])| {
        format!("{header}{heading} commands:{header:#}\n{}", names.iter().filter_map(entry).collect::<String>())
    };
    let groups = GROUPS.map(group).join("\n");
    root.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{groups}\n\
         {header}Options:{header:#}\n{{options}}{{after-help}}"
    ))
}

/// Returns a command's description, followed by its other names.
fn summary(command: &Command) -> Option<String> {
    let about = command.get_about()?;
    let aliases = command.get_visible_aliases().collect::<Vec<_>>().join(", ");
    Some(if aliases.is_empty() { about.to_string() } else { format!("{about} [also: {aliases}]") })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::commands::Cli;

    #[test]
    fn help_lists_every_command_once_with_the_data_commands_first() {
        let mut root = group_commands(Cli::command(), 80);
        root.build();
        let help = root.render_help().to_string();
        let list = help.split_once("Data commands:\n").unwrap().1.split_once("Options:").unwrap().0;
        assert!(list.lines().all(|line| line.chars().count() <= 80), "{list}");
        let entries = list.lines().filter(|line| line.starts_with("  ") && !line.starts_with("   "));
        let mut listed: Vec<_> = entries.filter_map(|line| line.split_whitespace().next()).collect();
        assert_eq!(listed[..3], ["put", "get", "delete"]);
        let mut defined: Vec<_> = root.get_subcommands().map(Command::get_name).collect();
        listed.sort_unstable();
        defined.sort_unstable();
        assert_eq!(listed, defined, "add each new command to GROUPS");
    }
}
