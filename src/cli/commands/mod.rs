//! The commands, one per module, and their top-level clap definition with usage examples.

mod atomic;
#[cfg(feature = "backup")]
mod backup;
mod bench;
mod bucket;
mod cert;
mod compact;
mod config;
mod confirm_clock;
mod credentials;
mod delete_range;
mod demo;
mod dev;
mod doctor;
mod drain;
mod export;
mod fault;
mod hints;
mod hot;
mod import;
mod index;
mod init;
mod keys;
mod lab;
mod layout;
mod lock;
mod manual;
mod members;
mod objects;
mod patch;
mod ping;
mod regions;
mod repair;
mod restore;
mod ring;
#[cfg(feature = "rocksdb")]
mod salvage;
mod server;
mod siblings;
mod snapshot;
mod staleness;
mod status;
mod token;
mod tombstones;
mod top;
mod touch;
mod transaction;
mod watch;
mod workers;

use clap::{CommandFactory, Parser, Subcommand};

use crate::cli::support::args::{
    AdminArgs, ConnectionArgs, DeleteArgs, DemoArgs, DevArgs, GetArgs, PutArgs, ServerArgs, WhereArgs,
};
use crate::cli::support::build_profile::warn_if_unoptimised;
use crate::cli::support::connect::TargetNodes;
use crate::cli::support::help::MAX_WIDTH;
use crate::cli::support::output::{Failure, print};
use atomic::{INCR, IncrArgs};
#[cfg(feature = "backup")]
use backup::{BACKUP, BackupArgs};
use bench::{BENCH, BenchArgs};
use bucket::{BUCKET, BucketArgs};
use cert::{CERT, CertArgs};
use compact::COMPACT;
use config::{CONFIG, ConfigArgs};
use confirm_clock::{CONFIRM_CLOCK, ConfirmClockArgs};
use credentials::{CREDENTIALS, CredentialsArgs};
use doctor::{DOCTOR, DoctorArgs};
use drain::{DRAIN, DrainArgs};
use export::{EXPORT, ExportArgs};
use fault::{FAULT, FaultArgs};
use hints::{HINTS, HintsArgs};
use hot::{HOT, HotArgs};
use import::{IMPORT, ImportArgs};
use index::{INDEX, IndexArgs};
use init::INIT;
use keys::{KEYS, KeysArgs};
use lab::{LAB, LabArgs};
use layout::LayoutArgs;
use lock::{LOCK, LockArgs};
pub(super) use lock::{SUPERVISOR, supervise};
use manual::{COMPLETIONS, CompletionsArgs, MAN, ManArgs};
use patch::{PATCH, PatchArgs};
use ping::PING;
use regions::REGIONS;
use repair::{REPAIR, RepairArgs};
use restore::{RESTORE, RestoreArgs};
#[cfg(feature = "rocksdb")]
use salvage::{SALVAGE, SalvageArgs};
use siblings::{RESOLVE, ResolveArgs, SIBLINGS, SiblingsArgs};
use snapshot::{SNAPSHOT, SnapshotArgs};
use staleness::STALENESS;
use token::{TOKEN, TokenArgs};
use tombstones::TOMBSTONES;
use top::{TOP, TopArgs};
use transaction::{TRANSACTION, TransactionArgs};
use watch::{WATCH, WatchArgs};
use workers::{WORKERS, WorkersArgs};

const CODES: &str = "\
Exit codes: 0 success, 1 failed, 2 usage, 3 not found, 4 quorum not met, 5 siblings, 6 outcome unknown,
7 condition failed or lock taken, 8 lock lost.

Examples:
  quorate dev                                  start a local three-node cluster
  quorate put greetings world hello            write a value
  quorate get greetings world                  read it back
  quorate where greetings world                show the key's replicas
  quorate server --help                        run one node of a real cluster";

