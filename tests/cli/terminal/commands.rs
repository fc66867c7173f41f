//! Snapshot cases for every command: on a healthy cluster, with a dead node, and with invalid arguments.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::snapshot::{compare_snapshot, failure_message};
use super::views::{Case, capture, expect_exit};
use crate::support::dev::json;
use crate::support::process::{Process, quorate, stderr, stdout};

/// An endpoint that refuses connections.
const NOWHERE: &str = "http://127.0.0.1:1";
/// Placeholder for a key whose owners are n1, n2 and n3 in that order. The real key differs between clusters.
const KEY: &str = "tea";

/// Commands without a success snapshot, and the reason.
const NO_SUCCESS_CASE: [(&str, &str); 49] = [
    ("patch", "needs a bucket of counters, sets or maps; see tests/cli/mergeable.rs"),
    ("incr", "needs a linearizable bucket; see tests/cli/linearizable.rs"),
    ("touch", "would change the ETags of later cases; see clients/contract"),
    ("transaction", "needs a linearizable bucket; see tests/cli/linearizable.rs"),
    ("lock", "prints only the output of its command; see tests/cli/linearizable.rs"),
    ("index", "would change the layouts of later cases; see tests/cli/indexes.rs"),
    ("index create", "would change the layouts of later cases; see tests/cli/indexes.rs"),
    ("index list", "would change the layouts of later cases; see tests/cli/indexes.rs"),
    ("index show", "would change the layouts of later cases; see tests/cli/indexes.rs"),
    ("index drop", "would change the layouts of later cases; see tests/cli/indexes.rs"),
    ("ping", "prints times that vary; see tests/cli/everyday.rs"),
    ("version", "changes with each release; see tests/cli/everyday.rs"),
    ("credentials", "works on local files; see tests/cli/security"),
    ("cert", "works on local files; see tests/cli/security"),
    ("cert ca", "works on local files; see tests/cli/security"),
    ("cert node", "works on local files; see tests/cli/security"),
    ("token", "works on local files; see tests/cli/security"),
    ("token create", "works on local files; see tests/cli/security"),
    ("token limit", "works on local files; see tests/cli/security"),
    ("token list", "works on local files; see tests/cli/security"),
    ("token revoke", "works on local files; see tests/cli/security"),
    ("server", "runs until stopped; see tests/cli/server.rs"),
    ("demo", "takes half a minute; see tests/cli/server.rs"),
    ("lab run", "writes files; see tests/cli/lab.rs"),
    ("lab advise", "needs the files of a run; see tests/cli/lab.rs"),
    ("lab tune", "writes files; see tests/cli/lab_tune.rs"),
    ("hot", "ranks the last minute's requests; see tests/cluster/usage/statistics.rs"),
    ("top", "interactive; see tests/cli/terminal/top.rs"),
    ("salvage", "needs a stopped node; see tests/cluster/upkeep/damage.rs"),
    ("compact", "prints sizes that vary; see tests/cluster/upkeep/space.rs"),
    ("restore", "needs a snapshot of a durable node; see tests/cluster/snapshots.rs"),
    ("backup", "needs a durable node; see tests/cluster/backups"),
    ("backup create", "needs a durable node; see tests/cluster/backups"),
    ("backup list", "needs a durable node; see tests/cluster/backups"),
    ("backup verify", "needs a durable node; see tests/cluster/backups"),
    ("backup restore", "needs a durable node; see tests/cluster/backups"),
    ("backup follow", "runs until it is stopped; see tests/cluster/backups/archives"),
    ("backup forget", "needs a follower; see tests/cluster/backups/archives"),
    ("backup history", "needs a follower; see tests/cluster/backups/archives"),
    ("backup undo", "needs a follower; see tests/cluster/backups/archives"),
    ("backup prune", "needs a durable node; see tests/cluster/backups"),
    ("backup delete", "needs a durable node; see tests/cluster/backups"),
    ("snapshot verify", "needs a snapshot of a durable node; see tests/cluster/upkeep/lost_files.rs"),
    ("fault hang-disk", "the node would stay degraded during later cases; `faults` tests it"),
    ("fault kill", "an in-memory node would have to rejoin after each run; same output as `fault cut`"),
    ("layout skip", "needs another permanently lost member for each run; same output as `layout commit`"),
    ("layout abort", "needs a stalled layout change; same output as `layout commit`"),
    ("layout force", "needs a permanently lost majority; same output as `layout commit`"),
    ("layout accept-data-loss", "needs a fleet; see tests/cluster/fleet"),
];

