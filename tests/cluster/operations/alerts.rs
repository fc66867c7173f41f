//! Checks that real nodes export valid metrics and that killing one fires exactly the alerts listed in the runbook.
//!
//! Alerts take minutes or hours to fire, so the test extrapolates scrapes from before and after the kill and evaluates
//! the rules with `promtool`. Latency metrics are excluded because they depend on the test machine's load.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate::kv::{Kv, WriteOptions};
use quorate::protocol::types::{Bucket, Key, ObjectId};

use crate::support::cpu;
use crate::support::server::{Server, pause, start_all};

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/config/prometheus/quorate.rules.yml");
const COOKBOOK: &str = include_str!("../../../docs/guides/failure-cookbook.md");
const FIRING: &str = "group by (alertname) (ALERTS{alertstate=\"firing\"})";
/// Simulated minutes before and after the kill.
const HEALTHY_MINUTES: u32 = 20;
const FAILED_MINUTES: u32 = 100;

/// Runs `promtool` with `input` on stdin. If it is not installed, marks the test as skipped and returns `None`.
fn promtool(args: &[&str], input: &str) -> Option<(bool, String)> {
    let mut command = Command::new("promtool");
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            crate::support::skip::skip("promtool is not installed");
            return None;
        }
        Err(error) => panic!("promtool: {error}"),
    };
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let message = [output.stdout, output.stderr].concat();
    Some((output.status.success(), String::from_utf8(message).unwrap()))
}

/// Returns the metrics used by the alert rules, except latencies.
fn alert_metrics() -> BTreeSet<String> {
    let rules = std::fs::read_to_string(RULES).unwrap();
    let words = rules.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    let ours = words.filter(|word| word.starts_with("quorate_") && !word.contains("_duration_"));
    ours.map(str::to_owned).collect()
}

/// Scrapes a node and returns the series of the named metrics.
async fn scrape(server: &Server, names: &BTreeSet<String>) -> BTreeMap<String, f64> {
    let text = server.client().metrics().await.unwrap();
    let samples = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
    let requested = samples.filter(|(series, _)| names.contains(series.split('{').next().unwrap()));
    requested.map(|(series, value)| (series.to_owned(), value.parse().unwrap())).collect()
}

/// Sends writes through every node.
async fn write(servers: &[Server]) {
    let options = WriteOptions { timeout: Duration::from_secs(20), ..WriteOptions::default() };
    for (index, server) in servers.iter().cycle().take(60).enumerate() {
        let id = ObjectId::new(Bucket::new("b").unwrap(), Key::new(format!("k{index}")).unwrap());
        server.client().put(id, "v".into(), options.clone()).await.unwrap();
    }
}

/// Scrapes every node twice, with writes and an anti-entropy round in between.
async fn scrape_twice(servers: &[Server], names: &BTreeSet<String>) -> Vec<[BTreeMap<String, f64>; 2]> {
    let mut first = Vec::new();
    for server in servers {
        first.push(scrape(server, names).await);
    }
    write(servers).await;
    let rounds =
        |seen: &[BTreeMap<String, f64>]| -> f64 { seen.iter().map(|node| node["quorate_repair_rounds_total"]).sum() };
    loop {
        let mut second = Vec::new();
        for server in servers {
            second.push(scrape(server, names).await);
        }
        if rounds(&second) > rounds(&first) {
            return first.into_iter().zip(second).map(|(first, second)| [first, second]).collect();
        }
        pause(Duration::from_millis(50)).await;
    }
}

/// Builds a promtool series that repeats the change between two scrapes every minute.
fn extrapolate(name: &str, healthy: [f64; 2], after: Option<[f64; 2]>) -> String {
    let counts = ["_total", "_bucket", "_count", "_sum"].iter().any(|ending| name.ends_with(ending));
    let Some(after) = after else { return format!("{}+0x{} stale", healthy[1], HEALTHY_MINUTES - 1) };
    if !counts {
        return format!("{}+0x{} {}+0x{FAILED_MINUTES}", healthy[1], HEALTHY_MINUTES - 1, after[1]);
    }
    let (step, next) = (healthy[1] - healthy[0], after[1] - after[0]);
    let last = healthy[0] + step * f64::from(HEALTHY_MINUTES - 1);
    format!("{}+{step}x{} {}+{next}x{FAILED_MINUTES}", healthy[0], HEALTHY_MINUTES - 1, last + (after[0] - healthy[1]))
}

