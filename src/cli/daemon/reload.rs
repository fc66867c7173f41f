//! Configuration reload on SIGHUP.
//!
//! A configuration that `quorate config check` would reject logs the same error, and changes only the tokens, so that an
//! expired certificate cannot block a revocation. Each setting that changed or needs a restart is logged with its old
//! and new value. For secrets, only the count is logged.

use tracing::{info, warn};

use super::logs::Logs;
use super::running::RunningNode;
use super::settings::{load, settings_failure};
use crate::cli::config::{EffectiveSetting, effective_settings};
use crate::cli::support::args::ServerArgs;
use crate::cli::support::output::Failure;

/// Reloads the configuration and logs the result.
pub(crate) fn reload(args: &ServerArgs, logs: &Logs, running: &mut RunningNode) {
    match apply_reloadable(args, running) {
        Ok(0) => info!("SIGHUP: configuration reloaded with no changes"),
        Ok(changed) => info!(changed, "SIGHUP: configuration reloaded"),
        Err(failure) if running.reload_tokens() => {
            warn!(problem = failure.text, "SIGHUP: reload failed, only the tokens were changed")
        }
        Err(failure) => warn!(problem = failure.text, "SIGHUP: reload failed, nothing was changed"),
    }
    // Update the filter last, so that the changes above are logged under the old one.
    logs.set_filter(&running.settings.log.filter);
}

/// Applies the reloadable settings and returns how many changed.
fn apply_reloadable(args: &ServerArgs, running: &mut RunningNode) -> Result<usize, Failure> {
    let wanted = load(args)?.resolve().map_err(settings_failure)?;
    let next = running.settings.with_reloadable_from(&wanted.settings).map_err(settings_failure)?;
    let before = effective_settings(&running.settings);
    let now = effective_settings(&next.settings);
    let requested = effective_settings(&wanted.settings);
    let secrets = running.settings.config.cluster.secrets.clone();
    let credentials =
        running.reconfigure(next).map_err(|error| settings_failure(wanted.settings.error_with_origin(&error)))?;
    let mut changed = usize::from(credentials.tls_or_tokens);
    for (before, now) in differing(&before, &now) {
        changed += 1;
        info!(
            setting = now.key,
            from = display_value(before),
            to = display_value(now),
            "SIGHUP: a setting has changed"
        );
    }
    for (now, requested) in differing(&now, &requested) {
        let requested = display_value(requested);
        let setting = now.key;
        let now = display_value(now);
        warn!(setting, now, asked = requested, "SIGHUP: this setting needs a restart to take effect");
    }
    let current_secrets = &running.settings.config.cluster.secrets;
    if *current_secrets != secrets {
        changed += 1;
        let signing_secret = if current_secrets.first() == secrets.first() { "unchanged" } else { "changed" };
        info!(accepted = current_secrets.len(), proves = signing_secret, "SIGHUP: the cluster's secrets have changed");
    }
    if credentials.admin_token {
        changed += 1;
        info!("SIGHUP: the admin token has changed");
    }
    Ok(changed)
}

/// Returns the pairs of settings whose values differ. Both lists must be complete and in the same order.
fn differing<'a>(
    one: &'a [EffectiveSetting],
    other: &'a [EffectiveSetting],
) -> impl Iterator<Item = (&'a EffectiveSetting, &'a EffectiveSetting)> {
    one.iter().zip(other).filter(|(one, other)| one.value != other.value)
}

fn display_value(shown: &EffectiveSetting) -> String {
    shown.value.as_ref().map_or_else(|| "none".into(), ToString::to_string)
}
