//! A store survives a power cut before any of its syncs, and the failure of any one. `QUORATE_FULL=1` tries every sync,
//! and the default run a part of them.

use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use quorate::indexes::{IndexKv as _, IndexSpec};
use quorate::platform::storage::{Maintenance as _, Urgency};

use super::disk::{Cut, Disk, Loss};
use super::ingestion::{self, KEY_IN_RUN, VALUES};
use super::store::is_on_thread;
use super::*;

const DOCUMENTS: u64 = 1500;
const PURGED_VALUES: u64 = 80;
const PURGED_VALUE_BYTES: usize = 64 << 10;

/// Returns the distance between the syncs that a test tries.
fn stride(default: usize) -> usize {
    if std::env::var_os("QUORATE_FULL").is_some() { 1 } else { default }
}

/// Makes a machine flush its writes, and records its syncs.
fn record(machine: &mut Machine) -> Arc<Disk> {
    machine.config.node.durability = Durability::Flush;
    Disk::create(&machine.store_path())
}

fn after_cut(machine: &Machine, cut: &Cut, loss: Loss) -> Machine {
    println!("power cut before the sync of {:?}, with the loss of {loss:?}", cut.before);
    let restored = Machine { config: machine.config.clone(), directory: tempfile::tempdir().unwrap() };
    cut.restore(&restored.store_path(), loss);
    restored
}

/// Makes the sync fail that has this `number` among those that `counts` selects. The flag is set once it has.
fn fail_sync(disk: &Disk, number: usize, counts: fn(&str) -> bool) -> Arc<AtomicBool> {
    let has_failed = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&has_failed);
    let syncs = AtomicUsize::new(0);
    disk.before_syncs(move |name| {
        let fails = counts(name) && syncs.fetch_add(1, SeqCst) == number;
        if fails {
            println!("sync {number} fails, of {name:?}");
            flag.store(true, SeqCst);
        }
        !fails
    });
    has_failed
}

async fn kill(running: Running) -> Machine {
    running.store.steps_left.store(0, SeqCst);
    running.stop().await
}

/// The work of a single node that has been acknowledged.
#[derive(Clone, Copy, Default, Debug)]
struct Acknowledged {
    documents: u64,
    has_index: bool,
    has_purged: bool,
}

/// Writes, builds an index and purges, with flushes of the memtables in between. Reports each step, and ends at an error.
async fn work(running: &Running, report: impl Fn(Acknowledged)) -> Option<()> {
    let node = &running.node;
    let replica = node.replica();
    let write = async |name, keys: Range<u64>, payload: Payload| {
        let requests = keys.map(|key| replica.merge(merge_request(node, name, key, 0, payload.clone())));
        futures_util::future::try_join_all(requests).await.ok()
    };
    let mut done = Acknowledged::default();
    write("purged", 0..PURGED_VALUES, random_value(PURGED_VALUE_BYTES)).await?;
    running.store.flush_buffers().ok()?;
    for end in [500, 1000, DOCUMENTS - 2, DOCUMENTS - 1, DOCUMENTS] {
        write("large", done.documents..end, document(1, 0)).await?;
        done.documents = end;
        report(done);
    }
    node.create_index(bucket("large"), "i".into(), IndexSpec::new(["/field"]), TIMEOUT).await.ok()?;
    done.has_index = true;
    report(done);
    running.expect_rows(1, DOCUMENTS as usize).await;
    node.purge_bucket(bucket("purged"), TIMEOUT).await.ok()?;
    done.has_purged = true;
    report(done);
    until("the purge ends", async || running.keys() == DOCUMENTS).await;
    running.store.flush_buffers().ok()
}

/// Starts a node, and checks that it has the acknowledged work, finishes the rest, and is consistent.
async fn check_restart(machine: Machine, done: Acknowledged) -> Running {
    let running = machine.start_with_files().await;
    running.wait_for_workers().await;
    let layout = running.node.layouts().newest().unwrap();
    let is_stored = |key: &u64| {
        let place = Place::of(layout.grid(), &id("large", *key), 0);
        running.store.get(Keyspace::Objects, &place.stored).unwrap().is_some()
    };
    assert_eq!((0..done.documents).find(|key| !is_stored(key)), None, "an acknowledged write is lost");
    let documents = (0..DOCUMENTS).filter(is_stored).count();
    if done.has_index || !running.node.indexes(bucket("large"), TIMEOUT).await.unwrap().is_empty() {
        running.expect_rows(1, documents).await;
    }
    if done.has_purged || layout.settings(&bucket("purged")).generation > 0 {
        until("the purge ends", async || running.keys() == DOCUMENTS).await;
        let is_planned = running.store.plan_compaction(Urgency::Normal).unwrap().is_some();
        assert!(is_planned || has_freed_the_purged_space(&running), "the purged space would not return");
    }
    until("the keys are counted", async || running.is_counted()).await;
    running.scrub().await;
    embedded::audit(&running.node, 1);
    running
}

