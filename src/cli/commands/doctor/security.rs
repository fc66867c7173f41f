//! Security checks: exposed listeners, expiring certificates and tokens, and token files that differ between members.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::Finding;
use crate::cli::config::Settings;
use crate::cli::support::series::Series;
use crate::platform::security::expiry::Expiry;
use crate::platform::security::tls::error::format_time;
use crate::platform::transport::address::is_loopback;
use crate::protocol::types::Wall;

/// Days of remaining validity below which a certificate gets a note, and below which it fails the check.
const RENEW_DAYS: u64 = 30;
const URGENT_DAYS: u64 = 7;
const TOKEN_EXPIRY_METRIC: &str = "quorate_access_token_expiry_timestamp_seconds";
const TOKENS_ADVICE: &str = "create tokens with `quorate token create`, and set node.access.tokens_file";
const COPY_TOKENS_ADVICE: &str = "copy one node.access.tokens_file to every node, and send them SIGHUP";

/// Checks the protection of each local listener that other machines can reach.
pub(super) fn check_listeners(settings: &Settings) -> Vec<Finding> {
    if let Err(missing) = settings.exposure().check() {
        let text = format!("node.insecure lets anyone in, because {} is not set", missing.entry);
        return vec![Finding::failed(
            "listeners",
            text,
            "create it with `quorate credentials`, and remove node.insecure",
        )];
    }

    let exposed = || settings.listeners().filter(|(_, address)| !is_loopback(address));
    let Some((_, address)) = exposed().next() else {
        return vec![Finding::ok("listeners", "on loopback: only this machine reaches them")];
    };
    let mut findings =
        vec![Finding::ok("listeners", format!("{address} is reachable from other machines, and needs credentials"))];
    // Peers encrypt without TLS.
    if let Some((_, address)) = exposed().find(|(key, _)| *key != "node.peer_listen")
        && !settings.options.tls.is_enabled()
    {
        let next = "create certificates with `quorate credentials`, and set the files in [node.tls]";
        findings.push(Finding::note("tls", format!("traffic to {address} is in clear text"), next));
    }
    findings
}

/// The security state that a member reports in its metrics.
pub(super) struct MemberSecurity {
    name: String,
    exposed: bool,
    /// Unix time at which its certificate expires.
    expiry: Option<u64>,
    requires_tls: bool,
    tokens_checksum: Option<u64>,
    token_expiries: Vec<(Expiry, String)>,
}

impl MemberSecurity {
    pub(super) fn new(name: &str, client_address: Option<&str>, metrics: &Series) -> Self {
        let value = |name| metrics.sum(name, &[]).map(|value| value as u64).filter(|value| *value != 0);
        let with_expiry = |token: String| {
            let seconds = metrics.sum(TOKEN_EXPIRY_METRIC, &[("token", &token)])?;
            Some((Expiry::from_unix_seconds(seconds as u64)?, token))
        };
        let tokens = metrics.label_values(TOKEN_EXPIRY_METRIC, "token");
        Self {
            name: name.to_owned(),
            exposed: client_address.is_some_and(|address| !is_loopback(address)),
            expiry: value("quorate_tls_expiry_timestamp_seconds"),
            requires_tls: value("quorate_tls_required").is_some(),
            tokens_checksum: value("quorate_access_tokens_checksum"),
            token_expiries: tokens.into_iter().filter_map(with_expiry).collect(),
        }
    }
}

pub(super) fn check_members(members: &[&MemberSecurity], now: Wall) -> Vec<Finding> {
    let mut findings: Vec<Finding> = members.iter().filter_map(|member| check_expiry(member, now)).collect();
    if let Some(first) = members.iter().filter_map(|member| member.expiry).min() {
        if let Some(lenient) = names(members, |member| !member.requires_tls) {
            let next = "move all nodes to node.tls.mode = preferred, then to required";
            findings.push(Finding::note("tls", format!("clear text is still accepted by {lenient}"), next));
        } else if findings.is_empty() {
            findings
                .push(Finding::ok("tls", format!("required; all certificates are valid until {}", format_time(first))));
        }
    }
    findings.extend(check_tokens(members));
    findings.extend(check_token_expiries(members, now));
    findings
}

fn check_token_expiries(members: &[&MemberSecurity], now: Wall) -> Vec<Finding> {
    let expiries: BTreeSet<_> = members.iter().flat_map(|member| &member.token_expiries).collect();
    let next = "give its clients a new token, then remove it with `quorate token revoke`";
    let near = expiries.into_iter().filter(|(expiry, _)| expiry.is_near(now));
    near.map(|(expiry, name)| Finding::note("tokens", format!("token {name} expires at {expiry}"), next)).collect()
}

fn check_expiry(member: &MemberSecurity, now: Wall) -> Option<Finding> {
    let expiry = member.expiry?;
    let left = expiry.saturating_sub(now.0 / 1000);
    let verb = if left == 0 { "expired" } else { "expires" };
    let text = format!("the certificate of {} or its CA {verb} at {}", member.name, format_time(expiry));
    let next = "renew it (`quorate cert node --help`), then send the node SIGHUP";
    match left / (24 * 3600) {
        0..URGENT_DAYS => Some(Finding::failed("tls", text, next)),
        URGENT_DAYS..RENEW_DAYS => Some(Finding::note("tls", text, next)),
        _ => None,
    }
}

fn check_tokens(members: &[&MemberSecurity]) -> Option<Finding> {
    let mut groups: BTreeMap<Option<u64>, Vec<&str>> = BTreeMap::new();
    for member in members {
        groups.entry(member.tokens_checksum).or_default().push(&member.name);
    }
    if groups.len() > 1 {
        let each = groups.iter().map(|(checksum, names)| match checksum {
            Some(checksum) => format!("checksum {checksum} on {}", names.join(", ")),
            None => format!("none on {}", names.join(", ")),
        });
        let text = format!("the token files differ: {}", each.collect::<Vec<_>>().join("; "));
        return Some(Finding::failed("tokens", text, COPY_TOKENS_ADVICE));
    }
    if members.first()?.tokens_checksum.is_some() {
        return Some(Finding::ok("tokens", "required, and the same on all members"));
    }
    let exposed = names(members, |member| member.exposed)?;
    Some(Finding::note(
        "tokens",
        format!("the client port is unauthenticated beyond loopback on {exposed}"),
        TOKENS_ADVICE,
    ))
}

/// Reports the members that reject doctor's token although others accept it.
pub(super) fn check_token_accepted(rejecting: &[&str]) -> Option<Finding> {
    let text = format!("the token files differ: this token is unknown only to {}", rejecting.join(", "));
    (!rejecting.is_empty()).then(|| Finding::failed("tokens", text, COPY_TOKENS_ADVICE))
}

/// Lists the selected members, or returns `None` if there are none.
fn names(members: &[&MemberSecurity], select: impl Fn(&MemberSecurity) -> bool) -> Option<String> {
    let selected: Vec<&str> =
        members.iter().filter(|member| select(member)).map(|member| member.name.as_str()).collect();
    (!selected.is_empty()).then(|| selected.join(", "))
}
