//! The commands of buckets with `mode=counter`, `set` or `map`.
//!
//! Reads run as in any bucket, on the value converted to its Redis type. Writes become an [`Update`].

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::value::RawValue;

use super::args::integer;
use super::string::decrement;
use crate::datatypes::redis::collection::{Collection, Hash};
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::number::parse_integer;
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::value_type::ValueType;
use crate::protocol::causality::mergeable::{DataType, Update};
use crate::protocol::types::entry::Entry;

/// A function from the arguments that follow the key to the update that they stand for.
pub(crate) type Planner = fn(&[Bytes]) -> Outcome<Update>;

/// The way in which a command runs in a bucket of counters, sets or maps.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Merging {
    /// It needs atomic operations.
    Never,
    /// It changes the expiry under a condition, which needs atomic operations.
    ConditionalExpiry,
    /// It runs on every type, as in other buckets.
    Always,
    /// It reads a value of this type.
    Read(DataType),
    /// It deletes what a read sees.
    Delete,
    /// It changes the expiry of a key that a read sees.
    Expiry,
    /// It updates a value of this type. The reply is computed from a read before the update.
    Edit(DataType, Planner),
    /// It increments a value of this type, without a read. The reply is the new sum.
    Increment(DataType, Planner),
}

impl Merging {
    /// Returns the type that the command works on, if it needs one.
    pub(crate) const fn data_type(self) -> Option<DataType> {
        match self {
            Self::Read(data_type) | Self::Edit(data_type, _) | Self::Increment(data_type, _) => Some(data_type),
            Self::Never | Self::ConditionalExpiry | Self::Always | Self::Delete | Self::Expiry => None,
        }
    }
}

/// Converts the JSON of a counter, set or map to its Redis type. As in Redis, an empty collection does not exist.
pub(crate) fn to_redis_type(data_type: DataType, entry: Entry) -> Option<Entry> {
    let (value_type, value) = match data_type {
        DataType::Counter => (ValueType::String, entry.value),
        DataType::Set if entry.value == "[]" => return None,
        DataType::Set => (ValueType::Set, entry.value),
        DataType::Map => {
            let hash: Hash = fields(&entry.value).into_iter().map(|(name, json)| (name.into(), text(json))).collect();
            if hash.is_empty() {
                return None;
            }
            (ValueType::Hash, Collection::Hash(hash).encode())
        }
    };
    Some(Entry { value, content_type: value_type.content_type().map(str::to_owned), ..entry })
}

/// Returns the reply to an increment that resulted in `json`. `args` follow the key.
pub(crate) fn sum_reply(data_type: DataType, json: &Bytes, args: &[Bytes]) -> Reply {
    let sum = match data_type {
        DataType::Map => fields(json).get(&*String::from_utf8_lossy(&args[0])).map(|sum| text(sum)),
        DataType::Counter | DataType::Set => Some(json.clone()),
    };
    // Concurrent increments can leave the range of an integer reply.
    sum.as_deref().and_then(parse_integer).map_or_else(|| Reply::bulk_or_null(sum), Reply::Integer)
}

fn fields(map: &[u8]) -> BTreeMap<String, &RawValue> {
    serde_json::from_slice(map).unwrap_or_default()
}

/// Returns the contents of a JSON string, and any other value as JSON.
fn text(json: &RawValue) -> Bytes {
    serde_json::from_str(json.get()).unwrap_or_else(|_| json.get().to_owned()).into()
}

fn utf8(arg: &[u8]) -> Outcome<&str> {
    str::from_utf8(arg).map_err(|_| CommandError::NotText)
}

pub(super) fn incr(_: &[Bytes]) -> Outcome<Update> {
    Ok(Update::new().increment(1))
}

pub(super) fn decr(_: &[Bytes]) -> Outcome<Update> {
    Ok(Update::new().increment(-1))
}

pub(super) fn incrby(args: &[Bytes]) -> Outcome<Update> {
    Ok(Update::new().increment(integer(&args[0])?))
}

pub(super) fn decrby(args: &[Bytes]) -> Outcome<Update> {
    Ok(Update::new().increment(decrement(&args[0])?))
}

pub(super) fn hincrby(args: &[Bytes]) -> Outcome<Update> {
    Ok(Update::new().increment_field(utf8(&args[0])?, integer(&args[1])?))
}

pub(super) fn sadd(members: &[Bytes]) -> Outcome<Update> {
    members.iter().try_fold(Update::new(), |update, member| Ok(update.insert(utf8(member)?)))
}

/// Removes members or fields. A name that is not text cannot be stored, so it is absent.
pub(super) fn remove(names: &[Bytes]) -> Outcome<Update> {
    Ok(names.iter().flat_map(|name| utf8(name)).fold(Update::new().deleting_if_empty(), Update::remove))
}

pub(super) fn hset(args: &[Bytes]) -> Outcome<Update> {
    set_pairs(args, "hset")
}

pub(super) fn hmset(args: &[Bytes]) -> Outcome<Update> {
    set_pairs(args, "hmset")
}

fn set_pairs(args: &[Bytes], command: &'static str) -> Outcome<Update> {
    let (pairs, []) = args.as_chunks() else { return Err(CommandError::Arity(command)) };
    pairs.iter().try_fold(Update::new(), |update, [field, value]| {
        update.set(utf8(field)?, utf8(value)?).map_err(|_| CommandError::NotText)
    })
}
