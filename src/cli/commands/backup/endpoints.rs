//! Leaves out the endpoints whose nodes are cut off from their cluster. They respond, so a client would stay with them.

use std::time::Duration;

use crate::cli::support::args::AdminArgs;
use crate::cli::support::connect::{admin_client, admin_urls};
use crate::cli::support::output::note;
use crate::kv::admin::Status;
use crate::platform::env::join::join_all;

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Removes each node that reaches no majority of the members, if another reaches more. Returns whether it removed any.
pub(super) async fn remove_cut_off(args: &mut AdminArgs) -> bool {
    let urls = admin_urls(args);
    if urls.len() < 2 {
        return false;
    }
    let statuses = join_all(urls.iter().map(|url| status_at(args, url))).await;
    let reached = |status: &Status| status.members.iter().filter(|member| member.state != "down").count();
    let most = statuses.iter().flatten().map(reached).max().unwrap_or(0);
    let is_cut_off = |status: &Status| reached(status) < most && 2 * reached(status) <= status.members.len();
    let is_paired = args.connection.endpoints.len() == urls.len();
    let before = urls.len();
    args.admin = urls;
    for (index, status) in statuses.into_iter().enumerate().rev() {
        let Some(status) = status.filter(is_cut_off) else { continue };
        note(&format!("not using {}, which reaches no majority of the members", status.node));
        args.admin.remove(index);
        if is_paired {
            args.connection.endpoints.remove(index);
        }
    }
    args.admin.len() < before
}

async fn status_at(args: &AdminArgs, url: &str) -> Option<Status> {
    let mut one = AdminArgs { admin: vec![url.to_owned()], ..args.clone() };
    one.connection.timeout = STATUS_TIMEOUT;
    admin_client(&one).ok()?.status().await.ok()
}