/// A leaderless, Dynamo-style quorum database.
#[derive(Parser, Debug)]
#[command(name = "quorate", version, about, after_help = CODES, max_term_width = MAX_WIDTH)]
pub(super) struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Run one node.
    #[command(after_help = SERVER)]
    Server(Box<ServerArgs>),
    /// Create a new cluster from fewer than three seeds.
    #[command(after_help = INIT)]
    Init(AdminArgs),
    /// Validate or print the server configuration, with the source of each value.
    #[command(after_help = CONFIG)]
    Config(ConfigArgs),
    /// Run a development cluster in one process.
    #[command(after_help = DEV)]
    Dev(DevArgs),
    /// Run a guided demo in which a three-node cluster loses a node but no data.
    #[command(after_help = DEMO)]
    Demo(DemoArgs),
    /// Write a value. Reads the key first, so that only the version it read is overwritten.
    #[command(after_help = PUT, visible_alias = "set")]
    Put(PutArgs),
    /// Read a value. Prints the raw bytes unless -o is given.
    #[command(after_help = GET)]
    Get(GetArgs),
    /// Delete a value, or all keys with a prefix. Reads first, as `put` does.
    #[command(after_help = DELETE, visible_aliases = ["del", "rm"])]
    Delete(DeleteArgs),
    /// Update a counter, set or map, and print its new value.
    #[command(after_help = PATCH)]
    Patch(PatchArgs),
    /// Add to a counter, and print the sum.
    #[command(after_help = INCR)]
    Incr(IncrArgs),
    /// Set or remove the expiry of a key, without sending its value.
    #[command(after_help = touch::TOUCH)]
    Touch(touch::TouchArgs),
    /// Change several keys of a linearizable bucket at once.
    #[command(after_help = TRANSACTION)]
    Transaction(TransactionArgs),
    /// Run a command while holding a lock.
    #[command(after_help = LOCK)]
    Lock(LockArgs),
    /// List the concurrent versions (siblings) of a key.
    #[command(after_help = SIBLINGS)]
    Siblings(SiblingsArgs),
    /// Resolve siblings by keeping one or writing a merged value.
    #[command(after_help = RESOLVE)]
    Resolve(ResolveArgs),
    /// List or count the keys of a bucket, in byte order or by an index.
    #[command(after_help = KEYS, visible_alias = "ls")]
    Keys(KeysArgs),
    /// Manage the indexes that find JSON values by their fields.
    #[command(after_help = INDEX)]
    Index(IndexArgs),
    /// Print the changes of a key or a bucket as they happen.
    #[command(after_help = WATCH)]
    Watch(WatchArgs),
    /// Load a CSV, TSV or JSON file, or restore an export.
    #[command(after_help = IMPORT)]
    Import(ImportArgs),
    /// Write a bucket to stdout as JSON Lines.
    #[command(after_help = EXPORT)]
    Export(ExportArgs),
    /// Check that the endpoints respond.
    #[command(after_help = PING)]
    Ping(ConnectionArgs),
    /// Show cluster health and warnings.
    #[command(after_help = STATUS)]
    Status(AdminArgs),
    /// Show live request rates, latencies, hints and repair activity.
    #[command(after_help = TOP)]
    Top(TopArgs),
    /// Show the busiest keys, groups, buckets and clients of the last minute.
    #[command(after_help = HOT)]
    Hot(HotArgs),
    /// Check this machine and the cluster for problems, and suggest fixes.
    #[command(after_help = DOCTOR)]
    Doctor(Box<DoctorArgs>),
    /// List the cluster members and their state, as seen by one node.
    #[command(after_help = MEMBERS)]
    Members(AdminArgs),
    /// Show reachability, round-trip time and backlog between regions.
    #[command(after_help = REGIONS)]
    Regions(AdminArgs),
    /// Show how often weak reads miss a newer version.
    #[command(after_help = STALENESS)]
    Staleness(AdminArgs),
    /// Show each member's share of the ring.
    #[command(after_help = RING)]
    Ring(AdminArgs),
    /// Show pending hints and the progress of hinted handoff.
    #[command(after_help = HINTS)]
    Hints(HintsArgs),
    /// Show tombstones awaiting garbage collection, and the nodes that block it.
    #[command(after_help = TOMBSTONES)]
    Tombstones(AdminArgs),
    /// Run anti-entropy repair now.
    #[command(after_help = REPAIR)]
    Repair(RepairArgs),
    /// Back up to S3 or a directory, and restore buckets into a running cluster.
    #[cfg(feature = "backup")]
    #[command(after_help = BACKUP)]
    Backup(BackupArgs),
    /// Create, list or delete cluster-wide snapshots.
    #[command(after_help = SNAPSHOT)]
    Snapshot(SnapshotArgs),
    /// Restore a node's data directory from a snapshot or backup, as part of a new cluster.
    #[command(after_help = RESTORE)]
    Restore(RestoreArgs),
    /// Rebuild the damaged store of a stopped node, keeping the original files.
    #[cfg(feature = "rocksdb")]
    #[command(after_help = SALVAGE)]
    Salvage(SalvageArgs),
    /// Free the disk space of deleted data now.
    #[command(after_help = COMPACT)]
    Compact(TargetNodes),
    /// List, pause, resume or trigger background workers.
    #[command(after_help = WORKERS)]
    Workers(WorkersArgs),
    /// Stop a node from accepting client requests and wait until it is safe to shut down.
    #[command(after_help = DRAIN)]
    Drain(DrainArgs),
    /// Vouch for the clock of a node that reaches no majority, so that it serves values with a TTL.
    #[command(after_help = CONFIRM_CLOCK)]
    ConfirmClock(ConfirmClockArgs),
    /// Plan, review and commit changes to membership and partition ownership.
    #[command(after_help = LAYOUT)]
    Layout(LayoutArgs),
    /// Manage buckets and their replication factor, consistency levels and limits.
    #[command(after_help = BUCKET)]
    Bucket(BucketArgs),
    /// Show a key's replicas and the versions that each one stores.
    #[command(after_help = WHERE)]
    Where(WhereArgs),
    /// Measure the throughput and latency of a running cluster.
    #[command(after_help = BENCH)]
    Bench(BenchArgs),
    /// Choose N, R and W by experiment.
    #[command(after_help = LAB)]
    Lab(LabArgs),
    /// Inject or clear faults in a test cluster.
    #[command(after_help = FAULT)]
    Fault(FaultArgs),
    /// Create a cluster's secret, tokens, CA and certificates.
    #[command(after_help = CREDENTIALS)]
    Credentials(CredentialsArgs),
    /// Create a CA and node certificates for TLS.
    #[command(after_help = CERT)]
    Cert(CertArgs),
    /// Create, list or revoke access tokens.
    #[command(after_help = TOKEN)]
    Token(TokenArgs),
    /// Generate shell completions.
    #[command(after_help = COMPLETIONS)]
    Completions(CompletionsArgs),
    /// Generate man pages.
    #[command(after_help = MAN)]
    Man(ManArgs),
    /// Print the version of this program.
    #[command(after_help = VERSION)]
    Version,
}

