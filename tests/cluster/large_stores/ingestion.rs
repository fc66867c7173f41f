//! Transfers that store their pages as table files.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use super::store::Ingestion;
use super::*;

/// Ten pages, of which the first four and the last are merged.
pub(super) const VALUES: u64 = 1000;
/// A key in the first page of the run.
pub(super) const KEY_IN_RUN: u64 = 480;

pub(super) async fn source() -> Running {
    let source = Running::with_keys(0).await;
    source.fill("large", 0..VALUES, value(10_000)).await;
    for key in [KEY_IN_RUN + 1, 600] {
        merge(&source.node, "large", key, 1, expiring(FAR_AHEAD)).await;
    }
    source
}

/// Starts a joiner whose store calls `hook` before each step of an ingestion. If that returns false, the step fails.
async fn join(machine: Machine, hook: impl Fn(&Store, Ingestion) -> bool + Send + Sync + 'static) -> Running {
    machine.start_with(|store| store.enable_ingestion(hook)).await
}

fn staged_files(machine: &Machine) -> usize {
    let files = std::fs::read_dir(machine.store_path()).unwrap();
    files.filter(|file| file.as_ref().unwrap().path().extension().is_some_and(|end| end == "staged")).count()
}

/// Waits for the end of the join, and checks the joiner's copy. Returns the number of files that it has ingested.
pub(super) async fn finish(source: Running, joiner: Running) -> u64 {
    until("the joiner has all keys", async || joiner.keys() == VALUES).await;
    embedded::wait_for_one_layout(&[source.node.clone(), joiner.node.clone()]).await;
    assert!(joiner.audit() == source.audit(), "{:?}", joiner.audit().wrong);
    assert_eq!(staged_files(&joiner.machine), 0);
    joiner.wait_for_workers().await;
    joiner.scrub().await;
    let files = joiner.store.take_counts().ingested_files;
    source.stop().await;

    let joiner = join(joiner.stop().await, |_, _| true).await;
    assert_eq!(joiner.keys(), VALUES, "a restart must not undo a finished run");
    joiner.finish().await;
    files
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_of_an_empty_range_are_ingested() {
    let _cpu = cpu::shared().await;
    let source = source().await;
    let joiner = join(Machine::joining(&source), |_, _| true).await;
    assert_eq!(finish(source, joiner).await, 2);
}

/// Starts a joiner, and runs `writes` on it once its run has checked the first page.
pub(super) async fn join_beside(machine: Machine, writes: impl AsyncFnOnce(&Running)) -> Running {
    let is_staging = Arc::new(AtomicBool::new(false));
    let hook = {
        let is_staging = Arc::clone(&is_staging);
        let has_staged = AtomicBool::new(false);
        move |_: &Store, _| {
            is_staging.store(!has_staged.swap(true, SeqCst), SeqCst);
            while is_staging.load(SeqCst) {
                std::thread::sleep(Duration::from_millis(5));
            }
            true
        }
    };
    let joiner = join(machine, hook).await;
    until("the run begins", async || is_staging.load(SeqCst)).await;
    writes(&joiner).await;
    is_staging.store(false, SeqCst);
    joiner
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn range_is_ingested_beside_writes_and_hides_none() {
    let _cpu = cpu::shared().await;
    let source = source().await;
    let writes = async |joiner: &Running| {
        // The first three are in the staged page: a newer value, one with the same census row, and an equal one.
        let staged = [(0, 1, value(1)), (1, 2, expiring(FAR_AHEAD)), (2, 0, value(10_000))];
        let later = (100..500).step_by(25).map(|offset| (offset, offset % 2, value(10_000)));
        for (offset, version, payload) in staged.into_iter().chain(later) {
            merge(&joiner.node, "large", KEY_IN_RUN + offset, version, payload.clone()).await;
            merge(&source.node, "large", KEY_IN_RUN + offset, version, payload).await;
        }
        source.steer("anti-entropy", WorkerCommand::Pause);
        joiner.steer("anti-entropy", WorkerCommand::Pause);
    };
    let joiner = join_beside(Machine::joining(&source), writes).await;
    until("the joiner has all keys", async || joiner.keys() == VALUES).await;
    let ingested = joiner.metric("quorate_ingested_objects_total");
    assert_eq!(finish(source, joiner).await, 2);
    assert!(ingested > Some(400.0), "{ingested:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_of_a_range_with_many_local_keys_are_merged() {
    let _cpu = cpu::shared().await;
    let source = source().await;
    let writes = async |joiner: &Running| joiner.fill("large", 700..VALUES, value(10_000)).await;
    let joiner = join_beside(Machine::joining(&source), writes).await;
    until("the joiner has all keys", async || joiner.keys() == VALUES).await;
    let ingested = joiner.metric("quorate_ingested_objects_total").unwrap();
    assert!((100.0..300.0).contains(&ingested), "{ingested}");
    finish(source, joiner).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_are_merged_after_a_failure() {
    let _cpu = cpu::shared().await;
    for (failing, files) in [(Ingestion::Create(Keyspace::Index), 0), (Ingestion::Add(Keyspace::Index), 1)] {
        let source = source().await;
        let joiner = join(Machine::joining(&source), move |_, step| step != failing).await;
        assert_eq!(finish(source, joiner).await, files);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_undoes_an_unfinished_run() {
    let _cpu = cpu::shared().await;
    for (keyspace, is_added) in [(Keyspace::Objects, false), (Keyspace::Index, false), (Keyspace::Index, true)] {
        let source = source().await;
        let kill = move |store: &Store, step| {
            if step == Ingestion::Add(keyspace) {
                store.steps_left.store(0, SeqCst);
            }
            is_added || !store.is_killed()
        };
        let joiner = join(Machine::joining(&source), kill).await;
        until("the joiner is killed", async || joiner.node.replica().health().is_read_only()).await;
        assert_eq!(joiner.audit().wrong.is_empty(), keyspace == Keyspace::Objects);
        let machine = joiner.stop().await;
        let leftover = machine.store_path().join("objects-9.staged");
        std::fs::write(leftover, "unfinished").unwrap();
        finish(source, join(machine, |_, _| true).await).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_with_a_change_feed_is_merged() {
    let _cpu = cpu::shared().await;
    let source = source().await;
    source.configure("large", serde_json::json!({ "changes": true })).await;
    let joiner = join(Machine::joining(&source), |_, _| true).await;
    assert_eq!(finish(source, joiner).await, 0);
}
