//! Copies the definitions of indexes out of a cluster and into one, for exports and backups.

use super::BucketIndexes;
use crate::cli::export_format::IndexDefinitions;
use crate::cli::support::output::{Failure, note};
use crate::kv::{Error, IndexSpec, IndexStatus};
use crate::protocol::types::escape;

impl BucketIndexes<'_> {
    /// Returns the definitions of the bucket's indexes.
    pub(crate) async fn definitions(&self) -> Result<IndexDefinitions, Error> {
        let definition = |IndexStatus { name, fields, scope, .. }| (name, IndexSpec { fields, scope });
        Ok(self.list().await?.into_iter().map(definition).collect())
    }

    /// Returns the definitions that the bucket is not known to have. The others then need no right to manage it.
    pub(crate) async fn missing(&self, mut wanted: IndexDefinitions) -> IndexDefinitions {
        if !wanted.is_empty() {
            let existing = self.definitions().await.unwrap_or_default();
            wanted.retain(|name, spec| existing.get(name) != Some(spec));
        }
        wanted
    }

    /// Creates each missing index that the cluster accepts. The error names the others.
    pub(crate) async fn recreate(&self, wanted: IndexDefinitions) -> Result<(), Failure> {
        let bucket = self.bucket;
        let mut refusals = Vec::new();
        for (name, spec) in self.missing(wanted).await {
            let index = format!("index {} on {spec}", escape::field(&name));
            match self.create(&name, spec).await {
                Ok(_) => note(&format!("note: created {index}; `quorate index list {bucket}` shows when it is ready")),
                Err(failure) => refusals.push(format!("{bucket} did not get the {index}: {}", failure.text)),
            }
        }
        let next = "the keys are not affected; correct the cause and use `quorate index create`, or pass --no-indexes";
        if refusals.is_empty() { Ok(()) } else { Err(Failure::general(refusals.join("\n"), next)) }
    }
}
