//! The lab on a running cluster of two uneven regions: `quorate lab tune`, and the requests of `lab run --endpoint`.

use std::time::Duration;

use quorate::client::{Client, ClientConfig};
use quorate::platform::env::Env;
use quorate::{BucketHandle, Level};
use serde_json::{Value, json};

use crate::faults::{expect_exit, run, until};
use crate::lab::{Lab, number};
use crate::support::cpu;
use crate::support::dev::json;
use crate::support::ports::free_base;
use crate::support::process::{Process, quorate, stderr, stdout};

struct Cluster {
    _process: Process,
    base: u16,
}

impl Cluster {
    fn start() -> Self {
        Self::with_flags(&["--wan=40ms"])
    }

    fn with_flags(flags: &[&str]) -> Self {
        let base = free_base();
        let mut dev = quorate(["dev", "--regions=eu=3,us=2", "--base-port", &base.to_string()]);
        dev.args(flags);
        Self { _process: Process::start(dev, "quorate where"), base }
    }

    fn endpoints(&self) -> String {
        (0..5).map(|node| format!("http://127.0.0.1:{}", self.base + 10 * node)).collect::<Vec<_>>().join(",")
    }

    /// Sums the series of all nodes that start with `prefix`.
    fn metric(&self, prefix: &str) -> f64 {
        let scrape = |node: u16| {
            let url = format!("http://127.0.0.1:{}/metrics", self.base + 10 * node + 1);
            stdout(&std::process::Command::new("curl").args(["-sf", "--noproxy", "*", &url]).output().unwrap())
        };
        let text: String = (0..5).map(scrape).collect();
        let samples = text.lines().filter(|line| line.starts_with(prefix));
        samples.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
    }

    /// Returns the reads at each level that `send` causes for each write.
    fn reads_per_write(&self, send: impl FnOnce()) -> [f64; 2] {
        let prefixes = [
            "quorate_writes_total",
            "quorate_reads_total{level=\"quorum\"",
            "quorate_reads_total{level=\"local_quorum\"",
        ];
        let before = prefixes.map(|prefix| self.metric(prefix));
        send();

        let [writes, quorum, local] = [0, 1, 2].map(|index| self.metric(prefixes[index]) - before[index]);
        [quorum / writes, local / writes].map(f64::round)
    }

    fn tune(&self, lab: &Lab, code: i32, flags: &str) -> std::process::Output {
        lab.expect(code, &format!("tune {flags} --timeout 10s --endpoint http://127.0.0.1:{}", self.base))
    }
}

fn input<'a>(answer: &'a Value, name: &str) -> (&'a str, &'a str) {
    let row = answer["inputs"].as_array().unwrap().iter().find(|row| row["name"] == name).unwrap();
    (row["value"].as_str().unwrap(), row["source"].as_str().unwrap())
}

