//! The version vectors in the tokens of a counter, set or map.
//!
//! An actor stays in the object's context while it has an entry, so the context of an old counter can outgrow an HTTP
//! header. Tokens therefore name only what they need to.

use std::borrow::Cow;

use crate::protocol::causality::{Dot, Object, VersionVector, encode_vector};
use crate::protocol::types::{ActorId, Stamp};

/// Number of actors beyond which a client's context is abbreviated.
pub(super) const LISTED_ACTORS: usize = 64;
/// The timestamp of the entry that stands for the actors left out. Its actor ID is their hash.
const ABBREVIATED: Stamp = Stamp(0);

/// Returns the dots of the heads. Objects replicate whole, so a state that covers them covers all that they saw.
pub(crate) fn session_floor(object: &Object) -> VersionVector {
    object.siblings().iter().filter(|sibling| sibling.is_head()).map(|sibling| sibling.dot).collect()
}

/// Returns the smallest context that covers every sibling.
pub(crate) fn removal_context(object: &Object) -> VersionVector {
    object.siblings().iter().map(|sibling| sibling.dot).collect()
}

/// Returns the context for a client. If there are many actors, it has the most recent ones and a hash of the others.
pub(crate) fn client_context(object: &Object) -> VersionVector {
    let whole = removal_context(object);
    if whole.len() <= LISTED_ACTORS {
        return whole;
    }
    let mut stamps: Vec<Stamp> = object.context().iter().map(|entry| entry.stamp).collect();
    stamps.sort_unstable();
    let oldest_listed = stamps[stamps.len() - LISTED_ACTORS];
    let (_, hash) = older_entries(object, oldest_listed);
    object.context().iter().filter(|entry| entry.stamp >= oldest_listed).chain([hash]).collect()
}

/// Returns the versions that a coordinator must have before it removes what `context` covers.
pub(crate) fn floor_of_context(context: &VersionVector) -> VersionVector {
    context.iter().filter(|entry| entry.stamp != ABBREVIATED).collect()
}

/// Restores an abbreviated context from `local`, or returns `None` if the entries that it left out have changed.
pub(super) fn expand<'a>(context: &'a VersionVector, local: &Object) -> Option<Cow<'a, VersionVector>> {
    let Some(hash) = context.iter().find(|entry| entry.stamp == ABBREVIATED) else {
        return Some(Cow::Borrowed(context));
    };
    let listed = floor_of_context(context);
    let (mut older, local_hash) = older_entries(local, listed.iter().map(|entry| entry.stamp).min()?);
    older.join(&listed);
    (hash == local_hash).then_some(Cow::Owned(older))
}

/// Returns the context's entries before a timestamp, and the entry that stands for them.
fn older_entries(object: &Object, before: Stamp) -> (VersionVector, Dot) {
    let older: VersionVector = object.context().iter().filter(|entry| entry.stamp < before).collect();
    let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(&encode_vector(&older)).as_bytes();
    (older, Dot::new(ActorId(u64::from_be_bytes([a, b, c, d, e, f, g, h])), ABBREVIATED))
}
