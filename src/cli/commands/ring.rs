//! `quorate ring`: shows partition ownership, as seen by one node.

use super::layout::ring_screen;
use crate::cli::support::args::{AdminArgs, Format};
use crate::cli::support::connect::admin_client;
use crate::cli::support::output::{Failure, OutputStyle, json, print};

pub(super) async fn ring(args: AdminArgs) -> Result<(), Failure> {
    let ring = admin_client(&args)?.ring().await.map_err(|error| Failure::from_read_error(&error))?;
    match args.connection.output {
        Some(Format::Json) => print(&json(&ring)?),
        other => print(ring_screen(&ring, other == Some(Format::Wide), OutputStyle::stdout()).as_bytes()),
    }
}
