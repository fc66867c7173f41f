//! Exports spans to an OpenTelemetry collector, as the standard `OTEL_*` variables configure it.
//!
//! One thread exports from a bounded queue. A slow or dead collector loses spans, and delays no request.

mod collector;
mod variables;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::{ExporterBuildError, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use tracing::{Level, info, warn};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::{Layer, Registry};

use crate::platform::security::file::FileError;
use collector::Collector;
pub(super) use variables::Variables;
use variables::variable;

/// Time for which a stopping process waits for the collector.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
const PROTOCOL: &str = "http/protobuf";

static PROVIDER: OnceLock<SdkTracerProvider> = OnceLock::new();

#[derive(Debug, thiserror::Error)]
pub(super) enum TracesError {
    #[error("{0} is {1:?}, and only {PROTOCOL} is supported; use the collector's HTTP port, usually 4318")]
    Protocol(&'static str, String),
    #[error("OTEL_TRACES_EXPORTER is {0:?}, and only otlp is supported")]
    Exporter(String),
    #[error("{0}: {1}")]
    File(String, FileError),
    #[error("set both OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY, or neither")]
    HalfIdentity,
    #[error("cannot create the client for the collector: {}", collector::describe(.0))]
    Client(#[from] reqwest::Error),
    #[error(transparent)]
    Build(#[from] ExporterBuildError),
}

/// Returns whether the variables ask for traces.
fn is_enabled(variable: impl Fn(&str) -> Option<String>) -> Result<bool, TracesError> {
    let first = |names: [&'static str; 2]| names.into_iter().find_map(|name| Some((name, variable(name)?)));
    let is_wanted = match variable("OTEL_TRACES_EXPORTER").map(|exporters| exporters.to_ascii_lowercase()) {
        _ if variable("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true")) => false,
        None => first(["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"]).is_some(),
        Some(exporters) if exporters == "none" => false,
        Some(exporters) if exporters.split(',').any(|exporter| exporter.trim() == "otlp") => true,
        Some(exporters) => return Err(TracesError::Exporter(exporters)),
    };
    match first(["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL"]) {
        Some((name, protocol)) if is_wanted && !protocol.eq_ignore_ascii_case(PROTOCOL) => {
            Err(TracesError::Protocol(name, protocol))
        }
        _ => Ok(is_wanted),
    }
}

/// Starts the exporter, and returns the layer that feeds it. Returns `None` if traces are off.
pub(super) fn layer(
    instance: &str,
    variables: &mut Variables,
) -> Result<Option<impl Layer<Registry> + use<>>, TracesError> {
    if !is_enabled(variable)? {
        return Ok(None);
    }
    variables.check_others();
    let timeout = variables.timeout();
    let collector = Collector::new(timeout)?;
    let otlp = opentelemetry_otlp::SpanExporter::builder().with_http();
    let otlp = otlp.with_http_client(collector.clone()).with_timeout(timeout).build()?;
    let own = [
        ("service.name", "quorate"),
        ("service.version", env!("CARGO_PKG_VERSION")),
        ("service.instance.id", instance),
    ];
    let resource = Resource::builder_empty()
        .with_attributes(own.map(|(key, value)| KeyValue::new(key, value.to_owned())))
        .with_attributes(variables.resource_attributes())
        .with_attributes(variable("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name)));
    let provider = SdkTracerProvider::builder()
        .with_resource(resource.build())
        .with_sampler(variables.sampler())
        .with_batch_exporter(Exporter { otlp, collector, is_failing: AtomicBool::new(false) });
    let layer = tracing_opentelemetry::layer()
        .with_tracer(PROVIDER.get_or_init(|| provider.build()).tracer("quorate"))
        .with_location(false)
        .with_threads(false)
        .with_target(false)
        .with_tracked_inactivity(false)
        .with_context_activation(false);
    // Log lines can name keys, so they do not become span events.
    Ok(Some(layer.with_filter(Targets::new().with_target("quorate::span", Level::DEBUG))))
}

/// Exports the spans that are still queued.
pub(crate) fn finish() {
    if let Some(provider) = PROVIDER.get() {
        // The exporter has logged any failure.
        let _ = provider.shutdown_with_timeout(EXIT_TIMEOUT);
    }
}

/// Logs the start and the end of an outage, instead of each failed export.
#[derive(Debug)]
struct Exporter {
    otlp: opentelemetry_otlp::SpanExporter,
    collector: Collector,
    is_failing: AtomicBool,
}

impl SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.otlp.export(batch).await;
        let result = result.map_err(|error| self.collector.take_failure().unwrap_or_else(|| error.to_string()));
        match (self.is_failing.swap(result.is_err(), Relaxed), result) {
            (false, Err(error)) => warn!(%error, "cannot export traces; dropping spans until the collector responds"),
            (true, Ok(())) => info!("exporting traces again"),
            _ => {}
        }
        Ok(())
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.otlp.set_resource(resource);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traces_are_off_unless_the_variables_ask_for_otlp_over_http() {
        let enabled = |set: &[(&str, &str)]| {
            let variable = |name: &str| set.iter().find(|(own, _)| *own == name).map(|(_, value)| (*value).to_owned());
            is_enabled(variable).map_err(|error| error.to_string())
        };
        let endpoint = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:4318");
        let grpc = ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc");
        assert_eq!(enabled(&[grpc]), Ok(false));
        assert_eq!(enabled(&[endpoint]), Ok(true));
        assert_eq!(enabled(&[("OTEL_TRACES_EXPORTER", "console,otlp")]), Ok(true));
        assert_eq!(enabled(&[endpoint, ("OTEL_TRACES_EXPORTER", "none")]), Ok(false));
        assert_eq!(enabled(&[endpoint, ("OTEL_SDK_DISABLED", "TRUE")]), Ok(false));
        assert!(enabled(&[endpoint, grpc]).unwrap_err().contains("4318"));
        assert_eq!(enabled(&[endpoint, grpc, ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", PROTOCOL)]), Ok(true));
    }
}
