//! The number of table files that stay open, and their compression.

use std::fs;
use std::path::{Path, PathBuf};

use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, Options};

use super::{admin, cluster, count, files, put, until};
use crate::support::cpu;
use crate::support::server::start_all;

fn is_table(path: &Path) -> bool {
    path.extension() == Some("sst".as_ref())
}

/// Rewrites the values of a closed store into the smallest possible table files.
fn split_tables(store: &Path) {
    let mut options = Options::default();
    options.set_disable_auto_compactions(true);
    options.set_compression_type(rocksdb::DBCompressionType::None);
    options.set_target_file_size_base(1024);
    options.set_max_open_files(64);
    let families = DB::list_cf(&options, store).unwrap().into_iter().map(|name| (name, options.clone()));
    let db = DB::open_cf_with_opts(&options, store, families).unwrap();
    let mut forced = CompactOptions::default();
    forced.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    db.compact_range_cf_opt(db.cf_handle("objects").unwrap(), None::<&[u8]>, None::<&[u8]>, &forced);
}

#[tokio::test]
async fn more_than_512_table_files_stay_open_unless_configured() {
    const KEYS: u64 = 1400;
    const SIZE: usize = 5000;
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = cluster(1, root.path());
    servers[0].set("node.durability", "os");
    // A hard limit of 4,096 descriptors is then enough.
    servers[0].set("node.limits.connections", "100");
    start_all(&mut servers).await;
    let server = &mut servers[0];
    put(server, 0..KEYS, SIZE).await;
    assert!(server.terminate().success());
    split_tables(&server.directory.join("store"));
    for expected in [700..usize::MAX, 1..600] {
        server.start();
        server.wait_until_up(1).await;
        assert_eq!(count(server, 0..KEYS, SIZE).await as u64, KEYS);
        let descriptors = files(&PathBuf::from(format!("/proc/{}/fd", server.pid())));
        let open = descriptors.filter(|link| fs::read_link(link).is_ok_and(|path| is_table(&path))).count();
        assert!(expected.contains(&open), "{open} table files are open, not {expected:?}");
        assert!(server.terminate().success());
        server.set("node.storage.open_files", "512");
    }
}

#[tokio::test]
async fn new_cluster_writes_zstd_before_and_after_a_restart() {
    const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
    let has_zstd = |path: PathBuf| fs::read(path).is_ok_and(|bytes| bytes.windows(4).any(|at| at == ZSTD_MAGIC));
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = cluster(2, root.path());
    for starts in 1..=2 {
        start_all(&mut servers).await;
        put(&servers[0], 0..100, 1).await;
        for server in &servers {
            until("zstd is on", async || server.log().matches("use zstd").count() == starts).await;
            assert!(admin(server, &["compact"]).status.success());
        }
        for server in &mut servers {
            assert!(server.terminate().success());
            assert!(files(&server.directory.join("store")).filter(|path| is_table(path)).any(has_zstd));
        }
    }
}
