//! `quorate lab` with regions: results by the client's region, outages, and advice that holds when it is applied.

use serde_json::Value;

use crate::faults::{expect_exit, run, until};
use crate::lab::{Lab, number};
use crate::support::cpu;
use crate::support::dev::json;
use crate::support::ports::free_base;
use crate::support::process::{Process, quorate, stderr, stdout};

const SHORT_RUN: &str = "run --preset regions --duration 3s --rate 100 --keys 5 --probes 0";

/// Returns a number for each client region, in the order of the regions.
fn by_region(results: &Value, pointer: &str) -> Vec<f64> {
    results["by_region"].as_array().unwrap().iter().map(|region| number(region, pointer)).collect()
}

fn rounded(values: Vec<f64>) -> Vec<f64> {
    values.into_iter().map(f64::round).collect()
}

#[test]
fn latency_is_the_round_trip_to_the_nearest_quorum_in_the_simulator_and_the_models() {
    let lab = Lab::new("");
    for (level, expected) in
        [("local_quorum", [0.0; 3]), ("quorum", [72.0, 72.0, 140.0]), ("each_quorum", [191.0, 140.0, 191.0])]
    {
        let flags = format!("--preset regions -r {level} -w {level} --delay 0s");
        let simulated =
            format!("run {flags} --raw-http --flush 0s --read-repair off --duration 2s --keys 20 --probes 0");
        let predicted = format!("predict {flags} --trials 500");
        for command in [simulated, format!("{predicted} --model wars"), predicted] {
            let setting = &lab.settings(&command)[0];
            assert_eq!(setting["r"], level);
            assert_eq!(rounded(by_region(setting, "/read_ms/50")), expected, "{command}");
            assert_eq!(rounded(by_region(setting, "/write_ms/50")), expected, "{command}");
        }
    }
}

#[test]
fn measured_freshness_in_regions_matches_the_prediction() {
    let line = "run --preset regions --regions eu=3,us=4,ap=3 -r local_quorum,quorum -w local_one --duration 200ms \
                --keys 5 --probes 432";
    for setting in Lab::new("").settings(line) {
        assert!(number(&setting, "/freshness/0/fresh/share") < 0.9, "{}", setting["freshness"]);
        assert!(number(&setting, "/prediction_rmse") < 0.03, "{}", setting["freshness"]);
    }
}

#[test]
fn outages_stop_the_requests_that_the_model_says_they_stop() {
    let lab = Lab::new(
        "regions = ['eu=3', 'us=3', 'ap=3']
        sweep = { r = ['local_quorum', 'quorum'], w = ['quorum', 'each_quorum'] }
        workload = { duration = '14s', rate = 60, reads = '50%', keys = 20 }
        network = { delay = '1ms', wan = 'eu:us=40ms,80ms' }
        faults = [
          { kind = 'cut', region = 'ap', at = '0s', for = '4s' },
          { kind = 'crash', region = 'us', at = '10s', for = '4s' },
        ]",
    );
    let predictions = lab.settings("predict spec.toml --trials 100");
    let measurements = lab.settings("run spec.toml --probes 0");
    assert_eq!((predictions.len(), measurements.len()), (4, 4));
    for (predicted, measured) in predictions.iter().zip(&measurements) {
        for operation in ["reads", "writes"] {
            let served = |fault: usize| -> Vec<bool> {
                let shares = by_region(&measured["faults"][fault], &format!("/availability/{operation}/share"));
                assert!(shares.iter().all(|share| !(0.3..0.7).contains(share)), "{operation}: {shares:?}");
                shares.iter().map(|share| *share > 0.5).collect()
            };
            let elsewhere = predicted["other_region_lost"][operation] == true;
            let cut_off = predicted["own_region_cut_off"][operation] == true;
            assert_eq!(served(0), [elsewhere, elsewhere, cut_off], "{operation}: {predicted}");
            assert_eq!(served(1), [elsewhere, false, elsewhere], "{operation}: {predicted}");
        }
    }
    let csv = lab.file("results.csv");
    assert!(csv.contains(",replicas,region1,region1_requests,") && csv.contains(",fault2_region3_availability,"));
    let page = lab.file("report.html");
    assert!(page.contains("<td>partition ap</td><td>ap</td>") && page.contains("By the client's region"));
    assert!(stdout(&lab.expect(1, "advise --stale 0%")).contains("% in ap"));
}

