//! Arguments and help text of `quorate index`.

use clap::{Args, Subcommand, ValueEnum};

use crate::cli::support::args::ConnectionArgs;

pub(in crate::cli) const INDEX: &str = "\
An index orders a bucket's JSON values by up to four fields. `quorate keys --index` queries it.

Examples:
  quorate index create orders by-status /status /placed --wait
  quorate keys orders --index by-status --eq open --reverse --limit 20
  quorate index list orders";

const CREATE: &str = "\
Each member builds the index in the background, and queries fail until it is ready. Interrupting --wait does not stop
the build. Creating the same index again changes nothing.

Examples:
  quorate index create orders by-status /status /placed --wait
  quorate index create users by-city /address/city
  quorate index create orders by-sku '/items/*/sku'
  quorate index create chat by-sender /sender --scope group";

const LIST: &str = "\
BUILT counts the members that have built the index. It is READY once they suffice for a query at the bucket's r.

Examples:
  quorate index list orders
  quorate index list orders -o json";

const SHOW: &str = "\
NOT INDEXED counts the member's values that have no row, as they are not JSON or lack a field. TRUNCATED counts those
with more than 1,000 array elements or two separate arrays, and queries fail until they are changed or deleted. A + means
that the member is still counting.

Examples:
  quorate index show orders by-status";

const DROP: &str = "\
Queries of the index fail from then on. The bucket's keys stay.

Examples:
  quorate index drop orders by-status";

#[derive(Args, Debug)]
pub(in crate::cli) struct IndexArgs {
    #[command(subcommand)]
    pub(super) command: IndexCommand,
}

#[derive(Subcommand, Debug)]
pub(super) enum IndexCommand {
    /// Create an index on fields of a bucket's JSON values.
    #[command(after_help = CREATE)]
    Create(CreateArgs),
    /// List a bucket's indexes.
    #[command(after_help = LIST)]
    List(TargetArgs),
    /// Show an index, and each member's progress.
    #[command(after_help = SHOW)]
    Show(NamedArgs),
    /// Remove an index.
    #[command(after_help = DROP)]
    Drop(NamedArgs),
}

impl IndexCommand {
    pub(super) const fn target(&self) -> &TargetArgs {
        match self {
            Self::List(target) => target,
            Self::Create(CreateArgs { index, .. }) | Self::Show(index) | Self::Drop(index) => &index.target,
        }
    }
}

#[derive(Args, Debug)]
pub(super) struct TargetArgs {
    /// The bucket.
    pub(super) bucket: String,
    #[command(flatten)]
    pub(super) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(super) struct NamedArgs {
    #[command(flatten)]
    pub(super) target: TargetArgs,
    /// The index.
    pub(super) name: String,
}

#[derive(Args, Debug)]
pub(super) struct CreateArgs {
    /// The keys that one query covers: the whole bucket, or one group of a bucket with group_by.
    #[arg(long, default_value = "bucket", ignore_case = true)]
    pub(super) scope: Scope,
    /// Print the progress until the index answers queries at the bucket's r.
    #[arg(long)]
    pub(super) wait: bool,
    #[command(flatten)]
    pub(super) index: NamedArgs,
    /// One to four JSON Pointers, such as /status, /address/city or /items/*/sku.
    #[arg(value_name = "FIELD", required = true)]
    pub(super) fields: Vec<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Scope {
    Bucket,
    Group,
}
