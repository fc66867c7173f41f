//! `quorate lab`: reproducibility, quorum guarantees, both engines, the predictor, the report and advice.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use crate::support::cpu;
use crate::support::dev::{dev_port, expect_exit, json};
use crate::support::is_full_run;
use crate::support::process::{Process, quorate, stderr, stdout};
use crate::support::skip::skip;

const EVERY_FAULT: &str = r#"
nodes = 4
workload = { duration = "20s", rate = 60, keys = 5 }
network = { loss = "0.2%" }
probes = { count = 20 }
faults = [
  { kind = "crash", nodes = ["n3"], at = "1s", for = "3s" },
  { kind = "pause", nodes = ["n2"], at = "5s", for = "3s" },
  { kind = "partition", nodes = ["n1", "n2"], at = "10s", for = "4s" },
  { kind = "slow", nodes = ["n1"], at = "17s", for = "2s", by = "80ms" },
]
"#;

/// A working directory with a `spec.toml`.
pub(crate) struct Lab(TempDir);

impl Lab {
    pub(crate) fn new(spec: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("spec.toml"), spec).unwrap();
        Self(directory)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = quorate(["lab"]);
        command.args(line.split_whitespace()).current_dir(self.0.path());
        command
    }

    pub(crate) fn expect(&self, code: i32, line: &str) -> Output {
        let output = self.command(line).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}\n{}", stderr(&output));
        output
    }

    /// Runs a command and returns its result for each setting.
    pub(crate) fn settings(&self, line: &str) -> Vec<Value> {
        let _cpu = cpu::shared_blocking();
        json(&self.expect(0, &format!("{line} -o json")))["settings"].as_array().unwrap().clone()
    }

    pub(crate) fn file(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join("lab-results").join(name)).unwrap()
    }
}

pub(crate) fn number(setting: &Value, pointer: &str) -> f64 {
    setting.pointer(pointer).and_then(Value::as_f64).unwrap_or_else(|| panic!("no {pointer} in {setting}"))
}

fn overlaps(setting: &Value) -> bool {
    number(setting, "/r") + number(setting, "/w") > number(setting, "/n")
}

/// The lab never seeds tokio, so this also holds for builds without `--cfg tokio_unstable`.
#[test]
fn the_saved_spec_and_seed_reproduce_a_simulation() {
    let lab = Lab::new(EVERY_FAULT);
    let first = lab.settings("run spec.toml -r 1 -w 2 --sloppy off,on --seed 7");
    let csv = lab.file("results.csv");
    assert!(csv.starts_with("n,r,w,sloppy,read_repair,reads,stale_reads,") && csv.lines().count() == 3, "{csv}");
    assert_eq!(lab.settings("run lab-results/run-spec.toml"), first);
    assert_eq!(lab.file("results.csv"), csv);
    assert_ne!(lab.settings("run lab-results/run-spec.toml --seed 8"), first);
}

#[test]
fn only_overlapping_quorums_prevent_stale_reads_under_faults() {
    let settings = Lab::new(EVERY_FAULT).settings("run spec.toml --nodes 3 --read-repair off");
    assert_eq!(settings.len(), 9);
    for setting in &settings {
        assert!(number(setting, "/stale/samples") > 200.0, "{setting}");
        assert_eq!(number(setting, "/stale/count") == 0.0, overlaps(setting), "{setting}");
    }
    let (weakest, strongest) = (&settings[0], &settings[8]);
    for fault in 0..3 {
        let available = format!("/faults/{fault}/availability/all/share");
        assert!(number(strongest, &available) + 0.2 < number(weakest, &available), "fault {fault}");
    }
    assert!(number(weakest, "/siblings/count") > 0.0 && number(weakest, "/versions_behind/2") > 0.0);
    assert!(number(weakest, "/faults/2/converge_ms") > 50.0, "a partition takes more than a round trip to repair");
}

#[test]
fn latency_follows_from_the_delays() {
    let spec = "faults = [{ kind = 'slow', node = 3, at = '0s', for = '1s', by = '30ms' }]";
    let settings = Lab::new(spec)
        .settings("run spec.toml -r 1 --raw-http --delay 10ms --flush 0s --duration 1s --rate 200 --probes 0");
    let medians: Vec<f64> = settings.iter().map(|setting| number(setting, "/write_ms/50").round()).collect();
    assert_eq!(medians, [0.0, 20.0, 80.0]);
}

#[test]
fn every_command_states_the_defaults_that_decided_its_result() {
    let lab = Lab::new("");
    let run = stderr(&lab.expect(0, "run -r 2 -w 2 --duration 1s --keys 5 --probes 0"));
    let advice = stderr(&lab.expect(1, "advise --p99 5ms"));
    assert!(advice.contains("--p99 5ms --availability 99%"), "{advice}");
    for output in [run, advice, stdout(&lab.expect(0, "predict --trials 10"))] {
        assert!(output.contains("exp(5ms) (--delay)"), "{output}");
    }
}

