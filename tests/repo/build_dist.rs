//! Runs `scripts/packaging/dist` with stand-ins for the compiler and the binary.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::read;
use crate::tools::output_text;

/// Replaces the functions that need a toolchain. The empty `seq` skips the check for ports, of which none is used.
const STAND_INS: &str = r#"
prepare() { :; }
seq() { :; }
rustc() { echo "$ROOT/src"; }
cargo() { echo "flag:${PROFILE_FLAG%%=*}" >>steps; }
"#;
const BINARY: &str = "#!/bin/sh\ncase $1 in server | bucket) ;; *) echo $1 >>steps; exit 1 ;; esac\n";

/// Runs a shell command that must succeed, and returns the builds and training steps that it made.
fn steps_of(line: &str) -> String {
    let root = tempfile::tempdir().unwrap();
    for (path, text) in [
        ("scripts/packaging/dist", &*read("scripts/packaging/dist")),
        ("scripts/packaging/train", &read("scripts/packaging/train")),
        ("scripts/lib.sh", &(read("scripts/lib.sh") + STAND_INS)),
        ("src/lib.rs", ""),
        ("bin/llvm-profdata", "#!/bin/sh\n"),
        ("target/dist/quorate", BINARY),
    ] {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let mut shell = Command::new("sh");
    let output = shell.args(["-c", line]).current_dir(&root).env("CARGO_TARGET_DIR", "target").output().unwrap();
    assert!(output.status.success(), "{}", output_text(&output));
    fs::read_to_string(root.path().join("steps")).unwrap()
}

#[test]
fn failed_training_falls_back_to_a_plain_build() {
    assert_eq!(steps_of("bash scripts/packaging/dist"), "flag:-Cprofile-generate\nbench\nflag:\n");
}

#[test]
fn image_compiles_once_unless_asked_to_train() {
    let dockerfile = read("Dockerfile");
    let default = dockerfile.lines().find_map(|line| line.strip_prefix("ARG PGO=")).unwrap();
    let (_, command) = dockerfile.lines().find_map(|line| line.split_once("CARGO_TARGET_DIR=/src/target ")).unwrap();
    let steps = |pgo: &str| steps_of(&format!("PGO={pgo}; bash {}", command.trim_end_matches('\\')));
    assert_eq!(steps(default), "flag:\n");
    assert!(steps("true").starts_with("flag:-Cprofile-generate"));
}
