//! `quorate restore`: turns one node's part of a snapshot or backup into the data directory of a node in a new cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;

use crate::cli::support::args::PairError;
use crate::cli::support::output::Failure;

pub(super) const RESTORE: &str = "\
Run this on every node with the same --as and --map, before starting any of them. The restored nodes form a new
cluster. Its ID is printed and must be the same on every node. The old cluster may keep running; the two never mix.
Use an --as name not used with this snapshot before. The data directory must be empty, except for `snapshots`.

Examples:
  quorate restore ./n1/snapshots/monday --data-dir ./new-n1 --as tuesday
  quorate restore s3://backups/shop --name monday --member n1 --data-dir ./new-n1 --as tuesday
  quorate restore /backup/n1 --data-dir /var/lib/quorate --as staging \\
    --map n1=10.1.0.1:7402 --map n2=10.1.0.2:7402 --map n3=10.1.0.3:7402";

#[derive(Args, Debug)]
pub(super) struct RestoreArgs {
    /// The node's snapshot directory, which contains snapshot.json, or the URL of a backup.
    #[arg(value_name = "DIR|URL")]
    from: PathBuf,
    /// With a URL, the backup.
    #[arg(long = "name", value_name = "NAME", requires = "member")]
    backup: Option<String>,
    /// With a URL, the member whose part to restore.
    #[arg(long, value_name = "NAME", requires = "backup")]
    member: Option<String>,
    /// Data directory to restore into.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Name of this restore, which determines the new cluster ID. Must be the same on all nodes.
    #[arg(long = "as", value_name = "NAME")]
    name: String,
    /// A member's new peer address. Must be the same on all nodes. Default: its old address.
    #[arg(long = "map", value_name = "MEMBER=HOST:PORT", value_parser = parse_address_mapping)]
    peers: Vec<(String, String)>,
    /// A member's new client address. Default: it moves along with the peer address.
    #[arg(long = "map-client", value_name = "MEMBER=HOST:PORT", value_parser = parse_address_mapping)]
    clients: Vec<(String, String)>,
}

fn parse_address_mapping(text: &str) -> Result<(String, String), PairError> {
    let (member, address) = text.split_once('=').ok_or(PairError::Expected("MEMBER=HOST:PORT"))?;
    crate::cli::config::host_port(address).map_err(PairError::Address)?;
    Ok((member.trim().to_owned(), address.to_owned()))
}

pub(super) async fn restore(args: RestoreArgs) -> Result<(), Failure> {
    let url = args.from.to_str().filter(|from| from.contains("://")).map(str::to_owned);
    match (url, args.backup.clone().zip(args.member.clone())) {
        (None, None) => restore_directory(args),
        (Some(url), Some((backup, member))) => restore_backup(&url, &backup, &member, args).await,
        (Some(_), None) => Err(Failure::usage("a backup's URL needs --name and --member", "`quorate backup list URL`")),
        (None, Some(_)) => {
            Err(Failure::usage("--name and --member need a backup's URL", "give a directory as file:///PATH"))
        }
    }
}

/// Downloads the part into the data directory first. A rerun keeps the files that are there.
#[cfg(feature = "backup")]
async fn restore_backup(url: &str, backup: &str, member: &str, args: RestoreArgs) -> Result<(), Failure> {
    let prepare = || crate::node::restore::begin_download(&args.data_dir).map_err(failure);
    let from = super::backup::fetch_member(url, backup, member, prepare).await?;
    restore_directory(RestoreArgs { from: from.clone(), ..args })?;
    let _best_effort = std::fs::remove_dir_all(from);
    Ok(())
}

#[cfg(not(feature = "backup"))]
async fn restore_backup(_url: &str, backup: &str, _member: &str, _: RestoreArgs) -> Result<(), Failure> {
    let text = format!("cannot restore backup {backup}: this build has no `backup` feature");
    Err(Failure::general(text, "use a build with the default features"))
}

#[cfg(feature = "rocksdb")]
fn failure(error: crate::node::restore::RestoreError) -> Failure {
    use crate::cli::support::output::Exit;
    use crate::node::restore::RestoreError;

    let (exit, next) = match &error {
        RestoreError::NoCopy { .. } => {
            (Exit::NotFound, "give this node's snapshot directory: <node.snapshots.dir>/<snapshot name>")
        }
        RestoreError::Damaged(_) => {
            (Exit::Failed, "copy the directory again, or choose another snapshot from `quorate snapshot list`")
        }
        RestoreError::NotEmpty { .. } => (Exit::Usage, "choose an empty directory with --data-dir"),
        RestoreError::Asked(_) => (Exit::Usage, "`quorate restore --help`"),
        RestoreError::Storage(_) => (Exit::Failed, "fix the storage error, then retry"),
    };
    Failure::new(exit, error.to_string(), next)
}

#[cfg(feature = "rocksdb")]
fn restore_directory(args: RestoreArgs) -> Result<(), Failure> {
    use crate::cli::support::output::{note, print, size};
    use crate::node::restore::{RestoreOptions, restore};
    use crate::protocol::ring::restored::AddressOverrides;

    let RestoreArgs { from, data_dir, name, peers, clients, .. } = args;
    let mut moved: BTreeMap<String, AddressOverrides> = BTreeMap::new();
    for (member, address) in peers {
        moved.entry(member).or_default().peer = Some(address);
    }
    for (member, address) in clients {
        moved.entry(member).or_default().client = Some(address);
    }
    note(&format!("reading {}", from.display()));
    let options = RestoreOptions { from, data_dir, name, moved };
    let restored = restore(&options).map_err(failure)?;
    print(format!("{}\n", restored.cluster))?;
    let member = &restored.member;
    note(&format!(
        "restored node {} from snapshot {} into {}: {}",
        member.name,
        restored.manifest.name,
        options.data_dir.display(),
        size(restored.bytes)
    ));
    note("The new cluster ID printed above must be the same on all nodes. Once all are restored, start them:");
    for member in &restored.members {
        note(&format!("  {} with node.advertise = {:?}", member.name, member.peer_address));
    }
    Ok(())
}

#[cfg(not(feature = "rocksdb"))]
fn restore_directory(args: RestoreArgs) -> Result<(), Failure> {
    let RestoreArgs { from, data_dir, name, peers, clients, .. } = args;
    let requested: BTreeMap<String, String> = peers.into_iter().chain(clients).collect();
    let text = format!(
        "{} cannot be restored to {} as {name} ({} addresses): this build has no `rocksdb` feature",
        from.display(),
        data_dir.display(),
        requested.len()
    );
    Err(Failure::general(text, "use a build with the default features"))
}
