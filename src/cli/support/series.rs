//! Parser for the subset of the OpenMetrics text format that a node emits.

use std::collections::BTreeMap;

/// One sample: `name{label="value"} number`.
#[derive(Clone, PartialEq, Debug)]
struct Sample {
    name: String,
    labels: Vec<(String, String)>,
    value: f64,
}

/// All samples of one metrics scrape.
#[derive(Clone, Default, Debug)]
pub(crate) struct Series(Vec<Sample>);

impl Series {
    /// Parses a scrape, skipping lines that are not samples.
    pub(crate) fn parse(text: &str) -> Self {
        Self(text.lines().filter(|line| !line.starts_with('#')).filter_map(sample).collect())
    }

    /// Sums the samples that have this name and all these labels. Returns `None` if none match.
    pub(crate) fn sum(&self, name: &str, labels: &[(&str, &str)]) -> Option<f64> {
        let has = |sample: &Sample, (name, value): &(&str, &str)| {
            sample.labels.iter().any(|(label, given)| label == name && given == value)
        };
        let fits = |sample: &&Sample| sample.name == name && labels.iter().all(|label| has(sample, label));
        self.0.iter().filter(fits).map(|sample| sample.value).reduce(|sum, value| sum + value)
    }

    /// Sums a histogram's cumulative bucket counts over all series with these labels.
    ///
    /// Keys are the `f64::to_bits` of the upper bounds, which sort correctly because bounds are non-negative.
    pub(crate) fn buckets(&self, name: &str, labels: &[(&str, &str)]) -> BTreeMap<u64, f64> {
        let mut found = BTreeMap::new();
        for sample in self.0.iter().filter(|sample| sample.name.strip_suffix("_bucket") == Some(name)) {
            let label =
                |wanted: &str| sample.labels.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str());
            if labels.iter().all(|(name, value)| label(name) == Some(value))
                && let Some(bound) = label("le").and_then(|bound| bound.parse::<f64>().ok())
            {
                *found.entry(bound.to_bits()).or_default() += sample.value;
            }
        }
        found
    }

    /// Returns the values of `label` across the samples called `name`.
    pub(crate) fn label_values(&self, name: &str, label: &str) -> Vec<String> {
        let samples = self.0.iter().filter(|sample| sample.name == name);
        let values = samples.flat_map(|sample| &sample.labels).filter(|(name, _)| name == label);
        values.map(|(_, value)| value.clone()).collect()
    }
}

fn sample(line: &str) -> Option<Sample> {
    let (series, value) = line.rsplit_once(' ')?;
    let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
    let labels = labels.strip_suffix('}')?.split("\",").filter_map(|pair| {
        let (name, value) = pair.split_once("=\"")?;
        Some((name.to_owned(), value.trim_end_matches('"').to_owned()))
    });
    Some(Sample { name: name.to_owned(), labels: labels.collect(), value: value.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::metrics::Metrics;

    #[test]
    fn samples_are_found_by_name_and_labels() {
        let text = "# HELP a What.\na_total{op=\"get\",outcome=\"ok\"} 3\na_total{op=\"put\",outcome=\"ok\"} 4\nb 0.5\n# EOF\n";
        let series = Series::parse(text);
        assert_eq!(series.sum("a_total", &[("outcome", "ok")]), Some(7.0));
        assert_eq!(series.sum("a_total", &[("op", "put"), ("outcome", "ok")]), Some(4.0));
        assert_eq!(series.sum("b", &[]), Some(0.5));
        assert_eq!(series.sum("a_total", &[("op", "list")]), None);
    }

    #[test]
    fn parses_real_node_metrics() {
        let series = Series::parse(&Metrics::new().text());
        assert_eq!(series.sum("quorate_clock_offset_seconds", &[]), Some(0.0));
        assert_eq!(series.sum("quorate_build_info", &[("version", env!("CARGO_PKG_VERSION"))]), Some(1.0));
    }
}
