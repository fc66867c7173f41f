//! Reads the `OTEL_*` variables that the SDK ignores, or reads differently from the specification.
//!
//! As specified, an empty variable is unset, a choice has any case, and an invalid value is reported and ignored.

use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry_sdk::trace::Sampler;
use percent_encoding::percent_decode_str;

/// The share of traces that is sampled without `OTEL_TRACES_SAMPLER`, unless the caller has decided.
const DEFAULT_SAMPLE: f64 = 0.01;
const DEFAULT_TIMEOUT_MS: u32 = 10_000;
/// The numbers that the SDK reads, and silently ignores if they are invalid.
const SDK_NUMBERS: [&str; 4] = [
    "OTEL_BSP_SCHEDULE_DELAY",
    "OTEL_BSP_MAX_QUEUE_SIZE",
    "OTEL_BSP_MAX_EXPORT_BATCH_SIZE",
    "OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT",
];
const UNSUPPORTED: [&str; 5] = [
    "OTEL_ATTRIBUTE_COUNT_LIMIT",
    "OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT",
    "OTEL_SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT",
    "OTEL_BSP_EXPORT_TIMEOUT",
    "OTEL_CONFIG_FILE",
];

pub(super) fn variable(name: &str) -> Option<String> {
    Some(std::env::var(name).ok()?.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Returns the name of an exporter's variable: the one for traces if that is set, or else the one for all signals.
pub(super) fn exporter_variable(option: &str) -> String {
    let specific = format!("OTEL_EXPORTER_OTLP_TRACES_{option}");
    if variable(&specific).is_some() { specific } else { format!("OTEL_EXPORTER_OTLP_{option}") }
}

/// A variable that has no effect.
#[derive(Debug, thiserror::Error)]
#[error("{name}: {reason}")]
pub(crate) struct Ignored {
    name: String,
    reason: &'static str,
}

/// A reader that keeps its warnings, because logging starts later.
#[derive(Default)]
pub(crate) struct Variables {
    pub(crate) ignored: Vec<Ignored>,
}

impl Variables {
    fn parse<T>(&mut self, name: &str, reason: &'static str, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let parsed = parse(&variable(name)?);
        if parsed.is_none() {
            self.ignored.push(Ignored { name: name.to_owned(), reason });
        }
        parsed
    }

    fn number(&mut self, name: &str) -> Option<u32> {
        self.parse(name, "expected a whole number without a unit", |text| text.parse().ok())
    }

    pub(super) fn sampler(&mut self) -> Sampler {
        let share = self.parse("OTEL_TRACES_SAMPLER_ARG", "expected a number from 0 to 1", |text| {
            text.parse::<f64>().ok().filter(|share| (0.0..=1.0).contains(share))
        });
        let root = |name: &str| match name {
            "always_on" => Some(Sampler::AlwaysOn),
            "always_off" => Some(Sampler::AlwaysOff),
            "traceidratio" => Some(Sampler::TraceIdRatioBased(share.unwrap_or(1.0))),
            _ => None,
        };
        let parent_based = |root: Sampler| Sampler::ParentBased(Box::new(root));
        let reason = "expected always_on, always_off or traceidratio, with or without parentbased_ before it";
        let chosen = self.parse("OTEL_TRACES_SAMPLER", reason, |name| {
            let name = name.to_ascii_lowercase();
            name.strip_prefix("parentbased_").map_or_else(|| root(&name), |name| root(name).map(parent_based))
        });
        chosen.unwrap_or_else(|| parent_based(Sampler::TraceIdRatioBased(share.unwrap_or(DEFAULT_SAMPLE))))
    }

    pub(super) fn resource_attributes(&mut self) -> Vec<KeyValue> {
        let decode = |text: &str| Some(percent_decode_str(text.trim()).decode_utf8().ok()?.into_owned());
        let attribute = |pair: &str| {
            let (key, value) = pair.split_once('=')?;
            Some(KeyValue::new(decode(key).filter(|key| !key.is_empty())?, decode(value)?))
        };
        let reason = "expected KEY=VALUE pairs in percent-encoded UTF-8, separated by commas";
        let all = |text: &str| text.split(',').filter(|pair| !pair.trim().is_empty()).map(attribute).collect();
        self.parse("OTEL_RESOURCE_ATTRIBUTES", reason, all).unwrap_or_default()
    }

    /// Returns the time limit of one export. Zero stands for the longest.
    pub(super) fn timeout(&mut self) -> Duration {
        let millis = self.number(&exporter_variable("TIMEOUT")).unwrap_or(DEFAULT_TIMEOUT_MS);
        Duration::from_millis(if millis == 0 { u32::MAX } else { millis }.into())
    }

    /// Reports the remaining variables that would have no effect.
    pub(super) fn check_others(&mut self) {
        for name in SDK_NUMBERS {
            self.number(name);
        }
        for name in UNSUPPORTED {
            self.parse(name, "it is not supported", |_| None::<()>);
        }
        for (name, supported, reason) in [
            (&*exporter_variable("COMPRESSION"), "none", "spans are sent without compression"),
            ("OTEL_PROPAGATORS", "tracecontext", "only tracecontext is supported, and it is always on"),
            ("OTEL_SDK_DISABLED", "false", "expected true or false"),
        ] {
            self.parse(name, reason, |text| text.split(',').position(|one| one.trim().eq_ignore_ascii_case(supported)));
        }
    }
}
