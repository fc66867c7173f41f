//! Cluster checks: reachability, health warnings, versions and clock offsets.

use std::collections::BTreeMap;

use super::finding::{Finding, Verdict};
use super::security::{self, MemberSecurity};
use crate::cli::support::args::{AdminArgs, ConnectionArgs};
use crate::cli::support::connect::{admin_client, client, has_unrelated_default_endpoint, target_clients};
use crate::cli::support::series::Series;
use crate::kv::admin::Status;
use crate::kv::admin::plans::quoted;
use crate::kv::{Error, ErrorCode};
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use crate::protocol::ring::Release;
use crate::protocol::types::{Bucket, Key, ObjectId};

/// Offset from the median clock, in seconds, above which a clock counts as unsynchronized. NTP achieves a few
/// milliseconds.
const MAX_CLOCK_OFFSET_SECS: f64 = 0.1;

/// One member's status and clock offset, or the error from querying it.
struct MemberProbe {
    name: String,
    status: Result<Status, Error>,
    /// Offset from the median of the members' clocks, in seconds.
    clock: Option<f64>,
    security: Option<MemberSecurity>,
}

/// The result of probing one `--endpoint`.
struct Endpoint {
    url: String,
    /// The result of a test request to the client API.
    answers: Result<(), Finding>,
    /// The node's status, if its admin API is on the client port + 1 and accepts the token.
    status: Option<Status>,
}

/// Runs all cluster checks.
pub(super) async fn run_checks(args: &AdminArgs) -> Vec<Finding> {
    let endpoints = probe_endpoints(args).await;
    let check_endpoints = |cluster: Option<&str>| -> Vec<Finding> {
        endpoints.iter().map(|endpoint| check_endpoint(endpoint, cluster)).collect()
    };
    let members = match target_clients(args).await {
        Ok(members) => members,
        Err(failure) => {
            let next = match failure.next.as_str() {
                "" => "check that the node is running, or give its admin address with --admin",
                next => next,
            };
            let mut findings = check_endpoints(None);
            findings.push(Finding::failed("members", failure.text, next));
            return findings;
        }
    };
    let requests = members.iter().map(async |(name, client)| {
        let (status, metrics) = futures_util::future::join(client.status(), client.metrics()).await;
        let metrics = metrics.ok().map(|text| Series::parse(&text));
        let clock = metrics.as_ref().and_then(|metrics| metrics.sum("quorate_clock_offset_seconds", &[]));
        let own =
            status.as_ref().ok().and_then(|status| status.members.iter().find(|member| member.name == status.node));
        let security =
            metrics.map(|metrics| MemberSecurity::new(name, own.map(|own| &*own.addresses.client), &metrics));
        MemberProbe { name: name.clone(), status, clock, security }
    });
    let probes = join_all(requests).await;
    let mut findings = check_endpoints(most_common_cluster(&probes));
    findings.extend(check_members(&probes));
    findings
}

/// Sends a client request and a status request to each endpoint.
async fn probe_endpoints(args: &AdminArgs) -> Vec<Endpoint> {
    if has_unrelated_default_endpoint(args) {
        return Vec::new();
    }
    let (Ok(bucket), Ok(key)) = (Bucket::new("doctor"), Key::new("doctor")) else { return Vec::new() };
    let id = &ObjectId::new(bucket, key);
    let query = async |url: &String| {
        let connection = ConnectionArgs { endpoints: vec![url.clone()], ..args.connection.clone() };
        let answers = match client(&connection) {
            Err(failure) => Err(Finding::failed("endpoints", failure.text, failure.next)),
            Ok(client) => match client.owners(id).await {
                Err(error) if error.code == ErrorCode::NotServing => {
                    let text = format!("{url} is not serving clients: {}", error.detail);
                    Err(Finding::failed("endpoints", text, format!("quorate status --endpoint {}", quoted(url))))
                }
                // A denial also proves that the node responds.
                Err(error) if error.code != ErrorCode::Unauthorized => {
                    let next = "start a node there, or name another with --endpoint; `quorate dev` starts a cluster";
                    Err(Finding::failed("endpoints", format!("{url} does not respond: {}", error.detail), next))
                }
                _ => Ok(()),
            },
        };
        let status = match admin_client(&AdminArgs { admin: Vec::new(), connection, ..args.clone() }) {
            Ok(client) if answers.is_ok() => client.status().await.ok(),
            _ => None,
        };
        Endpoint { url: url.clone(), answers, status }
    };
    join_all(args.connection.endpoints.iter().map(query)).await
}

