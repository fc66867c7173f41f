//! `quorate ring`: shows partition ownership, as seen by one node.

use super::layout::ring_screen;
use crate::cli::support::args::AdminArgs;
use crate::cli::support::connect::admin_client;
use crate::cli::support::output::{Failure, print_as};

pub(super) async fn ring(args: AdminArgs) -> Result<(), Failure> {
    let ring = admin_client(&args)?.ring().await.map_err(Failure::from_read_error)?;
    print_as(args.connection.output, &ring, |wide, paint| ring_screen(&ring, wide, paint))
}
