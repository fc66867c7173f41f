//! Checks that alerts and the dashboard use only exported metrics, and that every alert has a runbook entry.

use std::collections::BTreeSet;

use quorate::platform::metrics::Metrics;
use serde_json::Value;

use crate::tools::{output_text, tool};
use crate::{files, read, root, yaml};

const RULES: &str = "config/prometheus/quorate.rules.yml";
const DASHBOARD: &str = "config/grafana/dashboards/quorate.json";
const COOKBOOK: &str = "docs/guides/failure-cookbook.md";

/// Returns the Prometheus names of all series that a node or a follower exports.
fn series() -> BTreeSet<String> {
    let text = Metrics::new().text();
    let kinds = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    kinds
        .flat_map(|(name, kind)| {
            let endings: &[&str] = match kind {
                "counter" => &["_total"],
                "histogram" => &["_bucket", "_count", "_sum"],
                "info" => &["_info"],
                "gauge" => &[""],
                _ => panic!("{name} is a {kind}"),
            };
            endings.iter().map(move |ending| format!("{name}{ending}"))
        })
        .chain(["quorate_archive_point_age_seconds".to_owned()])
        .collect()
}

/// Returns the `quorate_*` metric names in a PromQL expression.
fn metric_names(expression: &str) -> BTreeSet<String> {
    let words = expression.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    words.filter(|word| word.starts_with("quorate_")).map(str::to_owned).collect()
}

/// Returns an expression's label matchers as `label="value"`, except `job` and dashboard variables.
fn label_matchers(expression: &str) -> Vec<String> {
    let mut found = Vec::new();
    for part in expression.split('{').skip(1) {
        let inside = part.split('}').next().unwrap();
        for matcher in inside.split(',').filter(|matcher| !matcher.contains('$') && !matcher.starts_with("job=")) {
            let (label, values) = matcher.split_once('=').unwrap();
            let values = values.trim_start_matches('~').trim_matches('"');
            found.extend(values.split('|').map(|value| format!("{label}=\"{value}\"")));
        }
    }
    found
}

fn assert_metrics_exist(expression: &str, place: &str) {
    let series = series();
    let text = Metrics::new().text();
    for name in metric_names(expression) {
        assert!(series.contains(&name), "{place}: metric {name} is not exported: {expression}");
    }
    for matcher in label_matchers(expression) {
        assert!(text.contains(&matcher), "{place}: no series has {matcher}: {expression}");
    }
}

/// Returns every alert rule with its name.
fn rules() -> Vec<(String, Value)> {
    let document = yaml::document(&read(RULES));
    let groups = document["groups"].as_array().unwrap();
    let rules = groups.iter().flat_map(|group| group["rules"].as_array().unwrap());
    rules.map(|rule| (rule["alert"].as_str().unwrap().to_owned(), rule.clone())).collect()
}

#[test]
fn alerts_use_exported_metrics_and_have_severity_and_summary() {
    let rules = rules();
    assert!(rules.len() >= 20, "{}", rules.len());
    for (alert, rule) in &rules {
        let expression = rule["expr"].as_str().unwrap();
        assert!(!metric_names(expression).is_empty() || expression.contains("up{job="), "{alert}: {expression}");
        assert_metrics_exist(expression, alert);
        let severity = rule["labels"]["severity"].as_str().unwrap();
        assert!(["critical", "warning"].contains(&severity), "{alert}: {severity}");
        let summary = rule["annotations"]["summary"].as_str().unwrap();
        assert!(summary.ends_with('.'), "{alert}: {summary}");
    }
    let names: BTreeSet<_> = rules.iter().map(|(alert, _)| alert).collect();
    assert_eq!(names.len(), rules.len(), "duplicate alert name");
}

