//! Formats numbers for tables and tooltips. A missing value is `-`.

use crate::cli::lab::stats::Proportion;

/// Formats a time given in milliseconds.
pub(crate) fn time(ms: impl Into<Option<f64>>) -> String {
    match ms.into() {
        None => "-".into(),
        Some(ms) if ms >= 1000.0 => format!("{:.1} s", ms / 1000.0),
        Some(ms) if ms >= 10.0 => format!("{ms:.1} ms"),
        Some(ms) => format!("{ms:.2} ms"),
    }
}

/// Formats a fraction as a percentage. Only exact values appear as 0% or 100%.
pub(crate) fn percent(share: impl Into<Option<f64>>) -> String {
    match share.into().map(|share| share * 100.0) {
        None => "-".into(),
        Some(exact @ (0.0 | 100.0)) => format!("{exact}%"),
        Some(usual @ 0.01..=99.99) => format!("{usual:.2}%"),
        Some(extreme) => format!("{extreme:.4}%"),
    }
}

pub(super) fn interval(proportion: Proportion) -> String {
    let [low, high] = proportion.ci95.map(percent);
    format!("{}-{high}", low.trim_end_matches('%'))
}

/// Formats a proportion with its counts and confidence interval.
pub(crate) fn estimate(proportion: Proportion) -> String {
    let Proportion { count, samples, share, .. } = proportion;
    format!("{} ({count} of {samples}, 95% CI {})", percent(share), interval(proportion))
}
