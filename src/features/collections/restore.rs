//! Stores a collection from a backup, page by page and whatever its type.
//!
//! The pages get a tree ID that has no head, so neither a reader nor the sweeper knows them yet. The last transaction
//! adds the head and the key's root together. Every transaction checks that there is still no head, so a late or repeated
//! request cannot change a tree that is in use.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use prost::Message;

use super::Collections;
use crate::datatypes::btree::{Head, Root, TreeId};
use crate::datatypes::redis::paged;
use crate::datatypes::transactions::View;
use crate::features::transactions::TransactionHost;
use crate::kv::Error;
use crate::kv::admin::backups::{PagesDocument, PagesOutcome};
use crate::kv::wire::from_base64;
use crate::protocol::causality::{RESERVED_META, ROOT_META};
use crate::protocol::types::entry::{Entry, WireEntry};
use crate::protocol::types::{Bucket, Key, ObjectId};

const TIMEOUT: Duration = Duration::from_secs(20);

/// A decoded [`PagesDocument`].
struct Portion {
    key: Key,
    tree: TreeId,
    pages: Vec<(usize, Bytes)>,
    last: Option<(Entry, Root)>,
}

impl Portion {
    fn decode(document: &PagesDocument) -> Option<Self> {
        let tree = TreeId(u128::from_str_radix(&document.tree, 16).ok()?);
        let pages = document.pages.iter().map(|(number, page)| Some((*number, from_base64(page)?)));
        let last = match &document.entry_b64 {
            Some(entry) => Some(moved_to(tree, WireEntry::decode(from_base64(entry)?).ok()?.into())?),
            None => None,
        };
        let key = Key::new(from_base64(&document.key_b64)?).ok()?;
        Some(Self { key, tree, pages: pages.collect::<Option<_>>()?, last })
    }
}

/// Gives the root in `entry` another tree ID. Pages do not contain theirs.
fn moved_to(tree: TreeId, mut entry: Entry) -> Option<(Entry, Root)> {
    let mut root = paged::root_of(&entry)?;
    let ends = |root: &Root| (format!("{:032x}", root.tree.0), STANDARD_NO_PAD.encode(root.encode()));
    let (old_start, old_end) = ends(&root);
    let text = entry.meta.remove(ROOT_META)?;
    root.tree = tree;
    let middle = text.strip_prefix(&old_start)?.strip_suffix(&old_end)?;
    let (start, end) = ends(&root);
    entry.meta.retain(|name, _| !name.starts_with(RESERVED_META));
    entry.meta.insert(ROOT_META.to_owned(), format!("{start}{middle}{end}"));
    Some((entry, root))
}

impl Collections {
    pub(crate) async fn restore(
        &self,
        host: &dyn TransactionHost,
        bucket: &Bucket,
        document: &PagesDocument,
    ) -> Result<PagesOutcome, Error> {
        let invalid = "the key, tree or pages are malformed, or the collection was stored by a newer release";
        let Portion { key, tree, pages, last } =
            Portion::decode(document).ok_or_else(|| Error::bad_parameter(invalid))?;
        let id = ObjectId::new(bucket.clone(), key);
        let head = tree.head(bucket);

        let body = |view: &mut View| {
            let is_used = view.get(&head).is_some();
            let exists = !document.overwrite && view.get(&id).is_some();
            if exists {
                return PagesOutcome::KeyExists;
            } else if is_used {
                return PagesOutcome::TreeInUse;
            }
            pages.iter().for_each(|(number, page)| view.overwrite(tree.page(bucket, *number), Some(page.clone())));
            if let Some((entry, root)) = &last {
                view.overwrite(head.clone(), Some(Head::new(Some(id.key.clone()), root).encode()));
                view.set(id.clone(), Some(entry.clone()));
            }
            PagesOutcome::Stored
        };

        let outcome = self.transact(host, bucket, TIMEOUT, body).await?;
        if outcome == PagesOutcome::Stored {
            self.metrics.collections.pages_created.inc_by(pages.len() as u64);
        }
        Ok(outcome)
    }
}
