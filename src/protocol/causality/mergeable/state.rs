//! The decoded state of a counter, set or map, and the value that a client reads.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::DataType;
use super::entry::{Entry, Head, LONG_AGO};
use super::ledger::Ledger;
use crate::protocol::causality::{Dot, Object, Payload, RecordError};
use crate::protocol::types::{ActorId, Stamp, Wall};

/// An object's entries and merged heads at one time.
pub(crate) struct State<'a> {
    data_type: DataType,
    /// The newest head's dot and time of writing.
    pub(crate) newest: (Dot, Wall),
    /// The key's current lifetime, or `None` if it is absent, deleted or expired.
    pub(crate) lifetime: Option<Lifetime>,
    /// The expiry that an update inherits: the most recently chosen one that has not passed.
    pub(super) inherited: Option<Lifetime>,
    /// Whether one of the heads is that of a delete.
    has_delete: bool,
    pub(super) ledger: Ledger,
    pub(super) entries: Vec<Stored<'a>>,
}

/// The period in which a key has a value.
#[derive(Clone, Copy)]
pub(crate) struct Lifetime {
    pub(super) began: Wall,
    pub(crate) expires_at: Option<Wall>,
    /// See [`Head::expiry_set`].
    pub(super) expiry_set: Stamp,
}

impl Lifetime {
    fn end(&self) -> Wall {
        self.expires_at.unwrap_or(Wall(u64::MAX))
    }
}

/// An entry with its dot.
#[derive(Clone, Copy)]
pub(super) struct Stored<'a> {
    pub(super) dot: Dot,
    pub(super) entry: Entry<'a>,
    pub(super) written_at: Wall,
}

/// The parts of one field. A counter is a field with an empty name.
#[derive(Default)]
pub(super) struct Field<'a> {
    /// The value of the latest `set`.
    latest: Option<((Stamp, ActorId), &'a str)>,
    /// The sum of the increments that count, if the field has shares.
    sum: Option<i128>,
}

impl Field<'_> {
    /// Returns the set value plus the increments, or `None` if the set value is not an integer. As in Redis, a string of
    /// digits is one.
    pub(super) fn integer(&self) -> Option<i128> {
        let base = self.latest.map_or(Ok(0), |(_, json)| json.trim_matches('"').parse::<i64>()).ok()?;
        Some(self.sum.unwrap_or(0).wrapping_add(base.into()))
    }

    fn write_json(&self, out: &mut String) {
        match self.sum.and(self.integer()) {
            Some(integer) => out.push_str(&integer.to_string()),
            None => out.push_str(self.latest.map_or("0", |(_, json)| json)),
        }
    }
}

impl<'a> State<'a> {
    /// Decodes an object, or returns `None` if it is not a counter, set or map.
    pub(crate) fn of(object: &'a Object, now: Wall) -> Option<Result<Self, RecordError>> {
        Some(Self::decode(object, object.payloads().find_map(|payload| payload.head_type())?, now))
    }

    /// Returns the time at which an object shows the result of its newest update. That is when the update was applied,
    /// unless the expiry that it sets had passed by then.
    pub(crate) fn time_of_result(object: &Object) -> Wall {
        let newest = object.siblings().iter().filter(|sibling| sibling.is_head()).max_by_key(|head| head.dot.stamp);
        let Some(head) = newest.and_then(|head| head.payloads.first()) else { return Wall(0) };
        match head.expires_at {
            Some(end) if end > LONG_AGO => head.written_at.min(Wall(end.0 - 1)),
            _ => head.written_at,
        }
    }

    pub(super) fn decode(object: &'a Object, data_type: DataType, now: Wall) -> Result<Self, RecordError> {
        let mut newest = (Dot::new(ActorId(0), Stamp(0)), Wall(0));
        let mut ledger = None::<Ledger>;
        let mut lifetimes = Vec::new();
        let mut entries = Vec::with_capacity(object.siblings().len());

        for sibling in object.siblings() {
            for payload in &sibling.payloads {
                let dot = sibling.dot;
                let written_at = payload.written_at;
                if payload.head_type().is_none() {
                    entries.push(Stored { dot, entry: Entry::decode(payload)?, written_at });
                    continue;
                }

                let head = Head::decode(payload)?;
                lifetimes.push(Lifetime {
                    began: head.began,
                    expires_at: payload.expires_at,
                    expiry_set: head.expiry_set,
                });
                match &mut ledger {
                    Some(ledger) => ledger.join(head.ledger),
                    None => ledger = Some(head.ledger),
                }
                if dot.stamp > newest.0.stamp {
                    newest = (dot, written_at);
                }
            }
        }

        let running = lifetimes.iter().copied().filter(|lifetime| lifetime.end() > now);
        let inherited = running.max_by_key(|lifetime| (lifetime.expiry_set, lifetime.end()));
        let has_delete = lifetimes.iter().any(|lifetime| lifetime.expires_at == Some(LONG_AGO));
        let lifetime = current_lifetime(lifetimes, now);
        Ok(Self { data_type, newest, lifetime, inherited, has_delete, ledger: ledger.unwrap_or_default(), entries })
    }