impl Cli {
    /// Runs the command.
    pub(super) async fn run(self) -> Result<(), Failure> {
        if matches!(self.command, Command::Bench(_)) {
            warn_if_unoptimised("which lowers the measured throughput");
        }
        match self.command {
            Command::Server(args) => Box::pin(server::server(*args)).await,
            Command::Dev(args) => Box::pin(dev::dev(args)).await,
            Command::Demo(args) => Box::pin(demo::demo(args)).await,
            Command::Put(args) => Box::pin(objects::put(args)).await,
            Command::Get(args) => Box::pin(objects::get(args)).await,
            Command::Delete(args) => Box::pin(objects::delete(args)).await,
            Command::Patch(args) => Box::pin(patch::patch(args)).await,
            Command::Incr(args) => Box::pin(atomic::incr(args)).await,
            Command::Touch(args) => Box::pin(touch::touch(args)).await,
            Command::Transaction(args) => Box::pin(transaction::transaction(args)).await,
            Command::Lock(args) => Box::pin(lock::lock(args)).await,
            Command::Siblings(args) => Box::pin(siblings::siblings(args)).await,
            Command::Resolve(args) => Box::pin(siblings::resolve(args)).await,
            Command::Config(args) => config::config(args),
            Command::Credentials(args) => credentials::credentials(&args),
            Command::Cert(args) => cert::cert(&args),
            Command::Token(args) => token::token(args),
            Command::Doctor(args) => Box::pin(doctor::doctor(*args)).await,
            Command::Completions(args) => manual::completions(&args, Cli::command()),
            Command::Man(args) => manual::man(&args, Cli::command()),
            Command::Version => print(Cli::command().render_version()),
            Command::Ping(args) => Box::pin(ping::ping(args)).await,
            Command::Bench(args) => Box::pin(bench::bench(args)).await,
            Command::Lab(args) => Box::pin(lab::lab(args)).await,
            Command::Fault(args) => Box::pin(fault::fault(args)).await,
            Command::Init(args) => Box::pin(init::init(args)).await,
            Command::Drain(args) => Box::pin(drain::drain(args)).await,
            Command::ConfirmClock(args) => Box::pin(confirm_clock::confirm_clock(args)).await,
            Command::Hot(args) => Box::pin(hot::hot(args)).await,
            Command::Top(args) => Box::pin(top::top(args)).await,
            Command::Import(args) => Box::pin(import::import(args)).await,
            Command::Export(args) => Box::pin(export::export(args)).await,
            Command::Keys(args) => Box::pin(keys::keys(args)).await,
            Command::Index(args) => Box::pin(index::index(args)).await,
            Command::Watch(args) => Box::pin(watch::watch(args)).await,
            Command::Bucket(args) => Box::pin(bucket::bucket(args)).await,
            Command::Where(args) => Box::pin(objects::show_replicas(args)).await,
            Command::Members(args) => Box::pin(members::members(args)).await,
            Command::Regions(args) => Box::pin(regions::regions(args)).await,
            Command::Staleness(args) => Box::pin(staleness::staleness(args)).await,
            Command::Ring(args) => Box::pin(ring::ring(args)).await,
            Command::Hints(args) => Box::pin(hints::hints(args)).await,
            Command::Layout(args) => Box::pin(layout::layout(args)).await,
            Command::Status(args) => Box::pin(status::status(args)).await,
            Command::Repair(args) => Box::pin(repair::repair(args)).await,
            Command::Snapshot(args) => Box::pin(snapshot::snapshot(args)).await,
            #[cfg(feature = "backup")]
            Command::Backup(args) => Box::pin(backup::backup(args)).await,
            Command::Restore(args) => Box::pin(restore::restore(args)).await,
            #[cfg(feature = "rocksdb")]
            Command::Salvage(args) => salvage::salvage(&args),
            Command::Compact(args) => Box::pin(compact::compact(args)).await,
            Command::Tombstones(args) => Box::pin(tombstones::tombstones(args)).await,
            Command::Workers(args) => Box::pin(workers::workers(args)).await,
        }
    }
}