#[test]
fn writes_wait_for_a_flush_and_the_advice_states_the_limits_of_the_simulator() {
    let lab = Lab::new("");
    let run = "run -r 1 -w 1,2 --raw-http --delay 10ms --duration 5s --rate 20 --keys 5 --probes 0";
    let medians = |flags: &str| -> Vec<f64> {
        lab.settings(&format!("{run} {flags}")).iter().map(|setting| number(setting, "/write_ms/50").round()).collect()
    };
    assert_eq!(medians("--flush 7ms"), [7.0, 27.0]);
    assert_eq!(medians(""), [2.0, 22.0]);
    let none = lab.expect(1, "advise --p99 1ms");
    assert!(stderr(&none).contains("every disk flush takes 2ms"), "{}", stderr(&none));
    let page = lab.file("report.html");
    assert!(page.contains("every disk flush takes 2ms") && page.contains("<dt>MAX BEHIND</dt>"));
    assert!(page.matches("\nR=1 W=2\n</text>").count() >= 3, "each chart must name its series");
    lab.expect(2, &format!("{run} --flush 1ms --engine real"));
}

#[test]
fn a_flush_does_not_hide_stale_reads_on_fast_links() {
    let run = "run -r 1 -w 1 --delay 1ms --flush 2ms --duration 3s --rate 300 --keys 1 --probes 0";
    assert!(number(&Lab::new("").settings(run)[0], "/stale/share") > 0.02);
}

#[test]
fn settings_within_each_others_confidence_intervals_have_no_best() {
    // Without loss, read repair changes nothing but the order of the random draws.
    let run = "run -r 2 -w 1 --read-repair off,async --duration 1s --rate 300 --keys 5 --probes 0";
    let settings = Lab::new("").settings(run);
    assert_ne!(settings[0]["read_ms"]["99"], settings[1]["read_ms"]["99"]);
    assert!(settings.iter().all(|setting| setting["best"] == false), "{settings:?}");
    let settings = Lab::new("").settings("run -r 1,2 -w 1,2 --duration 2s --keys 1 --probes 0");
    assert!(settings[0]["best"] == true && settings[3]["best"] == true, "{settings:?}");
}

#[test]
fn sloppy_quorums_trade_freshness_for_availability() {
    let spec = "faults = [{ kind = 'partition', nodes = 'n1,n2', at = '1s', for = '15s' }]";
    let settings =
        Lab::new(spec).settings("run spec.toml -r 2 -w 2 --sloppy off,on --duration 17s --rate 40 --probes 0");
    let [strict, sloppy] = &settings[..] else { panic!("{settings:?}") };
    assert!(number(sloppy, "/availability/all/share") > number(strict, "/availability/all/share") + 0.1);
    assert!(number(sloppy, "/stale/count") > 0.0 && number(strict, "/stale/count") == 0.0);
}

#[test]
fn teaching_preset_shows_stale_reads_and_matches_the_prediction() {
    let (size, tolerance) =
        if is_full_run() { ("--probes 100000", 0.0028) } else { ("--probes 1000 --duration 2s", 0.025) };
    let settings = Lab::new("").settings(&format!("run --preset teaching -r 1,2 -w 1 {size}"));
    for setting in &settings {
        assert!(number(setting, "/stale/count") > 0.0 && number(setting, "/freshness/0/fresh/share") < 0.9);
        assert!(number(setting, "/prediction_rmse") < tolerance, "{}", setting["freshness"]);
    }
}

#[test]
fn wars_predictions_are_within_one_point_of_the_paper() {
    for (preset, at_0_ms, at_10_ms) in [("ssd", 0.975, 1.0), ("disk", 0.439, 0.925), ("ymmr", 0.893, 0.939)] {
        let predicted = &Lab::new("").settings(&format!("predict --preset {preset} -r 1 -w 1 --trials 50000"))[0];
        for (t_ms, published) in [(0.0, at_0_ms), (10.0, at_10_ms)] {
            let point = predicted["p_consistent"].as_array().unwrap().iter().find(|point| point[0] == t_ms).unwrap();
            assert!((number(point, "/1") - published).abs() < 0.01, "{preset}: {point}");
        }
        assert!(number(predicted, "/read_ms/99.9") > 0.0 && number(predicted, "/write_ms/99.9") > 0.0);
    }
}

#[test]
fn every_preset_runs() {
    for preset in ["teaching", "lan", "wan", "regions", "ssd", "disk", "ymmr"] {
        let line = format!("run --preset {preset} -r 1 -w 2 --duration 200ms --keys 5 --probes 5");
        assert!(number(&Lab::new("").settings(&line)[0], "/stale/samples") > 0.0, "{preset}");
    }
}

