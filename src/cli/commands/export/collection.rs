//! Exports one state of a Redis collection that is too large for one value.
//!
//! A node serves each page from the key's current state. The key's version rises with every change, so the pages belong to
//! one state if linearizable reads before and after them return the same version.

use std::time::Duration;

use super::{LineWriter, is_large_collection};
use crate::cli::export_format::{ExportedKey, ExportedSettings};
use crate::cli::support::output::Failure;
use crate::client::Client;
use crate::kv::{ErrorCode, Kv, ReadAnswer, ReadOptions, SiblingView, Value};
use crate::protocol::quorum::Level;
use crate::protocol::types::ObjectId;

/// Number of times that a changing collection is read.
const ATTEMPTS: usize = 5;
/// Size of the pages that are kept back, so that a change only restarts the collection. Beyond it, a change is an error.
const MAX_BUFFERED_BYTES: usize = 64 << 20;

pub(super) struct Collection<'a> {
    pub(super) client: &'a Client,
    pub(super) id: ObjectId,
    pub(super) settings: &'a ExportedSettings,
    pub(super) timeout: Duration,
}

enum Attempt {
    Complete,
    Changed,
    StdoutClosed,
}

impl Collection<'_> {
    /// Writes one line for each part, or the value that has replaced the collection. Returns whether stdout is still open.
    pub(super) async fn write(&self, writer: &mut LineWriter) -> Result<bool, Failure> {
        let lines_before = writer.lines;
        for _ in 0..ATTEMPTS {
            match self.attempt(writer).await? {
                Attempt::Complete => return writer.flush(),
                Attempt::StdoutClosed => return Ok(false),
                Attempt::Changed if writer.lines == lines_before => {}
                Attempt::Changed => break,
            }
        }

        let text = format!("{} changes while it is read, so the export cannot have one state of it", self.id);
        Err(Failure::general(text, "pause the key's writers and export again, or use `quorate backup create`"))
    }

    async fn attempt(&self, writer: &mut LineWriter) -> Result<Attempt, Failure> {
        let before = self.read().await?;
        let Some(summary) = before.siblings.first().filter(|_| is_large_collection(&before.siblings)) else {
            if !before.siblings.is_empty() {
                writer.push(ExportedKey::new(&self.id.key, before.siblings, self.settings.clone()));
            }
            return Ok(Attempt::Complete);
        };

        let mut parts = Vec::new();
        let mut bytes = 0;
        let mut cursor = None;
        let mut offset = 0;
        loop {
            let page = match self.client.elements(self.id.clone(), cursor, self.timeout).await {
                Err(error) if error.code == ErrorCode::PreconditionFailed => return Ok(Attempt::Changed),
                page => page.map_err(Failure::from_read_error)?,
            };
            if bytes > MAX_BUFFERED_BYTES {
                parts.drain(..).for_each(|part| writer.push(part));
                if !writer.flush()? {
                    return Ok(Attempt::StdoutClosed);
                }
            }

            bytes += page.value.bytes.len();
            parts.push(self.part(summary, page.value, offset));
            offset += page.count;
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }

        if self.read().await?.etag != before.etag {
            return Ok(Attempt::Changed);
        }
        parts.into_iter().for_each(|part| writer.push(part));
        Ok(Attempt::Complete)
    }

    async fn read(&self) -> Result<ReadAnswer, Failure> {
        let options = ReadOptions { r: Level::Quorum, timeout: self.timeout, ..ReadOptions::default() };
        self.client.get(self.id.clone(), options).await.map_err(Failure::from_read_error)
    }

    /// Creates the line of some elements, with the metadata and expiry of their key.
    fn part(&self, summary: &SiblingView, elements: Value, offset: u64) -> ExportedKey {
        let meta = summary.value.as_ref().map(|value| value.meta.clone()).unwrap_or_default();
        let sibling = SiblingView { value: Some(Value { meta, ..elements }), ..summary.clone() };
        let mut line = ExportedKey::new(&self.id.key, vec![sibling], self.settings.clone());
        line.offset = Some(offset);
        line
    }
}
