//! The description of a backup: a JSON object whose `checksum` covers its other fields, however they are formatted.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::BackupError;
use super::error::{FORMAT, ManifestError};
use crate::cli::export_format::ExportedSettings;
use crate::kv::admin::BucketDetails;
use crate::kv::admin::backups::SnapshotFile;
use crate::kv::wire::date;
use crate::platform::storage::directories::is_file_name;
use crate::protocol::ring::{Layout, Member};
use crate::protocol::snapshot;
use crate::protocol::types::secret::without_bom;
use crate::protocol::types::{Bucket, StoreId, Wall};

#[derive(Clone, Debug)]
pub(crate) struct Manifest {
    /// The manifest of the snapshot, without a `member`.
    pub(crate) snapshot: snapshot::Manifest,
    /// The settings of the configured buckets.
    pub(crate) buckets: Vec<BucketDetails>,
    /// The limits of the other buckets. Release 0.4.0 does not record them.
    pub(crate) default_limits: ExportedSettings,
    pub(crate) parts: Vec<Part>,
    pub(crate) layout: Layout,
    pub(crate) began: Wall,
}

/// The files of one member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) member: String,
    pub(crate) files: Vec<SnapshotFile>,
}

#[derive(Deserialize)]
struct Fields {
    snapshot: snapshot::Manifest,
    buckets: Vec<BucketDetails>,
    #[serde(default)]
    default_limits: ExportedSettings,
    parts: Vec<Part>,
}

fn checksum(fields: &mut Value) -> String {
    fields.sort_all_objects();
    blake3::hash(fields.to_string().as_bytes()).to_string()
}

pub(super) fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

impl Manifest {
    /// Checks everything that is later used as a path or looked up in the layout.
    pub(super) fn new(
        snapshot: snapshot::Manifest,
        buckets: Vec<BucketDetails>,
        parts: Vec<Part>,
    ) -> Result<Self, ManifestError> {
        let check = |holds: bool, what| if holds { Ok(()) } else { Err(ManifestError::Invalid(what)) };
        let layout = snapshot.layout_bytes().and_then(|bytes| Layout::decode(&bytes).ok());
        let layout = layout.ok_or(ManifestError::Invalid("layout"))?;
        let began = date::parse_rfc3339(&snapshot.began).ok_or(ManifestError::Invalid("start time"))?;
        check(is_hex(&snapshot.id, 32), "snapshot ID")?;
        let names = || parts.iter().map(|part| &part.member);
        let is_member = |name: &String| layout.members().iter().any(|member| member.name == *name);
        check(names().eq(snapshot.members.iter().map(|copy| &copy.name)) && names().all(is_member), "list of parts")?;
        let is_valid = |file: &SnapshotFile| is_file_name(&file.name) && is_hex(&file.checksum, 64);
        check(parts.iter().flat_map(|part| &part.files).all(is_valid), "file name or checksum")?;
        let snapshot = snapshot::Manifest { member: String::new(), ..snapshot };
        let manifest = Self { snapshot, buckets, default_limits: ExportedSettings::default(), parts, layout, began };
        check(manifest.layout.check_majority_without(&manifest.missing_stores(&[])).is_ok(), "list of parts")?;
        Ok(manifest)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let Self { snapshot, buckets, parts, .. } = self;
        let mut fields =
            serde_json::json!({"format": FORMAT, "snapshot": snapshot, "buckets": buckets, "parts": parts});
        if !self.default_limits.is_empty() {
            fields["default_limits"] = serde_json::json!(self.default_limits);
        }
        fields["checksum"] = checksum(&mut fields).into();
        format!("{fields:#}\n").into_bytes()
    }

    /// Parses a manifest, ignoring fields added by later releases.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, ManifestError> {
        let mut object: serde_json::Map<String, Value> = serde_json::from_slice(without_bom(bytes))?;
        match object.get("format").and_then(Value::as_u64).ok_or(ManifestError::Invalid("format number"))? {
            FORMAT => {}
            other => return Err(ManifestError::Format(other)),
        }
        let stated = object.remove("checksum");
        let mut fields = Value::Object(object);
        if stated != Some(checksum(&mut fields).into()) {
            return Err(ManifestError::Checksum);
        }
        let Fields { snapshot, buckets, default_limits, parts } = serde_json::from_value(fields)?;
        Ok(Self { default_limits, ..Self::new(snapshot, buckets, parts)? })
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &SnapshotFile> {
        self.parts.iter().flat_map(|part| &part.files)
    }

    /// Returns the members that took no part in the snapshot.
    pub(crate) fn absent(&self) -> impl Iterator<Item = &Member> {
        self.layout.members().iter().filter(|member| self.parts.iter().all(|part| part.member != member.name))
    }

    pub(crate) fn part(&self, member: &str) -> Result<&Part, BackupError> {
        self.parts.iter().find(|part| part.member == member).ok_or_else(|| BackupError::NoPart {
            member: member.to_owned(),
            present: self.parts.iter().map(|part| part.member.clone()).collect(),
        })
    }

    /// Returns the parts of all but the `skipped` members.
    pub(crate) fn parts_without(&self, skipped: &[String]) -> Result<Vec<&Part>, BackupError> {
        skipped.iter().try_for_each(|member| self.part(member).map(drop))?;
        Ok(self.parts.iter().filter(|part| !skipped.contains(&part.member)).collect())
    }

    /// Checks that the parts without the `skipped` ones have a majority of the copies of each of a bucket's partitions.
    pub(crate) fn check_majority(&self, bucket: &Bucket, skipped: &[String]) -> Result<(), BackupError> {
        Ok(self.layout.check_bucket_without(bucket, &self.missing_stores(skipped))?)
    }

    /// Like [`Manifest::check_majority`], for the buckets that have no settings.
    pub(crate) fn check_default_majority(&self, skipped: &[String]) -> Result<(), BackupError> {
        Ok(self.layout.check_defaults_without(&self.missing_stores(skipped))?)
    }

    /// Returns the stores that are absent or `skipped`.
    fn missing_stores(&self, skipped: &[String]) -> BTreeSet<StoreId> {
        let skipped = self.layout.members().iter().filter(|member| skipped.contains(&member.name));
        self.absent().chain(skipped).map(|member| member.store).collect()
    }
}

impl Part {
    pub(crate) fn bytes(&self) -> u64 {
        self.files.iter().fold(0, |total, file| total.saturating_add(file.bytes))
    }
}
