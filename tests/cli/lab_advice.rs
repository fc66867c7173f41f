//! The lab's advice for a real application: uneven regions, the mix of requests, losses, and what the clients send.

use serde_json::{Value, json};

use crate::lab::{Lab, number};
use crate::support::cpu;
use crate::support::dev::json;
use crate::support::process::{stderr, stdout};

const UNEVEN: &str = "--regions eu=3,us=2 --wan 40ms";
/// Makes each latency a whole number of round trips between the regions.
const EXACT: &str =
    "--delay 0s --flush 0s --read-repair off --duration 2s --rate 100 --keys 500 --distribution uniform";

fn advice(lab: &Lab, flags: &str) -> Value {
    let _cpu = cpu::shared_blocking();
    json(&lab.expect(0, &format!("advise {flags} -o json")))
}

fn levels(setting: &Value) -> String {
    format!("{} {}", setting["r"], setting["w"]).replace('"', "")
}

fn recommended(lab: &Lab, flags: &str) -> String {
    levels(&advice(lab, flags)["recommended"])
}

/// Returns the median latency in each region, in round trips of 40 ms.
fn round_trips(setting: &Value, operation: &str) -> Vec<f64> {
    let regions = setting["by_region"].as_array().unwrap().iter();
    regions.map(|region| (number(region, &format!("/{operation}_ms/50")) / 40.0).round()).collect()
}

#[test]
fn one_command_answers_the_question_of_the_guide() {
    let lab = Lab::new("");
    let answer = advice(&lab, &format!("{UNEVEN} --reads 90% --stale 0.1%"));
    assert_eq!(
        answer["instructions"]["bucket"],
        "quorate bucket set BUCKET n=3 regions.us=2 r=local_one w=each_quorum sloppy=false"
    );
    assert_eq!(answer["recommended"]["n_by_region"], json!([3, 2]));
    assert_eq!(answer["survives"], json!({"data": "region", "reads": "region", "writes": "nothing"}));

    // The report begins with the advice, and stars no setting that it rejects.
    let page = lab.file("report.html");
    let (lead, _) = page.split_once("<form").unwrap();
    for text in ["<h2>Use N=3+2 R=local_one W=each_quorum</h2>", "Required: --stale 0.1%", "r=local_one w=each_quorum"]
    {
        assert!(lead.contains(text), "{text}: {lead}");
    }
    assert!(lead.contains("<td>N=3+2 R=local_one W=local_one</td>") && !page.contains("W=local_one *"));
    assert!(page.contains("W=each_quorum *</td>") && page.contains("<td>never</td>"));

    // The results are saved, so other requirements need no new simulation.
    let text = stdout(&lab.expect(0, "advise --stale 0.1%"));
    assert!(text.contains("while one node is down") && text.contains("use N=3+2 R=quorum W=quorum"), "{text}");
    assert_eq!(recommended(&lab, "--stale 0.1% --survive node"), "quorum quorum");
    assert!(stderr(&lab.expect(1, "advise --stale 0.1% --survive region")).contains("need a third region"));
    assert!(!stderr(&lab.expect(1, "advise --stale 0% --data-survives region --p99 1ms")).contains("third region"));

    assert!(stderr(&lab.expect(2, "advise --regions eu=3,us=2 --stale 0.1%")).contains("--wan: must give"));
    assert!(stderr(&lab.expect(2, "advise --reads 50% --stale 0.1%")).contains("add --regions or --nodes"));
}

#[test]
fn each_region_has_its_own_number_of_replicas() {
    let lab = Lab::new("");
    let flags = format!("{UNEVEN} -n 3 -n eu=1,us=2 -n us=0,eu=3 -r quorum -w quorum");
    let simulated = lab.settings(&format!("run {flags} {EXACT} --raw-http --probes 0"));
    let predicted = lab.settings(&format!("predict {flags} --delay 0s --trials 500"));

    for settings in [&simulated, &predicted] {
        let found: Vec<_> = settings.iter().map(|one| json!([one["n_by_region"], round_trips(one, "write")])).collect();
        assert_eq!(json!(found), json!([[[1, 2], [1.0, 0.0]], [[3, 0], [0.0, 1.0]], [[3, 2], [0.0, 1.0]]]));
    }
    assert_eq!(lab.settings("run lab-results/run-spec.toml"), simulated);

    let question = "--regions eu=3,us=2,ap=1 --wan 40ms -n eu=3,us=2,ap=0 --kind lww -r quorum -w quorum --duration 1s";
    let command = &advice(&lab, &format!("{question} --stale 0%"))["instructions"]["bucket"];
    assert!(command.as_str().unwrap().contains(" mode=lww n=3 regions.us=2 regions.ap=0 "), "{command}");
}

