//! Command output: data on stdout, diagnostics on stderr, exit codes, and a suggested next step for each error.

use std::borrow::Borrow;
use std::io::{BufRead, IsTerminal, Write};
use std::process::ExitCode;

use clap::ValueEnum;
use comfy_table::Cell;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;
use tracing_appender::non_blocking::NonBlocking;

use super::degraded::degraded_label;
pub(crate) use super::terminal::{OutputStyle, state_cell, table};
use crate::kv::admin::{DegradedMember, OwnerView};
use crate::kv::{Error, ErrorCode, ErrorReason, Outcome};
use crate::node::NodeConfig;
use crate::protocol::quorum::{Explain, ReplicaResult};
use crate::protocol::types::escape;
use crate::protocol::types::sync::Mutex;

static STDERR_QUEUE: Mutex<Option<NonBlocking>> = Mutex::new(None);

/// Output format of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable table.
    Table,
    /// Table with additional columns.
    Wide,
    /// Machine-readable JSON.
    Json,
}

/// Exit code of a failed command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Exit {
    /// A failure without a more specific code.
    Failed = 1,
    /// Invalid arguments or configuration.
    Usage = 2,
    /// There is no such object.
    NotFound = 3,
    /// Too few replicas responded.
    Quorum = 4,
    /// The key has siblings that must be resolved first.
    Siblings = 5,
    /// The operation may have been applied, or may still be applied later.
    Unknown = 6,
    /// The condition of a write does not hold, or a lock is taken.
    Condition = 7,
    /// A lock was lost while its command ran.
    LockLost = 8,
}

/// A command error with its exit code, message and suggested next step.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    pub(crate) text: String,
    /// The next command to try, or what to do.
    pub(crate) next: String,
}

impl Failure {
    pub(crate) fn new(exit: Exit, text: impl Into<String>, next: impl Into<String>) -> Self {
        Self { exit, text: text.into(), next: next.into() }
    }

    /// Creates a failure that has no exit code of its own.
    pub(crate) fn general(text: impl Into<String>, next: impl Into<String>) -> Self {
        Self::new(Exit::Failed, text, next)
    }

    /// Creates the failure for invalid arguments or configuration.
    pub(crate) fn usage(text: impl Into<String>, next: impl Into<String>) -> Self {
        Self::new(Exit::Usage, text, next)
    }

    /// Replaces the suggested next step.
    pub(crate) fn with_next(self, next: impl Into<String>) -> Self {
        Self { next: next.into(), ..self }
    }

    /// Converts the error of a read. Reads have no effect, so the outcome is never reported as unknown.
    pub(crate) fn from_read_error(error: impl Borrow<Error>) -> Self {
        let error = error.borrow();
        let failure = Self::from_write_error(Error { outcome: Outcome::NotApplied, ..error.clone() });
        Self { text: describe_error(error), ..failure }
    }

    /// Converts the error of a write, and states whether the write may have been applied.
    pub(crate) fn from_write_error(error: impl Borrow<Error>) -> Self {
        let error = error.borrow();
        let exit = match error.code {
            // Checked first, because scripts take every other exit code to mean "not applied".
            _ if error.outcome == Outcome::Unknown => Exit::Unknown,
            _ if error.reason() == Some(ErrorReason::Protected) => Exit::Condition,
            ErrorCode::BadParameter
            | ErrorCode::BadContext
            | ErrorCode::BadFloor
            | ErrorCode::ValueTooLarge
            | ErrorCode::ContextTooLarge => Exit::Usage,
            ErrorCode::TooManySiblings => Exit::Siblings,
            ErrorCode::NotKnown => Exit::NotFound,
            ErrorCode::QuorumUnavailable
            | ErrorCode::ReplicasFailed
            | ErrorCode::ReadTimeout
            | ErrorCode::SessionUnmet => Exit::Quorum,
            _ => Exit::Failed,
        };
        let next = match error.code {
            ErrorCode::QuorumUnavailable | ErrorCode::ReplicasFailed if exit == Exit::Unknown => {
                next_step(ErrorCode::WriteTimeout)
            }
            _ if matches!(error.reason(), Some(ErrorReason::RateLimited | ErrorReason::BucketFull)) => {
                "`quorate hot` and `quorate bucket list` show the load and the sizes; `quorate bucket set` changes a limit"
            }
            _ if error.reason() == Some(ErrorReason::DataLost) => {
                "check that the missing members have stopped, then run `quorate layout accept-data-loss`"
            }
            _ if error.reason() == Some(ErrorReason::IncompleteListing) => {
                "`quorate status` shows which nodes are down; `--allow-gaps` lists what the others have"
            }
            _ if error.reason() == Some(ErrorReason::NoSuchBucket) => "`quorate bucket list` shows the buckets",
            _ if error.is_origin_failure() => "check the origin; `quorate bucket show BUCKET` shows its URL and limits",
            _ if error.reason() == Some(ErrorReason::ProxySizeLimit) => {
                "raise the proxy's limit, or give a node's own address with --endpoint"
            }
            _ if matches!(error.reason(), Some(ErrorReason::TlsHandshakeFailed | ErrorReason::TlsRequired)) => {
                "a node with TLS needs --endpoint https://HOST:PORT, with a host in its certificate, and --ca-file"
            }
            code => next_step(code),
        };
        let outcome = match error.outcome {
            Outcome::Applied => "",
            Outcome::NotApplied => " (not applied)",
            Outcome::Unknown if may_have_applied(error.code) => " (outcome unknown: it may have been applied)",
            Outcome::Unknown => " (outcome unknown: an earlier attempt may have been applied)",
        };
        Self::new(exit, describe_error(error) + outcome, next)
    }

