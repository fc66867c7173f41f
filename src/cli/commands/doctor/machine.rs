//! Local checks: configuration, listeners, secret file permissions, disk space and open file limits.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::finding::Finding;
use super::security::check_listeners;
use crate::cli::config::ResolvedSettings;
use crate::cli::daemon::open_files::{hard_limit, parse_soft_limit, required_descriptors};
use crate::cli::daemon::settings::{load, settings_failure};
use crate::cli::support::args::ServerArgs;
use crate::cli::support::output::size;
use crate::dynamo::replica::Reserve;
use crate::kv::admin::plans::quoted;
use crate::platform::storage::Space;

/// Path of the configuration file installed by the packages.
const INSTALLED: &str = "/etc/quorate/quorate.toml";

/// Runs all checks of this machine.
pub(super) fn run_checks(server: &ServerArgs) -> Vec<Finding> {
    let mut server = server.clone();
    if server.config.is_none() && Path::new(INSTALLED).exists() {
        server.config = Some(INSTALLED.into());
    }
    let from = server.config.as_ref().map_or_else(|| "defaults".to_owned(), |path| path.display().to_string());
    let resolved = load(&server).and_then(|settings| settings.resolve().map_err(settings_failure));
    let ResolvedSettings { settings, .. } = match resolved {
        Ok(resolved) => resolved,
        Err(failure) => {
            let file = server.config.map_or_else(String::new, |path| format!(" --config {}", quoted_path(&path)));
            return vec![Finding::failed("configuration", failure.text, format!("quorate config check{file}"))];
        }
    };
    let mut findings = vec![Finding::ok("configuration", format!("{from}, environment and flags are valid"))];
    findings.extend(settings.ignored.iter().map(|ignored| Finding::note("configuration", ignored, "")));
    findings.extend(check_listeners(&settings));
    findings.extend(
        [&settings.secret_file, &settings.admin_token_file, &settings.options.tls.key_file]
            .into_iter()
            .flatten()
            .map(|path| check_secret_permissions(path)),
    );
    if !settings.options.fleet.ephemeral {
        findings.push(check_disk(&settings.data_dir, space(&settings.data_dir), settings.config.node.disk_reserve));
    }
    findings.extend(check_open_files(settings.serve.max_connections as u64, settings.required_open_files().into()));
    findings
}

fn quoted_path(path: &Path) -> String {
    quoted(&path.display().to_string())
}

/// Checks that other local users have no access to a secret file.
fn check_secret_permissions(path: &Path) -> Finding {
    let mode = std::fs::metadata(path).map_or(0, |file| file.permissions().mode());
    if mode & 0o007 == 0 {
        return Finding::ok("secrets", format!("{} is not accessible to other users", path.display()));
    }
    let text = format!("every user on this machine can access {}", path.display());
    Finding::failed("secrets", text, format!("chmod o= {}", quoted_path(path)))
}

/// Returns the free and total space of the file system of `path`, or of its nearest existing ancestor.
fn space(path: &Path) -> Option<Space> {
    let path = std::path::absolute(path).ok()?;
    let disk = path.ancestors().find_map(|ancestor| rustix::fs::statvfs(ancestor).ok())?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    Some(Space { free: bytes(disk.f_bavail), total: bytes(disk.f_blocks) })
}

fn check_disk(path: &Path, space: Option<Space>, reserve: Reserve) -> Finding {
    let shown = path.display();
    let Some(Space { free, total }) = space else {
        return Finding::note("disk", format!("cannot determine the free space at {shown}"), "df -h");
    };
    let kept = reserve.of(total);
    let text = format!("{} of {} are free at {shown}", size(free), size(total));
    let near = format!("{text}, and {} are reserved", size(kept));
    if free <= kept {
        let text = format!("{near}: new values are rejected");
        Finding::failed("disk", text, "free some space, or lower node.disk_reserve: `quorate config show`")
    } else if free < kept.saturating_mul(2) {
        Finding::note(
            "disk",
            format!("{near}: it is nearly full"),
            "free some space, or add a node: `quorate layout plan --help`",
        )
    } else {
        Finding::ok("disk", text)
    }
}

/// Checks the open file limit of each running server, or the limit that a new one would get.
fn check_open_files(connections: u64, data_files: u64) -> Vec<Finding> {
    let needed = required_descriptors(connections, data_files);
    let servers = servers();
    if servers.is_empty() {
        return vec![check_file_limit("a server started here", hard_limit(), needed)];
    }
    let check_process = |(pid, limits): (u32, String)| {
        check_file_limit(&format!("the local server (process {pid})"), parse_soft_limit(&limits), needed)
    };
    servers.into_iter().map(check_process).collect()
}

fn check_file_limit(subject: &str, limit: Option<u64>, needed: u64) -> Finding {
    match limit {
        Some(limit) if limit < needed => {
            let text = format!("{subject} may open {limit} files, and could need {needed} with all its connections");
            let next = format!("ulimit -n {needed} in the shell that starts it, LimitNOFILE={needed} in its unit");
            Finding::failed("open files", text, next)
        }
        Some(limit) => Finding::ok("open files", format!("{subject} may open {limit} files")),
        None => Finding::ok("open files", format!("{subject} has no open file limit")),
    }
}

/// Returns the PID and `/proc/PID/limits` text of each local `quorate server` process.
fn servers() -> Vec<(u32, String)> {
    let Ok(processes) = std::fs::read_dir("/proc") else { return Vec::new() };
    let server = |process: PathBuf| {
        let pid = process.file_name()?.to_str()?.parse().ok()?;
        let line = std::fs::read(process.join("cmdline")).ok()?;
        let mut words = line.split(|byte| *byte == 0);
        if !words.next()?.ends_with(b"quorate") || words.next()? != b"server" {
            return None;
        }
        Some((pid, std::fs::read_to_string(process.join("limits")).ok()?))
    };
    let mut found: Vec<_> = processes.flatten().filter_map(|process| server(process.path())).collect();
    found.sort();
    found
}

#[cfg(test)]
mod tests {
    use super::super::finding::Verdict;
    use super::*;

    #[test]
    fn disk_check_compares_free_space_with_reserve() {
        let verdict_for =
            |free| check_disk(Path::new("data"), Some(Space { free, total: 1000 }), Reserve::Percent(5)).verdict;
        assert_eq!(
            [40, 50, 51, 99, 100].map(verdict_for),
            [Verdict::Failed, Verdict::Failed, Verdict::Note, Verdict::Note, Verdict::Passed]
        );
        assert!(space(Path::new("/not/made/yet")).is_some_and(|space| space.total > 0));
    }

    #[test]
    fn world_readable_secret_fails() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let verdict_for = |mode| {
            std::fs::set_permissions(file.path(), PermissionsExt::from_mode(mode)).unwrap();
            check_secret_permissions(file.path()).verdict
        };
        assert_eq!((verdict_for(0o640), verdict_for(0o644)), (Verdict::Passed, Verdict::Failed));
    }

    #[test]
    fn low_open_file_limit_fails() {
        assert_eq!(check_file_limit("it", Some(1024), 5120).verdict, Verdict::Failed);
        assert_eq!(check_file_limit("it", Some(5120), 5120).verdict, Verdict::Passed);
        assert_eq!(check_file_limit("it", None, 5120).verdict, Verdict::Passed);
    }
}
