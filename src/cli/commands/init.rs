//! `quorate init`: creates a new cluster from fewer than three seeds.

use crate::cli::support::args::AdminArgs;
use crate::cli::support::connect::admin_client;
use crate::cli::support::output::{Exit, Failure, Format, note, print_json};
use crate::kv::ErrorCode;

pub(super) const INIT: &str = "\
One or two empty seeds cannot tell a new cluster from one that they cannot reach, so beyond loopback they wait for
this command. Run it once, against any seed, when all seeds run. It changes nothing if the node has or finds a cluster.

Never run it for a node that has lost its disk, or at every start: the node could create a second cluster.

Examples:
  quorate init
  quorate init --endpoint https://alpha.example.net:7400";

pub(super) async fn init(args: AdminArgs) -> Result<(), Failure> {
    let view = admin_client(&args)?.init().await.map_err(|error| match error.code {
        ErrorCode::Undecided => {
            Failure::new(Exit::Unknown, error.detail, "start all seeds, then run it against one of them")
        }
        ErrorCode::LayoutRefused => Failure::general(error.detail, "to rejoin that cluster, start one of its members"),
        _ => Failure::from_write_error(&error),
    })?;

    if args.connection.output == Some(Format::Json) {
        return print_json(&view);
    }
    let result = if view.created { "has created a new cluster" } else { "has a cluster already; nothing was changed" };
    note(&format!("{} {result}", view.node));
    Ok(())
}