#[test]
fn both_engines_rank_settings_alike() {
    let lab = Lab::new("workload = { duration = '3s', rate = 60, reads = '50%', keys = 2, timeout = '10s' }");
    for engine in ["sim", "real"] {
        let settings = lab.settings(&format!("run spec.toml -r 1 --delay exp(150ms) --probes 0 --engine {engine}"));
        let column = |pointer| settings.iter().map(|setting| number(setting, pointer)).collect::<Vec<_>>();
        let (latency, stale) = (column("/write_ms/50"), column("/stale/share"));
        assert!(latency.is_sorted_by(|a, b| a < b), "{engine}: {latency:?}");
        assert!(stale.is_sorted_by(|a, b| a > b) && stale[2] == 0.0, "{engine}: {stale:?}");
    }
}

#[test]
fn a_slow_or_hung_disk_fails_only_the_writes_that_need_it() {
    let spec = "faults = [
      { kind = 'slow-disk', node = 3, at = '1s', for = '10s', by = '2s' },
      { kind = 'hang-disk', node = 3, at = '12s', for = '10s' },
    ]";
    let lab = Lab::new(spec);
    let settings = lab.settings("run spec.toml -r 2 -w 2,3 --duration 24s --rate 50 --probes 0");
    for fault in 0..2 {
        let available = format!("/faults/{fault}/availability/writes/share");
        assert!(number(&settings[0], &available) > 0.8, "{}", settings[0]);
        assert!(number(&settings[1], &available) < 0.3, "{}", settings[1]);
    }
    assert!(settings.iter().all(|setting| setting["converge_ms"].is_number()));
    assert!(lab.file("report.html").contains("hang-disk n3") && lab.file("run-spec.toml").contains("slow-disk"));
}

#[test]
fn a_real_node_recovers_from_a_hung_disk() {
    let lab = Lab::new("faults = [{ kind = 'hang-disk', node = 3, at = '0s', for = '3s' }]");
    let run = "run spec.toml -r 1 -w 3 --engine real --duration 3s --rate 100 --keys 5 --probes 0";
    let measured = &lab.settings(run)[0];
    assert!(number(measured, "/faults/0/availability/writes/share") < 0.7, "{measured}");
    assert!(measured["converge_ms"].is_number(), "{measured}");
}

#[test]
fn real_nodes_crash_restart_and_converge() {
    let lab = Lab::new("faults = [{ kind = 'crash', nodes = ['n3'], at = '500ms', for = '1s' }]");
    let measured = &lab.settings("run spec.toml -r 1 -w 3 --engine real --duration 2s --rate 100 --keys 5")[0];
    assert!(number(measured, "/faults/0/availability/writes/share") < 0.5, "{measured}");
    assert!(number(measured, "/stale/count") == 0.0 && measured["converge_ms"].is_number(), "{measured}");
}

#[test]
fn an_existing_cluster_is_measured_in_buckets_that_are_removed() {
    let endpoints = [0, 10, 20].map(|offset| format!("http://127.0.0.1:{}", dev_port() + offset)).join(",");
    let (lab, run) = (Lab::new(EVERY_FAULT), format!("run --endpoint {endpoints} -r 1,2 -w all --rate 100 --keys 5"));
    // A non-default N takes two layout changes.
    let (n, count) = if is_full_run() { ("2,3", 4) } else { ("3", 2) };
    let settings = lab.settings(&format!("{run} -n {n} --duration 500ms"));
    assert_eq!(settings.len(), count);
    for setting in &settings {
        assert!(number(setting, "/stale/samples") > 0.0 && number(setting, "/stale/count") == 0.0, "{setting}");
    }
    assert!(stderr(&lab.expect(2, &format!("{run} -n 5"))).contains("cluster of 3 nodes"));
    assert!(stderr(&lab.expect(2, &format!("{run} spec.toml"))).contains("--no-faults"));
    assert_eq!(json(&expect_exit(0, &["bucket", "list", "-o", "json"]))["buckets"], Value::Array(vec![]));
}

