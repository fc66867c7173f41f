//! A Kubernetes Deployment with the settings of `packaging/kubernetes-fleet`.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use quorate::sim::net::CrashKind;

use crate::fleet::Checked;
use crate::fleet::harness::{Fleet, Instance};

const PRE_STOP: Duration = Duration::from_secs(5);
const GRACE_PERIOD: Duration = Duration::from_secs(45);

/// The pods of one region.
pub(super) struct Deployment<'a> {
    pub(super) fleet: &'a Fleet,
    pub(super) region: &'static str,
}

impl Deployment<'_> {
    /// Returns the pods, oldest first.
    pub(super) fn pods(&self) -> Vec<Instance> {
        let mut pods = self.fleet.instances();
        pods.retain(|pod| pod.region == self.region);
        pods
    }

    /// Replaces pods with `maxSurge: 1` and `maxUnavailable: 0`. A terminating pod does not count, so the next one starts
    /// while it hands over its data.
    pub(super) async fn replace(&self, old: &[Instance]) -> Checked {
        let mut terminating = FuturesUnordered::new();
        for pod in old {
            let mut start = Box::pin(self.add(1));
            loop {
                tokio::select! {
                    biased;
                    Some(result) = terminating.next() => result?,
                    result = &mut start => break result?,
                }
            }
            terminating.push(Box::pin(self.terminate(pod)));
        }

        terminating.collect::<Vec<Checked>>().await.into_iter().collect()
    }

    /// Starts pods, or terminates the newest, all at once.
    pub(super) async fn scale(&self, replicas: usize) -> Checked {
        let pods = self.pods();
        match pods.get(replicas..) {
            Some(surplus) => try_join_all(surplus.iter().map(|pod| self.terminate(pod))).await.map(drop),
            None => self.add(replicas - pods.len()).await,
        }
    }

    async fn add(&self, count: usize) -> Checked {
        let pods = self.fleet.start_all_at(&self.fleet.new_addresses(count), self.region).await;
        self.fleet.until("the new pods are ready", || pods.iter().all(|pod| pod.is_ready())).await
    }

    async fn terminate(&self, pod: &Instance) -> Checked {
        let graceful = async {
            self.fleet.time.sleep(PRE_STOP).await;
            self.fleet.stop(pod).await
        };
        tokio::select! {
            biased;
            result = Box::pin(graceful) => return result,
            () = self.fleet.time.sleep(GRACE_PERIOD) => {}
        }

        self.fleet.crash(std::slice::from_ref(pod), CrashKind::Killed).await;
        Err(format!("{} was killed at the end of its grace period", pod.address))
    }
}
