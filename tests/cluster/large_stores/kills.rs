//! Work that loses its process after every step still ends, and loses nothing.

use std::sync::atomic::Ordering::SeqCst;

use super::*;

/// Starts the node again and again, each time for one step, until `is_done`. Returns it with the number of kills.
async fn kill_after_each_step(mut machine: Machine, is_done: impl Fn(&Running) -> bool) -> (Running, u32) {
    for kills in 0..20 {
        let running = machine.start_with(|store| store.steps_left.store(1, SeqCst)).await;
        until("the node takes a step", async || running.store.is_killed() || is_done(&running)).await;
        if !running.store.is_killed() {
            running.store.steps_left.store(u64::MAX, SeqCst);
            running.wait_for_workers().await;
            running.scrub().await;
            return (running, kills);
        }
        machine = running.stop().await;
        let wrong = replica::audit(&*Store::open(machine.directory.path()), Grid::new(1).unwrap()).unwrap().wrong;
        // A purge removes a generation's size with its last step.
        assert!(wrong.iter().all(|row| row.starts_with("census") && row.contains("purged")), "{wrong:?}");
    }
    panic!("the work does not resume");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purge_resumes() {
    let _cpu = cpu::shared().await;
    let running = Running::with_keys(100).await;
    running.fill("unchanged", 0..100, value(10)).await;
    let kept = running.audit().records;
    running.fill("purged", 0..KEYS, value(10)).await;
    running.steer("purging", WorkerCommand::Pause);
    running.node.purge_bucket(bucket("purged"), TIMEOUT).await.unwrap();
    let (running, kills) = kill_after_each_step(running.stop().await, |running| running.keys() == 200).await;
    assert!(kills >= 3, "{kills}");
    assert_eq!(running.audit().records, kept);
    running.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn count_of_an_old_directory_resumes_and_finds_its_due_keys() {
    let _cpu = cpu::shared().await;
    let running = Running::with_keys(3000).await;
    let kept = running.audit().records;
    running.steer("expiry", WorkerCommand::Pause);
    running.steer("collection", WorkerCommand::Pause);
    running.fill("large", 3000..3100, expiring(LONG_AGO)).await;
    running.fill("large", 3100..3200, tombstone()).await;
    let (running, kills) = kill_after_each_step(running.stop().await.remove_census(), Running::is_counted).await;
    assert!(kills >= 3, "{kills}");
    running.remove_due_keys(3000).await;
    assert_eq!(running.audit().records, kept);
    running.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn census_is_discarded_after_an_earlier_release_has_run() {
    let _cpu = cpu::shared().await;
    let machine = Running::with_keys(100).await.stop().await;
    let run_earlier_release = |store: &Store| {
        let sizes = store.scan(Keyspace::Merkle, Bound::Included(b"\xffs"), Bound::Unbounded).next();
        let mut batch = Batch::new();
        batch.add(Keyspace::Merkle, sizes.unwrap().unwrap().0, 1);
        batch.put(Keyspace::Meta, "identity/boot", vec![1; 8]);
        store.commit(batch, Durability::Flush).unwrap();
    };
    let running = machine.start_with(run_earlier_release).await;
    until("the keys are counted", async || running.is_counted()).await;
    running.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_and_resync_resume() {
    let _cpu = cpu::shared().await;
    let source = Running::with_keys(0).await;
    source.fill("large", 0..2500, value(500)).await;
    let (joiner, kills) = kill_after_each_step(Machine::joining(&source), |joiner| joiner.keys() == 2500).await;
    assert!(kills >= 3, "{kills}");
    assert_eq!(joiner.audit(), source.audit());
    // A further layout makes the joiner a voter, and any layout change restarts a resync.
    joiner.node.wait_until_ready().await.unwrap();
    embedded::wait_for_one_layout(&[source.node.clone(), joiner.node.clone()]).await;

    // Ten pages, of which the joiner merges nine before it is killed.
    joiner.steer("mending", WorkerCommand::Pause);
    joiner.node.replica().gc().flag_rollback(PARTITION).await.unwrap();
    source.fill("later", 0..1000, value(10_000)).await;
    joiner.store.steps_left.store(9, SeqCst);
    joiner.steer("mending", WorkerCommand::Resume);
    until("the joiner is killed", async || joiner.store.is_killed()).await;
    let machine = joiner.stop().await;
    source.store.take_counts();
    let joiner = machine.start().await;
    until("the resync ends", async || joiner.node.replica().health().is_healthy()).await;
    let counts = source.store.take_counts();
    assert!((1..500).contains(&counts.reads), "{counts:?}");
    assert_eq!(joiner.audit(), source.audit());
    joiner.finish().await;
    source.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_moved_leaves_are_recomputed() {
    let _cpu = cpu::shared().await;
    let running = Running::with_leaves(2000).await;
    running.steer("purging", WorkerCommand::Pause);
    running.set_n("large", 2).await;
    running.store.steps_left.store(2, SeqCst);
    running.steer("purging", WorkerCommand::Resume);
    until("the node is killed", async || running.store.is_killed()).await;
    assert!(!running.audit().wrong.is_empty(), "the move must be unfinished");
    let running = running.stop().await.start().await;
    until("the leaves are recomputed", async || running.is_counted()).await;
    running.scrub().await;
    running.finish().await;
}
