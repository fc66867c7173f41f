//! Runs `build.rs` as cargo would for other systems.

use std::process::Command;

use crate::read;

#[test]
fn build_for_macos_warns_unless_rocksdb_flushes_the_drive() {
    let root = tempfile::tempdir().unwrap();
    std::fs::write(root.path().join("build.rs"), read("build.rs")).unwrap();
    let compiled = Command::new("rustc").args(["--edition=2024", "build.rs"]).current_dir(&root).status().unwrap();
    assert!(compiled.success());

    let warns = |more: &[(&str, &str)]| {
        let target = "aarch64-apple-darwin";
        let mac = [("TARGET", target), ("HOST", target), ("CARGO_CFG_TARGET_VENDOR", "apple")];
        let mut script = Command::new(root.path().join("build"));
        script.env_clear().envs(mac).env("CARGO_FEATURE_ROCKSDB", "1").envs(more.iter().copied());
        let output = String::from_utf8(script.output().unwrap().stdout).unwrap();
        assert_eq!(output.contains("cargo::warning="), output.contains("cargo::rustc-cfg=incomplete_flush"));
        output.contains("cargo::warning=")
    };
    assert!(warns(&[]));
    assert!(warns(&[("CXXFLAGS", "-O2"), ("CXXFLAGS_x86_64_apple_darwin", "-DHAVE_FULLFSYNC")]));
    assert!(!warns(&[("CXXFLAGS", "-O2 -DHAVE_FULLFSYNC")]));
    assert!(!warns(&[("CXXFLAGS_aarch64_apple_darwin", "-DHAVE_FULLFSYNC")]));
    assert!(!warns(&[("CARGO_CFG_TARGET_VENDOR", "unknown")]));
}