#[test]
fn tune_reads_its_inputs_from_the_nodes_and_sends_no_load() {
    let _cpu = cpu::shared_blocking();
    let cluster = Cluster::start();
    let us = cluster.base + 30;
    for request in 0..40 {
        let verb: &[&str] = if request % 10 == 0 { &["put", "orders", "k", "v"] } else { &["get", "orders", "k"] };
        expect_exit(0, us, &[verb, &["--timeout", "10s"]].concat());
    }
    until("the metrics have all requests", || {
        let counted = cluster.metric("quorate_bucket_reads_total{bucket=\"orders\"");
        if counted >= 40.0 { Ok(()) } else { Err(counted.to_string()) }
    });

    let lab = Lab::new("");
    let requests = || cluster.metric("quorate_reads_total") + cluster.metric("quorate_writes_total");
    let before = requests();
    let flags = "orders -r local_one -w each_quorum --duration 3s --value-size 50B";
    let answer = json(&cluster.tune(&lab, 0, &format!("{flags} -o json")));
    assert_eq!(requests(), before);

    for (name, expected) in [
        ("regions", ("eu=3,us=2", "cluster")),
        ("setting", ("N=3+2 R=quorum W=quorum", "cluster")),
        ("clients", ("us=100%", "cluster")),
        // Unlike the clients, `quorate put` reads the key first.
        ("reads", ("90.9%", "cluster")),
        ("read-after-write", ("100%", "default")),
        ("value-size", ("50B", "flag")),
    ] {
        assert_eq!(input(&answer, name), expected, "{name}");
    }
    assert!(["delay", "wan", "flush"].iter().all(|name| input(&answer, name).1 == "cluster"), "{answer}");
    let spec = lab.file("run-spec.toml");
    assert!(spec.contains(&format!("wan = \"{}\"", input(&answer, "wan").0)), "{spec}");

    // The faster setting would fail writes while a node is down, which the current one does not.
    assert_eq!(answer["current"]["reasons"], json!([]));
    assert_eq!(answer["recommended"], answer["current"]["setting"]);
    assert!(stdout(&cluster.tune(&lab, 0, flags)).contains("Keep N=3+2 R=quorum W=quorum for bucket orders"));
    assert!(lab.file("report.html").contains("<h2>Keep N=3+2 R=quorum W=quorum for bucket orders</h2>"));

    // Only the current setting has needed a simulation, and a later judgement still requires the same losses.
    let results: Value = serde_json::from_str(&lab.file("results.json")).unwrap();
    assert_eq!((results["settings"].as_array().unwrap().len(), &results["complete"]), (1, &json!(true)));
    let later = json(&lab.expect(0, "advise --stale 1% -o json"));
    assert!(later["requirements"].as_str().unwrap().contains("--writes-survive node"), "{later}");
    assert_eq!(later["rejected"].as_array().unwrap().len(), 3, "{later}");

    let text = stdout(&cluster.tune(&lab, 0, &format!("{flags} --writes-survive nothing")));
    assert!(text.lines().any(|line| line.starts_with("current ") && line.contains("R=quorum W=quorum")), "{text}");
    let command = text.lines().find_map(|line| line.trim().strip_prefix("quorate bucket set orders ")).unwrap();
    assert_eq!(command, "r=local_one w=each_quorum sloppy=false");

    // One request from another region rules out the levels that are fresh only within a region.
    let local = "orders -r local_one -w local_quorum --survive nothing --duration 1s -o json";
    assert_eq!(json(&cluster.tune(&lab, 0, local))["recommended"]["r"], "local_one");
    expect_exit(0, cluster.base, &["get", "orders", "k", "--timeout", "10s"]);
    until("eu has clients", || match json(&cluster.tune(&lab, 0, local)) {
        answer if answer["recommended"]["r"] == "quorum" => Ok(()),
        answer => Err(answer.to_string()),
    });

    // So does a member that may have had such requests.
    expect_exit(0, us, &["put", "carts", "k", "v", "--timeout", "10s"]);
    expect_exit(0, cluster.base, &["fault", "kill", "n3"]);
    until("the clients in eu are unknown", || {
        let answer = json(&cluster.tune(&lab, 0, &local.replace("orders", "carts")));
        let is_safe = answer["recommended"]["r"] == "quorum" && input(&answer, "clients").0.starts_with("eu=");
        if is_safe && input(&answer, "clients").1 == "default" { Ok(()) } else { Err(answer.to_string()) }
    });
}

#[test]
fn tune_rejects_local_levels_if_reads_follow_writes_from_another_region() {
    let _cpu = cpu::shared_blocking();
    let cluster = Cluster::with_flags(&["--wan=400ms", "--staleness-sample=100%"]);
    expect_exit(0, cluster.base, &["bucket", "set", "orders", "r=local_quorum", "w=local_quorum", "--timeout", "30s"]);

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let [eu, us] = [cluster.base, cluster.base + 30].map(|port| {
        let client = Client::new(ClientConfig::new([format!("127.0.0.1:{port}")]), Env::real()).unwrap();
        BucketHandle::new(client, "orders").unwrap().timeout(Duration::from_secs(10)).level(Level::LocalQuorum)
    });
    let mut keys = (0_u32..).map(|key| key.to_string());
    // The first checks can time out while their connections are set up.
    until("the nodes have found stale reads", || {
        for key in keys.by_ref().take(5) {
            runtime.block_on(eu.put(&key, "v")).unwrap();
            runtime.block_on(us.get(&key)).unwrap();
        }
        let found = cluster.metric("quorate_staleness_stale_reads_total");
        if found >= 20.0 { Ok(()) } else { Err(found.to_string()) }
    });

    let lab = Lab::new("");
    let flags = "orders --stale 1% -r local_quorum -w each_quorum --duration 3s --keys 500 --rate 100 -o json";
    let is_rejected_as_stale = |answer: &Value| answer["current"]["reasons"][0].as_str().unwrap().starts_with("stale ");
    let answer = json(&cluster.tune(&lab, 0, flags));
    assert!(is_rejected_as_stale(&answer) && answer["recommended"]["w"] == "each_quorum", "{answer}");
    let (share, source) = input(&answer, "read-after-write");
    let share: f64 = share.trim_end_matches('%').parse().unwrap();
    assert!(source == "cluster" && share > 10.0, "{answer}");

    // Even a wrong description of the workload cannot hide what the nodes have seen.
    let answer = json(&cluster.tune(&lab, 0, &format!("{flags} --read-after-write 0%")));
    let results: Value = serde_json::from_str(&lab.file("results.json")).unwrap();
    assert!(is_rejected_as_stale(&answer) && number(&results, "/settings/0/stale/count") >= 20.0, "{results}");
}