/// Checks that an endpoint belongs to this cluster and serves clients. The test request alone is not enough, because a
/// removed node still answers ownership queries.
fn check_endpoint(Endpoint { url, answers, status }: &Endpoint, cluster: Option<&str>) -> Finding {
    if let Err(error) = answers {
        return error.clone();
    }
    let theirs = status.as_ref().and_then(|status| status.cluster.as_deref());
    match (theirs.zip(cluster).filter(|(theirs, ours)| theirs != ours), status) {
        (Some((theirs, ours)), _) => {
            let text = format!("{url} belongs to another cluster, {theirs}; the others belong to {ours}");
            Finding::failed("endpoints", text, "remove it from --endpoint or QUORATE_ENDPOINTS")
        }
        (None, Some(status)) if status.health == "not_serving" => {
            let text = format!("{url} is {}, which is not serving clients", status.node);
            Finding::failed("endpoints", text, format!("quorate status --endpoint {}", quoted(url)))
        }
        _ => Finding::ok("endpoints", format!("{url} answers")),
    }
}

/// Returns the cluster ID reported by the most members.
fn most_common_cluster(probes: &[MemberProbe]) -> Option<&str> {
    let mut all: BTreeMap<&str, usize> = BTreeMap::new();
    for cluster in probes.iter().filter_map(|probe| probe.status.as_ref().ok()?.cluster.as_deref()) {
        *all.entry(cluster).or_default() += 1;
    }
    all.into_iter().max_by_key(|(_, members)| *members).map(|(cluster, _)| cluster)
}

/// Turns the members' responses into findings.
fn check_members(probes: &[MemberProbe]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let silent = probes.iter().filter_map(|probe| Some((&probe.name, probe.status.as_ref().err()?)));
    for (name, reason) in silent {
        let text = format!("cannot query the admin API of {name}: {reason}");
        findings.push(Finding::failed("members", text, "`quorate members` shows whether the other nodes can reach it"));
    }
    let ours = most_common_cluster(probes);
    let foreign = probes.iter().filter_map(|probe| {
        let theirs = probe.status.as_ref().ok()?.cluster.as_deref()?;
        Some((&probe.name, theirs, ours.filter(|ours| *ours != theirs)?))
    });
    for (name, theirs, ours) in foreign {
        let text = format!("the node at the address of {name} belongs to another cluster, {theirs}, not {ours}");
        findings.push(Finding::failed("members", text, "`quorate members -o wide` shows the addresses"));
    }
    let answered: Vec<(&MemberProbe, &Status)> =
        probes.iter().filter_map(|probe| Some((probe, probe.status.as_ref().ok()?))).collect();
    if findings.is_empty() && !answered.is_empty() {
        let text = match answered.len() {
            1 => "the only member answers".to_owned(),
            count => format!("all {count} answer"),
        };
        findings.push(Finding::ok("members", text));
    }
    findings.extend(check_health_warnings(&answered));
    findings.push(check_versions(&answered));
    findings.extend(check_clocks(&answered));
    findings.extend(check_security(probes));
    findings
}

/// Compares the members' certificates and token files.
fn check_security(probes: &[MemberProbe]) -> Vec<Finding> {
    let reported: Vec<_> = probes.iter().filter_map(|probe| probe.security.as_ref()).collect();
    let mut findings = security::check_members(&reported, Env::real().clock.wall());
    // A check cannot pass for a member that did not report.
    findings.retain(|finding| reported.len() == probes.len() || finding.verdict != Verdict::Passed);
    if !reported.is_empty() {
        let rejecting = probes
            .iter()
            .filter(|probe| probe.status.as_ref().is_err_and(|error| error.code == ErrorCode::Unauthorized))
            .map(|probe| probe.name.as_str());
        findings.extend(security::check_token_accepted(&rejecting.collect::<Vec<_>>()));
    }
    findings
}

