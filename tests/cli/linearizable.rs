//! Conditional writes, `incr`, `lock` and the other commands on a linearizable bucket.

use std::io::{BufRead, BufReader, Read};
use std::process::{ChildStdout, Output, Stdio};

use crate::support::dev::{self, dev_port, json};
use crate::support::process::{Process, quorate, stderr, stdout};

fn expect_exit(code: i32, line: &str) -> Output {
    let mut words: Vec<_> = line.split(' ').collect();
    words.insert(words.iter().position(|word| *word == "--").unwrap_or(words.len()), "--timeout=20s");
    dev::expect_exit(code, &words)
}

#[test]
fn conditions_and_increments_have_their_own_exit_codes() {
    expect_exit(0, "bucket set b mode=linearizable");
    let first = json(&expect_exit(0, "put b k one --if-absent -o json"))["etag"].as_str().unwrap().to_owned();
    assert!(stderr(&expect_exit(7, "put b k two --if-absent")).contains(&first));
    let second = json(&expect_exit(0, &format!("put b k two --if-match {first} -o json")))["etag"].to_string();
    expect_exit(7, &format!("put b k three --if-match {first}"));
    expect_exit(7, &format!("delete b k --if-match {first}"));
    expect_exit(7, "delete b k --if-absent");
    assert!(stderr(&expect_exit(1, "incr b k")).contains("not a decimal integer"));
    assert_eq!(stdout(&expect_exit(0, "get b k")), "two");
    // This ETag has its quotes.
    expect_exit(0, &format!("delete b k --if-match {second}"));
    expect_exit(7, "put b k four --if-match *");
    for (line, sum) in [("incr b k", "1\n"), ("incr b k 10", "11\n"), ("incr b/k -20", "-9\n")] {
        assert_eq!(stdout(&expect_exit(0, line)), sum);
    }
    for invalid in ["incr b k 1.5", "put b k v --if-match 12", "put b k v --if-absent --blind", "put b k v -w 1"] {
        expect_exit(2, invalid);
    }
    expect_exit(2, "delete b --prefix k --if-match * --yes");
    for unsupported in ["incr plain k", "put plain k v --if-absent", "lock plain k -- true"] {
        assert!(stderr(&expect_exit(2, unsupported)).contains("mode=linearizable"));
    }
}

#[test]
fn other_commands_work_on_a_linearizable_bucket() {
    expect_exit(0, "bucket set b mode=linearizable");
    expect_exit(0, "bucket set b max_value=1KiB");
    assert!(stdout(&expect_exit(0, "bucket list")).contains("linearizable"));
    let port = dev_port();
    // Concurrent plain writes overwrite each other instead of failing a condition.
    let put = |_| quorate(["put", "b", "k", "v", "--timeout=20s", &format!("--endpoint=127.0.0.1:{port}")]).spawn();
    let writers: Vec<_> = (0..6).map(put).collect();
    assert!(writers.into_iter().all(|writer| writer.unwrap().wait().unwrap().success()));
    expect_exit(0, "put b expiring v --ttl 1h --content-type text/x -w all");
    expect_exit(0, "put b gone v");
    expect_exit(0, "delete b gone");
    expect_exit(3, "get b gone");
    assert_eq!(stdout(&expect_exit(0, "keys b -r all")), "expiring\nk\n");
    assert!(stderr(&expect_exit(0, "siblings b k")).contains("has one value"));
    assert!(stderr(&expect_exit(0, "incr b count --explain")).contains("n3"));
    let replicas = json(&expect_exit(0, "where b expiring -o json"))["explain"]["replicas"].clone();
    assert!((0..3).all(|index| replicas[index]["digest"].is_string()), "{replicas}");

    let (dir, exported) = (tempfile::tempdir().unwrap(), stdout(&expect_exit(0, "export b -r all")));
    let file = dir.path().join("b.jsonl");
    std::fs::write(&file, &exported).unwrap();
    expect_exit(0, "bucket set copy mode=linearizable");
    for _repeat in 0..2 {
        expect_exit(0, &format!("import copy {}", file.display()));
        assert_eq!(stdout(&expect_exit(0, "export copy -r all")), exported);
        expect_exit(0, "delete copy --prefix k --yes");
    }
    assert!(exported.lines().count() == 3 && !exported.contains("history"), "{exported}");
    expect_exit(0, "bench --bucket copy --keys 20 --duration 300ms --warmup 0s");
}

/// A `quorate lock` process whose command prints its token and then waits in a subprocess.
struct Holder {
    process: Process,
    output: BufReader<ChildStdout>,
    token: String,
}

impl Holder {
    fn start(key: &str, ttl: &str, on_term: &str) -> Self {
        let script = format!("trap '{on_term}' TERM; sleep 600 & echo $QUORATE_FENCING_TOKEN; wait");
        let mut command = quorate(["lock", "b", key, "--ttl", ttl, "--timeout=20s", "--", "sh", "-c", &script]);
        command.env("QUORATE_ENDPOINTS", format!("127.0.0.1:{}", dev_port())).stdout(Stdio::piped());
        let mut process = Process(command.spawn().unwrap());
        let (mut output, mut token) = (BufReader::new(process.0.stdout.take().unwrap()), String::new());
        output.read_line(&mut token).unwrap();
        assert_eq!(token.len(), 33, "{token}");
        Self { process, output, token }
    }

    /// Returns the exit code and the remaining output, which ends only when the subprocess has ended too.
    fn end(mut self) -> (Option<i32>, String) {
        let mut rest = String::new();
        self.output.read_to_string(&mut rest).unwrap();
        (self.process.0.wait().unwrap().code(), rest)
    }
}

#[test]
fn lock_excludes_others_and_passes_on_signals_and_exit_codes() {
    expect_exit(0, "bucket set b mode=linearizable");
    let first = Holder::start("k", "10m", "exit 42");
    for wait in ["0s", "200ms"] {
        assert_eq!(stdout(&expect_exit(7, &format!("lock b k --wait {wait} -- echo ran"))), "");
    }
    let token = first.token.clone();
    first.process.signal("TERM");
    assert_eq!(first.end().0, Some(42));
    assert!(stderr(&expect_exit(1, "lock b k --wait 0s -- /no/such/program")).contains("cannot run"));
    assert!(stdout(&expect_exit(0, "lock b k --wait 0s -- printenv QUORATE_FENCING_TOKEN")) > token);
    expect_exit(3, "get b k");
}

#[test]
fn command_is_stopped_when_its_lock_is_lost() {
    expect_exit(0, "bucket set b mode=linearizable");
    let [deleted, paused] =
        [("deleted", "echo stopping"), ("paused", "")].map(|(key, trap)| Holder::start(key, "5s", trap));
    let killed = Holder::start("killed", "10m", "");
    paused.process.signal("STOP");
    killed.process.signal("KILL");
    assert_eq!(killed.end().0, None);
    expect_exit(0, "delete b deleted");
    assert_eq!(deleted.end(), (Some(8), "stopping\n".into()));
    let next = Holder::start("paused", "10m", "exit 0");
    assert!(next.token > paused.token);
    paused.process.signal("CONT");
    assert_eq!(paused.end().0, Some(8), "a command that ignores SIGTERM is killed");
    expect_exit(7, "lock b paused --wait 0s -- true");
}
