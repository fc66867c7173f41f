//! A node regains a partition before it has cleaned up its old copy.

use super::*;

const DOCUMENTS: u64 = 2000;
const VALUES: u64 = 2000;

/// Starts a node with n = 1, lets `fill` write to it, and has a joiner take half of its partitions. It cleans none up.
async fn owner_and_joiner(partitions: u32, fill: impl AsyncFnOnce(&Running)) -> (Running, Running) {
    let mut machine = Machine::new("n1", Vec::new());
    machine.config.cluster.partitions = partitions;
    machine.config.cluster.n = 1;
    let owner = machine.start_with_files().await;
    owner.wait_for_workers().await;
    owner.steer("leftovers", WorkerCommand::Pause);
    fill(&owner).await;
    let joiner = Machine::joining(&owner).start().await;
    joiner.node.wait_until_ready().await.unwrap();
    embedded::wait_for_one_layout(&[owner.node.clone(), joiner.node.clone()]).await;
    (owner, joiner)
}

async fn wait_for_leave(owner: &Running) {
    until("the layout is adopted", async || owner.node.layouts().newest().unwrap().leaving().next().is_some()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_copy_is_deleted_unread_and_the_new_one_is_ingested() {
    let _cpu = cpu::shared().await;
    let fill = async |owner: &Running| {
        owner.fill("large", 0..DOCUMENTS, document(1, 0)).await;
        owner.fill("bulk", 0..VALUES, value(10_000)).await;
        owner.create_index().await;
        owner.expect_rows(1, DOCUMENTS as usize).await;
    };
    let (owner, joiner) = owner_and_joiner(2, fill).await;
    let moved = embedded::audit(&joiner.node, 2).records;
    let partition = PartitionId(moved.keys().next().unwrap()[3].into());
    let expected = embedded::audit(&owner.node, 2).records;
    let expected_entries = owner.entries();

    // These stand for keys that the joiner has deleted and collected.
    for key in DOCUMENTS..DOCUMENTS + 100 {
        let request = merge_request(&owner.node, "large", key, 0, document(1, 0));
        if request.place.partition == partition {
            owner.node.replica().merge(request).await.unwrap();
        }
    }
    assert!(owner.keys() > DOCUMENTS + VALUES);
    let workers = ["transfers", "indexes", "collection"];
    workers.into_iter().for_each(|worker| owner.steer(worker, WorkerCommand::Pause));
    owner.store.take_counts();
    let check_adoption = async {
        wait_for_leave(&owner).await;
        let counts = owner.store.take_counts();
        assert!(counts.reads < 300, "{counts:?}");
        assert_eq!(owner.keys() as usize, expected.len() - moved.len());
        workers.into_iter().for_each(|worker| owner.steer(worker, WorkerCommand::Resume));
    };
    tokio::join!(joiner.node.leave(), check_adoption).0.unwrap();

    assert_eq!(owner.store.take_counts().ingested_files, 2);
    until("the leaves are recomputed", async || owner.is_counted()).await;
    until("the surplus entries are deleted", async || owner.entries() == expected_entries).await;
    owner.scrub().await;
    assert!(embedded::audit(&owner.node, 2).records == expected);
    joiner.stop().await;
    owner.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn adopting_a_layout_reads_few_keys_in_few_commits_for_many_partitions() {
    const PARTITIONS: u32 = 1024;
    let _cpu = cpu::shared().await;
    let (owner, joiner) =
        owner_and_joiner(PARTITIONS, async |owner| owner.fill("large", 0..KEYS, value(10)).await).await;
    let moved = joiner.keys();
    owner.steer("transfers", WorkerCommand::Pause);
    owner.store.take_counts();
    let check_adoption = async {
        wait_for_leave(&owner).await;
        let counts = owner.store.take_counts();
        // The storage threads' batches depend on scheduling. A commit for each of the partitions that move would make 512.
        assert!(counts.flushed_commits < u64::from(PARTITIONS / 4) && counts.range_commits < 32, "{counts:?}");
        assert!(counts.reads < PARTITIONS.into() && counts.single_deletes == 0, "{counts:?}");
        assert_eq!(owner.keys(), KEYS - moved);
        owner.steer("transfers", WorkerCommand::Resume);
    };
    tokio::join!(joiner.node.leave(), check_adoption).0.unwrap();
    assert_eq!(owner.keys(), KEYS);
    joiner.stop().await;
    owner.finish().await;
}