/// Cases that need no cluster.
const WITHOUT_CLUSTER: &[Case] = &[
    expect_exit(2, "").first(3),
    expect_exit(2, "stauts"),
    expect_exit(2, "server --set node.zoen=b"),
    expect_exit(2, "dev --nodes 99"),
    expect_exit(2, "demo --nodes 5"),
    expect_exit(0, "config check"),
    expect_exit(2, "config check --set node.zoen=b"),
    expect_exit(0, "config show --name n1").first(27),
    expect_exit(0, "config show --name n1 --zone b --origin").first(27),
    expect_exit(2, "config show --set node.weight=heavy"),
    expect_exit(0, "config default").first(6).file(),
    expect_exit(2, "config default --zone b"),
    expect_exit(0, "completions bash").first(3).file(),
    expect_exit(2, "credentials"),
    expect_exit(2, "cert ca --days 0"),
    expect_exit(2, "cert node alpha --dir nowhere"),
    expect_exit(2, "token create shop --file tokens"),
    expect_exit(2, "token limit shop 50 --file nowhere"),
    expect_exit(2, "token list --file nowhere"),
    expect_exit(2, "token revoke shop"),
    expect_exit(2, "completions tcsh"),
    expect_exit(0, "man").first(3).file(),
    expect_exit(1, "man /proc/nowhere"),
    expect_exit(2, "restore ./copy --data-dir ./new"),
    expect_exit(3, "salvage --data-dir ./nowhere"),
    expect_exit(1, "compact --endpoint NOWHERE"),
    expect_exit(2, "put greetings world"),
    expect_exit(2, "put greet/ings world hello"),
    expect_exit(2, "patch users ada --set city"),
    expect_exit(2, "incr stats visits 1.5"),
    expect_exit(2, "touch sess/ions ada --ttl 1h"),
    expect_exit(2, "transaction bank transfer"),
    expect_exit(1, "lock locks leader --endpoint NOWHERE -- true"),
    expect_exit(2, "index create orders by-status"),
    expect_exit(2, "index list ord/ers"),
    expect_exit(2, "index show orders"),
    expect_exit(2, "index drop orders"),
    expect_exit(2, "bench --reads 101"),
    expect_exit(0, "lab predict --preset disk -r 1,2 -w 1 --trials 1000"),
    expect_exit(2, "lab predict -r 4"),
    expect_exit(2, "lab run --fault 'crash n3 at 8s for 5s'"),
    expect_exit(2, "lab advise nowhere --p99 10ms"),
    expect_exit(1, "lab tune orders --endpoint NOWHERE"),
    expect_exit(1, "get greetings world --endpoint NOWHERE"),
    expect_exit(1, "keys greetings --endpoint NOWHERE"),
    expect_exit(1, "watch greetings --endpoint NOWHERE"),
    expect_exit(2, "watch greetings world --cursor now"),
    expect_exit(1, "where greetings world --endpoint NOWHERE"),
    expect_exit(1, "ping --endpoint NOWHERE"),
    expect_exit(2, "version 2"),
    expect_exit(1, "status --endpoint NOWHERE"),
    expect_exit(1, "top --endpoint NOWHERE"),
    expect_exit(1, "hot --endpoint NOWHERE"),
    expect_exit(1, "members --endpoint NOWHERE"),
    expect_exit(1, "ring --endpoint NOWHERE"),
    expect_exit(1, "regions --endpoint NOWHERE"),
    expect_exit(1, "staleness --endpoint NOWHERE"),
    expect_exit(1, "hints --endpoint NOWHERE"),
    expect_exit(1, "tombstones --endpoint NOWHERE"),
    expect_exit(1, "workers --endpoint NOWHERE"),
    expect_exit(1, "layout show --endpoint NOWHERE"),
    expect_exit(1, "layout history --endpoint NOWHERE"),
    expect_exit(1, "fault show --endpoint NOWHERE"),
    expect_exit(1, "bucket list --endpoint NOWHERE"),
    expect_exit(1, "snapshot list --endpoint NOWHERE"),
    expect_exit(3, "snapshot verify nowhere"),
    expect_exit(2, "backup create /mnt/backups"),
    expect_exit(2, "backup list s3://id:secret@backups"),
    expect_exit(3, "backup verify file:///nowhere"),
    expect_exit(3, "backup restore file:///nowhere --name monday"),
    expect_exit(2, "backup follow file:///nowhere --bucket carts --interval 1h"),
    expect_exit(2, "backup forget --bucket a/b"),
    expect_exit(2, "backup history file:///nowhere --bucket carts ada --from yesterday"),
    expect_exit(2, "backup undo file:///nowhere --bucket carts --from 2020-01-31T14:02:00 --to now"),
    expect_exit(2, "backup prune file:///nowhere --keep 0"),
    expect_exit(3, "backup delete file:///nowhere --name monday --yes"),
];