#[test]
fn runbook_entries_match_alerts() {
    let cookbook = read(COOKBOOK);
    let entries: Vec<&str> = cookbook.split("\n### ").skip(1).collect();
    let explained: BTreeSet<&str> = entries.iter().map(|entry| entry.lines().next().unwrap()).collect();
    let rules = rules();
    let alerts: BTreeSet<&str> = rules.iter().map(|(alert, _)| alert.as_str()).collect();
    assert_eq!(alerts.difference(&explained).collect::<Vec<_>>(), Vec::<&&str>::new(), "alerts without an entry");
    assert_eq!(explained.difference(&alerts).collect::<Vec<_>>(), Vec::<&&str>::new(), "entries without an alert");
    for entry in entries {
        let name = entry.lines().next().unwrap();
        let has_next_step = ["`", "](", "\n\n    "].iter().any(|mark| entry.contains(mark));
        assert!(has_next_step, "{name} names no command, setting or page");
    }
    // Alerts mentioned outside the entries must exist too.
    let words = cookbook.split(|c: char| !c.is_ascii_alphanumeric());
    for word in words.filter(|word| word.starts_with("Quorate") && word.len() > "Quorate".len()) {
        assert!(alerts.contains(word), "there is no alert {word}");
    }
}

#[test]
fn alert_rule_tests_refer_to_existing_alerts() {
    let tests = yaml::document(&read("config/prometheus/quorate.test.yml"));
    let alerts: BTreeSet<String> = rules().into_iter().map(|(alert, _)| alert).collect();
    let mut expected = BTreeSet::new();
    for test in tests["tests"].as_array().unwrap() {
        for series in test["input_series"].as_array().unwrap() {
            assert_metrics_exist(series["series"].as_str().unwrap().split('{').next().unwrap(), "quorate.test.yml");
        }
        for case in test["promql_expr_test"].as_array().unwrap() {
            for sample in case["exp_samples"].as_array().unwrap() {
                let labels = sample["labels"].as_str().unwrap();
                expected.insert(labels.split('"').nth(1).unwrap().to_owned());
            }
        }
    }
    assert!(expected.is_subset(&alerts), "{expected:?}");
    assert!(expected.len() >= 10, "{expected:?}");
}

#[test]
fn promtool_accepts_and_passes_the_alert_rules() {
    let dir = root().join("config/prometheus");
    let runs: [&[&str]; 3] = [
        &["check", "config", "--syntax-only", "prometheus.yml"],
        &["check", "rules", "quorate.rules.yml"],
        &["test", "rules", "quorate.test.yml"],
    ];
    for args in runs {
        let Some(output) = tool("promtool", args, &dir) else { return };
        assert!(output.status.success(), "promtool {args:?}\n{}", output_text(&output));
    }
}

/// Returns all dashboard panels, including those in collapsed rows.
fn panels(dashboard: &Value) -> Vec<Value> {
    let top = dashboard["panels"].as_array().unwrap();
    top.iter().flat_map(|panel| panel["panels"].as_array().cloned().unwrap_or_default()).chain(top.clone()).collect()
}

#[test]
fn dashboard_uses_exported_metrics() {
    let dashboard: Value = serde_json::from_str(&read(DASHBOARD)).unwrap();
    let panels = panels(&dashboard);
    let ids: BTreeSet<_> = panels.iter().map(|panel| panel["id"].as_u64().unwrap()).collect();
    assert_eq!(ids.len(), panels.len(), "two panels have one id");
    let mut shown = BTreeSet::new();
    for panel in panels.iter().filter(|panel| panel["type"] != "row") {
        let title = panel["title"].as_str().unwrap();
        assert!(!panel["description"].as_str().unwrap().is_empty(), "{title} is not explained");
        let place = &panel["gridPos"];
        assert!(place["x"].as_u64().unwrap() + place["w"].as_u64().unwrap() <= 24, "{title} is too wide");
        for target in panel["targets"].as_array().unwrap() {
            let expression = target["expr"].as_str().unwrap();
            assert_metrics_exist(expression, title);
            shown.append(&mut metric_names(expression));
        }
    }
    for notes in dashboard["annotations"]["list"].as_array().unwrap() {
        assert_metrics_exist(notes["expr"].as_str().unwrap(), "annotations");
    }
    assert!(shown.len() >= 50, "{shown:?}");
    // Every metric used by an alert must appear on the dashboard.
    for (alert, rule) in rules() {
        let hidden: Vec<_> = metric_names(rule["expr"].as_str().unwrap()).difference(&shown).cloned().collect();
        assert!(hidden.is_empty(), "{alert} uses {hidden:?}, which no panel shows");
    }
}