    /// Prints the error to stderr and returns its exit code.
    pub(crate) fn report(&self) -> ExitCode {
        let paint = OutputStyle::stderr();
        write_stderr(&with_label(&paint.red("error:"), "error:", &self.text, paint));
        if !self.next.is_empty() {
            write_stderr(&with_label(&paint.bold(" next:"), " next:", &self.next, paint));
        }
        ExitCode::from(self.exit as u8)
    }
}

/// Returns whether an attempt that failed with `code` may have been applied. All other codes are definite rejections,
/// so an unknown outcome must then come from an earlier attempt.
const fn may_have_applied(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::WriteTimeout
            | ErrorCode::ReadTimeout
            | ErrorCode::ReplicasFailed
            | ErrorCode::SessionUnmet
            | ErrorCode::Undecided
            | ErrorCode::Unreachable
            | ErrorCode::NotServing
            | ErrorCode::ReadOnly
            | ErrorCode::Internal
            | ErrorCode::Unexpected
    )
}

/// Returns the suggested next step for an error code.
fn next_step(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::QuorumUnavailable | ErrorCode::ReplicasFailed | ErrorCode::ReadTimeout => {
            "`quorate status` shows which nodes are down; `--consistency 1` needs only one replica"
        }
        ErrorCode::Unreachable => {
            "check that the node is running, choose another with --endpoint or QUORATE_ENDPOINTS, or start a \
             cluster with `quorate dev`"
        }
        ErrorCode::WriteTimeout => {
            "check with `quorate get`; a write that is not visible yet may still be applied later"
        }
        ErrorCode::BadContext | ErrorCode::ContextTooLarge | ErrorCode::ContextRequired => {
            "`quorate get BUCKET KEY -o wide` shows the object's context"
        }
        ErrorCode::BadFloor => "read without a session token: `quorate get BUCKET KEY`",
        ErrorCode::SessionUnmet => {
            "the version that the session requires may be on a down node; check `quorate status`"
        }
        ErrorCode::TooManySiblings => "`quorate siblings BUCKET KEY` shows the siblings and how to resolve them",
        ErrorCode::DiskFull => {
            "free space with `quorate delete` or add disk capacity; `quorate status` shows which disks are full"
        }
        ErrorCode::HintsFull => {
            "`quorate hints` shows the backlog per node; retry without --sloppy to use only the key's owners"
        }
        ErrorCode::NotServing | ErrorCode::ReadOnly | ErrorCode::ClockDrift => {
            "check `quorate status` for the cause, or choose another node with --endpoint"
        }
        ErrorCode::Overloaded => "retry shortly; `quorate status` shows whether members are down",
        ErrorCode::NotYet => "this feature is not implemented; `quorate help` lists the available commands",
        ErrorCode::Unauthorized => {
            "pass --token-file (QUORATE_TOKEN_FILE) with a token that has the right (`quorate token list`), or, for the \
             admin port only, --admin-token-file with the admin token"
        }
        ErrorCode::Unexpected => {
            "check that --endpoint is a client address and --admin an admin address; compare `quorate \
             --version` with the version in `quorate status`"
        }
        ErrorCode::ValueTooLarge | ErrorCode::ObjectTooLarge => {
            "write a smaller value, or raise node.limits.max_value and node.limits.max_object on the servers"
        }
        ErrorCode::IdempotencyInFlight | ErrorCode::IdempotencyReused => {
            "`quorate get BUCKET KEY` shows the current value"
        }
        ErrorCode::LayoutConflict => "check the current layout with `quorate layout show`, then plan again",
        ErrorCode::LayoutRefused => {
            "`quorate layout show` shows the current layout, and `quorate status` suggests what to do"
        }
        ErrorCode::Paused => "find the paused worker with `quorate workers`, resume it, then retry",
        ErrorCode::Undecided => {
            "check `quorate layout show` and retry if the change is missing (a plan is committed at most once)"
        }
        ErrorCode::NotKnown => {
            "check the name with `quorate layout show` or `quorate workers`; a plan exists only on the node \
             that created it"
        }
        ErrorCode::PreconditionFailed | ErrorCode::PreconditionRequired => {
            "check the current settings with `quorate bucket show BUCKET`, then retry"
        }
        ErrorCode::BadParameter => "`quorate help COMMAND` lists the valid options",
        ErrorCode::Internal => "check `quorate status` and the node's log",
    }
}