const TWO_WRITERS: &[&str] =
    &["delete carts alice --blind", "put carts alice tea --blind", "put carts alice 'coffee and cake' --blind"];

/// Cases for a healthy cluster.
const HEALTHY: &[Case] = &[
    expect_exit(0, "staleness"),
    expect_exit(0, "dev --nodes 1 --base-port PORT").typing("Ctrl-C stops it.", "\x03").without(&["data:"]),
    expect_exit(0, "status"),
    expect_exit(0, "status -o wide"),
    expect_exit(0, "members"),
    expect_exit(0, "members -o wide"),
    expect_exit(0, "ring"),
    expect_exit(0, "ring -o wide").first(3),
    expect_exit(0, "doctor --set node.limits.connections=64"),
    expect_exit(0, "put greetings tea hello"),
    expect_exit(0, "put greetings tea hello -w all --explain"),
    expect_exit(0, "get greetings tea"),
    expect_exit(0, "get greetings tea -o wide"),
    expect_exit(0, "get greetings tea -r all --explain"),
    expect_exit(3, "get greetings nobody"),
    expect_exit(0, "where greetings tea"),
    expect_exit(0, "where greetings tea -o wide"),
    expect_exit(0, "delete greetings gone").before(&["put greetings gone soon"]),
    expect_exit(3, "delete greetings nobody"),
    expect_exit(0, "delete greetings --prefix go").before(&["put greetings gone soon"]).typing("[y/N]", "y\n"),
    expect_exit(0, "siblings carts alice").before(TWO_WRITERS),
    expect_exit(0, "siblings carts alice -o wide").before(TWO_WRITERS),
    expect_exit(0, "siblings greetings tea"),
    expect_exit(3, "siblings carts nobody"),
    expect_exit(5, "get carts alice").before(TWO_WRITERS),
    expect_exit(5, "put carts alice milk").before(TWO_WRITERS),
    expect_exit(0, "export carts").before(TWO_WRITERS).file(),
    expect_exit(2, "export car/ts"),
    expect_exit(0, "import towns data/cities.tsv --key key --dry-run"),
    expect_exit(2, "import towns data/cities.tsv --key id"),
    expect_exit(0, "watch greetings tea --once"),
    expect_exit(2, "watch greetings"),
    expect_exit(0, "keys carts"),
    expect_exit(0, "keys carts -o table --values"),
    expect_exit(0, "keys carts -o wide"),
    expect_exit(2, "resolve carts alice --take 1").before(TWO_WRITERS),
    expect_exit(5, "resolve carts alice --take 1 --seen 0123456789ab").before(TWO_WRITERS),
    expect_exit(0, "resolve carts alice").before(TWO_WRITERS).typing("anything else cancels]", "2\n"),
    expect_exit(0, "resolve carts alice --value 'tea, then coffee' --seen SEEN").before(TWO_WRITERS),
    expect_exit(0, "hints"),
    expect_exit(0, "hints wait"),
    expect_exit(0, "regions"),
    expect_exit(0, "tombstones"),
    expect_exit(0, "workers"),
    expect_exit(0, "workers -o wide").first(12),
    expect_exit(0, "workers run expiry"),
    expect_exit(0, "workers pause expiry"),
    expect_exit(0, "workers resume expiry"),
    expect_exit(3, "workers run nonsense"),
    expect_exit(3, "workers pause nonsense --node n1"),
    expect_exit(3, "workers resume expiry --node n9"),
    expect_exit(0, "repair --dry-run"),
    expect_exit(0, "repair"),
    expect_exit(1, "repair --partition 17 --accept-data-loss").typing("[y/N]", "n\n"),
    expect_exit(2, "repair --partition 17000"),
    expect_exit(0, "snapshot").before(&["snapshot delete before-upgrade --yes"]),
    expect_exit(0, "snapshot create --name before-upgrade").before(&["snapshot delete before-upgrade --yes"]),
    expect_exit(0, "snapshot list"),
    expect_exit(0, "snapshot list -o wide"),
    expect_exit(0, "snapshot delete before-upgrade")
        .before(&["snapshot create --name before-upgrade"])
        .typing("[y/N]", "y\n"),
    expect_exit(3, "snapshot delete nothing --yes"),
    expect_exit(2, "snapshot create --name no/name"),
    expect_exit(0, "drain --node n3").before(&["drain --node n3 --undo"]),
    expect_exit(0, "drain --node n3 --undo"),
    expect_exit(2, "drain"),
    expect_exit(0, "init"),
    expect_exit(2, "init n1"),
    expect_exit(0, "confirm-clock --node n3"),
    expect_exit(2, "confirm-clock"),
    expect_exit(0, "bucket list"),
    expect_exit(0, "bucket set orders w=all ttl=7d")
        .before(&["bucket delete orders --yes"])
        .without(&["waiting for", "layout"]),
    expect_exit(0, "bucket list"),
    expect_exit(0, "bucket list -o wide"),
    expect_exit(0, "bucket show orders"),
    expect_exit(0, "bucket show greetings"),
    expect_exit(2, "bucket show or/ders"),
    expect_exit(2, "bucket set orders mode=lww"),
    expect_exit(2, "bucket set orders n=many"),
    expect_exit(0, "bucket purge orders").typing("[y/N]", "y\n").without(&["waiting for", "has missed this"]),
    expect_exit(1, "bucket purge orders").typing("[y/N]", "n\n"),
    expect_exit(0, "bucket delete orders --yes")
        .before(&["bucket set orders w=all"])
        .without(&["waiting for", "has missed this"]),
    expect_exit(3, "bucket delete nothing --yes"),
    expect_exit(0, "bucket stranded orders"),
    expect_exit(0, "bucket stranded orders --discard --yes"),
    expect_exit(2, "bucket stranded or/ders"),
    expect_exit(0, "layout show"),
    expect_exit(0, "layout history").first(4),
    expect_exit(0, "layout plan --weight n1=200"),
    expect_exit(2, "layout plan"),
    expect_exit(0, "layout commit PLAN --version VERSION"),
    expect_exit(3, "layout commit 0123456789abcdef --version 3"),
    expect_exit(1, "layout abort"),
    expect_exit(1, "layout skip n1 --yes"),
    expect_exit(1, "layout force --gone n3 --accept-data-loss --yes"),
    expect_exit(1, "layout accept-data-loss --yes"),
    expect_exit(0, "bench --duration 1s --warmup 20ms --clients 4 --keys 10"),
    expect_exit(0, "fault show"),
    expect_exit(0, "fault slow n3 --by 1ms"),
    expect_exit(0, "fault skew n3 --by 1ms"),
    expect_exit(0, "fault slow-disk n3 1ms"),
    expect_exit(0, "fault heal"),
    expect_exit(2, "fault slow-disk n3 2h"),
    expect_exit(3, "fault hang-disk n9"),
    expect_exit(3, "fault cut n9"),
    expect_exit(3, "fault slow n9"),
    expect_exit(3, "fault pause n9"),
    expect_exit(3, "fault kill n9"),
    expect_exit(2, "fault skew n3"),
    expect_exit(3, "fault heal n9"),
    expect_exit(0, "fault cut n3").before(&["fault heal"]),
    expect_exit(0, "fault pause n3").before(&["fault heal"]),
];

