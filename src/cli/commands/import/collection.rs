//! Stores the parts of large Redis collections, in order.
//!
//! A key that has a collection already is compared with the file element by element, because two clusters can divide the
//! same collection into different parts. If it ends exactly where a part begins, an import was interrupted there, and this
//! one continues it.

use std::collections::VecDeque;

use super::existing::OnExisting;
use super::loader::{Difference, Loader};
use super::row::Row;
use super::source::Batch;
use crate::datatypes::btree::Item;
use crate::datatypes::redis::{ValueType, parts};
use crate::kv::{Error, ErrorCode, Kv, Value};
use crate::protocol::types::ObjectId;

pub(super) struct CollectionLoader<'a> {
    loader: &'a Loader<'a>,
    state: State,
}

/// The treatment of the next part.
enum State {
    Ignoring,
    Appending,
    Comparing(Stored),
}

/// The elements of a stored collection that the file has not matched yet.
struct Stored {
    id: ObjectId,
    first_line: u64,
    /// At most one page and one part.
    elements: VecDeque<Item>,
    next: NextPage,
}

enum NextPage {
    At(Option<String>),
    None,
}

impl<'a> CollectionLoader<'a> {
    pub(super) const fn new(loader: &'a Loader<'a>) -> Self {
        Self { loader, state: State::Ignoring }
    }

    /// Stores a batch that is a part of a collection, and returns any other.
    pub(super) async fn store_if_part(&mut self, mut batch: Batch) -> Result<Option<Batch>, Error> {
        let Some((line, row)) = batch.pop_if(|(_, row)| row.offset.is_some()) else { return Ok(Some(batch)) };
        let offset = row.offset.unwrap_or_default();
        if offset == 0 {
            self.finish();
            self.state = self.begin(line, row).await?;
            return Ok(None);
        }

        self.state = match std::mem::replace(&mut self.state, State::Ignoring) {
            State::Ignoring => State::Ignoring,
            State::Comparing(stored) if !stored.is_exhausted() => self.compare(stored, &row).await?,
            state => {
                self.loader.append(line, row, offset).await?;
                self.loader.progress.add_imported(matches!(state, State::Comparing(_)).into());
                State::Appending
            }
        };
        Ok(None)
    }

    /// Reports the result of a comparison, once the collection has no more parts.
    pub(super) fn finish(&mut self) {
        let State::Comparing(stored) = std::mem::replace(&mut self.state, State::Ignoring) else { return };
        let difference = (!stored.is_exhausted()).then_some(Difference::Value);
        self.loader.keep_existing(stored.first_line, &stored.id.key, difference);
    }

    async fn begin(&self, line: u64, row: Row) -> Result<State, Error> {
        let loader = self.loader;
        let id = ObjectId::new(loader.bucket.clone(), row.key.clone());
        let siblings = match loader.on_existing {
            OnExisting::Overwrite => Vec::new(),
            _ => loader.insist(async || loader.client.get(id.clone(), loader.read.clone()).await).await?.siblings,
        };
        let Some(existing) = siblings.first().and_then(|sibling| sibling.value.as_ref()) else {
            // A client may create the key first, and its value must not get the other parts.
            let written = loader.store_counting(vec![(line, row)]).await?;
            return Ok(if written == 0 { State::Ignoring } else { State::Appending });
        };

        let difference = if !row.values().all(|own| type_of(own) == type_of(existing) && own.meta == existing.meta) {
            Difference::Value
        } else if !row.has_expiries_of(&siblings) {
            Difference::Expiry
        } else {
            let stored = Stored { id, first_line: line, elements: VecDeque::new(), next: NextPage::At(None) };
            return self.compare(stored, &row).await;
        };
        loader.keep_existing(line, &row.key, Some(difference));
        Ok(State::Ignoring)
    }

    /// Matches a part with the next stored elements.
    async fn compare(&self, mut stored: Stored, row: &Row) -> Result<State, Error> {
        let loader = self.loader;
        let part = row.values().next().map(elements_of).unwrap_or_default();
        while stored.elements.len() < part.len()
            && let NextPage::At(cursor) = &stored.next
        {
            let read = async || loader.client.elements(stored.id.clone(), cursor.clone(), loader.read.timeout).await;
            let page = match loader.insist(read).await {
                // A client has replaced the collection.
                Err(error) if error.code == ErrorCode::PreconditionFailed => break,
                page => page?,
            };
            stored.elements.extend(elements_of(&page.value));
            stored.next = page.cursor.map_or(NextPage::None, |cursor| NextPage::At(Some(cursor)));
        }

        let count = part.len().min(stored.elements.len());
        if count > 0 && stored.elements.drain(..count).eq(part) {
            return Ok(State::Comparing(stored));
        }
        loader.keep_existing(stored.first_line, &row.key, Some(Difference::Value));
        Ok(State::Ignoring)
    }
}

impl Stored {
    fn is_exhausted(&self) -> bool {
        self.elements.is_empty() && matches!(self.next, NextPage::None)
    }
}

fn type_of(value: &Value) -> ValueType {
    ValueType::of(value.content_type.as_deref())
}

fn elements_of(value: &Value) -> Vec<Item> {
    parts::elements(type_of(value), &value.bytes).unwrap_or_default()
}
