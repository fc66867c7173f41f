//! `quorate backup forget`.

use clap::Args;

use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::connect::client;
use crate::cli::support::object_io::parse_bucket;
use crate::cli::support::output::{Failure, note};

pub(super) const HELP: &str = "\
`quorate status` warns when a follower stops. Run this after you have stopped one on purpose. It deletes nothing from
the archive, and a follower that still runs appears again. With tokens, it needs --manage on the bucket.

Examples:
  quorate backup forget --bucket orders";

#[derive(Args, Debug)]
pub(super) struct ForgetArgs {
    /// The bucket.
    #[arg(long)]
    bucket: String,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) async fn forget(args: ForgetArgs) -> Result<(), Failure> {
    let bucket = parse_bucket(&args.bucket)?;
    let forgotten = client(&args.connection)?.forget_archive(&bucket, args.connection.timeout).await;
    forgotten.map_err(Failure::from_read_error)?;
    note(&format!("the cluster no longer expects restore points of {bucket}"));
    Ok(())
}