fn describe_error(error: &Error) -> String {
    use ErrorReason::{BucketFull, OriginFailed, Protected, RateLimited};
    // The codes of these errors would mislead: a full bucket has `disk_full`.
    let code = match error.reason() {
        Some(reason @ (OriginFailed | RateLimited | BucketFull | Protected)) => reason.name(),
        _ => error.code.as_str().to_owned(),
    };
    format!("{code}: {}", escape::field(&error.detail))
}

/// Writes to stdout. A closed pipe, as with `| head`, is not an error.
pub(crate) fn print(bytes: impl AsRef<[u8]>) -> Result<(), Failure> {
    print_if_open(bytes.as_ref()).map(|_| ())
}

/// Writes to stdout. Returns `false` if the pipe is closed, so that streaming commands can stop.
pub(crate) fn print_if_open(bytes: &[u8]) -> Result<bool, Failure> {
    let mut stdout = std::io::stdout().lock();
    let written = if stdout.is_terminal() {
        stdout.write_all(escape::rendered(&String::from_utf8_lossy(bytes)).as_bytes())
    } else {
        stdout.write_all(bytes)
    };
    match written.and_then(|()| stdout.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::general(format!("cannot write to stdout: {error}"), "")),
    }
}

/// Prompts for confirmation of an irreversible action. Requires `--yes` if stdin is not a terminal.
pub(crate) fn confirm(question: &str, yes: bool) -> Result<(), Failure> {
    if yes {
        return Ok(());
    }
    let not_confirmed =
        || Failure::usage(format!("confirmation required: {question}"), "run the command again with --yes");
    if !std::io::stdin().is_terminal() {
        return Err(not_confirmed());
    }
    note(&format!("{question} [y/N]"));
    let mut line = String::new();
    let read = std::io::stdin().lock().read_line(&mut line);
    read.map_err(|error| Failure::general(format!("cannot read stdin: {error}"), ""))?;
    if matches!(line.trim(), "y" | "Y" | "yes") { Ok(()) } else { Err(Failure::general("cancelled", "")) }
}

/// Prints a message to stderr, wrapped to the terminal width.
pub(crate) fn note(text: &str) {
    write_stderr(&OutputStyle::stderr().wrapped(text, 0));
}

/// Prints a message to stderr after a red label such as `note:` or `warning:`.
pub(crate) fn warn(word: &str, text: &str) {
    let paint = OutputStyle::stderr();
    write_stderr(&with_label(&paint.red(word), word, text, paint));
}

/// Prefixes `text` with a coloured label. Wraps only the first line, because later lines are commands to copy.
fn with_label(coloured: &str, word: &str, text: &str, paint: OutputStyle) -> String {
    let text = escape::lines(text);
    let (first, rest) = text.split_at(text.find('\n').unwrap_or(text.len()));
    format!("{coloured} {}{rest}", paint.wrapped(first, word.len() + 1))
}

/// Writes a line to stderr, ignoring errors because there is nowhere left to report them.
fn write_stderr(text: &str) {
    let line = format!("{}\n", escape::rendered(text));
    let _gone = match &mut *STDERR_QUEUE.lock() {
        Some(queue) => queue.write_all(line.as_bytes()),
        None => std::io::stderr().write_all(line.as_bytes()),
    };
}