/// Returns one finding per distinct health warning, naming the members that report it.
fn check_health_warnings(answered: &[(&MemberProbe, &Status)]) -> Vec<Finding> {
    let mut all: BTreeMap<(bool, &str, &str, &str), Vec<&str>> = BTreeMap::new();
    for (probe, status) in answered {
        for item in &status.attention {
            all.entry((item.is_note(), &item.code, &item.text, &item.command)).or_default().push(&probe.name);
        }
    }
    if all.is_empty() && !answered.is_empty() {
        return vec![Finding::ok("attention", "no health warnings")];
    }
    let finding = |((is_note, code, text, command), by): ((bool, &str, &str, &str), Vec<&str>)| {
        let text = format!("{code}: {text} (reported by {})", by.join(", "));
        if is_note {
            return Finding::note("attention", text, command);
        }
        let next = match (code, command) {
            ("member_degraded", _) => "check the disk, CPU and network of that machine; `quorate top` shows the effect",
            (_, "") => "quorate status",
            _ => command,
        };
        Finding::failed("attention", text, next)
    };
    all.into_iter().map(finding).collect()
}

fn check_versions(answered: &[(&MemberProbe, &Status)]) -> Finding {
    let mut versions: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (probe, status) in answered {
        versions.entry(&status.version).or_default().push(&probe.name);
    }
    let mine = env!("CARGO_PKG_VERSION");
    let list = || {
        let each = versions.iter().map(|(version, names)| format!("{version} on {}", names.join(", ")));
        each.collect::<Vec<_>>().join("; ")
    };
    let releases = || versions.keys().filter_map(|version| Release::parse(version));
    match versions.len() {
        _ if releases().min() < Some(Release::PREVIOUS) && releases().max() > Some(Release::PREVIOUS) => {
            Finding::failed(
                "versions",
                format!("these releases cannot work together: {}", list()),
                format!(
                    "bring every node to {} first, or stop all nodes and start them with {mine}",
                    Release::PREVIOUS
                ),
            )
        }
        0 => Finding::note("versions", "no member reported its version", ""),
        1 if versions.contains_key(mine) => Finding::ok("versions", format!("{mine} everywhere")),
        1 => Finding::note(
            "versions",
            format!("{}; this command is {mine}", list()),
            "install the cluster's version here",
        ),
        _ => Finding::note(
            "versions",
            format!("an upgrade is in progress: {}", list()),
            "upgrade the remaining nodes, one at a time",
        ),
    }
}

fn check_clocks(answered: &[(&MemberProbe, &Status)]) -> Vec<Finding> {
    let clocks: Vec<(&str, f64)> =
        answered.iter().filter_map(|(probe, _)| Some((probe.name.as_str(), probe.clock?))).collect();
    let far = clocks.iter().filter(|(_, offset)| offset.abs() > MAX_CLOCK_OFFSET_SECS);
    let far: Vec<Finding> = far
        .map(|(name, offset)| {
            let direction = if *offset > 0.0 { "ahead of" } else { "behind" };
            let text = format!("{name} is {:.0} ms {direction} the cluster median", offset.abs() * 1e3);
            Finding::failed("clocks", text, format!("`timedatectl timesync-status` or `chronyc tracking` on {name}"))
        })
        .collect();
    let max = clocks.iter().map(|(_, offset)| offset.abs()).fold(0.0, f64::max);
    match (clocks.is_empty(), far.is_empty()) {
        (true, _) => Vec::new(),
        (false, true) => {
            vec![Finding::ok("clocks", format!("at most {:.0} ms from the cluster median", (max * 1e3).ceil()))]
        }
        (false, false) => far,
    }
}

#[cfg(test)]
mod tests {
    use super::super::finding::Verdict;
    use super::*;
    use crate::kv::admin::HealthWarning;

    fn probe(name: &str, version: &str, clock: f64, warnings: &[&str]) -> MemberProbe {
        let item = |code: &&str| HealthWarning { code: (*code).into(), text: "why".into(), command: String::new() };
        let attention = warnings.iter().map(item).collect();
        let status = Status { version: version.into(), attention, ..Status::default() };
        MemberProbe { name: name.into(), status: Ok(status), clock: Some(clock), security: None }
    }

