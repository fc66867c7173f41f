//! The JSON of a stream: an array of its records, each of which is an object with one field.
//!
//! ```json
//! [{"consumer":{"group":"g","name":"ada","seen_at":1700000000000,"pending":1}},
//!  {"group":{"name":"g","last_delivered_id":"1-0","entries_read":1}},
//!  {"pending":{"group":"g","id":"1-0","consumer":"ada","delivered_at":1700000000000,"deliveries":1}},
//!  {"state":{"last_id":"1-0","max_deleted_id":"0-0","entries_added":1}},
//!  {"entry":{"id":"1-0","fields":["item","tea"]}}]
//! ```

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::json::Element;
use super::stream::{Consumer, Group, Pending, Record, StreamId, StreamState};
use crate::datatypes::btree::Item;

type Text = Element<Bytes>;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum JsonRecord {
    Consumer { group: Text, name: Text, seen_at: u64, pending: u64 },
    Group { name: Text, last_delivered_id: StreamId, entries_read: Option<u64> },
    Pending { group: Text, id: StreamId, consumer: Text, delivered_at: u64, deliveries: u64 },
    State { last_id: StreamId, max_deleted_id: StreamId, entries_added: u64 },
    Entry { id: StreamId, fields: Vec<Text> },
}

impl JsonRecord {
    pub(super) fn of(item: &Item) -> Self {
        match Record::of(item.clone()) {
            Record::Consumer(group, name, Consumer { seen_at, pending }) => {
                Self::Consumer { group: Element(group), name: Element(name), seen_at, pending }
            }
            Record::Group(name, Group { last_delivered_id, entries_read }) => {
                Self::Group { name: Element(name), last_delivered_id, entries_read }
            }
            Record::Pending(group, id, Pending { consumer, delivered_at, deliveries }) => {
                Self::Pending { group: Element(group), id, consumer: Element(consumer), delivered_at, deliveries }
            }
            Record::State(StreamState { last_id, max_deleted_id, entries_added }) => {
                Self::State { last_id, max_deleted_id, entries_added }
            }
            Record::Entry(id, fields) => Self::Entry { id, fields: fields.into_iter().map(Element).collect() },
        }
    }

    /// Returns `None` for an entry whose fields and values do not form pairs.
    pub(super) fn into_item(self) -> Option<Item> {
        let record = match self {
            Self::Consumer { group, name, seen_at, pending } => {
                Record::Consumer(group.0, name.0, Consumer { seen_at, pending })
            }
            Self::Group { name, last_delivered_id, entries_read } => {
                Record::Group(name.0, Group { last_delivered_id, entries_read })
            }
            Self::Pending { group, id, consumer, delivered_at, deliveries } => {
                Record::Pending(group.0, id, Pending { consumer: consumer.0, delivered_at, deliveries })
            }
            Self::State { last_id, max_deleted_id, entries_added } => {
                Record::State(StreamState { last_id, max_deleted_id, entries_added })
            }
            Self::Entry { fields, .. } if fields.is_empty() || !fields.len().is_multiple_of(2) => return None,
            Self::Entry { id, fields } => Record::Entry(id, fields.into_iter().map(Bytes::from).collect()),
        };
        Some(record.into_item())
    }
}

impl Serialize for StreamId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for StreamId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(String::deserialize(deserializer)?.as_bytes(), 0)
            .ok_or_else(|| de::Error::custom("invalid stream ID"))
    }
}
