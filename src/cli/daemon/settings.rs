//! Loads a server's settings from its configuration file, environment and flags.

use crate::cli::config::{Settings, SettingsError};
use crate::cli::support::args::ServerArgs;
use crate::cli::support::output::Failure;

pub(crate) fn load(args: &ServerArgs) -> Result<Settings, Failure> {
    // The default of `node.storage.open_files` follows the raised limit.
    super::open_files::raise();
    Settings::load(args.config.as_deref(), std::env::vars_os(), &args.flags())
        .and_then(Settings::sized_for_machine)
        .map_err(settings_failure)
}

pub(crate) fn settings_failure(error: SettingsError) -> Failure {
    let next = "`quorate config default` documents every setting; `quorate server --help` lists the flags";
    Failure::usage(error.to_string(), next)
}