#[test]
fn advice_after_the_loss_of_a_region_names_the_settings_that_kept_the_others_available() {
    for kind in ["crash", "pause"] {
        let lab = Lab::new(&format!(
            "regions = 'eu=1,us=1,ap=1'
            sweep = {{ n = [1], r = ['local_quorum'], w = ['quorum', 'each_quorum'] }}
            workload = {{ duration = '10s', rate = 100, keys = 20 }}
            network = {{ delay = '1ms', wan = '150ms' }}
            faults = [{{ kind = '{kind}', region = 'us', at = '2s', for = '3s' }}]"
        ));
        lab.settings("run spec.toml --probes 0");
        let advice = json(&lab.expect(0, "advise --availability 99.9% -o json"));
        assert_eq!(advice["recommended"]["w"], "quorum", "{advice}");
        assert_eq!(advice["rejected"][0]["setting"]["w"], "each_quorum", "{advice}");
        assert!(advice["requirements"].as_str().unwrap().contains("clients in us while"), "{advice}");
    }
}

#[test]
fn advice_from_one_region_does_not_carry_over_to_three() {
    let lab = Lab::new("");
    lab.settings("run --preset wan -r 1 -w 3 --duration 1s --keys 5 --probes 0");
    let advice = stdout(&lab.expect(0, "advise --p99 500ms --stale 0%"));
    assert!(advice.contains("n=3 r=1 w=3") && advice.contains("for one region only"), "{advice}");

    let settings = lab.settings(&format!("{SHORT_RUN} -r 1 -w 3"));
    assert!(by_region(&settings[0], "/stale/share").iter().all(|share| *share > 0.1), "{}", settings[0]);
    assert!(stdout(&lab.expect(1, "advise --p99 500ms --stale 0%")).contains("N=3x3 R=1 W=3"));
    assert_eq!(lab.settings("run lab-results/run-spec.toml"), settings);
}

#[test]
fn local_quorums_are_never_stale_only_if_one_region_has_all_clients() {
    let lab = Lab::new("");
    let line = format!("{SHORT_RUN} -r local_quorum -w local_quorum");
    lab.settings(&line);
    lab.expect(1, "advise --stale 0%");
    assert_eq!(lab.settings(&format!("{line} --clients us"))[0]["by_region"][0]["region"], "us");
    assert!(stdout(&lab.expect(0, "advise --stale 0%")).contains("only for clients in us that"));
}

#[test]
fn advice_says_when_no_bucket_setting_is_enough() {
    let lab = Lab::new("");
    lab.settings("run -n 6 -r 1 -w 2 --duration 200ms --keys 5 --probes 0");
    assert!(stdout(&lab.expect(0, "advise --p99 1s")).contains("cluster.replicas_max of at least 6"));
}

/// Reserves two adjacent blocks of ports, which fit ten nodes.
fn base_for_nine_nodes() -> u16 {
    let mut base = free_base();
    loop {
        match free_base() {
            next if next == base + 50 => return base,
            next => base = next,
        }
    }
}

#[test]
fn advice_for_three_regions_holds_on_a_development_cluster() {
    let lab = Lab::new("");
    lab.settings(&format!("{SHORT_RUN} -r local_quorum,quorum -w local_quorum,each_quorum"));
    let advice = json(&lab.expect(0, "advise --p99 1s --stale 0% -o json"));
    let arguments = |name: &str| advice["instructions"][name].as_str().unwrap().split(' ').skip(1).collect::<Vec<_>>();
    assert_eq!(arguments("bucket")[3..], ["n=3", "r=local_quorum", "w=each_quorum", "sloppy=false"]);

    let _cpu = cpu::shared_blocking();
    let base = base_for_nine_nodes();
    let mut dev = quorate(arguments("dev"));
    dev.args(["--base-port", &base.to_string()]);
    let _dev = Process::start(dev, "quorate where");
    let [eu, us, ap] = [base, base + 30, base + 60];
    let settings: Vec<_> =
        arguments("bucket").into_iter().map(|word| if word == "BUCKET" { "b" } else { word }).collect();
    expect_exit(0, eu, &settings);
    for node in [us, ap] {
        until("the settings have arrived", || {
            let shown = stdout(&run(node, &["bucket", "list"]));
            if shown.contains("each_quorum") { Ok(()) } else { Err(shown) }
        });
    }
    for (writer, reader) in [(eu, ap), (ap, us), (us, eu)] {
        let key = writer.to_string();
        expect_exit(0, writer, &["put", "b", &key, "new"]);
        assert_eq!(stdout(&expect_exit(0, reader, &["get", "b", &key])), "new");
    }

    let endpoints: Vec<_> = (0..9).map(|node| format!("http://127.0.0.1:{}", base + 10 * node)).collect();
    let line = format!("{SHORT_RUN} -r local_quorum -w local_quorum,each_quorum --timeout 10s -o json");
    let measured = json(&lab.expect(0, &format!("{line} --endpoint {}", endpoints.join(","))));
    assert_only_the_first_is_stale(measured["settings"].as_array().unwrap());
    assert!(stdout(&lab.expect(0, "advise --stale 0% --availability 0%")).contains("r=local_quorum w=each_quorum"));
    let refused = lab.expect(2, &format!("{line} --clients ap --endpoint {}", endpoints[0]));
    assert!(stderr(&refused).contains("region ap has clients, but no --endpoint"), "{}", stderr(&refused));
}

