//! Leaves out the endpoints whose nodes are cut off from their cluster. They respond, so a client would stay with them.

use std::time::Duration;

use crate::cli::support::args::AdminArgs;
use crate::cli::support::connect::admin_client;
use crate::cli::support::output::note;
use crate::kv::admin::Status;
use crate::platform::env::join::join_all;

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Removes each node that reaches no majority of the members, if another reaches more. Returns whether it removed any.
pub(super) async fn remove_cut_off(args: &mut AdminArgs) -> bool {
    let count = if args.admin.is_empty() { args.connection.endpoints.len() } else { args.admin.len() };
    if count < 2 {
        return false;
    }
    let statuses = join_all((0..count).map(|index| status_at(args, index))).await;
    let reached = |status: &Status| status.members.iter().filter(|member| member.state != "down").count();
    let most = statuses.iter().flatten().map(reached).max().unwrap_or(0);
    let is_cut_off = |status: &Status| reached(status) < most && 2 * reached(status) <= status.members.len();
    let is_paired = args.connection.endpoints.len() == count;
    let mut has_removed = false;
    for (index, status) in statuses.into_iter().enumerate().rev() {
        let Some(status) = status.filter(is_cut_off) else { continue };
        note(&format!("not using {}, which reaches no majority of the members", status.node));
        if !args.admin.is_empty() {
            args.admin.remove(index);
        }
        if is_paired {
            args.connection.endpoints.remove(index);
        }
        has_removed = true;
    }
    has_removed
}

/// Fetches the status from the admin address with this index or, if none was given, from that endpoint's.
async fn status_at(args: &AdminArgs, index: usize) -> Option<Status> {
    let mut one = args.clone();
    let urls = if one.admin.is_empty() { &mut one.connection.endpoints } else { &mut one.admin };
    *urls = vec![urls.swap_remove(index)];
    one.connection.timeout = STATUS_TIMEOUT;
    admin_client(&one).ok()?.status().await.ok()
}