fn has_freed_the_purged_space(running: &Running) -> bool {
    running.store.rocks.figures().unwrap().tables < PURGED_VALUES * PURGED_VALUE_BYTES as u64 / 2
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_an_index_build_and_a_purge_survive_power_cuts() {
    let _cpu = cpu::shared().await;
    let mut machine = Machine::new("n1", Vec::new());
    let disk = record(&mut machine);
    let running = machine.start().await;
    let reports = Mutex::new(vec![(0, Acknowledged::default())]);
    work(&running, |done| reports.lock().unwrap().push((disk.position(), done))).await.unwrap();
    let cuts = disk.cuts();
    let machine = running.stop().await;
    let reports = reports.into_inner().unwrap();
    let done_at = |position| reports.iter().rfind(|(since, _)| *since <= position).unwrap().1;
    assert!(cuts.iter().any(|cut| cut.before.ends_with(".sst")), "RocksDB's syncs were not recorded");

    for (position, cut) in cuts.iter().enumerate().rev().step_by(stride(12)) {
        for loss in [Loss::Everything, Loss::Random(position as u64)] {
            check_restart(after_cut(&machine, cut, loss), done_at(position)).await.stop().await;
        }
    }
    let machine = after_cut(&machine, cuts.last().unwrap(), Loss::Everything);
    let running = check_restart(machine, done_at(cuts.len())).await;
    until("the space is free", async || has_freed_the_purged_space(&running)).await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_an_index_build_and_a_purge_survive_a_failed_sync() {
    let _cpu = cpu::shared().await;
    for number in (0..).step_by(stride(13)) {
        let mut machine = Machine::new("n1", Vec::new());
        let disk = record(&mut machine);
        let running = machine.start().await;
        let has_failed = fail_sync(&disk, number, |_| true);
        let done = Mutex::default();
        tokio::select! {
            _ = work(&running, |now| *done.lock().unwrap() = now) => {}
            () = until("the node is read-only", async || running.node.replica().health().is_read_only()) => {}
        }
        let machine = kill(running).await;
        disk.before_syncs(|_| true);
        check_restart(machine, done.into_inner().unwrap()).await.stop().await;
        if !has_failed.load(SeqCst) {
            return assert!(number > 0);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn index_is_complete_after_a_power_cut_that_leaves_a_gap_between_two_logs() {
    let _cpu = cpu::shared().await;
    let mut machine = Machine::new("n1", Vec::new());
    let disk = record(&mut machine);
    let running = machine.start().await;
    running.fill("large", 0..KEYS / 2, document(1, 0)).await;
    running.steer("indexes", WorkerCommand::Pause);
    running.create_index().await;
    embedded::wait_for_one_layout(std::slice::from_ref(&running.node)).await;

    // A flush starts a new log in the middle of the build. Its sync of the old log hangs, in one of RocksDB's threads.
    let is_hung = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_hung);
    let has_hung = AtomicBool::new(false);
    disk.before_syncs(move |name| {
        if name.ends_with(".log") && std::thread::current().name().is_none() && !has_hung.swap(true, SeqCst) {
            flag.store(true, SeqCst);
            wait_while(|| flag.load(SeqCst));
        }
        true
    });
    let store = Arc::downgrade(&running.store);
    let flag = Arc::clone(&is_hung);
    let scans = AtomicUsize::new(0);
    *running.store.during_scans.lock().unwrap() = Some(Arc::new(move || {
        let store = store.upgrade().unwrap();
        let has_entries =
            store.rocks.scan(Keyspace::Meta, Bound::Included(b"~index/"), Bound::Unbounded).next().is_some();
        if has_entries && scans.fetch_add(1, SeqCst) == 0 {
            std::thread::spawn(move || store.rocks.flush_buffers());
            wait_while(|| !flag.load(SeqCst));
        }
    }));
    running.steer("indexes", WorkerCommand::Resume);
    running.expect_rows(1, KEYS as usize / 2).await;
    let cut = disk.cuts().pop().unwrap();
    assert!(is_hung.swap(false, SeqCst));

    let running = after_cut(&running.stop().await, &cut, Loss::OlderLogs).start().await;
    running.expect_rows(1, KEYS as usize / 2).await;
    running.finish().await;
}

fn wait_while(condition: impl Fn() -> bool) {
    while condition() {
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Writes keys that only the joiner has in this version: one in the staged page, and one in a later page.
async fn write_own_keys(joiner: &Running) -> Vec<MergeRequest> {
    let requests = [KEY_IN_RUN, 800].map(|key| merge_request(&joiner.node, "large", key, 1, value(1)));
    for request in &requests {
        joiner.node.replica().merge(request.clone()).await.unwrap();
    }
    requests.into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ingestion_beside_writes_survives_power_cuts() {
    let _cpu = cpu::shared().await;
    let source = ingestion::source().await;
    let mut machine = Machine::joining(&source);
    let disk = record(&mut machine);
    let mut own = Vec::new();
    let mut first = 0;
    let writes = async |joiner: &Running| {
        own = write_own_keys(joiner).await;
        first = disk.position();
    };
    let joiner = ingestion::join_beside(machine, writes).await;
    until("the joiner has all keys", async || joiner.keys() == VALUES).await;
    let cuts = disk.cuts();
    assert_eq!(joiner.store.take_counts().ingested_files, 2);
    let checkpoint = quorate::dynamo::cluster::resume_key(PARTITION, source.node.replica().identity().store());
    let transferred = source.audit().records;
    source.stop().await;
    let machine = joiner.stop().await;

    for (position, cut) in cuts.iter().enumerate().skip(first).rev().step_by(stride(2)) {
        for loss in [Loss::Everything, Loss::Random(position as u64)] {
            let joiner = after_cut(&machine, cut, loss).start_with_files().await;
            let records = embedded::audit(&joiner.node, 1).records;
            assert!(
                own.iter().all(|write| records.get(&write.place.stored) == Some(&write.record)),
                "a write is hidden"
            );
            let resume_after = joiner.store.get(Keyspace::Meta, &checkpoint).unwrap().map(|point| point.slice(8..));
            let mut covered = transferred.range(..=resume_after.unwrap_or_default());
            assert!(covered.all(|(stored, _)| records.contains_key(stored)), "the transfer would skip a key");
            kill(joiner).await;
        }
    }
}

/// Fails one of the syncs from the start of a run on, restarts the joiner, and finishes the join. Returns false if the
/// join has fewer syncs.
async fn join_with_failed_sync(number: usize, counts: fn(&str) -> bool, has_writes: bool) -> bool {
    let source = ingestion::source().await;
    let mut machine = Machine::joining(&source);
    let disk = record(&mut machine);
    let mut has_failed = Arc::default();
    let prepare = async |joiner: &Running| {
        if has_writes {
            for write in write_own_keys(joiner).await {
                source.node.replica().merge(write).await.unwrap();
            }
        }
        has_failed = fail_sync(&disk, number, counts);
    };
    let joiner = ingestion::join_beside(machine, prepare).await;
    let has_ended = async || joiner.node.replica().health().is_read_only() || joiner.keys() == VALUES;
    until("the transfer ends", has_ended).await;
    let machine = kill(joiner).await;
    disk.before_syncs(|_| true);
    ingestion::finish(source, machine.start_with_files().await).await;
    has_failed.load(SeqCst)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joiner_restarts_after_a_failed_sync_of_the_manifest() {
    let _cpu = cpu::shared().await;
    // Without writes, the storage thread syncs it once for each of the run's two files.
    let is_ingestion = |name: &str| name.starts_with("MANIFEST") && is_on_thread("storage-");
    for number in 0..2 {
        assert!(join_with_failed_sync(number, is_ingestion, false).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ingestion_beside_writes_survives_a_failed_sync() {
    let _cpu = cpu::shared().await;
    let mut number = 0;
    while join_with_failed_sync(number, |_| true, true).await {
        number += stride(14);
    }
    assert!(number > 0);
}

#[test]
fn record_of_damage_survives_a_power_cut() {
    let _cpu = cpu::shared_blocking();
    let mut machine = Machine::new("n1", Vec::new());
    let disk = record(&mut machine);
    let store = Store::open(machine.directory.path());
    let mut batch = Batch::new();
    batch.put(Keyspace::Objects, "key", random_value(1000).value.unwrap());
    store.commit(batch, Durability::Flush).unwrap();
    store.flush_buffers().unwrap();
    let files = std::fs::read_dir(machine.store_path()).unwrap().map(|file| file.unwrap().path());
    for table in files.filter(|path| path.extension().is_some_and(|extension| extension == "sst")) {
        let file = std::fs::File::options().write(true).open(table).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, b"damage", 600).unwrap();
    }
    assert!(store.get(Keyspace::Objects, b"key").is_err());
    let restored = after_cut(&machine, &disk.cuts().pop().unwrap(), Loss::Everything);
    assert!(Store::open(restored.directory.path()).damage().is_some());
}
