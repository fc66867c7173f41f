//! Server configuration, with precedence defaults < file < environment < flags.
//!
//! Values are applied key by key, so all sources follow the same rules and an error can name a value's source.
//! `Settings::resolve` then runs the checks that span settings, such as requiring credentials for non-loopback
//! listeners, and completes the [`node::Config`](crate::node::Config).

mod builder;
mod check;
mod keys;
mod log_filter;
mod machine;
mod origins;
mod settings;
mod show;
mod toml_keys;
mod units;
mod value;
mod variables;

use std::ffi::OsString;
use std::path::Path;

use thiserror::Error;

use crate::cli::support::text_file;
use crate::node::{ConfigError, FleetOptions};
use crate::platform::security::file::printable_name;
use crate::protocol::types::nearest;
use crate::server::http::AdminToken;
use keys::{AppliesOn, KEYS, SECRET};
pub(super) use log_filter::unknown_level_warning;
pub use settings::Settings;
pub(crate) use settings::{LogFormat, LogSettings};
pub(super) use show::{DOCUMENTED, EffectiveSetting, effective_settings, render_toml};
use toml_keys::{flatten, key_line_numbers};
pub use units::duration;
use units::is_wildcard;
pub(crate) use units::{host_port, size};
use value::RawValue;
use variables::{StrayVariable, classify_variable};

/// A configuration error. The message gives the value's source, its key, the problem and the valid values.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{0}")]
pub struct SettingsError(String);

/// Validated settings that a node can be started with.
#[derive(Clone, Debug)]
pub(crate) struct ResolvedSettings {
    /// The settings, with derived names and addresses filled in.
    pub(crate) settings: Settings,
    /// The token that admin requests must present, if any.
    pub(crate) admin_token: Option<AdminToken>,
}

