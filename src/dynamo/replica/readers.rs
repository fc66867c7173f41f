//! Threads for point reads that miss the caches, change logs and anti-entropy, so that they neither wait for a log sync
//! nor delay one.

use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::Place;
use super::activity::Activity;
use super::replies::ReplySender;
use super::shard::QUEUE;
use crate::platform::storage::{Keyspace, Storage};
use crate::protocol::types::PartitionId;

/// Maximum reads whose replies are sent together. The first one waits for the others.
const BATCH: usize = 16;

type ReadJob = Box<dyn FnOnce(&dyn Storage) + Send>;

enum Request {
    Get(Keyspace, Bytes, oneshot::Sender<Option<Bytes>>),
    Run(ReadJob),
    Stop,
}

/// The queues of the reader threads. A simulation has none.
#[derive(Default)]
pub(super) struct Readers {
    queues: Vec<mpsc::Sender<Request>>,
    /// The timing of point reads. Other jobs can be long on a healthy disk.
    pub(super) activity: Vec<Arc<Activity>>,
}

impl Readers {
    /// Starts one more reader thread.
    pub(super) fn add(
        &mut self,
        storage: Arc<dyn Storage>,
        sender: ReplySender,
        activity: Arc<Activity>,
    ) -> std::io::Result<JoinHandle<()>> {
        let (queue, requests) = mpsc::channel(QUEUE);
        let thread = std::thread::Builder::new().name(format!("reader-{}", self.queues.len()));
        self.queues.push(queue);
        self.activity.push(Arc::clone(&activity));
        thread.spawn(move || serve(&*storage, requests, &sender, &activity))
    }

    /// Looks up a key. Returns `None` if no reader is available or the lookup fails.
    pub(super) async fn get(&self, keyspace: Keyspace, place: &Place) -> Option<Option<Bytes>> {
        let queue = &self.queues[(place.partition.0 as usize).checked_rem(self.queues.len())?];
        let (reply, receiver) = oneshot::channel();
        queue.try_send(Request::Get(keyspace, place.stored.clone(), reply)).ok()?;
        receiver.await.ok()
    }

    /// Runs a job that only reads. Returns `None` if no reader is available.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        partition: PartitionId,
        job: impl FnOnce(&dyn Storage) -> T + Send + 'static,
    ) -> Option<T> {
        let queue = &self.queues[(partition.0 as usize).checked_rem(self.queues.len())?];
        let (reply, receiver) = oneshot::channel();
        queue.try_send(Request::Run(Box::new(move |storage| drop(reply.send(job(storage)))))).ok()?;
        receiver.await.ok()
    }

    /// Returns the number of reads waiting for a thread.
    pub(super) fn queued(&self) -> usize {
        self.queues.iter().map(|queue| queue.max_capacity() - queue.capacity()).sum()
    }

    /// Stops the threads after the reads already queued.
    pub(super) async fn stop(&self) {
        for queue in &self.queues {
            // Fails only if the thread has already stopped.
            let _ = queue.send(Request::Stop).await;
            queue.closed().await;
        }
    }
}

fn serve(storage: &dyn Storage, mut queue: mpsc::Receiver<Request>, sender: &ReplySender, activity: &Activity) {
    let mut requests = Vec::with_capacity(BATCH);
    while queue.blocking_recv_many(&mut requests, BATCH) > 0 {
        let mut replies = Vec::with_capacity(requests.len());
        for request in requests.drain(..) {
            match request {
                Request::Get(keyspace, key, reply) => {
                    let _running = activity.begin();
                    replies.extend(storage.get(keyspace, &key).ok().map(|value| (reply, value)));
                }
                Request::Run(job) => job(storage),
                Request::Stop => return sender.send(replies),
            }
        }
        sender.send(replies);
    }
}