#[test]
fn real_nodes_have_regions() {
    let flags = "--regions eu=1,us=1,ap=1 -n 1 -r local_one -w local_one,each_quorum --timeout 10s --engine real";
    assert_only_the_first_is_stale(&Lab::new("").settings(&format!("{SHORT_RUN} {flags}")));
}

fn assert_only_the_first_is_stale(settings: &[Value]) {
    let [local, overlapping] = settings else { panic!("{settings:?}") };
    assert!(by_region(local, "/stale/count").iter().all(|count| *count > 0.0), "{local}");
    assert!(by_region(overlapping, "/stale/samples").iter().all(|count| *count > 10.0), "{overlapping}");
    assert_eq!(by_region(overlapping, "/stale/count"), [0.0; 3]);
}

#[test]
fn invalid_regions_are_refused_with_their_line_and_the_fix() {
    let two = "regions = 'eu=3,us=3'\nnetwork.wan = '80ms'\n";
    for (spec, line, fix) in [
        ("regions = { eu = 3 }", 1, "\"eu=3,us=3\", not a table"),
        ("regions = '<b>=3'", 1, "ASCII letters"),
        ("regions = 'eu=3,us=3'\n[network]", 2, "such as 80ms"),
        ("network.wan = '80ms'", 1, "set `regions`"),
        (&format!("{two}sweep.n = 4"), 3, "regions of at most 3 nodes"),
        (&format!("{two}sweep.n = {{ eu = 3, us = 4 }}"), 3, "us has 3 nodes"),
        (&format!("{two}sweep.n = ['eu=3']"), 3, "one count for each of eu, us"),
        (&format!("{two}sweep.n = 'eu=3,us=1,eu=2'"), 3, "one count for each of eu, us"),
        (&format!("{two}sweep.n = 'eu=0,us=0'"), 3, "1 to 9"),
        (&format!("{two}sweep = {{ n = 'eu=3,us=0', r = 'local_one' }}"), 3, "a replica in each region with clients"),
        (&format!("{two}workload.clients = 'eu=80%,us'"), 3, "100% in all"),
        (&format!("{two}workload.clients = 'eu=80%,us=80%'"), 3, "100% in all"),
        (&two.replace("us=3", "us=99999999999"), 1, "at most 64 nodes"),
        (&two.replace("us=3", "n2=3"), 1, "also be the name of a node"),
        (&two.replace("80ms", "1s"), 2, "at most 400ms"),
        (&two.replace("80ms", "eu:eu=1ms"), 2, "two different regions"),
        (&two.replace("80ms", "eu:ap=1ms"), 2, "the regions are eu, us"),
        (&two.replace("80ms", "eu:us=1ms,us:eu=2ms"), 2, "listed twice"),
        (&two.replace("80ms", "eu:us=1ms").replace("us=3", "us=3,ap=3"), 2, "as in eu:ap=80ms"),
        (&format!("{two}nodes = 6"), 3, "cannot be combined"),
        (&format!("{two}sweep.r = 7"), 3, "1 to 6"),
        (&format!("{two}workload.clients = ['ap']"), 3, "no region ap"),
        (&format!("{two}faults = [{{ kind = 'crash', region = 'ap', at = '1s', for = '1s' }}]"), 3, "regions: eu, us"),
        (&format!("{two}faults = [{{ kind = 'cut', nodes = 'eu,us', at = '1s', for = '1s' }}]"), 3, "only one side"),
    ] {
        let error = stderr(&Lab::new(spec).expect(2, "run spec.toml"));
        assert!(error.contains(&format!("spec.toml:{line}: ")) && error.contains(fix), "{spec}\n{error}");
    }
}