    fn failed_checks(probes: &[MemberProbe]) -> Vec<String> {
        let findings = check_members(probes).into_iter().filter(|finding| finding.verdict == Verdict::Failed);
        findings.map(|finding| format!("{}: {}", finding.check, finding.text)).collect()
    }

    #[test]
    fn note_fails_no_check() {
        let findings = check_members(&[probe("n1", env!("CARGO_PKG_VERSION"), 0.0, &["archive_omits_keys"])]);
        let finding = findings.iter().find(|finding| finding.check == "attention").unwrap();
        assert_eq!(finding.verdict, Verdict::Note);
    }

    #[test]
    fn identical_warnings_are_reported_once() {
        let mine = env!("CARGO_PKG_VERSION");
        assert_eq!(failed_checks(&[probe("n1", mine, 0.0, &[]), probe("n2", mine, 0.002, &[])]), Vec::<String>::new());
        let both = [probe("n1", mine, 0.0, &["member_down"]), probe("n2", mine, 0.0, &["member_down"])];
        assert_eq!(failed_checks(&both), ["attention: member_down: why (reported by n1, n2)"]);
        let mut silent = probe("n3", mine, 0.0, &[]);
        silent.status = Err(Error::refused(ErrorCode::NotServing, "refused"));
        assert_eq!(failed_checks(&[silent]), ["members: cannot query the admin API of n3: refused"]);
    }

    #[test]
    fn foreign_or_non_serving_endpoint_fails_check() {
        let endpoint_with = |cluster: &str, health: &str| {
            let status =
                Status { node: "n1".into(), cluster: Some(cluster.into()), health: health.into(), ..Status::default() };
            Endpoint { url: "http://a:7400".into(), answers: Ok(()), status: Some(status) }
        };
        let verdict_for = |endpoint: &Endpoint| {
            let finding = check_endpoint(endpoint, Some("ours"));
            (finding.verdict, finding.text)
        };
        assert_eq!(verdict_for(&endpoint_with("ours", "degraded")), (Verdict::Passed, "http://a:7400 answers".into()));
        assert_eq!(
            verdict_for(&Endpoint { status: None, ..endpoint_with("", "") }),
            (Verdict::Passed, "http://a:7400 answers".into())
        );
        let (verdict, text) = verdict_for(&endpoint_with("theirs", "ok"));
        assert!(verdict == Verdict::Failed && text.contains("another cluster, theirs;"), "{text}");
        let (verdict, text) = verdict_for(&endpoint_with("ours", "not_serving"));
        assert!(verdict == Verdict::Failed && text.contains("n1, which is not serving clients"), "{text}");

        let mine = env!("CARGO_PKG_VERSION");
        let mut three = ["n1", "n2", "n3"].map(|name| probe(name, mine, 0.0, &[]));
        for (probe, cluster) in three.iter_mut().zip(["theirs", "ours", "ours"]) {
            probe.status.as_mut().unwrap().cluster = Some(cluster.into());
        }
        assert_eq!(
            failed_checks(&three),
            ["members: the node at the address of n1 belongs to another cluster, theirs, not ours"]
        );
    }

    #[test]
    fn clock_skew_fails_and_mixed_versions_are_a_note() {
        let two = [probe("n1", "1.0.0", -0.25, &[]), probe("n2", "1.1.0", 0.05, &[])];
        assert_eq!(failed_checks(&two), ["clocks: n1 is 250 ms behind the cluster median"]);
        let versions = check_members(&two).into_iter().find(|finding| finding.check == "versions").unwrap();
        assert_eq!(versions.text, "an upgrade is in progress: 1.0.0 on n1; 1.1.0 on n2");
    }

    #[test]
    fn versions_fail_if_they_skip_the_previous_release() {
        let (mine, previous) = (env!("CARGO_PKG_VERSION"), format!("{}.0", Release::PREVIOUS));
        let failures = |old: &str, new: &str| failed_checks(&[probe("n1", old, 0.0, &[]), probe("n2", new, 0.0, &[])]);
        assert_eq!(failures(&previous, mine), [""; 0]);
        assert_eq!(failures("0.7.0", &previous), [""; 0]);
        let expected = format!("versions: these releases cannot work together: 0.7.0 on n1; {mine} on n2");
        assert_eq!(failures("0.7.0", mine), [expected]);
    }
}
