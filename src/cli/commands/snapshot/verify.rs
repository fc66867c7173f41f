//! `quorate snapshot verify`: checks snapshot directories on this machine.

use std::path::PathBuf;

use clap::Args;

use crate::cli::support::output::{Failure, Format};

pub(super) const HELP: &str = "\
Checks every file against its checksum, then opens the store and reads every record. Needs no running node and changes
nothing. Run it for each member's part. The exit code is 1 if any part is damaged.

Examples:
  quorate snapshot verify /var/lib/quorate/snapshots/monday
  quorate snapshot verify /var/lib/quorate/snapshots     all of this node's snapshots
  quorate snapshot verify /backup/*/monday -o json";

#[derive(Args, Debug)]
pub(super) struct VerifyArgs {
    /// A member's part of a snapshot, which contains snapshot.json, or a directory of such parts.
    #[arg(value_name = "DIR", required = true)]
    directories: Vec<PathBuf>,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Format>,
}

#[cfg(not(feature = "rocksdb"))]
pub(super) fn verify(VerifyArgs { directories, output: _output }: &VerifyArgs) -> Result<(), Failure> {
    let text = format!("cannot verify {}: this build has no `rocksdb` feature", directories[0].display());
    Err(Failure::general(text, "use a build with the default features"))
}

#[cfg(feature = "rocksdb")]
pub(super) use with_rocksdb::verify;

#[cfg(feature = "rocksdb")]
mod with_rocksdb {
    use std::path::{Path, PathBuf};

    use serde::Serialize;

    use super::{Failure, Format, VerifyArgs};
    use crate::cli::commands::dev::ScratchDir;
    use crate::cli::support::output::{Exit, print, print_json, size};
    use crate::node::restore::RestoreError;
    use crate::node::verify_snapshot::{Verification, verify_snapshot};
    use crate::platform::storage::StorageError;
    use crate::platform::storage::directories::{NOTE, SUMS};

    /// The result for one part, as printed.
    #[derive(Serialize)]
    struct Report {
        path: String,
        snapshot: Option<String>,
        member: Option<String>,
        intact: bool,
        files: usize,
        bytes: u64,
        problems: Vec<String>,
    }

    pub(in super::super) fn verify(args: &VerifyArgs) -> Result<(), Failure> {
        let parts = args.directories.iter().map(|directory| find_parts(directory)).collect::<Result<Vec<_>, _>>()?;
        let as_json = args.output == Some(Format::Json);
        let mut reports = Vec::new();
        for part in parts.concat() {
            let report = Report::new(&part, verify_snapshot(&part, ScratchDir::new("quorate-verify")?.path()));
            if !as_json {
                print(report.text())?;
            }
            reports.push(report);
        }
        if as_json {
            print_json(&serde_json::json!({ "parts": reports }))?;
        }
        match reports.iter().filter(|report| !report.intact).count() {
            0 => Ok(()),
            damaged => Err(Failure::general(
                format!("{damaged} of {} snapshot parts failed the check", reports.len()),
                "copy the part again, or create a new snapshot; if the original is damaged, run `quorate doctor`",
            )),
        }
    }

    /// Returns `directory` if it is a part of a snapshot, and otherwise the parts in it.
    fn find_parts(directory: &Path) -> Result<Vec<PathBuf>, Failure> {
        let is_part = |path: &Path| path.join(NOTE).exists() || path.join(SUMS).exists();
        if is_part(directory) {
            return Ok(vec![directory.to_owned()]);
        }
        let not_found = |reason: &dyn std::fmt::Display| {
            let text = format!("no snapshot found in {}: {reason}", directory.display());
            Failure::new(Exit::NotFound, text, "give a directory on this machine: <node.snapshots.dir>/<snapshot name>")
        };
        let mut parts = Vec::new();
        for entry in std::fs::read_dir(directory).map_err(|error| not_found(&error))? {
            let entry = entry.map_err(|error| not_found(&error))?;
            // A part that is being created or deleted has a hidden name.
            if entry.file_name().to_string_lossy().starts_with('.') {
                continue;
            }
            // An unreadable part must fail the check instead of being skipped.
            let path = entry.path();
            let name = entry.file_name();
            if is_part(&path) || (name != "lost+found" && path.is_dir() && path.read_dir().is_err()) {
                parts.push(path);
            }
        }
        parts.sort();
        if parts.is_empty() { Err(not_found(&format!("neither it nor a subdirectory has {NOTE}"))) } else { Ok(parts) }
    }

    impl Report {
        fn new(part: &Path, Verification { manifest, files, bytes, problems }: Verification) -> Self {
            let (snapshot, member) = manifest.map(|manifest| (manifest.name, manifest.member)).unzip();
            let problems: Vec<_> = problems.into_iter().map(describe).collect();
            let path = part.display().to_string();
            Self { path, snapshot, member, intact: problems.is_empty(), files, bytes, problems }
        }

        fn text(&self) -> String {
            let Self { path, snapshot, member, files, .. } = self;
            let summary = match (snapshot, member) {
                (Some(snapshot), Some(member)) if self.intact => {
                    format!("{path}: ok (snapshot {snapshot}, member {member}, {files} files, {})", size(self.bytes))
                }
                _ => format!("{path}: FAILED"),
            };
            let lines = [summary].into_iter().chain(self.problems.iter().map(|problem| format!("  {problem}")));
            lines.map(|line| line.replace(char::is_control, " ") + "\n").collect()
        }
    }

    /// Returns the cause of a problem, without the words that apply only to a restore or a running store.
    fn describe(problem: RestoreError) -> String {
        match problem {
            RestoreError::NoCopy { problem: cause, .. }
            | RestoreError::Damaged(cause)
            | RestoreError::Storage(StorageError::Io(cause) | StorageError::Corrupt { detail: cause, .. }) => cause,
            other => other.to_string(),
        }
    }
}