/// Cases that run while n3 is dead.
const NODE_DOWN: &[Case] = &[
    expect_exit(0, "fault show"),
    expect_exit(0, "status"),
    expect_exit(0, "members"),
    expect_exit(0, "put greetings tea 'while n3 is dead'"),
    expect_exit(4, "put greetings tea hello -w all"),
    expect_exit(4, "get greetings tea -r all"),
    expect_exit(4, "keys greetings -r all --allow-gaps"),
    expect_exit(0, "where greetings tea"),
    expect_exit(0, "hints"),
    expect_exit(1, "hints wait --timeout 200ms"),
    expect_exit(0, "tombstones"),
    expect_exit(1, "workers --node n3"),
    expect_exit(1, "doctor --set node.limits.connections=64"),
    // Target n3 explicitly: which of two owners runs a comparison differs between clusters.
    expect_exit(1, "repair --node n3"),
    expect_exit(1, "snapshot create"),
    expect_exit(0, "layout plan --remove n3"),
    expect_exit(0, "layout plan --leave n2"),
    expect_exit(4, "drain --node n2"),
];

/// A running cluster and the key that replaces [`KEY`] in it.
struct TestCluster {
    base: u16,
    key: String,
    /// Weight of n1. Each plan increases it, because a plan must change something.
    weight: AtomicU32,
}