/// Sends later messages through a queue, or with `None` straight to stderr.
pub(crate) fn set_stderr_queue(queue: Option<NonBlocking>) {
    *STDERR_QUEUE.lock() = queue;
}

/// Prints a value as indented JSON with a trailing newline.
pub(crate) fn print_json(document: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(document)
        .map_err(|error| Failure::general(format!("cannot encode the output as JSON: {error}"), ""))?;
    print(text + "\n")
}

/// Prints `document` as JSON, or else the text of `render`, whose flag asks for the wide form.
pub(crate) fn print_as(
    format: Option<Format>,
    document: &impl Serialize,
    render: impl FnOnce(bool, OutputStyle) -> String,
) -> Result<(), Failure> {
    match format {
        Some(Format::Json) => print_json(document),
        _ => print(render(format == Some(Format::Wide), OutputStyle::stdout())),
    }
}

/// Creates the progress bar of an operation, which is hidden unless stderr is a terminal.
pub(crate) fn progress_bar(label: impl Into<String>) -> ProgressBar {
    let target =
        if std::io::stderr().is_terminal() { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
    let style = ProgressStyle::with_template("{prefix} [{bar:40}] {pos}/{len} {elapsed} {wide_msg}");
    let style = style.expect("the template is valid").progress_chars("=> ");
    ProgressBar::with_draw_target(None, target).with_style(style).with_prefix(label.into())
}

/// Returns the display name of a replica's result, or `-` for none.
pub(crate) fn result_label(result: Option<ReplicaResult>) -> String {
    let label = result.and_then(|result| serde_json::to_value(result).ok());
    label.as_ref().and_then(|word| word.as_str()).unwrap_or("-").replace('_', " ")
}

/// Formats a byte count, such as `512 B`, `74.7 KiB` or `64 MiB`.
pub(crate) fn size(bytes: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut scaled = bytes as f64;
    let mut unit = 0;
    while scaled >= 1024.0 && unit + 1 < units.len() {
        scaled /= 1024.0;
        unit += 1;
    }
    let number = format!("{scaled:.1}");
    format!("{} {}", number.trim_end_matches(".0"), units[unit])
}

/// Truncates an RFC 3339 timestamp to whole seconds. Returns `-` for `None`.
pub(crate) fn format_timestamp(timestamp: Option<&str>) -> String {
    match timestamp.map(|timestamp| (timestamp, timestamp.split_once('.'))) {
        None => "-".into(),
        Some((_, Some((seconds, _)))) => format!("{seconds}Z"),
        Some((timestamp, None)) => timestamp.into(),
    }
}

/// Formats a duration given in microseconds, such as `999 us` or `1.2 ms`.
pub(crate) fn micros(time: Option<u64>) -> String {
    match time {
        None => "-".into(),
        Some(time) if time < 1_000 => format!("{time} us"),
        Some(time) => format!("{}.{} ms", time / 1_000, time % 1_000 / 100),
    }
}

/// Returns whether a table needs a region column, because a node is outside the default region.
pub(crate) fn shows_regions<'a>(mut regions: impl Iterator<Item = &'a String>) -> bool {
    let default = NodeConfig::default().region;
    regions.any(|region| *region != default)
}