#[test]
fn an_interrupt_keeps_the_finished_settings() {
    let (_cpu, lab) = (cpu::shared_blocking(), Lab::new(""));
    let mut command = lab.command("run -n 3,4,5 --read-repair auto,sync,async,off --duration 3s --probes 0");
    let mut process = Process(command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap());
    let mut progress = BufReader::new(process.0.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(progress.any(|line| line.starts_with("measured 1 of 200")));
    process.signal("INT");
    assert!(progress.any(|line| line.contains("interrupted")));
    assert_eq!(process.0.wait().unwrap().code(), Some(1));
    assert!((2..200).contains(&lab.file("results.csv").lines().count()));
    assert!(lab.file("report.html").contains("stopped early"));
}

#[test]
fn an_invalid_spec_is_refused_with_its_line_and_the_fix() {
    assert!(stderr(&Lab::new("").expect(2, "run spec.toml")).contains("the file is empty"));
    let crash = "[[faults]]\nkind = 'crash'\nnodes = ['n3']\nat = '8s'\nfor = '1s'\n";
    for (spec, line, fix) in [
        ("seed = 1\n[sweep", 2, "invalid TOML"),
        ("[workload]\nraet = 5", 2, "`rate`"),
        ("[workload]\n\nreads = 0.9", 3, "\"90%\""),
        ("[workload]\nrate = 0", 2, "1 to 100000"),
        ("[sweep]\nn = 3\nr = [1, 4]", 3, "1 to N (3)"),
        ("[network]\ndelay = 'gauss(1ms)'", 2, "exp(5ms)"),
        ("[network]\ndelay = 'pareto(1ms, NaN)'", 2, "0.0001 to 100"),
        ("[network]\ndelay = '50% 1ms + 20% 2ms'", 2, "adds up to 100%"),
        ("name = \"\\u001b[2J\"", 1, "control characters"),
        (&crash.replace("n3", "n7"), 3, "n1 to n3"),
        (&crash.replace("1s", "5s"), 4, "raise workload.duration"),
        (&crash.replace("crash", "slow"), 1, "extra delay"),
        (&crash.replace("crash", "slow-disk"), 1, "extra delay"),
        (&crash.repeat(2), 9, "leave a gap"),
        (&format!("{crash}{}", crash.replace("crash", "hang-disk")), 9, "crash or disk fault"),
    ] {
        let lab = Lab::new(spec);
        let error = stderr(&lab.expect(2, "run spec.toml"));
        assert!(error.contains(&format!("spec.toml:{line}: ")) && error.contains(fix), "{spec}\n{error}");
        assert!(!lab.0.path().join("lab-results").exists());
    }
}

#[test]
fn advice_is_the_fastest_setting_within_the_limits() {
    let lab = Lab::new("");
    lab.settings("run -r 1,2 -w 1,2 --delay 10ms --duration 1s --keys 3 --probes 0");
    assert!(stdout(&lab.expect(0, "advise --p99 1s")).contains("n=3 r=1 w=2"));
    assert!(stdout(&lab.expect(0, "advise --p99 1s --survive nothing")).contains("n=3 r=1 w=1"));
    // With constant delays, R = 1, W = 2 has no stale read either, but nothing guarantees that.
    assert!(stdout(&lab.expect(0, "advise --stale 0%")).contains("n=3 r=2 w=2"));
    let none = lab.expect(1, "advise lab-results/results.json --p99 10ms --stale 0.1%");
    assert!(stderr(&none).contains("none of the measured settings") && stdout(&none).contains("too few reads"));
    lab.expect(2, "advise spec.toml --p99 10ms");
}

const MARKUP: &str = "=1+1</title></script><img src=x>";

fn run_with_markup_in_names() -> Lab {
    let fault = format!("{{ name = '{MARKUP}', kind = 'pause', node = 1, at = '0s', for = '100ms' }}");
    let lab = Lab::new(&format!("name = '{MARKUP}'\nfaults = [{fault}]"));
    lab.settings("run spec.toml -r 1 -w 1,3 --duration 500ms --probes 20");
    lab
}

#[test]
fn names_stay_text_in_every_file() {
    let lab = run_with_markup_in_names();
    assert_eq!(lab.file("results.csv").matches(&format!(",'{MARKUP},")).count(), 4);
    assert!(!lab.file("report.html").contains("<img"));
}

#[test]
fn the_report_works_in_a_browser() {
    if Command::new("chromium").arg("--version").output().is_err() {
        return skip("chromium is not installed");
    }
    let lab = run_with_markup_in_names();
    let page = lab.0.path().join("operated.html");
    fs::write(&page, format!("{}<script>{}</script>", lab.file("report.html"), include_str!("lab_report.js"))).unwrap();
    let flags = "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking \
                 --disable-component-update --disable-sync --enable-logging=stderr --window-size=1200,900 --dump-dom";
    let mut browser = Command::new("chromium");
    browser.args(flags.split(' ')).args(rustix::process::geteuid().is_root().then_some("--no-sandbox"));
    browser.arg("--host-resolver-rules=MAP * ~NOTFOUND");
    browser.arg(format!("--user-data-dir={}", lab.0.path().join("profile").display()));
    let log = stderr(&browser.arg(format!("file://{}", page.display())).output().unwrap());
    let console: Vec<&str> = log.lines().filter(|line| line.contains(":CONSOLE") && line.contains("file://")).collect();
    let expected = format!("{MARKUP} | 0 images | 8 then 4 series | N=3 R=1 W=3: read p99");
    assert!(matches!(console[..], [only] if only.contains(&expected)), "{log}");
}
