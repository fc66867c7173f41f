//! Backups in S3 or a directory (I-BACKUP). This code runs in the `quorate backup` command, never in a node.
//!
//! `upload` copies a snapshot from the cluster into a [`Repository`], where a [`Manifest`] describes it, and `prune`
//! removes what is no longer needed. `download` fetches a member's part, and [`Contents`] merges the parts into keys.
//! `docs/internals/backups.md` describes the protocols. `archive` stores a bucket's change feed beside the backups.
//!
//! `dynamo::repair::backups` is the part that runs in a node, and `features::collections::restore` stores large
//! collections.

pub(crate) mod archive;
mod contents;
mod download;
mod error;
mod location;
mod manifest;
mod meter;
mod prune;
mod repository;
mod s3;
mod s3_http;
mod s3_listing;
mod s3_signature;
mod snapshot_name;
mod upload;

pub(crate) use contents::Contents;
pub(crate) use download::{check_spares, download, verify_part};
pub(crate) use error::BackupError;
pub(crate) use location::Location;
pub(crate) use manifest::{Manifest, Part};
pub(crate) use meter::Meter;
pub(crate) use prune::{ABANDONED_AFTER, Pruned, delete, prune};
pub(crate) use repository::{Record, Repository, Stored};
pub(crate) use snapshot_name::SnapshotName;
pub(crate) use upload::Uploader;
