//! Replays every fuzz corpus file through its fuzz target.
//!
//! To regenerate the seed inputs from real encodings: `QUORATE_WRITE_CORPORA=1 scripts/test contracts corpora`.

mod resp;
mod stored;
mod wire;

use std::path::PathBuf;

fn folder(target: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(target)
}

/// Runs each corpus file whole, then truncated and corrupted at each of its first 400 bytes.
fn replay_corpus(target: &str, run: fn(&[u8])) {
    let mut seen = 0;
    for entry in std::fs::read_dir(folder(target)).unwrap() {
        let bytes = std::fs::read(entry.unwrap().path()).unwrap();
        run(&bytes);
        for index in 0..bytes.len().min(400) {
            run(&bytes[..index]);
            let mut damaged = bytes.clone();
            damaged[index] ^= 0x55;
            run(&damaged);
        }
        seen += 1;
    }
    assert!(seen > 0, "no corpus for {target}");
}

fn save(target: &str, name: &str, bytes: &[u8]) {
    std::fs::create_dir_all(folder(target)).unwrap();
    std::fs::write(folder(target).join(name), bytes).unwrap();
}

/// Returns whether the seed inputs should be regenerated.
fn should_regenerate() -> bool {
    std::env::var_os("QUORATE_WRITE_CORPORA").is_some()
}