#[test]
fn a_cluster_can_be_smaller_than_the_default_n_or_large() {
    let short = "-r 1 -w all --duration 200ms --keys 5 --probes 0";
    for (cluster, n, w) in
        [("--nodes 1", 1, json!(1)), ("--regions a=2,b=1 --wan 9ms", 2, json!("all")), ("--nodes 20", 3, json!(3))]
    {
        let setting = &Lab::new("").settings(&format!("run {cluster} {short}"))[0];
        assert_eq!((&setting["n"], &setting["w"]), (&json!(n), &w), "{cluster}");
        assert_eq!(setting["availability"]["all"]["share"], 1.0, "{cluster}");
    }
}

#[test]
fn ranking_and_stars_follow_the_share_of_reads() {
    let lab = Lab::new("");
    let run = format!("run {UNEVEN} --delay 250us -n 2 -r local_one,quorum -w local_quorum,each_quorum --probes 0");

    for (reads, expected) in [("90%", "local_one each_quorum"), ("10%", "quorum local_quorum")] {
        let settings = lab.settings(&format!("{run} --reads {reads} --raw-http --duration 4s"));
        assert_eq!(recommended(&lab, "--stale 0%"), expected, "{reads}");

        let starred: Vec<_> = settings.iter().filter(|setting| setting["best"] == true).map(levels).collect();
        assert_eq!(starred, ["local_one local_quorum", expected], "{reads}");
    }

    assert_eq!(recommended(&lab, "--stale 0% --read-p99 10ms"), "local_one each_quorum");
    assert_eq!(recommended(&lab, "--stale 0% --p99 10ms --read-p99 1s"), "quorum local_quorum");
    assert!(stdout(&lab.expect(1, "advise --stale 0% --p99 10ms")).contains("write p99 4"));
}

#[test]
fn a_setting_that_fails_its_writes_in_a_crash_gets_no_star() {
    let lab = Lab::new("faults = [{ kind = 'crash', nodes = 'n3', at = '1s', for = '2s' }]");
    let settings = lab.settings("run spec.toml -r 1,2 -w 2,3 --duration 4s --rate 200 --keys 2 --probes 0");
    let starred: Vec<_> = settings.iter().filter(|setting| setting["best"] == true).map(levels).collect();
    assert_eq!(starred, ["1 2", "2 2"]);
}

#[test]
fn reads_that_follow_writes_from_another_region_need_overlapping_quorums() {
    let run = format!("run {UNEVEN} {EXACT} -r local_quorum -w local_quorum,each_quorum --probes 0");
    for (share, expected) in [("0%", 0.0..0.02), ("50%", 0.35..0.65), ("100%", 0.98..1.01)] {
        let settings = Lab::new("").settings(&format!("{run} --read-after-write {share}"));
        assert!(expected.contains(&number(&settings[0], "/stale/share")), "{share}: {}", settings[0]["stale"]);
        assert!(settings[1]["stale"]["count"] == 0 && number(&settings[1], "/stale/samples") > 100.0, "{share}");
    }
}

#[test]
fn ranking_follows_the_share_of_each_region() {
    let question = format!("{UNEVEN} -r local_one,quorum -w quorum,all --reads 90% --stale 0% --duration 3s");
    assert_eq!(recommended(&Lab::new(""), &question), "local_one all");
    assert_eq!(recommended(&Lab::new(""), &format!("{question} --clients eu=97%,us=3%")), "quorum quorum");
}

#[test]
fn advice_keeps_acknowledged_writes_unless_told_otherwise() {
    let lab = Lab::new("");
    lab.settings("run -n 1,2,3 --delay 1ms --duration 1s --keys 5 --probes 0");
    let chosen = |flags: &str| {
        let setting = &advice(&lab, &format!("--stale 0% {flags}"))["recommended"];
        ["/n", "/r", "/w"].map(|pointer| number(setting, pointer))
    };

    assert!(chosen("")[2] >= 2.0, "two disks must have each write");
    assert_eq!(chosen("--survive node"), [3.0, 2.0, 2.0]);
    assert_eq!(chosen("--writes-survive node")[0], 3.0);

    let answer = advice(&lab, "--stale 0%");
    let single = answer["rejected"].as_array().unwrap().iter().find(|rejected| rejected["setting"]["n"] == 1).unwrap();
    assert_eq!(single["reasons"], json!(["a lost disk can lose writes"]));
    assert!(
        advice(&lab, "--stale 0% --survive nothing")["qualifying"].as_array().unwrap().contains(&single["setting"])
    );
}