const SERVER: &str = "\
`quorate config default` lists all settings. Precedence: defaults < --config < QUORATE_… environment < flags. SIGTERM
and SIGINT drain the node within node.shutdown_timeout. SIGHUP reloads the settings that `quorate config show
--origin` marks with [SIGHUP].

Examples:
  quorate server --data-dir ./data             single node on 127.0.0.1:7400
  quorate server --config /etc/quorate/quorate.toml
  QUORATE_NODE__ZONE=b quorate server --set node.limits.max_value=2MiB

Three nodes on one machine. In each of three terminals:
  export QUORATE_NODE__SEEDS=127.0.0.1:7402,127.0.0.1:7412,127.0.0.1:7422
and then, one in each:
  quorate server --data-dir ./n1
  quorate server --data-dir ./n2 --client-listen 127.0.0.1:7410 \\
    --admin-listen 127.0.0.1:7411 --peer-listen 127.0.0.1:7412
  quorate server --data-dir ./n3 --client-listen 127.0.0.1:7420 \\
    --admin-listen 127.0.0.1:7421 --peer-listen 127.0.0.1:7422";

const DEV: &str = "\
Node i (from 0) uses port base + 10 * i for HTTP clients, and the next three for the admin API, peers and Redis clients.
Data is deleted on exit unless --data-dir is given.

Examples:
  quorate dev
  quorate dev --nodes 5 --base-port 9000
  quorate dev --regions eu=3,us=3 --wan 80ms
  quorate dev --regions eu=3,us=3,ap=3 --wan eu:us=72ms,eu:ap=191ms,us:ap=140ms
  quorate dev --data-dir ./dev-data";

