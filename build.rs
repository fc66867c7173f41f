//! Tells the crate whether it is optimised, has TLS, and whether RocksDB's flushes are incomplete. Also records the directory
//! of a prebuilt RocksDB in each executable, so that it starts without `LD_LIBRARY_PATH`.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rustc-check-cfg=cfg(unoptimised)");
    println!("cargo::rustc-check-cfg=cfg(incomplete_flush)");
    println!("cargo::rustc-check-cfg=cfg(tls)");
    if env::var_os("CARGO_FEATURE_TLS").is_some() || env::var_os("CARGO_FEATURE_TLS_RING").is_some() {
        println!("cargo::rustc-cfg=tls");
    }
    if env::var("OPT_LEVEL").is_ok_and(|level| level == "0") {
        println!("cargo::rustc-cfg=unoptimised");
    }
    if let (Ok(directory), Some(_)) = (env::var("ROCKSDB_LIB_DIR"), env::var_os("CARGO_CFG_UNIX")) {
        println!("cargo::rustc-link-arg=-Wl,-rpath,{directory}");
    }
    if has_incomplete_flush() {
        println!("cargo::rustc-cfg=incomplete_flush");
        println!(
            "cargo::warning=RocksDB will not flush the drive's cache, so a node with a data directory needs durability=os; add \
             -DHAVE_FULLFSYNC to CXXFLAGS"
        );
    }
}

/// Returns whether cargo compiles RocksDB for an Apple system without `F_FULLFSYNC`. The build script of a dependency cannot
/// set that flag, and cargo reads `.cargo/config.toml` only in a checkout.
fn has_incomplete_flush() -> bool {
    let compiles_rocksdb = env::var_os("CARGO_FEATURE_ROCKSDB").is_some() && env::var_os("ROCKSDB_LIB_DIR").is_none();
    if !compiles_rocksdb || env::var("CARGO_CFG_TARGET_VENDOR").as_deref() != Ok("apple") {
        return false;
    }

    // The `cc` crate reads these variables.
    let target = env::var("TARGET").unwrap_or_default();
    let kind = if env::var("HOST").is_ok_and(|host| host == target) { "HOST" } else { "TARGET" };
    let names = [
        format!("CXXFLAGS_{target}"),
        format!("CXXFLAGS_{}", target.replace('-', "_")),
        format!("{kind}_CXXFLAGS"),
        "CXXFLAGS".to_owned(),
    ];
    for name in &names {
        println!("cargo::rerun-if-env-changed={name}");
    }
    !names.iter().any(|name| env::var(name).is_ok_and(|flags| flags.contains("-DHAVE_FULLFSYNC")))
}