#[test]
fn tune_names_its_defaults_and_works_while_a_region_is_down() {
    let _cpu = cpu::shared_blocking();
    let cluster = Cluster::start();
    let lab = Lab::new("");
    for (bucket, setting, reason) in [("locks", "mode=linearizable", "majority"), ("pages", "role=cache", "cache")] {
        expect_exit(0, cluster.base, &["bucket", "set", bucket, setting, "ttl=1m", "--timeout", "30s"]);
        assert!(stderr(&cluster.tune(&lab, 2, bucket)).contains(reason), "{bucket}");
    }

    assert!(stderr(&cluster.tune(&lab, 3, "misspelt")).contains("no settings, keys or recent requests"));

    // Of sixteen settings, counting replicas leaves only those that are fresh, and no stronger than needed.
    expect_exit(0, cluster.base, &["put", "plain", "k", "v", "--timeout", "10s"]);
    let answer = json(&cluster.tune(&lab, 0, "plain --clients eu,us --survive nothing --duration 200ms -o json"));
    let results: Value = serde_json::from_str(&lab.file("results.json")).unwrap();
    assert!(results["settings"].as_array().unwrap().len() <= 4, "{results}");
    assert!(answer["rejected"].to_string().contains("waits for more replicas than R="), "{answer}");

    // Local levels cannot serve the clients of an excluded region. `--survive` lowers no requirement.
    expect_exit(0, cluster.base, &["bucket", "set", "users", "regions.us=0", "--timeout", "30s"]);
    let answer = json(&cluster.tune(&lab, 0, "users --duration 200ms --survive disk -o json"));
    assert_eq!(answer["recommended"]["n_by_region"], json!([3, 0]));
    assert!(answer["requirements"].as_str().unwrap().contains("--writes-survive node"), "{answer}");

    expect_exit(0, cluster.base, &["bucket", "set", "idle", "mode=lww", "regions.us=1", "--timeout", "30s"]);
    for node in ["n4", "n5"] {
        expect_exit(0, cluster.base, &["fault", "kill", node]);
    }
    until("us is down", || {
        let regions = stdout(&run(cluster.base, &["regions"]));
        if regions.contains("0/2") { Ok(()) } else { Err(regions) }
    });

    let output = cluster.tune(&lab, 0, "idle -r quorum -w quorum --duration 1s -o json");
    assert!(stderr(&output).contains("n4, n5"), "{}", stderr(&output));
    let answer = json(&output);
    assert_eq!(answer["recommended"]["n_by_region"], json!([3, 1]));
    for (name, expected) in [
        ("kind", ("lww", "cluster")),
        ("wan", ("eu:us=80ms", "default")),
        ("clients", ("eu,us", "default")),
        ("reads", ("70%", "default")),
    ] {
        assert_eq!(input(&answer, name), expected, "{name}");
    }
}

#[test]
fn the_lab_sends_the_requests_of_a_shipped_client_to_uneven_regions() {
    let _cpu = cpu::shared_blocking();
    let cluster = Cluster::start();
    let lab = Lab::new("");
    let levels = "-r quorum -w local_quorum --timeout 10s";
    let line = format!(
        "run {levels} --duration 1s --rate 20 --reads 0% --keys 5 --probes 0 --endpoint {}",
        cluster.endpoints()
    );

    let put = async {
        let client = Client::new(ClientConfig::new([format!("127.0.0.1:{}", cluster.base)]), Env::real()).unwrap();
        let bucket = BucketHandle::new(client, "b").unwrap().timeout(Duration::from_secs(10));
        bucket.read_level(Level::Quorum).write_level(Level::LocalQuorum).put("k", "v").await.unwrap();
    };
    let of_client = cluster.reads_per_write(|| tokio::runtime::Runtime::new().unwrap().block_on(put));
    assert_eq!(of_client, [1.0, 0.0]);
    assert_eq!(cluster.reads_per_write(|| drop(lab.expect(0, &line))), of_client);
    assert_eq!(cluster.reads_per_write(|| drop(lab.expect(0, &format!("{line} --raw-http")))), [0.0, 0.0]);

    let measured = json(&lab.expect(0, &format!("{line} -n eu=2,us=1 --kind counter -o json")));
    assert_eq!(measured["settings"][0]["n_by_region"], json!([2, 1]));
    assert!(number(&measured, "/settings/0/availability/writes/count") > 0.0, "{measured}");
}
