//! Sends a large collection to the cluster in its stored form, so that its type does not matter.

use std::sync::Arc;

use prost::Message;

use super::target::Target;
use crate::cli::backup::{BackupError, Contents};
use crate::cli::commands::import::{BATCH_BYTES, Loader, OnExisting};
use crate::datatypes::atomic::{Entry, Register};
use crate::datatypes::btree::{Root, TreeId};
use crate::datatypes::redis::paged;
use crate::kv::admin::backups::{PagesDocument, PagesOutcome};
use crate::kv::wire::to_base64;
use crate::protocol::types::entry::WireEntry;
use crate::protocol::types::{Bucket, Key};

/// Maximum number of pages in one request, which is one transaction.
const MAX_PAGES: usize = 64;

pub(super) struct CollectionWriter<'a> {
    pub(super) loader: &'a Loader<'a>,
    pub(super) contents: &'a Arc<Contents>,
    pub(super) target: &'a Target<'a>,
}

impl CollectionWriter<'_> {
    pub(super) async fn store(&self, key: &Key, entry: &Entry) -> Result<(), BackupError> {
        let progress = self.loader.progress;
        let Some(root) = paged::root_of(entry) else {
            progress.reject_key(0, key, &"the collection was stored by a newer release");
            return Ok(());
        };
        for attempt in 0.. {
            match self.send(key, entry, &root, self.tree_id(root.tree, attempt)).await {
                Ok(PagesOutcome::TreeInUse) => continue,
                Ok(PagesOutcome::KeyExists) => progress.add_skipped(),
                Ok(PagesOutcome::Stored) => progress.add_imported(1),
                Err(BackupError::Cluster(error)) if self.loader.can_skip_key(&error) => {
                    progress.reject_key(0, key, &error.detail);
                }
                Err(error) => return Err(error),
            }
            break;
        }
        Ok(())
    }

    /// Derives the ID from the backup, so that a rerun writes over the pages of an interrupted one and leaves none behind.
    fn tree_id(&self, original: TreeId, attempt: u64) -> String {
        let Target { original: source, bucket, .. } = self.target;
        let seed = format!("{}/{bucket}/{:x}/{attempt}", source.id, original.0);
        blake3::hash(seed.as_bytes()).to_hex()[..32].to_owned()
    }

    async fn send(&self, key: &Key, entry: &Entry, root: &Root, tree: String) -> Result<PagesOutcome, BackupError> {
        let Loader { client, bucket, on_existing, .. } = self.loader;
        let key_b64 = to_base64(key.as_bytes());
        let overwrite = *on_existing == OnExisting::Overwrite;
        let mut document = PagesDocument { key_b64, tree, pages: Vec::new(), entry_b64: None, overwrite };
        let mut numbers = 0..root.next_page();
        loop {
            let contents = Arc::clone(self.contents);
            let source = self.target.original.bucket.clone();
            let tree = root.tree;
            let read = move || read_pages(&contents, &source, tree, &mut numbers).map(|pages| (pages, numbers));
            let read = tokio::task::spawn_blocking(read).await;
            (document.pages, numbers) = read.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?;
            if numbers.is_empty() {
                document.entry_b64 = Some(to_base64(&WireEntry::from(entry.clone()).encode_to_vec()));
            }
            let outcome = self.loader.insist(async || client.restore_pages(bucket, &document).await).await?;
            if outcome != PagesOutcome::Stored || numbers.is_empty() {
                return Ok(outcome);
            }
        }
    }
}

/// Takes the numbers of one request's pages from the range. A tree has every page that exists under its ID (I-TREE).
fn read_pages(
    contents: &Contents,
    bucket: &Bucket,
    tree: TreeId,
    numbers: &mut std::ops::Range<usize>,
) -> Result<Vec<(usize, String)>, BackupError> {
    let mut pages = Vec::new();
    let mut bytes = 0;
    while pages.len() < MAX_PAGES
        && bytes < BATCH_BYTES
        && let Some(number) = numbers.next()
    {
        if let Some(page) = Register::to_read(&contents.register(&tree.page(bucket, number))?).entry {
            bytes += page.value.len();
            pages.push((number, to_base64(&page.value)));
        }
    }
    Ok(pages)
}
