//! A follower on an S3 server with the faults of real providers.

use std::sync::{Arc, Mutex};

use super::{Follower, chains, wait_for_points};
use crate::backups::mock_s3::{Quirk, State, start};
use crate::backups::s3::{SECRET, store};
use crate::backups::{Cluster, Store, succeed};
use crate::support::cpu;
use crate::support::wait::until;

struct Scene {
    followers: [Follower; 1],
    cluster: Cluster,
    store: Store,
    state: Arc<Mutex<State>>,
    _root: tempfile::TempDir,
}

impl Scene {
    async fn new(quirk: Option<Quirk>, keep: &str) -> Self {
        let root = tempfile::tempdir().unwrap();
        let cluster = Cluster::new(1, root.path()).start().await;
        cluster.run("bucket set carts changes=true");
        cluster.send("PUT", "carts/anna", "tea").await;
        let (address, state) = start(quirk).await;
        let store = store(&address, "shop", SECRET);
        let followers = [Follower::spawn(cluster.backup(&store, &format!("follow --keep {keep}")), "carts")];
        Self { followers, cluster, store, state, _root: root }
    }

    fn count_requests(&self, text: &str) -> usize {
        self.state.lock().unwrap().heads.iter().filter(|head| head.contains(text)).count()
    }

    /// Writes until the follower has uploaded `count` more segments.
    async fn add_segments(&mut self, count: usize) {
        let wanted = self.count_requests("PUT /") + count;
        let mut number = 0;
        until("the follower has stored segments", async || {
            self.followers[0].assert_running();
            number += 1;
            self.cluster.send("PUT", &format!("carts/{wanted}-{number}"), "milk").await;
            self.count_requests("PUT /") >= wanted
        })
        .await;
    }

    async fn assert_restorable(&mut self) {
        wait_for_points(&self.store, &mut self.followers).await;
        succeed(self.cluster.backup(&self.store, "restore --bucket carts --into copy --at latest"));
        assert_eq!(self.cluster.run("get copy anna").trim_end(), "tea");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn listing_that_lags_ends_no_chain() {
    let _cpu = cpu::shared().await;
    let mut scene = Scene::new(Some(Quirk::LaggingListings), "7d").await;
    scene.add_segments(10).await;
    scene.assert_restorable().await;
    assert!(!scene.followers[0].log().contains("has ended"));
    assert_eq!(chains(&scene.store).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_needs_no_head() {
    let _cpu = cpu::shared().await;
    let mut scene = Scene::new(Some(Quirk::NoHead), "7d").await;
    scene.add_segments(4).await;
    scene.assert_restorable().await;
    assert_eq!(scene.count_requests("HEAD /"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn stray_keys_stop_no_follower_and_no_restore() {
    let _cpu = cpu::shared().await;
    Scene::new(Some(Quirk::StrayKeys), "7d").await.assert_restorable().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn points_and_new_chains_continue_during_a_listing() {
    let _cpu = cpu::shared().await;
    let mut scene = Scene::new(None, "2s").await;
    scene.add_segments(2).await;
    scene.state.lock().unwrap().quirk = Some(Quirk::HungListings);
    until("a listing has begun", async || scene.state.lock().unwrap().times_shown > 0).await;

    let chain_count = |scene: &Scene| scene.followers[0].log().matches("has its first restore point").count();
    let chains_before = chain_count(&scene);
    while chain_count(&scene) == chains_before {
        scene.add_segments(2).await;
    }
    assert_eq!(scene.state.lock().unwrap().times_shown, 1, "the follower has waited until the listing timed out");
}

#[tokio::test(flavor = "multi_thread")]
async fn full_store_is_pruned_and_the_follower_resumes() {
    let _cpu = cpu::shared().await;
    let mut scene = Scene::new(Some(Quirk::Quota), "3s").await;
    until("the store is full", async || scene.state.lock().unwrap().times_shown > 0).await;
    scene.followers[0].wait_for_log("QuotaExceeded").await;
    scene.followers[0].wait_for_log("following again").await;
    scene.assert_restorable().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_outlives_sighup() {
    let _cpu = cpu::shared().await;
    let mut scene = Scene::new(None, "7d").await;
    scene.add_segments(1).await;
    scene.followers[0].process.signal("HUP");
    scene.add_segments(3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_exits_when_its_credentials_expire() {
    let _cpu = cpu::shared().await;
    let mut scene = Scene::new(None, "7d").await;
    scene.add_segments(3).await;
    scene.state.lock().unwrap().quirk = Some(Quirk::ExpiredToken);

    let [follower] = &mut scene.followers;
    until("the follower exits", async || follower.process.0.try_wait().unwrap().is_some()).await;
    assert_eq!(follower.process.0.wait().unwrap().code(), Some(1));
    assert!(follower.log().contains("ExpiredToken"));
}