/// Returns the alerts that the runbook predicts for a killed node: soon, and after an hour.
fn documented_alerts() -> [BTreeSet<&'static str>; 2] {
    let row = COOKBOOK.lines().find(|line| line.starts_with("| one node was killed")).unwrap();
    let (soon, _) = row.split_once("after an hour").unwrap();
    [soon, row].map(|text| {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric());
        words.filter(|word| word.starts_with("Quorate")).collect()
    })
}

fn expect(text: &mut String, minute: u32, alerts: &BTreeSet<&str>) {
    write!(text, "      - expr: {FIRING}\n        eval_time: {minute}m\n        exp_samples:\n").unwrap();
    for alert in alerts {
        write!(text, "          - labels: '{{alertname=\"{alert}\"}}'\n            value: 1\n").unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_node_fires_exactly_the_documented_alerts() {
    let _cpu = cpu::shared().await;
    if promtool(&["--version"], "").is_none() {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(3, root.path());
    for server in &mut servers {
        server.set("node.repair.interval", "1s");
    }
    start_all(&mut servers).await;
    let (right, message) = promtool(&["check", "metrics"], &servers[0].client().metrics().await.unwrap()).unwrap();
    assert!(right && message.is_empty(), "promtool check metrics: {message}");

    let names = alert_metrics();
    let healthy = scrape_twice(&servers, &names).await;
    let mut dead = servers.pop().unwrap();
    dead.kill();
    write(&servers).await;
    for server in &servers {
        server.wait_until_up(2).await;
    }
    write(&servers).await;
    let after = scrape_twice(&servers, &names).await;

    let mut text =
        format!("rule_files: ['{RULES}']\nevaluation_interval: 1m\ntests:\n  - interval: 1m\n    input_series:\n");
    for (node, [first, second]) in healthy.iter().enumerate() {
        let lives = after.get(node);
        let mut series = |name: &str, labels: &str, values: String| {
            let own = format!("job=\"quorate\",instance=\"n{node}\"");
            let all = if labels.is_empty() { own } else { format!("{own},{labels}") };
            write!(text, "      - series: '{name}{{{all}}}'\n        values: '{values}'\n").unwrap();
        };
        series("up", "", format!("1+0x{} {}+0x{FAILED_MINUTES}", HEALTHY_MINUTES - 1, u8::from(lives.is_some())));
        for (sample, value) in second {
            let (name, labels) = sample.trim_end_matches('}').split_once('{').unwrap_or((sample, ""));
            // A series may be absent from the first scrape.
            let healthy = [first.get(sample).copied().unwrap_or(0.0), *value];
            series(
                name,
                labels,
                extrapolate(name, healthy, lives.map(|[first, second]| [first[sample], second[sample]])),
            );
        }
    }
    text += "    promql_expr_test:\n";
    let [soon, later] = documented_alerts();
    expect(&mut text, HEALTHY_MINUTES - 1, &BTreeSet::new());
    expect(&mut text, HEALTHY_MINUTES + 15, &soon);
    expect(&mut text, HEALTHY_MINUTES + FAILED_MINUTES - 10, &later);
    assert!(soon.len() >= 2 && later.len() > soon.len(), "{soon:?} {later:?}");
    let file = root.path().join("alerts.test.yml");
    std::fs::write(&file, &text).unwrap();
    let (right, message) = promtool(&["test", "rules", path(&file)], "").unwrap();
    assert!(right, "{message}");
}

fn path(path: &Path) -> &str {
    path.to_str().unwrap()
}
