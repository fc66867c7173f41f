//! The boolean options of a write. Each is a query parameter, and a field of the same name in a batch. The server, the
//! client, the OpenAPI document and the reference all use this table.

use crate::kv::{Patch, WriteRequest};
use crate::protocol::types::retry::AttemptLookup;

/// The HTTP method of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WriteMethod {
    Put = 1,
    Patch = 2,
    Delete = 4,
}

const PUT: u8 = WriteMethod::Put as u8;
const PATCH: u8 = WriteMethod::Patch as u8;
const DELETE: u8 = WriteMethod::Delete as u8;

#[cfg_attr(not(all(feature = "http", feature = "client")), allow(dead_code, reason = "each side uses some fields"))]
pub(crate) struct WriteFlag {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    /// The set of methods that accept the parameter.
    methods: u8,
    pub(crate) is_set: fn(&WriteRequest) -> bool,
    pub(crate) set: fn(&mut WriteRequest),
}

#[cfg(feature = "http")]
impl WriteFlag {
    pub(crate) const fn applies_to(&self, method: WriteMethod) -> bool {
        self.methods & method as u8 != 0
    }
}

pub(crate) const WRITE_FLAGS: &[WriteFlag] = &[
    WriteFlag {
        name: "ignore_limits",
        description: "let the key exceed the bucket's limits, up to those of the cluster, as an import does; needs the \
                      manage right",
        methods: PUT | PATCH,
        is_set: |request| request.ignores_limits,
        set: |request| request.ignores_limits = true,
    },
    WriteFlag {
        name: "keep_ttl",
        description: "keep the expiry of a key that has a value; `ttl` then applies only to a new key",
        methods: PUT | PATCH,
        is_set: |request| request.keep_ttl,
        set: |request| request.keep_ttl = true,
    },
    WriteFlag {
        name: "one_round_trip",
        description: "do not read other replicas to look for another attempt, unless the write has `Quorate-Retry-Age`",
        methods: PUT | PATCH | DELETE,
        is_set: |request| request.lookup == AttemptLookup::Never,
        set: |request| request.lookup = AttemptLookup::Never,
    },
    WriteFlag {
        name: "overwrite",
        description: "on a PUT without a context, replace the current values, as `blind_writes=overwrite` does; 428 under \
                      `reject`",
        methods: PUT,
        is_set: |request| request.overwrites,
        set: |request| request.overwrites = true,
    },
    WriteFlag {
        name: "touch",
        description: "on a PATCH without a body, change only the expiry, and with `return=body` get the value; 404 if the key has no value",
        methods: PATCH,
        is_set: |request| request.is_touch(),
        set: |request| request.patch = Some(Patch::Touch),
    },
];

/// Returns the names of the flags that `request` has.
#[cfg(feature = "client")]
pub(crate) fn flags_of(request: &WriteRequest) -> impl Iterator<Item = &'static str> {
    WRITE_FLAGS.iter().filter(|flag| (flag.is_set)(request)).map(|flag| flag.name)
}
