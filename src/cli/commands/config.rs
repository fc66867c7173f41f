//! `quorate config`: validates or prints the server configuration, with the source of each value.

use clap::{Args, Subcommand};

use crate::cli::config::{DOCUMENTED, ResolvedSettings, effective_settings, render_toml, unknown_level_warning};
use crate::cli::daemon::settings::{load, settings_failure};
use crate::cli::support::args::ServerArgs;
use crate::cli::support::output::{Failure, Format, note, print, print_as};

pub(super) const CONFIG: &str = "\
Examples:
  quorate config check --config /etc/quorate/quorate.toml
  quorate config show --origin
  quorate config default > quorate.toml                   all settings, with defaults and comments";

const CONFIG_CHECK: &str = "\
Accepts the same options as `quorate server`, but starts nothing. Exits with 2 if a setting is invalid.

Examples:
  quorate config check --config quorate.toml
  QUORATE_NODE__ZONE=b quorate config check";

const CONFIG_SHOW: &str = "\
Accepts the same options as `quorate server` and prints an equivalent configuration file. Secrets are never shown.

Examples:
  quorate config show
  quorate config show --config quorate.toml --origin      with sources; [SIGHUP] means reloadable
  quorate config show -o json";

const CONFIG_DEFAULT: &str = "\
Examples:
  quorate config default > quorate.toml";

#[derive(Args, Debug)]
pub(super) struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Subcommand, Debug)]
enum ConfigCommand {
    /// Validate the configuration.
    #[command(after_help = CONFIG_CHECK)]
    Check(Box<ServerArgs>),
    /// Print the effective value of every setting.
    #[command(after_help = CONFIG_SHOW)]
    Show(Box<ConfigShowArgs>),
    /// Print the default configuration file, with comments.
    #[command(after_help = CONFIG_DEFAULT)]
    Default,
}

#[derive(Args, Debug)]
struct ConfigShowArgs {
    #[command(flatten)]
    server: ServerArgs,
    /// Show the source of each value.
    #[arg(long)]
    origin: bool,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Format>,
}

pub(super) fn config(args: ConfigArgs) -> Result<(), Failure> {
    match args.command {
        ConfigCommand::Check(server) => check(&server),
        ConfigCommand::Show(args) => show(&args),
        ConfigCommand::Default => print(DOCUMENTED),
    }
}

fn load_and_validate(server: &ServerArgs) -> Result<ResolvedSettings, Failure> {
    let resolved = load(server)?.resolve().map_err(settings_failure)?;
    for ignored in &resolved.settings.ignored {
        note(&format!("note: {ignored}"));
    }
    if let Some(warning) = unknown_level_warning(&resolved.settings.log.filter) {
        note(&format!("warning: {warning}"));
    }
    Ok(resolved)
}

fn check(server: &ServerArgs) -> Result<(), Failure> {
    let settings = load_and_validate(server)?.settings;
    let all = effective_settings(&settings);
    let given = settings.origins.count_given();
    note(&format!("the configuration is valid: {given} of {} settings are given, the others are defaults", all.len()));
    Ok(())
}

fn show(args: &ConfigShowArgs) -> Result<(), Failure> {
    let all = effective_settings(&load_and_validate(&args.server)?.settings);
    print_as(args.output, &all, |wide, _| render_toml(&all, args.origin || wide))
}
