//! Logging to stderr: by default text on a terminal and JSON otherwise. The filter can be changed at runtime.

use std::io::IsTerminal;

use tracing::warn;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload::Handle;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt, reload};

use crate::cli::config::{LogFormat, LogSettings, unknown_level_warning};
use crate::cli::support::output::Failure;

/// Handle for changing the log filter at runtime.
pub(crate) struct Logs(Handle<EnvFilter, Registry>);

impl Logs {
    /// Installs the global subscriber, which also exports traces as `instance` if they are on. Call once per process.
    pub(crate) fn start(settings: &LogSettings, instance: &str) -> Result<Self, Failure> {
        let (filter, handle) = reload::Layer::new(parse(&settings.filter)?);
        let terminal = std::io::stderr().is_terminal();
        let json = match settings.format {
            LogFormat::Auto => !terminal,
            LogFormat::Text => false,
            LogFormat::Json => true,
        };
        let colour = terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        let lines = fmt::layer().with_writer(super::log_queue::start());
        let lines = if json { lines.json().boxed() } else { lines.with_ansi(colour).boxed() };
        let mut variables = super::traces::Variables::default();
        let (traces, problem) = match super::traces::layer(instance, &mut variables) {
            Ok(traces) => (traces, None),
            Err(problem) => (None, Some(problem)),
        };
        let layers = match traces {
            Some(traces) => lines.with_filter(filter).and_then(traces).boxed(),
            None => lines.and_then(filter).boxed(),
        };
        tracing_subscriber::registry()
            .with(layers)
            .try_init()
            .map_err(|error| Failure::general(format!("cannot initialize logging: {error}"), ""))?;
        // The variables may be meant for all programs on the machine, so they must not stop a node.
        problem.inspect(|problem| warn!(%problem, "not exporting traces"));
        for ignored in variables.ignored {
            warn!(%ignored, "ignoring an environment variable");
        }
        warn_of_unknown_level(&settings.filter);
        Ok(Self(handle))
    }

    /// Replaces the log filter. Settings validation has already rejected invalid filters.
    pub(crate) fn set_filter(&self, filter: &str) {
        if let Err(reason) = parse(filter).map(|filter| self.0.reload(filter)) {
            warn!(problem = reason.text, "invalid log filter; keeping the previous one");
        }
        warn_of_unknown_level(filter);
    }
}

fn warn_of_unknown_level(filter: &str) {
    if let Some(warning) = unknown_level_warning(filter) {
        warn!("{warning}");
    }
}

fn parse(filter: &str) -> Result<EnvFilter, Failure> {
    let fallback = if unknown_level_warning(filter).is_some() { "info," } else { "" };
    EnvFilter::builder().parse(format!("{fallback}{filter}")).map_err(|error| {
        let text =
            format!("node.log.filter: must be a log level or a list of per-module levels, got {filter:?}: {error}");
        Failure::usage(text, "--set node.log.filter=info,quorate::dynamo=debug")
    })
}