/// The fault of each case is the loss that the advice calls survivable, or else one that it does not.
#[test]
fn requests_survive_the_losses_that_the_results_name() {
    for (target, loss) in [("n5", "node"), ("eu", "region")] {
        let lab = Lab::new(&format!("faults = [{{ kind = 'crash', nodes = '{target}', at = '0s', for = '4s' }}]"));
        let run = format!("run spec.toml {UNEVEN} --delay 1ms -r local_one,quorum -w quorum,each_quorum");

        for setting in lab.settings(&format!("{run} --duration 4s --rate 100 --reads 50% --keys 20 --probes 0")) {
            for operation in ["reads", "writes"] {
                let in_us = number(&setting, &format!("/by_region/1/availability/{operation}/share"));
                let survived = &setting["survives"][operation];
                assert_eq!(in_us > 0.7, survived == loss || survived == "region", "{target} {operation}: {setting}");
            }
        }
    }
}

#[test]
fn a_write_takes_the_round_trips_of_the_clients_for_its_kind_of_bucket() {
    let lab = Lab::new("");
    for (flags, expected) in [
        ("-r local_one -w each_quorum", 1.0),
        ("-r local_one -w each_quorum --raw-http", 1.0),
        ("-r each_quorum -w local_quorum", 1.0),
        ("-r each_quorum -w local_quorum --raw-http", 0.0),
        ("-r each_quorum -w local_quorum --kind overwrite", 1.0),
        ("-r each_quorum -w local_quorum --kind lww", 0.0),
        ("-r local_one -w each_quorum --kind lww", 2.0),
        ("-r local_one -w each_quorum --kind lww --raw-http", 1.0),
        ("-r local_one -w each_quorum --kind counter", 2.0),
    ] {
        let setting = &lab.settings(&format!("run {UNEVEN} -n 2 {EXACT} --probes 0 {flags}"))[0];
        assert_eq!(round_trips(setting, "write"), [expected; 2], "{flags}");
    }
}

#[test]
fn every_kind_of_bucket_is_stale_only_without_overlap() {
    for kind in ["siblings", "overwrite", "lww", "counter"] {
        let lab = Lab::new("faults = [{ kind = 'cut', nodes = 'n3', at = '1s', for = '1s' }]");
        let run = format!("run spec.toml --kind {kind} -r 1,2 -w 1,2 --duration 3s --rate 200 --keys 5 --probes 20");
        let settings = lab.settings(&run);

        let [weak, .., overlapping] = &settings[..] else { panic!("{settings:?}") };
        assert!(number(weak, "/stale/share") > 0.05 && number(weak, "/freshness/0/fresh/share") < 1.0, "{kind}");
        assert!(number(weak, "/faults/0/converge_ms") > 50.0, "{kind}: {}", weak["faults"]);
        assert!(number(overlapping, "/stale/samples") > 200.0 && overlapping["stale"]["count"] == 0, "{kind}");
    }
}

#[test]
fn the_spec_and_results_of_release_0_7_0_still_load() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/lab-0.7.0");
    let lab = Lab::new(include_str!("lab-0.7.0/run-spec.toml"));
    assert_eq!(lab.settings("run spec.toml --duration 200ms").len(), 4);

    let results = std::fs::read_to_string(format!("{directory}/results.json")).unwrap();
    let lab = Lab::new(&results);
    let answer = advice(&lab, "spec.toml --stale 0.1%");
    assert_eq!(levels(&answer["recommended"]), "local_one each_quorum");
    assert!(answer["conditions"].as_str().unwrap().contains("as with raw HTTP"), "{answer}");

    let mismatched = Lab::new(&results.replace("\"regions\":2", "\"regions\":3"));
    assert!(stderr(&mismatched.expect(2, "advise spec.toml --stale 0%")).contains("the spec has no setting N=2x3"));
}
