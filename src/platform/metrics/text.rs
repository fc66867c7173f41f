//! The classic Prometheus text format.

use std::fmt::Write as _;

/// Converts OpenMetrics text to the classic Prometheus format, for clients such as `curl` and `promtool check metrics`.
///
/// In that format a counter's metadata uses its full `_total` name, and an `info` metric is a gauge with value 1.
#[must_use]
pub(crate) fn to_prometheus_text(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len() + 2048);
    let mut description = "";
    for line in open_metrics.lines() {
        if let Some((_, help)) = line.strip_prefix("# HELP ").and_then(|line| line.split_once(' ')) {
            description = help;
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|line| line.split_once(' ')) {
            let (ending, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                _ => ("", kind),
            };
            // Writing to a `String` cannot fail.
            let _ = writeln!(text, "# HELP {name}{ending} {description}\n# TYPE {name}{ending} {kind}");
        } else if !line.starts_with('#') {
            let _ = writeln!(text, "{line}");
        }
    }
    text
}