impl TestCluster {
    fn new(base: u16) -> Self {
        let mut cluster = Self { base, key: String::new(), weight: AtomicU32::new(100) };
        let owners = |key: &str| {
            let document = cluster.run_json(&format!("where greetings {key} -o json"));
            let owners = document["owners"]["owners"].as_array().unwrap().clone();
            owners.iter().map(|owner| owner["node"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
        };
        let mut keys = (10..100).map(|number| format!("k{number}"));
        cluster.key =
            keys.find(|key| owners(key) == ["n1", "n2", "n3"]).expect("one of 90 keys has the owners n1, n2, n3");
        cluster
    }

    /// Splits a command line into arguments and fills in its placeholders.
    fn words(&self, line: &str) -> Vec<String> {
        let (mut words, mut quoted) = (vec![String::new()], false);
        for char in line.chars() {
            match char {
                '\'' => quoted = !quoted,
                ' ' if !quoted => words.push(String::new()),
                _ => words.last_mut().unwrap().push(char),
            }
        }
        words.retain(|word| !word.is_empty());
        let plan = words.iter().any(|word| word == "PLAN").then(|| {
            let weight = self.weight.fetch_add(1, Ordering::Relaxed) + 1;
            self.run_json(&format!("layout plan --weight n1={weight} -o json"))
        });
        for word in &mut words {
            *word = match word.as_str() {
                KEY => self.key.clone(),
                "NOWHERE" => NOWHERE.into(),
                "PORT" => (self.base + 30).to_string(),
                "SEEN" => self.run_json("siblings carts alice -o json")["seen"].as_str().unwrap().into(),
                "PLAN" => plan.as_ref().unwrap()["id"].as_str().unwrap().into(),
                "VERSION" => plan.as_ref().unwrap()["version"].to_string(),
                _ => continue,
            };
        }
        words
    }

    /// Runs a command without a terminal or a snapshot.
    fn run(&self, line: &str) -> std::process::Output {
        quorate(self.words(line)).env("QUORATE_ENDPOINTS", format!("http://127.0.0.1:{}", self.base)).output().unwrap()
    }

    fn run_json(&self, line: &str) -> Value {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {}", stderr(&output));
        json(&output)
    }

    /// Reruns a command until its stdout satisfies the predicate.
    fn until(&self, line: &str, predicate: impl Fn(&str) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let output = self.run(line);
            if predicate(&stdout(&output)) {
                return;
            }
            assert!(Instant::now() < deadline, "{line}: {}{}", stdout(&output), stderr(&output));
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Waits until no layout change is in progress.
    fn wait_for_stable_layout(&self) {
        self.until("layout show", |layout| layout.contains("  complete  "));
    }

    /// Runs a case and returns its snapshot text and any violated output rules.
    fn capture(&self, case: &Case) -> (String, Vec<String>) {
        let captures = std::iter::repeat_with(|| self.capture_once(case));
        // A periodic worker can start between the wait and the command. If its row is cut off, only the width of the
        // column shows that.
        let is_disturbed = |text: &str| {
            case.line.starts_with("workers") && (text.contains("  running  ") || text.contains("STATE    PROGRESS"))
        };
        let undisturbed = captures.take(6).find(|(text, _)| !is_disturbed(text));
        undisturbed.unwrap_or_else(|| self.capture_once(case))
    }

    fn capture_once(&self, case: &Case) -> (String, Vec<String>) {
        let (text, problems) = capture(case, self.base, || {
            for line in case.before {
                self.run(line);
            }
            if case.line.starts_with("layout ") || case.line.starts_with("bucket ") {
                self.wait_for_stable_layout();
            }
            if case.line.starts_with("workers") && !case.line.contains("--") {
                self.until("workers", |workers| !workers.contains("running"));
            }
            self.words(case.line)
        });
        (text.replace(&self.key, KEY), problems)
    }
}

/// Output collected so far, grouped by command in execution order.
#[derive(Default)]
struct Pages {
    texts: BTreeMap<&'static str, Vec<String>>,
    problems: Vec<String>,
}

impl Pages {
    fn add(&mut self, case: &Case, (text, problems): (String, Vec<String>)) {
        let name = case.line.split(' ').next().filter(|name| !["", "stauts"].contains(name)).unwrap_or("quorate");
        self.texts.entry(name).or_default().push(text);
        self.problems.extend(problems);
    }

    fn add_all(&mut self, cluster: &TestCluster, cases: &[Case]) {
        for case in cases {
            self.add(case, cluster.capture(case));
        }
    }
}

/// Runs all cases on a new cluster. Returns `None` if the kill of n3 interrupted a heartbeat, because a node keeps
/// reporting its first reason, and the snapshots show that of a refused connection.
fn capture_all() -> Option<Pages> {
    let (_dev, base) = Process::dev();
    let (cluster, mut pages) = (TestCluster::new(base), Pages::default());
    // Most of these wait for a timeout, so run them in parallel.
    std::thread::scope(|scope| {
        let running: Vec<_> =
            WITHOUT_CLUSTER.iter().map(|case| (case, scope.spawn(|| cluster.capture(case)))).collect();
        running.into_iter().for_each(|(case, shown)| pages.add(case, shown.join().unwrap()));
    });
    pages.add_all(&cluster, HEALTHY);
    cluster.run("fault heal");
    cluster.wait_for_stable_layout();
    cluster.run("fault kill n3");
    cluster.until("members", |members| members.lines().any(|line| line.starts_with("n3 ") && line.contains("down")));
    for port in [base, base + 10] {
        let status = format!("status -o json --endpoint http://127.0.0.1:{port}");
        cluster.until(&status, |status| status.contains("member_down"));
        if !stdout(&cluster.run(&status)).contains("Connection refused") {
            return None;
        }
    }
    pages.add_all(&cluster, NODE_DOWN);
    Some(pages)
}

#[test]
fn command_output_matches_snapshots() {
    let _cpu = crate::support::cpu::exclusive_blocking();
    let pages = (0..3).find_map(|_| capture_all()).expect("the other nodes report a refused connection to n3");
    let differences: Vec<String> =
        pages.texts.iter().filter_map(|(name, texts)| compare_snapshot(name, &texts.join("\n\n"))).collect();
    assert!(pages.problems.is_empty(), "{}", pages.problems.join("\n"));
    assert!(differences.is_empty(), "{}", failure_message(&differences));
}

/// Returns the subcommands listed in a command's help.
fn subcommands(words: &[&str]) -> Vec<String> {
    let help = quorate(words).arg("--help").env("COLUMNS", "100").output().unwrap();
    assert!(help.status.success(), "{words:?}: {}", stderr(&help));
    let help = stdout(&help);
    let is_list = |section: &&str| section.lines().next().is_some_and(|heading| heading.ends_with("ommands:"));
    let list = help.split("\n\n").filter(is_list).flat_map(str::lines);
    // Continuation lines are indented further.
    let names = list.filter(|line| line.starts_with("  ") && !line.starts_with("   "));
    names.map(|line| line.split_whitespace().next().unwrap().to_owned()).filter(|name| name != "help").collect()
}

#[test]
fn every_command_has_a_success_and_an_error_snapshot() {
    let mut commands = BTreeSet::new();
    for command in subcommands(&[]) {
        let inner = subcommands(&[&command]);
        commands.extend(inner.iter().map(|inner| format!("{command} {inner}")));
        commands.insert(command);
    }
    assert!(commands.len() > 50, "{commands:?}");
    let all = || [WITHOUT_CLUSTER, HEALTHY, NODE_DOWN].into_iter().flatten();
    let matches = |case: &Case, command: &str| case.line == command || case.line.starts_with(&format!("{command} "));
    let missing = commands.iter().filter_map(|command| {
        let has_success_case = all().any(|case| matches(case, command) && case.code == 0);
        let failed = all().any(|case| matches(case, command) && case.code != 0);
        match NO_SUCCESS_CASE.iter().any(|(name, _)| name == command) {
            excused if excused == has_success_case => {
                Some(format!("{command}: needs either a success case ({has_success_case}) or an exemption ({excused})"))
            }
            _ => (!failed).then(|| format!("{command}: needs an error case")),
        }
    });
    let missing: Vec<String> = missing.collect();
    assert!(missing.is_empty(), "{}", missing.join("\n"));
}
