//! `quorate backup create`: takes a temporary snapshot, uploads it and removes it.

use clap::Args;

use super::endpoints::remove_cut_off;
use super::progress::with_progress;
use super::{RepositoryArgs, absent_names, until_signal, warn_of_absent};
use crate::cli::backup::{ABANDONED_AFTER, BackupError, Manifest, Repository, SnapshotName, Uploader};
use crate::cli::commands::snapshot::watch;
use crate::cli::support::args::AdminArgs;
use crate::cli::support::connect::admin_and_data_client;
use crate::cli::support::output::{Failure, Format, note, print, print_json, size, warn};
use crate::client::Client;
use crate::kv::ErrorCode;
use crate::kv::admin::{SnapshotRequest, SnapshotView};
use crate::kv::wire::date;
use crate::platform::env::Env;
use crate::protocol::types::{Wall, parse};

pub(super) const HELP: &str = "\
The backup has every write that was acknowledged at quorum before it began. A minority of each partition's owners may
be down. After an interruption, run the command again: it uploads only what is still missing. With tokens, it needs
--admin and --read '*'.

Examples:
  quorate backup create s3://backups/shop
  quorate backup create file:///mnt/backups --name before-upgrade --rate 200MiB";

#[derive(Args, Debug)]
pub(super) struct CreateArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// Backup name: letters, digits, '.', '_', '-'. Default: the current time.
    #[arg(long)]
    name: Option<String>,
    /// Bytes per second to read from the cluster; 0B is unlimited.
    #[arg(long, value_name = "SIZE", default_value = "32MiB", value_parser = parse::size)]
    rate: usize,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) async fn create(mut args: CreateArgs) -> Result<(), Failure> {
    let env = Env::real();
    let retry_for = args.repository.retry_for;
    remove_cut_off(&mut args.admin).await;
    let mut client = admin_and_data_client(&args.admin).await?;
    let name = args.name.unwrap_or_else(|| date::rfc3339(env.clock.wall()).replace(':', "-"));
    let repository = Repository::open_or_create(args.repository.url.parse()?, retry_for).await?;
    repository.check_unused(&name).await?;
    check_access(&client).await?;

    let mut own = SnapshotName::new(&repository, &name, &env);
    let taken = until_signal(async {
        loop {
            let taken = take_snapshot(&client, own).await;
            // The node may have noticed only now that it is cut off.
            if taken.is_ok() || !remove_cut_off(&mut args.admin).await {
                return taken;
            }
            client = admin_and_data_client(&args.admin).await?;
            own = SnapshotName::new(&repository, &name, &env);
        }
    });
    let taken = Box::pin(taken).await;
    let uploader = Uploader::new(&repository, &client, args.rate as u64, retry_for);
    let uploaded = until_signal(async {
        let snapshot = taken?;
        // The new snapshot has reused their checksums.
        remove_snapshots(&client, |other, _| other.backup == own.backup && other != own).await;
        let manifest = uploader.describe(&snapshot).await?;
        with_progress("upload", &uploader.meter, uploader.upload(&name, &manifest)).await?;
        Ok(manifest)
    });
    let uploaded = Box::pin(uploaded).await;
    // This also stops a snapshot that is not complete. A second signal skips it.
    let _best_effort = until_signal(async { Ok(client.remove_snapshot(&own.to_string()).await) }).await;
    let manifest = uploaded?;
    let is_abandoned = |began: Wall| began + ABANDONED_AFTER < manifest.began;
    remove_snapshots(&client, |_, other| date::parse_rfc3339(&other.began).is_some_and(is_abandoned)).await;
    if let Err(error) = uploader.tidy(&name).await {
        warn("warning:", &format!("the backup is complete, but a later prune must delete a leftover object: {error}"));
    }
    if let Err(error) = client.record_backup(&manifest.snapshot.began).await {
        warn("warning:", &format!("the backup is complete, but its metric is not updated: {}", error.detail));
    }
    report(&name, &manifest, uploader.meter.done(), args.admin.connection.output)
}

/// Reads a snapshot that does not exist, so that a wrong endpoint or a missing right costs no real one.
async fn check_access(client: &Client) -> Result<(), Failure> {
    match client.snapshot_part("0", "0").await {
        Err(error) if error.code == ErrorCode::Unauthorized => {
            let next = "the files come through the client port, so set --token-file or QUORATE_TOKEN_FILE to a token \
                from `quorate token create backup --admin --read '*'`";
            Err(Failure::from_read_error(&error).with_next(next))
        }
        Err(error) if error.code != ErrorCode::NotKnown => Err(BackupError::Cluster(error).into()),
        _ => Ok(()),
    }
}

async fn take_snapshot(client: &Client, name: SnapshotName) -> Result<SnapshotView, Failure> {
    let started = client.begin_backup(&SnapshotRequest { name: Some(name.to_string()) }).await;
    let ended = watch(client, &started.map_err(BackupError::Cluster)?.id).await?;
    ended.snapshot.ok_or_else(|| {
        let text = format!("cannot take the backup's snapshot: {}", ended.error.unwrap_or(ended.state));
        Failure::general(text, "check `quorate status`, then run the command again")
    })
}

/// Removes the snapshots of backups that are `unwanted`. A later backup removes those that this one cannot.
async fn remove_snapshots(client: &Client, unwanted: impl Fn(SnapshotName, &SnapshotView) -> bool) {
    let Ok(listing) = client.snapshots().await else { return };
    for snapshot in &listing.snapshots {
        if SnapshotName::parse(&snapshot.name).is_some_and(|name| unwanted(name, snapshot)) {
            // This fails while a member is down, although the others remove their parts.
            let _best_effort = client.remove_snapshot(&snapshot.name).await;
        }
    }
}

fn report(name: &str, manifest: &Manifest, uploaded: u64, output: Option<Format>) -> Result<(), Failure> {
    let bytes: u64 = manifest.parts.iter().map(|part| part.bytes()).sum();
    match output {
        Some(Format::Json) => print_json(&serde_json::json!({
            "name": name,
            "began": manifest.snapshot.began,
            "bytes": bytes,
            "uploaded_bytes": uploaded,
            "absent": absent_names(manifest),
        }))?,
        _ => print(format!("{name}\n"))?,
    }
    note(&format!("{} parts, {} in total, {} of it uploaded", manifest.parts.len(), size(bytes), size(uploaded)));
    warn_of_absent(manifest);
    Ok(())
}
