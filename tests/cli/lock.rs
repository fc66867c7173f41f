//! `quorate lock`: exclusion, signals, and the end of the command's descendants.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::{ChildStdout, Command, Stdio};

use crate::linearizable::expect_exit;
use crate::support::dev::dev_port;
use crate::support::process::{Process, quorate, stderr, stdout};
use crate::terminal::pty::{self, Keystrokes};

/// Starts processes in another group, in another session and without a parent, which all ignore SIGTERM.
const ESCAPE: &str = "trap '' TERM; timeout 600 sh -c 'trap \"\" TERM; sleep 600' & setsid sleep 600 & (sleep 600 &)";

fn lock(key: &str, options: &[&str], script: &str) -> Command {
    let mut command = quorate([&["lock", "b", key, "--timeout=20s"], options, &["--", "sh", "-c", script]].concat());
    command.env("QUORATE_ENDPOINTS", format!("127.0.0.1:{}", dev_port()));
    command
}

/// Returns whether a shell or `sleep` of this test's cluster has the fencing token in its environment.
fn is_running(token: &str) -> bool {
    let wanted = [format!("TOKEN={}\0", token.trim()), format!("ENDPOINTS=127.0.0.1:{}\0", dev_port())];
    std::fs::read_dir("/proc").unwrap().flatten().any(|process| {
        let read =
            |name| String::from_utf8_lossy(&std::fs::read(process.path().join(name)).unwrap_or_default()).into_owned();
        wanted.iter().all(|entry| read("environ").contains(entry)) && !read("cmdline").starts_with("lock-supervisor")
    })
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
        Self::of(lock(key, &["--ttl", ttl], &script))
    }

    fn of(mut command: Command) -> Self {
        let mut process = Process(command.stdout(Stdio::piped()).spawn().unwrap());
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
    // Keys have versions of their own, so this gives one of them a token that the others lack.
    expect_exit(0, "lock b paused -- true");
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
    assert!(!is_running(&paused.token), "the command of a suspended holder runs beside the next");
    paused.process.signal("CONT");
    assert_eq!(paused.end().0, Some(8), "a command that ignores SIGTERM is killed");
    expect_exit(7, "lock b paused --wait 0s -- true");
}

#[test]
fn no_descendant_outlives_the_lock() {
    expect_exit(0, "bucket set b mode=linearizable");
    let script = format!("{ESCAPE}; echo $QUORATE_FENCING_TOKEN");
    let lost = Holder::of(lock("k", &["--ttl=5s"], &format!("{script}; wait")));
    assert!(is_running(&lost.token));
    expect_exit(0, "delete b k");
    assert_eq!(lost.end().0, Some(8));
    assert_eq!(Holder::of(lock("k", &["--grace=50ms"], &format!("{script}; exit 3"))).end().0, Some(3));

    let in_terminal = lock("k", &["--grace=50ms"], &format!("{script}; echo name?; read name; echo hello $name"));
    let captured = pty::run(&in_terminal, 80, Some(Keystrokes { after: "name?", keys: "ada\n" }));
    let output = String::from_utf8_lossy(&captured.stdout);
    assert!(captured.code == 0 && output.contains("hello ada") && !is_running(&output[..32]), "{output}");

    let killed = Holder::of(lock("k", &[], &format!("{script}; wait")));
    killed.process.signal("KILL");
    assert_eq!(killed.end().0, None);
}

#[test]
fn worker_of_a_wrapper_script_finishes_under_the_lock_after_sigterm() {
    expect_exit(0, "bucket set b mode=linearizable");
    let check = format!("{} lock b k --wait 0s -- true; echo $?; exit", env!("CARGO_BIN_EXE_quorate"));
    let worker = format!("trap \"{}\" TERM; sleep 600 & echo $QUORATE_FENCING_TOKEN; wait", check.replace('$', "\\$"));
    let holder = Holder::of(lock("k", &["--grace=1m"], &format!("sh -c '{worker}'; echo unreachable")));
    holder.process.signal("TERM");
    assert_eq!(holder.end(), (Some(143), "7\n".into()));
}

#[test]
fn ignored_signals_stay_ignored_and_the_others_reach_the_command() {
    expect_exit(0, "bucket set b mode=linearizable");
    let script = "trap 'echo reopened; exit' USR1; sleep 600 & echo $QUORATE_FENCING_TOKEN; wait";
    let (inner, mut nohup) = (lock("k", &[], script), Command::new("nohup"));
    nohup.arg(inner.get_program()).args(inner.get_args()).stdin(Stdio::null());
    nohup.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let holder = Holder::of(nohup);
    holder.process.signal("HUP");
    holder.process.signal("USR1");
    assert_eq!(holder.end().1, "reopened\n");

    // A shell starts a background job with SIGINT ignored, and this test may be one.
    let (inner, mut interruptible) =
        (lock("k", &[], "echo $QUORATE_FENCING_TOKEN; exec sleep 600"), Command::new("env"));
    interruptible.arg("--default-signal=INT").arg(inner.get_program()).args(inner.get_args());
    interruptible.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let mut holder = Holder::of(interruptible);
    holder.process.signal("INT");
    assert_eq!(holder.process.0.wait().unwrap().signal(), Some(2));
    expect_exit(3, "get b k");
}

#[test]
fn process_that_reads_the_output_is_not_killed() {
    expect_exit(0, "bucket set b mode=linearizable");
    let mut shell = Command::new("bash");
    shell.args(["-c", "exec \"$0\" lock b k --timeout=20s -- seq 3 > >(cat; sleep 1; echo done)"]);
    shell.arg(quorate(["version"]).get_program()).env("QUORATE_ENDPOINTS", format!("127.0.0.1:{}", dev_port()));
    assert_eq!(stdout(&shell.output().unwrap()), "1\n2\n3\ndone\n");
}