const DEMO: &str = "\
Each node runs in its own process, on free loopback ports, with its data in a temporary directory. Everything is
removed on exit unless --keep is given.

Examples:
  quorate demo
  quorate demo --keep";

const PUT: &str = "\
If the key has siblings, nothing is written and the exit code is 5. Resolve them with `quorate resolve`.
If --if-absent or --if-match does not hold, it is 7.

Examples:
  quorate put greetings world hello
  quorate set greetings/world hello
  echo hello | quorate put greetings world -
  quorate put greetings world hello -w all --explain
  quorate put greetings world hello --blind               skip the read; may create a sibling
  quorate put greetings world hello --ttl 10m              expire after ten minutes
  quorate put greetings world hello --context CONTEXT     overwrite the versions CONTEXT covers
  quorate put names ada user-17 --if-absent               in a linearizable bucket";

const GET: &str = "\
Examples:
  quorate get greetings world
  quorate get greetings/world
  quorate get greetings world -r 1 --explain
  quorate get greetings world -o json                     all siblings and the context
  quorate get greetings world --latest                    only the newest sibling";

const DELETE: &str = "\
With --prefix, --start or --end, the command counts the keys, asks for confirmation and deletes them one by one. It is
not atomic: after an error, run it again.

Examples:
  quorate delete greetings world
  quorate delete greetings world -w all
  quorate delete greetings world --context CONTEXT        delete only the versions CONTEXT covers
  quorate delete carts --prefix JP/ --dry-run             list the keys that would be deleted
  quorate delete carts --start DE --end FR --dry-run      from DE up to, but not including, FR
  quorate rm carts --prefix JP/ --yes";

const VERSION: &str = "\
`quorate status` shows the version of a running node.

Examples:
  quorate version";

const STATUS: &str = "\
Examples:
  quorate status
  quorate status --admin http://127.0.0.1:7411 -o json";

const MEMBERS: &str = "\
PHI is the suspicion level of the phi accrual failure detector; at 8 a member is marked down. LAYOUT is the newest
layout version that the member has reported. The table is one node's view; use --admin to query another.

Examples:
  quorate members
  quorate members -o wide                                 with peer addresses, regions, weights, ids
  quorate members --admin http://127.0.0.1:7411 -o json";

const RING: &str = "\
Shares assume the default replication factor. FIRST counts the partitions in which the member is the first replica.

Examples:
  quorate ring
  quorate ring -o wide                                    owners per partition, in each live layout";

const LAYOUT: &str = "\
Examples:
  quorate layout show                                     current layout and nodes waiting to join
  quorate layout plan --add n4                            preview a change and its commit command
  quorate layout commit PLAN --version 8 --wait
  quorate layout plan --help                              leave, remove, replace, weights, labels, abort";

const WHERE: &str = "\
Reads from all reachable replicas, without read repair. HOLDS is a prefix of the digest of the replica's object, as in
its ETag unless the bucket is linearizable. Replicas with the same digest are in sync.

Examples:
  quorate where greetings world
  quorate where greetings world -o wide";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::support::help::{fit_to_width, split_example};

    #[test]
    fn the_command_line_is_consistent_and_every_command_has_examples() {
        let mut command = Cli::command();
        command.build();
        command.clone().debug_assert();
        for sub in command.get_subcommands().filter(|sub| sub.get_name() != "help") {
            let help = sub.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(help.contains(&format!("  quorate {}", sub.get_name())), "{}", sub.get_name());
            for below in sub.get_subcommands().filter(|below| below.get_name() != "help") {
                let help = below.get_after_help().map(ToString::to_string).unwrap_or_default();
                let line = format!("  quorate {} {}", sub.get_name(), below.get_name());
                assert!(help.contains(&line), "{line}");
            }
        }
    }

    #[test]
    fn examples_with_remarks_fit_80_columns() {
        fn assert_fits(command: &clap::Command) {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let long = help.lines().find(|line| split_example(line).is_some() && line.chars().count() > 80);
            assert_eq!(long, None, "{}", command.get_name());
            command.get_subcommands().for_each(assert_fits);
        }
        assert_fits(&fit_to_width(Cli::command(), 80));
    }
}