impl Settings {
    /// Loads defaults, file, environment and flags, with later sources overriding earlier ones. `flags` are (key,
    /// value) pairs.
    pub fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
        flags: &[(String, String)],
    ) -> Result<Self, SettingsError> {
        let mut settings = Self::default();
        if let Some(path) = file {
            let shown = path.display();
            let text = text_file::read(path)
                .map_err(|error| SettingsError(format!("the configuration file {shown} cannot be read: {error}")))?;
            settings.apply_file(&text, &shown.to_string())?;
        }
        for (name, value) in environment {
            let Some(name) = name.to_str() else { continue };
            let Some(key) = name.strip_prefix("QUORATE_") else { continue };
            if !key.contains("__") {
                match classify_variable(name) {
                    StrayVariable::NotOurs => {}
                    StrayVariable::Misspelled(suggestion) => {
                        let problem = "a section and its key are joined by two underscores: did you mean";
                        return Err(SettingsError(format!("{name}: {problem} {suggestion}?")));
                    }
                    StrayVariable::Unknown(near) => {
                        settings
                            .ignored
                            .push(format!("{name} is not a setting and is ignored (closest match: {near})"));
                    }
                }
                continue;
            }
            let value = value.into_string().map_err(|_| SettingsError(format!("{name}: is not UTF-8")))?;
            settings.set(&key.replace("__", ".").to_lowercase(), &RawValue::Text(value), name)?;
        }
        settings.apply_flags(flags)?;
        Ok(settings)
    }

    /// Applies (key, value) pairs from the command line.
    pub(super) fn apply_flags(&mut self, flags: &[(String, String)]) -> Result<(), SettingsError> {
        flags.iter().try_for_each(|(key, value)| self.set(key, &RawValue::Text(value.clone()), "the command line"))
    }

    /// Applies the contents of a TOML file. `origin` names the file in error messages.
    pub fn apply_file(&mut self, text: &str, origin: &str) -> Result<(), SettingsError> {
        let table: toml::Table = toml::from_str(text).map_err(|error| syntax_error(&error, text, origin))?;
        let mut found = Vec::new();
        let lines = key_line_numbers(text);
        flatten(&table, "", &mut found);
        for (key, given) in found {
            let origin = &lines.get(&key).map_or_else(|| origin.to_owned(), |line| format!("{origin}:{line}"));
            if key == SECRET {
                let text = "secrets are not allowed in the configuration file; put it in a separate file and set \
                 cluster.secret_file";
                return Err(SettingsError(format!("{origin}: {key}: {text}")));
            }
            self.set(&key, &RawValue::from_toml(given), origin)?;
        }
        Ok(())
    }

    fn set(&mut self, key: &str, given: &RawValue, origin: &str) -> Result<(), SettingsError> {
        if key == "cluster.min_format_version" {
            return Err(SettingsError(format!("{origin}: {key} was removed in 0.9.0; delete it")));
        }

        let Some((key, _, setter)) = KEYS.iter().find(|(candidate, ..)| *candidate == key) else {
            let nearest = nearest(key, KEYS.iter().map(|(known, ..)| *known)).unwrap_or_default();
            return Err(SettingsError(format!("{origin}: unknown setting {key}: did you mean {nearest}?")));
        };
        setter(self, given).map_err(|problem| SettingsError(format!("{origin}: {key}: {problem}")))?;
        self.origins.record(key, given, origin);
        Ok(())
    }

    /// Converts a node configuration error, adding the source of the offending value.
    pub(super) fn error_with_origin(&self, error: &ConfigError) -> SettingsError {
        self.invalid_setting(error.entry, error.against, &error.problem)
    }

    /// Builds an error for `key`. Names the source of `key`, or of the conflicting key `against` if `key` was not set.
    fn invalid_setting(&self, key: &str, against: Option<&str>, problem: impl std::fmt::Display) -> SettingsError {
        let secret = (key == "cluster.secret_file").then_some(SECRET);
        let origin = self.origins.first_source([Some(key), against, secret].into_iter().flatten());
        SettingsError(format!("{origin}: {key}: {problem}"))
    }

    fn read_secret(&self, path: &Path, key: &str) -> Result<String, SettingsError> {
        let unreadable = |error| format!("{} cannot be read: {error}", printable_name(path));
        text_file::read_secret(path).map_err(|error| self.invalid_setting(key, None, unreadable(error)))
    }

    /// Returns these settings with the reloadable values replaced by those of `wanted`, which must be resolved.
    ///
    /// A reload can rotate the cluster secret or admin token, but cannot add or remove one. Adding one would lock out
    /// peers that have none, and removing one would leave the node unprotected.
    pub(super) fn with_reloadable_from(&self, wanted: &Self) -> Result<ResolvedSettings, SettingsError> {
        let secrets = |settings: &Self| settings.config.cluster.secrets.is_empty();
        let tokens = |settings: &Self| settings.admin_token_file.is_none();
        let mut next = Self::default();
        for (key, applies_on, _) in KEYS {
            let follows = match *key {
                "cluster.secret_file" => secrets(self) == secrets(wanted),
                "node.admin_token_file" => tokens(self) == tokens(wanted),
                _ => *applies_on == AppliesOn::Reload,
            };
            let from = if follows { wanted } else { self };
            // A reloadable limit that follows from `node.memory` is derived again, from the budget in effect.
            if follows && from.origins.derived.contains(*key) {
                continue;
            }
            if let Some((given, origin)) = from.origins.given(key) {
                next.set(key, given, origin)?;
            }
        }
        next.resolve()
    }

    pub(crate) fn read_admin_token(&self) -> Result<Option<AdminToken>, SettingsError> {
        let Some(path) = &self.admin_token_file else { return Ok(None) };
        let problem = match self.read_secret(path, "node.admin_token_file")?.trim() {
            "" => "holds no token",
            token if token.contains(|char: char| char.is_ascii_control() && char != '\t') => {
                "contains a line break or control character, which HTTP headers cannot carry; a token is one line"
            }
            token => return Ok(Some(AdminToken::new(token))),
        };
        Err(self.invalid_setting("node.admin_token_file", None, format!("{} {problem}", path.display())))
    }

    /// Reads the secret files, validates the settings as a whole and fills in derived values.
    pub(crate) fn resolve(mut self) -> Result<ResolvedSettings, SettingsError> {
        self.divide_memory()?;
        if self.options.fleet.ephemeral {
            self.derive("cluster.partitions", &RawValue::Number(FleetOptions::PARTITIONS.into()), "cluster.ephemeral")?;
        }
        if let Some(path) = &self.secret_file {
            let text = self.read_secret(path, "cluster.secret_file")?;
            self.config.cluster.secrets =
                text.lines().map(str::trim).filter(|line| !line.is_empty()).map(|line| line.into()).collect();
            if self.config.cluster.secrets.is_empty() {
                return Err(self.invalid_setting(
                    "cluster.secret_file",
                    None,
                    format!("{} holds no secret", path.display()),
                ));
            }
        }
        if let Err(error) = self.options.read_origin_headers() {
            return Err(self.invalid_setting(error.entry, None, error.problem));
        }
        let admin_token = self.read_admin_token()?;
        let part = |key: &str, address: &str| match host_port(address) {
            Ok((host, port)) => Ok((host.to_owned(), port)),
            Err(problem) => Err(self.invalid_setting(key, None, problem)),
        };
        self.listeners().try_for_each(|(key, address)| part(key, address).map(drop))?;
        if !self.insecure {
            self.exposure().check().map_err(|error| self.error_with_origin(&error))?;
        }
        let advertise = self.advertise.clone().unwrap_or_else(|| self.peer_listen.clone());
        let (host, peer_port) = part("node.advertise", &advertise)?;
        if is_wildcard(&host) {
            let problem =
                format!("must be given, because other nodes cannot connect to the wildcard address {advertise}");
            return Err(self.invalid_setting("node.advertise", Some("node.peer_listen"), problem));
        }
        let (client_host, client_port) = part("node.client_listen", &self.client_listen)?;
        let bracketed = |host: &str| if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        let client_host = if self.advertise.is_some() || is_wildcard(&client_host) { host } else { client_host };
        let node = &mut self.config.node;
        node.client_address =
            self.advertise_client.clone().unwrap_or_else(|| format!("{}:{client_port}", bracketed(&client_host)));
        node.peer_address = advertise;
        node.name = match &self.name {
            Some(name) => name.clone(),
            None => format!("{}-{peer_port}", host_name()),
        };
        node.machine_boot = machine_boot();
        self.requests.max_value = node.max_value;
        (self.requests.r, self.requests.w) = (self.config.cluster.r, self.config.cluster.w);
        self.serve.drain = self.shutdown_timeout;
        let checked = check::check(&self).and_then(|()| self.config.check()).and_then(|()| self.options.check());
        checked.map_err(|error| self.error_with_origin(&error))?;
        Ok(ResolvedSettings { settings: self, admin_token })
    }
}

/// Reports the position of a syntax error without quoting the line, which may contain a secret.
fn syntax_error(error: &toml::de::Error, text: &str, origin: &str) -> SettingsError {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    SettingsError(format!("{origin} is not TOML: line {line}, column {column}: {}", error.message()))
}

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    if name.trim().is_empty() { "node".into() } else { name.trim().to_owned() }
}

/// Returns the kernel's boot ID, or an empty string if it is unavailable.
fn machine_boot() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

#[cfg(test)]
mod tests;