#[test]
fn redis_watches_and_change_feeds_have_panels_and_tested_alerts() {
    let dashboard: Value = serde_json::from_str(&read(DASHBOARD)).unwrap();
    let panels = panels(&dashboard);
    let targets = panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let shown: BTreeSet<String> = targets.flat_map(|target| metric_names(target["expr"].as_str().unwrap())).collect();
    let rules = rules();
    let tests = read("config/prometheus/quorate.test.yml");
    for prefix in ["quorate_redis_", "quorate_watch_", "quorate_changes_"] {
        let hidden: Vec<String> =
            series().into_iter().filter(|name| name.starts_with(prefix) && !shown.contains(name)).collect();
        assert!(hidden.is_empty(), "no panel shows {hidden:?}");
        let alerts: Vec<_> = rules.iter().filter(|(_, rule)| rule["expr"].as_str().unwrap().contains(prefix)).collect();
        assert!(!alerts.is_empty(), "no alert uses {prefix}*");
        for (alert, _) in alerts {
            assert!(tests.contains(&format!("alertname=\"{alert}\"")), "no rule test makes {alert} fire");
        }
    }
}

#[test]
fn dashboard_shows_caches_transactions_and_memory() {
    let shown = metric_names(&read(DASHBOARD));
    let prefixes = ["quorate_cache_", "quorate_transaction", "quorate_process_"];
    for name in series().iter().filter(|name| prefixes.iter().any(|prefix| name.starts_with(prefix))) {
        assert!(shown.contains(name) || name.ends_with("_sum") || name.ends_with("_count"), "no panel shows {name}");
    }
}

#[test]
fn no_alert_or_panel_mixes_clusters() {
    for (alert, rule) in rules() {
        let expression = rule["expr"].as_str().unwrap();
        let words = expression.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
        let aggregations = words.filter(|word| ["sum", "min", "max", "avg", "count", "group"].contains(word)).count();
        assert_eq!(expression.matches(" by (job, namespace, cluster").count(), aggregations, "{alert}");
    }
    for line in read(DASHBOARD).replace('\\', "").lines().filter(|line| line.contains(r#""expr""#)) {
        // The followers of a cluster have a job of their own.
        let line = line.replace("archive-$job", "$job");
        let selectors = line.matches(r#"{job="$job",namespace="$namespace",cluster="$cluster""#).count();
        assert_eq!(selectors, line.matches("quorate_").count().max(1), "{line}");
    }
}

#[test]
fn grafana_finds_its_source_and_its_dashboard() {
    for file in files("config/grafana", ".yaml") {
        let document = yaml::document(&read(&file));
        assert_eq!(document["apiVersion"], 1, "{file}");
    }
    let source = yaml::document(&read("config/grafana/provisioning/datasources/prometheus.yaml"));
    assert_eq!(source["datasources"][0]["url"], "http://prometheus:9090");
    let provider = yaml::document(&read("config/grafana/provisioning/dashboards/quorate.yaml"));
    let inside = provider["providers"][0]["options"]["path"].as_str().unwrap();
    let compose = yaml::document(&read("config/compose.yaml"));
    let volumes = compose["services"]["grafana"]["volumes"].as_array().unwrap();
    assert!(volumes.contains(&Value::from(format!("./grafana/dashboards:{inside}:ro"))), "{volumes:?}");
    let home = compose["services"]["grafana"]["environment"]["GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH"].as_str();
    assert_eq!(home, Some(format!("{inside}/quorate.json").as_str()));
}

#[test]
fn promql_helpers_extract_metrics_and_matchers() {
    let expression = "sum(rate(quorate_a_total{outcome=\"x|y\",instance=~\"$instance\"}[5m])) > quorate_b";
    assert_eq!(metric_names(expression), ["quorate_a_total".to_owned(), "quorate_b".to_owned()].into());
    assert_eq!(label_matchers(expression), ["outcome=\"x\"", "outcome=\"y\""]);
}