/// Renders the per-replica trace printed by `--explain`, taking the regions from `nodes`.
pub(crate) fn explain_table(
    explain: &Explain,
    nodes: &[OwnerView],
    degraded: &[DegradedMember],
    paint: OutputStyle,
) -> String {
    let regional = shows_regions(nodes.iter().map(|node| &node.region));
    let rows = explain.replicas.iter().map(|replica| {
        let role = serde_json::to_value(replica.role).unwrap_or_default();
        let degraded = degraded_label(degraded, &replica.node);
        let mut marks = Vec::new();
        for (applies, mark) in [
            (replica.counted, "counted"),
            (replica.hedged, "hedged"),
            (explain.repaired.contains(&replica.node), "repaired"),
            (explain.hinted.contains(&replica.node), "hinted"),
            (explain.late.contains(&replica.node), "late"),
        ] {
            marks.extend(applies.then_some(mark));
        }
        marks.extend(degraded.as_deref());
        let mut row = vec![
            Cell::new(&replica.node),
            Cell::new(&replica.zone),
            Cell::new(role.as_str().unwrap_or("-")),
            Cell::new(micros(replica.sent_us)),
            Cell::new(micros(replica.answered_us)),
            Cell::new(result_label(replica.result)),
            Cell::new(marks.join(", ")),
        ];
        if regional {
            let node = nodes.iter().find(|node| node.node == replica.node);
            row.insert(1, Cell::new(node.map_or("-", |node| &node.region)));
        }
        row
    });
    let mut header = vec!["NODE", "ZONE", "ROLE", "ASKED AT", "ANSWERED AT", "RESULT", "NOTES"];
    if regional {
        header.insert(1, "REGION");
    }
    let reason = if explain.widened {
        "all replicas were queried because the first responses were older than the session token\n"
    } else {
        ""
    };
    let decided = format!("{reason}decided after {}\n", micros(explain.decided_us));
    table(&header, rows.collect(), paint) + &decided
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_map_to_documented_exit_codes() {
        let cases = [
            (ErrorCode::BadParameter, Outcome::NotApplied, Exit::Usage),
            (ErrorCode::QuorumUnavailable, Outcome::NotApplied, Exit::Quorum),
            (ErrorCode::QuorumUnavailable, Outcome::Unknown, Exit::Unknown),
            (ErrorCode::ReadTimeout, Outcome::NotApplied, Exit::Quorum),
            (ErrorCode::BadContext, Outcome::Unknown, Exit::Unknown),
            (ErrorCode::WriteTimeout, Outcome::Unknown, Exit::Unknown),
            (ErrorCode::Unreachable, Outcome::Unknown, Exit::Unknown),
            (ErrorCode::Unreachable, Outcome::NotApplied, Exit::Failed),
            (ErrorCode::TooManySiblings, Outcome::NotApplied, Exit::Siblings),
            (ErrorCode::Overloaded, Outcome::NotApplied, Exit::Failed),
            (ErrorCode::NotYet, Outcome::NotApplied, Exit::Failed),
            (ErrorCode::Unauthorized, Outcome::NotApplied, Exit::Failed),
            (ErrorCode::Unexpected, Outcome::NotApplied, Exit::Failed),
            (ErrorCode::Internal, Outcome::Unknown, Exit::Unknown),
        ];
        for (code, outcome, exit) in cases {
            assert_eq!(Failure::from_write_error(Error::new(code, outcome, "")).exit, exit, "{code:?} {outcome:?}");
        }
        let after = Error::new(ErrorCode::QuorumUnavailable, Outcome::Unknown, "2 of 3 are up; nothing was sent");
        let Failure { text, next, .. } = Failure::from_write_error(&after);
        assert!(text.ends_with("; nothing was sent (outcome unknown: an earlier attempt may have been applied)"));
        assert!(next.contains("quorate get"), "{next}");
        let lost = Failure::from_read_error(Error::new(ErrorCode::Unreachable, Outcome::Unknown, "reset"));
        assert_eq!((lost.exit, lost.text.as_str()), (Exit::Failed, "unreachable: reset"));
    }

    #[test]
    fn every_error_names_what_to_do_next() {
        for code in ErrorCode::ALL {
            let failure = Failure::from_read_error(Error::refused(code, ""));
            assert!(!failure.next.is_empty(), "{code:?}");
        }
        assert!(next_step(ErrorCode::Unauthorized).contains("--admin-token-file"));
        assert!(next_step(ErrorCode::Unreachable).contains("quorate dev"));
    }

    #[test]
    fn formats_durations_and_timestamps() {
        assert_eq!(micros(Some(999)), "999 us");
        assert_eq!(micros(Some(1_250)), "1.2 ms");
        assert_eq!(micros(None), "-");
        assert_eq!(format_timestamp(Some("2026-01-01T00:00:00.123Z")), "2026-01-01T00:00:00Z");
        assert_eq!(
            (format_timestamp(Some("2026-01-01T00:00:00Z")).as_str(), format_timestamp(None).as_str()),
            ("2026-01-01T00:00:00Z", "-")
        );
    }

    #[test]
    fn formats_sizes() {
        let sizes = [(0, "0 B"), (1023, "1023 B"), (76_500, "74.7 KiB"), (64 << 20, "64 MiB"), (3 << 40, "3 TiB")];
        for (bytes, text) in sizes {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn error_text_wraps_but_suggested_commands_do_not() {
        let paint = OutputStyle::fixed(false, 40);
        let text =
            "one of these settles them, whichever you like:\n  quorate resolve greetings world --take 1 --seen 0123";
        let lines = [
            " next: one of these settles them,",
            "       whichever you like:",
            "  quorate resolve greetings world --take 1 --seen 0123",
        ];
        assert_eq!(with_label(" next:", " next:", text, paint), lines.join("\n"));
    }
}
