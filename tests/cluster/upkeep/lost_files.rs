//! Missing and truncated table files, and `quorate snapshot verify`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use serde_json::Value;

use super::damage::{assert_refused_unchanged, flip_in, salvage_and_check, start_and_sync};
use super::{admin, cluster, count, files, has_warning, put};
use crate::support::cpu;
use crate::support::process::{quorate, stderr, stdout};
use crate::support::server::{Server, start_all};

const ROUNDS: u64 = 6;
const KEYS_PER_ROUND: u64 = 10;
const KEYS: u64 = ROUNDS * KEYS_PER_ROUND;
const SIZE: usize = 1000;

/// Starts a cluster whose first node has more table files than RocksDB opens at startup.
async fn with_many_tables(size: usize, root: &Path) -> Vec<Server> {
    let mut servers = cluster(size, root);
    servers[0].set("node.storage.open_files", "32");
    start_all(&mut servers).await;
    for round in 0..ROUNDS {
        put(&servers[0], round * KEYS_PER_ROUND..(round + 1) * KEYS_PER_ROUND, SIZE).await;
        // A snapshot writes one table file per keyspace.
        assert!(create_snapshot(&servers[0], &format!("s{round}")).status.success());
        if let Some(previous) = round.checked_sub(1) {
            assert!(admin(&servers[0], &["snapshot", "delete", &format!("s{previous}"), "--yes"]).status.success());
        }
    }
    servers
}

fn create_snapshot(server: &Server, name: &str) -> Output {
    admin(server, &["snapshot", "create", "--name", name])
}

/// Returns the table files with values, oldest first.
fn value_tables(store: &Path) -> Vec<PathBuf> {
    // The end of the table property `rocksdb.column.family.name`, followed by its value. A compaction of another keyspace
    // can remove a listed file.
    let has_values =
        |path: &PathBuf| fs::read(path).is_ok_and(|bytes| bytes.windows(11).any(|at| at == b"nameobjects"));
    let mut tables: Vec<_> =
        files(store).filter(|path| path.extension() == Some("sst".as_ref())).filter(has_values).collect();
    tables.sort();
    assert!(tables.len() as u64 >= ROUNDS, "{tables:?}");
    tables
}

/// Replaces a file by its first half, without changing its hard links.
fn truncate(path: &Path) {
    let bytes = fs::read(path).unwrap();
    fs::remove_file(path).unwrap();
    fs::write(path, &bytes[..bytes.len() / 2]).unwrap();
}

fn remove(path: &Path) {
    fs::remove_file(path).unwrap();
}

fn name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

fn verify(path: &Path) -> Output {
    quorate(["snapshot", "verify"]).arg(path).output().unwrap()
}

#[tokio::test]
async fn any_lost_table_stops_the_start_and_salvage_recovers_it_from_replicas() {
    let (_cpu, root) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    let mut servers = with_many_tables(2, root.path()).await;
    let (server, others) = servers.split_first_mut().unwrap();
    assert!(server.terminate().success());
    let tables = value_tables(&server.directory.join("store"));
    for (table, damage) in tables.iter().zip([remove, truncate].iter().cycle()) {
        let intact = fs::read(table).unwrap();
        damage(table);
        assert_refused_unchanged(server).await;
        assert!(server.log().contains(name(table)), "{}", server.log());
        fs::write(table, intact).unwrap();
    }
    remove(&tables[0]);
    truncate(&tables[1]);
    salvage_and_check(server);
    start_and_sync(server, 2).await;
    others[0].kill();
    assert_eq!(count(server, 0..KEYS, SIZE).await as u64, KEYS);
}

#[tokio::test]
async fn table_lost_while_running_is_reported_and_fails_snapshots() {
    for damage in [truncate, remove] {
        let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
        let server = &with_many_tables(1, root.path()).await[0];
        let table = &value_tables(&server.directory.join("store"))[0];
        damage(table);
        let failed = create_snapshot(server, "after");
        assert!(!failed.status.success() && stderr(&failed).contains(name(table)), "{}", stderr(&failed));
        assert!(has_warning(&server.client().status().await.unwrap(), "disk_damaged"));
        assert!(stdout(&admin(server, &["doctor"])).contains(name(table)));
        let kept: Vec<_> = files(&server.directory.join("snapshots")).collect();
        assert!(matches!(&kept[..], [only] if name(only) == "s5" && verify(only).status.success()), "{kept:?}");
    }
}

#[tokio::test]
async fn lost_table_is_noticed_without_a_request() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let server = &with_many_tables(1, root.path()).await[0];
    remove(&value_tables(&server.directory.join("store"))[0]);
    server.wait_for("it reports the damage", |status| has_warning(status, "disk_damaged")).await;
    let (_, body) = server.readyz().await.unwrap();
    assert!(body.contains("store is damaged"), "a rolling restart would go on to the next node: {body}");
}

/// Rewrites a part's checksums, as if its files had been damaged before the snapshot.
fn rewrite_checksums(part: &Path) {
    let line = |path: PathBuf| format!("{}  store/{}\n", blake3::hash(&fs::read(&path).unwrap()), name(&path));
    fs::write(part.join("SUMS"), files(&part.join("store")).map(line).collect::<String>()).unwrap();
}

#[tokio::test]
async fn verify_finds_damage_from_before_and_after_the_snapshot() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let server = &mut with_many_tables(1, root.path()).await[0];
    server.kill();
    let snapshots = server.directory.join("snapshots");
    let (part, store) = (snapshots.join("s5"), snapshots.join("s5/store"));
    let tables = value_tables(&store);
    let originals = files(&store).chain(["SUMS", "snapshot.json"].map(|file| part.join(file)));
    let originals: Vec<_> = originals.map(|path| (fs::read(&path).unwrap(), path)).collect();
    let expect = |problems: &[&str]| {
        let output = verify(&part);
        let text = stdout(&output);
        assert!(output.status.code() == Some(1) && problems.iter().all(|problem| text.contains(problem)), "{text}");
        originals.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    };

    remove(&tables[0]);
    truncate(&tables[1]);
    expect(&[&format!("{} is missing", name(&tables[0])), &format!("{} is damaged", name(&tables[1]))]);
    for (table, damage) in tables.iter().zip([remove, truncate].iter().cycle()) {
        damage(table);
        rewrite_checksums(&part);
        expect(&[name(table)]);
    }
    assert!(flip_in(&store, "sst", 0));
    rewrite_checksums(&part);
    expect(&["checksum mismatch", name(&tables[0])]);
    // A restore would leave out a file that is not listed.
    let sums = fs::read_to_string(part.join("SUMS")).unwrap();
    let others: Vec<_> = sums.lines().filter(|line| !line.contains(name(&tables[0]))).collect();
    fs::write(part.join("SUMS"), others.join("\n")).unwrap();
    expect(&[name(&tables[0])]);
    fs::write(part.join("SUMS"), "").unwrap();
    expect(&["CURRENT"]);
    truncate(&part.join("snapshot.json"));
    expect(&["snapshot.json"]);

    let output = quorate(["snapshot", "verify", "-o", "json"]).arg(&snapshots).output().unwrap();
    assert!(output.status.success(), "{}", stdout(&output));
    let report = &serde_json::from_slice::<Value>(&output.stdout).unwrap()["parts"][0];
    assert_eq!((&report["snapshot"], &report["files"]), (&"s5".into(), &(originals.len() - 2).into()));
    assert_eq!(files(&store).count(), originals.len() - 2, "the check must not add files");
    assert_eq!(verify(root.path()).status.code(), Some(3));
}
