//! `quorate confirm-clock`: vouches for the clock of a node that reaches no majority.

use clap::Args;

use crate::cli::support::connect::TargetNodes;
use crate::cli::support::output::{Failure, Format, note, print_json};
use crate::kv::ErrorCode;
use crate::kv::admin::ClockConfirmation;
use crate::kv::wire::date::rfc3339;
use crate::platform::env::Env;

pub(super) const CONFIRM_CLOCK: &str = "\
A node that starts without a majority of the members cannot tell whether its clock is right, so it refuses requests
that involve an expiry. Check its time service, then vouch for it with this command. The node confirms the clocks of
the members that it reaches. That lasts until it restarts or its clock steps. A wrong clock makes values and locks
expire early, so the node refuses if its time is over five seconds from this machine's.

Examples:
  quorate confirm-clock --node n1
  quorate confirm-clock --admin http://127.0.0.1:7401";

#[derive(Args, Debug)]
#[command(mut_arg("nodes", |arg| arg.help("The member whose clock is right. Required unless --admin is given")))]
#[command(mut_arg("admin", |arg| arg.help("The admin address of that node, or with --node of any member")))]
pub(super) struct ConfirmClockArgs {
    #[command(flatten)]
    targets: TargetNodes,
}

pub(super) async fn confirm_clock(ConfirmClockArgs { targets }: ConfirmClockArgs) -> Result<(), Failure> {
    let clients = if targets.selects_all() { Vec::new() } else { targets.clients().await? };
    let [(_, client)] = &clients[..] else {
        let next = "pick a node from `quorate members`, then run `quorate confirm-clock --node NAME`";
        return Err(Failure::usage("name exactly one node whose clock is right", next));
    };

    let confirmation = ClockConfirmation { time: Some(rfc3339(Env::real().clock.wall())) };
    let confirmed = client.confirm_clock(&confirmation).await.map_err(|error| match error.code {
        ErrorCode::ClockDrift => Failure::general(error.detail, "`quorate doctor` compares the clocks"),
        _ => Failure::from_write_error(&error),
    })?;

    if targets.admin.connection.output == Some(Format::Json) {
        return print_json(&confirmed);
    }
    note(&format!("the clock of {} is confirmed", confirmed.node));
    Ok(())
}
