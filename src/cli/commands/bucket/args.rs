//! Arguments and help text of `quorate bucket`.

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::cli::config;
use crate::cli::support::args::ConnectionArgs;

pub(in crate::cli) const BUCKET: &str = "\
A bucket without settings uses the cluster's defaults, unless cluster.auto_create_buckets is false.
Any node can change any bucket. A change returns once it is committed and all live members have applied it.

Examples:
  quorate bucket list
  quorate bucket show orders
  quorate bucket set orders n=5 w=quorum              create or update
  quorate bucket set sessions mode=lww max_value=64KiB
  quorate bucket purge orders --yes                   permanently delete its data
  quorate bucket delete orders --yes";

const LIST: &str = "\
Shows each bucket's settings, and then its statistics. KEYS and SIZE are estimates for one copy of the keys and values.
The other columns cover the last minute; LIMITED counts the requests that max_rate or max_bytes refused or delayed.

Examples:
  quorate bucket list
  quorate bucket list -o json";

const SHOW: &str = "\
Examples:
  quorate bucket show orders
  quorate bucket show orders -o json                  same format as the HTTP API";

const SET: &str = "\
Settings: n, regions.REGION (replica counts); mode (siblings, lww, linearizable, counter, set, map; fixed at
creation); group_by (a character such as /; fixed at creation); order_by (with mode=lww, a JSON Pointer such as /step;
fixed at creation); r, w (default consistency levels); blind_writes (sibling, reject, overwrite); max_value, max_object
(sizes such as 64KiB); max_siblings; ttl (60s, 7d, never); sloppy, changes, only_listed_regions (true, false). The value
`default` resets a setting. Omitted settings are unchanged.

Guard rails: max_rate (requests per second over all nodes) and max_bytes (a size such as 10GiB) are approximate limits;
0 removes one. protected=true makes the bucket refuse purge, delete and FLUSHDB.

Caches: role=cache creates an in-memory cache. It can load misses from an origin (a URL with {key}) or a backing store
bucket. Its other settings are stale_while_revalidate, stale_if_error, negative_ttl, origin_timeout (times) and
ttl_jitter (percent). role and backing are fixed at creation.

A cache, a linearizable or mergeable bucket, or one with group_by or order_by must start empty. ignore_unreachable=true
creates it although unreachable members may have acknowledged writes to it; see `quorate bucket stranded --help`.

Changing n changes the layout: replicas are added or removed in the background while the cluster serves requests. The
command fails without effect if another client makes a different change concurrently.

Examples:
  quorate bucket set orders n=5
  quorate bucket set orders w=all blind_writes=reject
  quorate bucket set orders max_rate=5000 max_bytes=10GiB protected=true
  quorate bucket set orders changes=true              keep a change feed
  quorate bucket set users regions.eu=3 only_listed_regions=true
  quorate bucket set chat group_by=/                  keep the keys of each room together
  quorate bucket set sessions mode=lww
  quorate bucket set jobs mode=lww order_by=/step     the highest step wins, and a delete is final
  quorate bucket set locks mode=linearizable
  quorate bucket set carts mode=set                   change its keys with `quorate patch`
  quorate bucket set hot role=cache backing=orders ttl=60s
  quorate bucket set orders w=default                 reset to the cluster's default";

const PURGE: &str = "\
Permanently deletes the bucket's existing data on every node. Its settings and later writes are kept.

Examples:
  quorate bucket purge orders
  quorate bucket purge orders --yes                   skip the confirmation prompt";

const DELETE: &str = "\
Permanently deletes the bucket's settings and data. Later writes to the same name use the cluster's defaults, and the
old data never reappears.

Examples:
  quorate bucket delete orders
  quorate bucket delete orders --yes                  skip the confirmation prompt";

const STRANDED: &str = "\
A cache, a linearizable or mergeable bucket, or one with group_by or order_by cannot read keys that were written before
its creation. A member that was unreachable then keeps such keys, as it keeps its writes after a purge or delete that it
missed. `quorate status` reports them, and this command prints them in the format of `quorate export`. They can include
values that a client has since replaced or deleted.

Examples:
  quorate bucket stranded orders >stranded.jsonl
  quorate bucket stranded orders --discard            delete them after the export";

#[derive(Args, Debug)]
pub(in crate::cli) struct BucketArgs {
    #[command(subcommand)]
    pub(super) command: BucketCommand,
}

#[derive(Subcommand, Debug)]
pub(super) enum BucketCommand {
    /// List the buckets, with their settings, sizes and requests.
    #[command(after_help = LIST)]
    List(ListArgs),
    /// Show a bucket's settings.
    #[command(after_help = SHOW)]
    Show(ShowArgs),
    /// Create a bucket, or change one.
    #[command(after_help = SET)]
    Set(SetArgs),
    /// Permanently delete all data in a bucket.
    #[command(after_help = PURGE)]
    Purge(PurgeOrDeleteArgs),
    /// Delete a bucket and all its data.
    #[command(after_help = DELETE)]
    Delete(PurgeOrDeleteArgs),
    /// Export or discard the keys that a bucket's creation, purge or delete has hidden.
    #[command(after_help = STRANDED)]
    Stranded(StrandedArgs),
}

#[derive(Args, Debug)]
pub(super) struct ListArgs {
    /// Print the buckets that are found even if some partitions have too few replicas. The exit code is then 4.
    #[arg(long)]
    pub(super) allow_gaps: bool,
    #[command(flatten)]
    pub(super) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(super) struct ShowArgs {
    /// The bucket.
    pub(super) bucket: String,
    #[command(flatten)]
    pub(super) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(super) struct SetArgs {
    /// The bucket.
    pub(super) bucket: String,
    /// Settings to change.
    #[arg(value_name = "NAME=VALUE", required = true)]
    pub(super) settings: Vec<String>,
    /// Timeout for the change, including the wait for any layout change in progress.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = config::duration)]
    pub(super) wait: Duration,
    #[command(flatten)]
    pub(super) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(super) struct PurgeOrDeleteArgs {
    /// The bucket.
    pub(super) bucket: String,
    /// Skip the confirmation prompt.
    #[arg(long)]
    pub(super) yes: bool,
    /// Go on although unreachable members could acknowledge quorum writes. Such writes become stranded keys.
    #[arg(long)]
    pub(super) ignore_unreachable: bool,
    /// Timeout for the change, including the wait for any layout change in progress.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = config::duration)]
    pub(super) wait: Duration,
    #[command(flatten)]
    pub(super) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(super) struct StrandedArgs {
    /// The bucket.
    pub(super) bucket: String,
    /// Permanently delete the stranded keys that have been exported.
    #[arg(long)]
    pub(super) discard: bool,
    /// Skip the confirmation prompt.
    #[arg(long, requires = "discard")]
    pub(super) yes: bool,
    #[command(flatten)]
    pub(super) connection: ConnectionArgs,
}
