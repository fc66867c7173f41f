//! Compiles scripts, and caches their bytecode. A client's script is always compiled as text.

use std::sync::LazyLock;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, StdLib};
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use super::meter;

const CAPACITY_BYTES: u64 = 16 << 20;

/// Bytecode by a hash of the name and source.
static CACHE: LazyLock<Cache<blake3::Hash, Bytes, BySize>> =
    LazyLock::new(|| Cache::with_weighter(256, CAPACITY_BYTES, BySize));

#[derive(Clone)]
struct BySize;

impl Weighter<blake3::Hash, Bytes> for BySize {
    fn weight(&self, _: &blake3::Hash, bytecode: &Bytes) -> u64 {
        128 + bytecode.len() as u64
    }
}

/// Returns the bytecode of `source`. If it is not cached, `check` may refuse to compile it.
pub(super) fn compile<E>(
    name: &str,
    source: &[u8],
    check: impl FnOnce() -> Result<(), E>,
    failure: impl FnOnce(mlua::Error) -> E,
) -> Result<Bytes, E> {
    let key = blake3::Hasher::new().update(name.as_bytes()).update(source).finalize();
    if let Some(bytecode) = CACHE.get(&key) {
        return Ok(bytecode);
    }
    check()?;
    // In a state of its own, the compiler's garbage cannot make a script's steps depend on the cache.
    let dump = |lua: Lua| Ok(lua.load(source).set_name(name).set_mode(ChunkMode::Text).into_function()?.dump(false));
    let bytecode = Bytes::from(meter::new_state(StdLib::NONE).and_then(dump).map_err(failure)?);
    CACHE.insert(key, bytecode.clone());
    Ok(bytecode)
}

pub(super) fn load(lua: &Lua, bytecode: &[u8]) -> mlua::Result<Function> {
    lua.load(bytecode).set_mode(ChunkMode::Binary).into_function()
}
