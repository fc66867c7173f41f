//! The arguments of `quorate backup restore`.

use clap::Args;

use super::RepositoryArgs;
use super::points::parse_moment;
use crate::cli::backup::archive::Moment;
use crate::cli::support::args::AdminArgs;

#[derive(Args, Debug)]
pub(super) struct RestoreArgs {
    #[command(flatten)]
    pub(super) repository: RepositoryArgs,
    /// The backup.
    #[arg(long, required_unless_present = "at")]
    pub(super) name: Option<String>,
    /// Restore from the archive instead, as the bucket was at this time, such as 2027-01-31T14:02:00Z, or `latest`.
    #[arg(long, value_name = "TIME", requires = "bucket", conflicts_with_all = ["name", "without"], value_parser = parse_moment)]
    pub(super) at: Option<Moment>,
    /// With --at, use only this chain of `quorate backup list`.
    #[arg(long, conflicts_with = "name")]
    pub(super) chain: Option<String>,
    /// With --at, accept a restore point that is over a minute older than the time.
    #[arg(long, conflicts_with = "name")]
    pub(super) accept_gap: bool,
    /// With --at, accept a point of a linearizable bucket from before release 0.9.0, which may split a transaction.
    #[arg(long, conflicts_with = "name")]
    pub(super) accept_partial_transactions: bool,
    /// The bucket to restore. Default: all.
    #[arg(long)]
    pub(super) bucket: Option<String>,
    /// Write to this bucket instead.
    #[arg(long, value_name = "BUCKET", requires = "bucket")]
    pub(super) into: Option<String>,
    /// Restore only the keys with this prefix.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(super) prefix: String,
    /// Leave the keys that have a value, and restore the others.
    #[arg(long, conflicts_with = "overwrite")]
    pub(super) skip_existing: bool,
    /// Replace the values of keys that the backup also has.
    #[arg(long)]
    pub(super) overwrite: bool,
    /// Do not create the backup's indexes.
    #[arg(long)]
    pub(super) no_indexes: bool,
    /// Do not use this member's part, because it is damaged; may be repeated.
    #[arg(long, value_name = "MEMBER", value_delimiter = ',')]
    pub(super) without: Vec<String>,
    /// Also restore the buckets of which the remaining parts have no majority. Acknowledged writes may be missing,
    /// deleted keys may return, and transactions may be partial.
    #[arg(long, requires = "without")]
    pub(super) accept_data_loss: bool,
    /// Batches of up to 100 keys in flight.
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(super) concurrency: u8,
    #[command(flatten)]
    pub(super) admin: AdminArgs,
}
