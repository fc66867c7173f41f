//! The metric that names the degraded members.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::metric;
use crate::protocol::membership::degradation::Cause;
use crate::protocol::types::sync::Mutex;

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct MemberLabels {
    member: String,
    cause: &'static str,
}

/// One series per cause for this node, and one for each other member while it is degraded.
#[derive(Debug)]
pub(crate) struct DegradationMetrics {
    members: Family<MemberLabels, Gauge>,
    exported: Mutex<Vec<MemberLabels>>,
}

impl DegradationMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let help = "1 while this node considers the member degraded. Another member has a series only then";
        let members = metric(registry, "member_degraded", help, Family::<MemberLabels, Gauge>::default());
        let metrics = Self { members, exported: Mutex::default() };
        // The library omits a family without series.
        metrics.set("", Vec::new());
        metrics
    }

    /// Replaces the series. It does not clear the family, which a concurrent scrape may be encoding.
    pub(crate) fn set(&self, own_name: &str, degraded: Vec<(String, Cause)>) {
        let labels = |(member, cause): (String, Cause)| MemberLabels { member, cause: cause.as_str() };
        let degraded: Vec<MemberLabels> = degraded.into_iter().map(labels).collect();
        let own = Cause::ALL.map(|cause| labels((own_name.to_owned(), cause)));
        let current: Vec<MemberLabels> = own.into_iter().chain(degraded.iter().cloned()).collect();
        let mut exported = self.exported.lock();
        for series in &current {
            self.members.get_or_create(series).set(i64::from(degraded.contains(series)));
        }
        for gone in exported.iter().filter(|series| !current.contains(series)) {
            self.members.remove(gone);
        }
        *exported = current;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::metrics::Metrics;

    #[test]
    fn series_name_the_member_and_end_with_its_recovery() {
        let metrics = Metrics::new();
        let scrape = |degraded: Vec<(String, Cause)>| {
            metrics.degradation.set("n1", degraded);
            let text = metrics.text();
            let series = text.lines().filter_map(|line| line.strip_prefix("quorate_member_degraded"));
            let mut series: Vec<String> = series.map(str::to_owned).collect();
            series.sort();
            series
        };
        let expected = [
            r#"{member="a\"b\\c\nd",cause="slow_disk"} 1"#,
            r#"{member="n1",cause="slow_disk"} 0"#,
            r#"{member="n1",cause="slow_responses"} 0"#,
            r#"{member="n1",cause="stalls"} 1"#,
        ];
        assert_eq!(scrape(vec![("n1".into(), Cause::Stalls), ("a\"b\\c\nd".into(), Cause::SlowDisk)]), expected);
        assert_eq!(scrape(Vec::new()), [expected[1], expected[2], r#"{member="n1",cause="stalls"} 0"#]);
    }
}