    /// Returns whether the key exists only because an update that added nothing was concurrent with its delete (I-TOUCH).
    pub(crate) fn has_outlived_delete(&self) -> bool {
        self.has_delete && self.lifetime.is_some() && self.current_entries().next().is_none()
    }

    /// Returns whether an entry belongs to the current lifetime. A writer that never saw an expired value cannot remove
    /// its entries, so they are recognised by their age.
    pub(super) fn is_current(&self, stored: &Stored<'_>) -> bool {
        self.lifetime.is_some_and(|lifetime| stored.written_at >= lifetime.began)
    }

    pub(super) fn current_entries(&self) -> impl Iterator<Item = &Stored<'a>> {
        self.entries.iter().filter(|stored| self.is_current(stored))
    }

    /// Returns the number of members or fields. One can have several entries.
    pub(super) fn count_names(&self) -> usize {
        self.current_entries().map(|stored| stored.entry.name()).collect::<BTreeSet<_>>().len()
    }

    /// Returns the fields whose names are `wanted`.
    pub(super) fn fields(&self, wanted: impl Fn(&str) -> bool) -> BTreeMap<&'a str, Field<'a>> {
        let cancelled = self.ledger.cancelled();
        let mut fields = BTreeMap::<_, Field<'_>>::new();
        for &Stored { dot, entry, .. } in self.current_entries().filter(|stored| wanted(stored.entry.name())) {
            let field = fields.entry(entry.name()).or_default();
            match entry {
                Entry::Member(_) => {}
                Entry::Field { json, .. } => field.latest = field.latest.max(Some(((dot.stamp, dot.actor), json))),
                Entry::Share { first, total, .. } => {
                    let cancelled = cancelled.get(&Dot::new(dot.actor, first)).copied().unwrap_or(0);
                    field.sum = Some(field.sum.unwrap_or(0).wrapping_add(total).wrapping_sub(cancelled));
                }
            }
        }
        fields
    }

    /// Returns the value as JSON. Without a value that is `0`, `[]` or `{}`.
    pub(crate) fn to_json(&self) -> String {
        let mut out = String::new();
        match self.data_type {
            DataType::Counter => self.fields(|_| true).remove("").unwrap_or_default().write_json(&mut out),
            DataType::Set => {
                let members: BTreeSet<&str> = self.current_entries().map(|stored| stored.entry.name()).collect();
                out = serde_json::Value::from_iter(members).to_string();
            }
            DataType::Map => {
                out.push('{');
                for (at, (name, field)) in self.fields(|_| true).into_iter().enumerate() {
                    out.push_str(if at == 0 { "" } else { "," });
                    out.push_str(&serde_json::Value::from(name).to_string());
                    out.push(':');
                    field.write_json(&mut out);
                }
                out.push('}');
            }
        }
        out
    }
}

impl Object {
    /// Returns a time that separates the entries which had expired at `until` from the others, if there are any.
    pub(crate) fn expired_entries_end(&self, until: Wall, now: Wall) -> Option<Wall> {
        let lifetime = |head: &Payload| {
            Some(Lifetime { began: Head::began(head).ok()?, expires_at: head.expires_at, expiry_set: Stamp(0) })
        };
        let is_head = |payload: &&Payload| payload.head_type().is_some();
        let lifetimes: Vec<_> = self.payloads().filter(is_head).filter_map(lifetime).collect();
        let last = *lifetimes.iter().max_by_key(|lifetime| lifetime.end())?;

        let end = match current_lifetime(lifetimes, now) {
            Some(current) => Some(current.began).filter(|began| *began <= until)?,
            None if last.end() <= until => Wall(u64::MAX),
            // Otherwise a key that starts again more often than that would never lose an entry.
            None => last.began,
        };
        self.payloads().any(|payload| payload.written_at < end && !is_head(&payload)).then_some(end)
    }

    /// Returns whether an update that missed a delete or the most recently set expiry would keep a counter, set or map
    /// beyond it.
    pub(crate) fn outlives_its_expiry(&self, now: Wall) -> bool {
        let heads = self.siblings().iter().filter(|sibling| sibling.is_head());
        let mut expiries = heads.flat_map(|head| &head.payloads).map(|payload| payload.expires_at);
        let first = expiries.next();
        if expiries.all(|expiry| Some(expiry) == first) {
            return false;
        }
        let Some(Ok(state)) = State::of(self, now) else { return false };
        if state.has_outlived_delete() {
            return true;
        }

        // The bucket's default is no request to shorten the key's life.
        let chosen = state.inherited.filter(|inherited| inherited.expiry_set != Stamp(0));
        chosen.zip(state.lifetime).is_some_and(|(chosen, current)| chosen.end() < current.end())
    }
}

/// Combines the lifetimes of concurrent heads. The result is the one that ends last, extended back to the start of every
/// other that had not ended when it began.
fn current_lifetime(mut lifetimes: Vec<Lifetime>, now: Wall) -> Option<Lifetime> {
    lifetimes.sort_by_key(|lifetime| Reverse(lifetime.end()));
    let mut current = *lifetimes.first().filter(|last| last.end() > now)?;
    for other in &lifetimes[1..] {
        if other.end() > current.began.min(now) {
            current.began = current.began.min(other.began);
        }
    }
    Some(current)
}
