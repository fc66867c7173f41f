//! The settings that a bucket had in a backup or an archive.

use serde::{Deserialize, Serialize};

use crate::cli::backup::Manifest;
use crate::cli::backup::archive::{Chain, Header};
use crate::cli::export_format::{ExportedSettings, IndexDefinitions};
use crate::kv::admin::BucketDetails;
use crate::protocol::ring::{BucketKind, DEFAULT_N, Mode, Role};
use crate::protocol::types::Bucket;

/// The description of a bucket in each segment of its archive.
#[derive(Serialize, Deserialize)]
pub(super) struct ArchivedBucket {
    pub(super) settings: BucketDetails,
    pub(super) indexes: IndexDefinitions,
}

pub(super) struct Original {
    pub(super) bucket: Bucket,
    pub(super) cluster: String,
    /// The random ID of the snapshot, or the name of the chain.
    pub(super) id: String,
    pub(super) kind: BucketKind,
    pub(super) mode: Mode,
    pub(super) role: Role,
    pub(super) group_by: Option<String>,
    pub(super) order_by: Option<String>,
    pub(super) is_configured: bool,
    pub(super) n: u8,
    /// The `n` of the cluster's unconfigured buckets.
    pub(super) default_n: u8,
    pub(super) details: Option<BucketDetails>,
    pub(super) limits: ExportedSettings,
    pub(super) indexes: IndexDefinitions,
}

impl Original {
    /// The details were read after the snapshot, so its layout decides how the records are to be read.
    pub(super) fn in_backup(manifest: &Manifest, bucket: &Bucket) -> Self {
        let settings = manifest.layout.settings(bucket);
        let details = manifest.buckets.iter().find(|details| details.view.bucket == bucket.as_str());
        Self {
            bucket: bucket.clone(),
            cluster: manifest.layout.cluster().to_string(),
            id: manifest.snapshot.id.clone(),
            kind: settings.kind(),
            mode: settings.mode,
            role: settings.role,
            group_by: settings.delimiter().map(|delimiter| delimiter.to_string()),
            order_by: settings.order_by.as_ref().map(ToString::to_string),
            is_configured: settings.is_configured(),
            // During a change of replica counts, the layout has those that reads still used.
            n: details.map_or(settings.n, |details| details.view.n),
            default_n: manifest.layout.spec().default_bucket.n,
            details: details.cloned(),
            limits: details
                .map_or_else(|| manifest.default_limits.clone(), |details| ExportedSettings::limits_of(&details.view)),
            indexes: manifest.layout.indexes_of(bucket).map(|index| (index.name.clone(), index.spec.clone())).collect(),
        }
    }

    pub(super) const fn mode_name(&self) -> &'static str {
        self.kind.mode_name(self.mode)
    }

    /// Returns `None` if this release does not know the bucket's settings.
    pub(super) fn in_archive(chain: &Chain, header: &Header) -> Option<Self> {
        let ArchivedBucket { settings, indexes } = serde_json::from_value(header.bucket.clone()).ok()?;
        let kind = settings.view.kind()?;
        Some(Self {
            bucket: chain.name.bucket.clone(),
            cluster: chain.name.cluster.clone(),
            id: chain.name.to_string(),
            kind,
            mode: if kind == BucketKind::LastWriteWins { Mode::Lww } else { Mode::Siblings },
            // Only a store has the change feed that an archive follows.
            role: Role::Store,
            group_by: settings.group_by.clone(),
            order_by: settings.order_by.clone(),
            is_configured: true,
            n: settings.view.n,
            default_n: DEFAULT_N,
            limits: ExportedSettings::limits_of(&settings.view),
            details: Some(settings),
            indexes,
        })
    }
}
