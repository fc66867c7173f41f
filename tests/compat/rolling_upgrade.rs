//! Rolls a cluster of the previous release to this checkout and back, one node at a time, while clients read and write.

use std::path::{Path, PathBuf};

use quorate::Level;

use crate::support::server::{Server, free_ports, start_all};
use crate::support::wait::until;
use crate::workloads::{Checks, Load};
use crate::{Release, current_binary, enable_redis, format_6_data, name_of, run_cli, wait_for_one_layout};

struct Cluster<'a> {
    root: &'a Path,
    servers: Vec<Server>,
    load: Load,
    checks: Checks,
}

impl<'a> Cluster<'a> {
    /// Starts three nodes of the previous release, and their clients.
    async fn start(root: &'a Path) -> Self {
        let mut servers = Server::cluster(3, root);
        servers.iter_mut().for_each(|server| configure(server, Release::PREVIOUS.binary()));
        start_all(&mut servers).await;

        let checks = Checks::create(&servers[0], root).await;
        let mut cluster = Self { root, load: Load::start(&servers), servers, checks };
        cluster.check("before the upgrade").await;
        cluster
    }

    async fn check(&mut self, stage: &str) {
        self.load.wait_for_more_writes().await;
        self.checks.run(&self.servers, stage).await;
    }

    async fn join(&mut self, binary: PathBuf) {
        let name = format!("n{}", self.servers.len() + 1);
        let seeds: Vec<_> = self.servers.iter().map(|server| format!("127.0.0.1:{}", server.ports.peer)).collect();
        let mut joiner = Server::fresh(self.root, &name, &seeds);
        configure(&mut joiner, binary);
        joiner.start();
        joiner.wait_until_ready().await;
        self.servers.push(joiner);

        wait_for_one_layout(&self.servers).await;
        self.check(&format!("{name} has joined")).await;
    }

    /// Stops a node. Release 0.8.0 needs the drain of `docs/upgrade.md`: it closes idle connections without a refusal, and the
    /// shared keys are too busy to remember whether they have applied a write that crossed the close.
    fn stop(&mut self, index: usize) {
        let server = &mut self.servers[index];
        if server.binary != current_binary() {
            run_cli(server, &format!("drain --node {} --timeout 60s", name_of(server)));
        }
        assert!(server.terminate().success());
    }

    /// Stops a node, lets `change` reconfigure it, and starts it again. The checks run after both steps.
    async fn restart(&mut self, index: usize, what: &str, change: impl FnOnce(&mut Server)) {
        let name = name_of(&self.servers[index]).to_owned();
        self.stop(index);
        self.check(&format!("{name} is stopped, to be {what}")).await;

        change(&mut self.servers[index]);
        self.servers[index].start();
        self.servers[index].wait_until_safe().await;
        for server in &self.servers {
            let status = server.client().status().await.unwrap();
            assert!(status.members.iter().all(|member| member.state == "up"), "ready too early: {status:?}");
            run_cli(server, "hints wait --timeout 60s");
        }
        wait_for_one_layout(&self.servers).await;
        self.check(&format!("{name} is {what}")).await;
    }
}

fn configure(server: &mut Server, binary: PathBuf) {
    let name = name_of(server).to_owned();
    server.binary = binary;
    server.set("node.name", &name);
    server.set("cluster.partitions", "32");
    server.set("node.timeout", "10s");
    enable_redis(std::slice::from_mut(server));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released binary: scripts/test upgrade"]
async fn upgrade_and_downgrade_fail_no_request_and_lose_no_write() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path()).await;

    // Only members of the previous release admit this joiner. From now on, some requests are forwarded.
    cluster.join(current_binary()).await;
    let upgrade = |server: &mut Server| server.binary = current_binary();
    let upgrade_and_move = |server: &mut Server| {
        upgrade(server);
        server.ports.peer = free_ports(1)[0].peer;
    };
    cluster.restart(0, "upgraded at a new peer address", upgrade_and_move).await;
    for index in [1, 2] {
        cluster.restart(index, "upgraded", upgrade).await;
    }
    format_6_data::continue_archive(&cluster.servers[0], root.path()).await;
    format_6_data::assert_archive(&cluster.servers[0], root.path()).await;

    // Only members of this checkout admit this one.
    cluster.join(Release::PREVIOUS.binary()).await;
    for index in 0..4 {
        cluster.restart(index, "downgraded", |server| server.binary = Release::PREVIOUS.binary()).await;
    }

    let rounds = cluster.load.stop().await;
    Load::assert_stored(&cluster.servers[0], rounds, Level::All).await;
    println!("{rounds} rounds of writes were acknowledged, and all are stored");
}

/// Follows `docs/upgrade.md` on a cluster that has a secret and neither tokens nor TLS.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the released binary: scripts/test upgrade"]
async fn peers_beyond_loopback_start_to_encrypt_and_then_refuse_the_previous_release() {
    let root = tempfile::tempdir().unwrap();
    let [secret, config] = ["secret", "quorate.toml"].map(|name| root.path().join(name));
    std::fs::write(&secret, "the secret of a test cluster").unwrap();
    std::fs::write(&config, "").unwrap();
    let mut servers = Server::cluster(3, root.path());
    for server in &mut servers {
        configure(server, Release::PREVIOUS.binary());
        server.set("cluster.secret_file", secret.to_str().unwrap());
        // This form of 127.0.0.1 counts as a name that may lead to another machine.
        server.set("node.advertise", &format!("127.1:{}", server.ports.peer));
        server.set("node.advertise_client", &server.client_address());
    }
    start_all(&mut servers).await;
    let checks = Checks::create(&servers[0], root.path()).await;
    let mut cluster = Cluster { root: root.path(), load: Load::start(&servers), servers, checks };

    let with_config = format!("--config={}", config.display());
    let upgrade = |server: &mut Server| {
        server.binary = current_binary();
        server.flags.push(with_config.clone());
    };
    let downgrade = |server: &mut Server| {
        server.binary = Release::PREVIOUS.binary();
        server.flags.retain(|flag| *flag != with_config);
    };
    for index in 0..3 {
        cluster.restart(index, "upgraded", upgrade).await;
    }

    cluster.stop(2);
    downgrade(&mut cluster.servers[2]);
    cluster.servers[2].start();
    let is_refused = |(status, body): (u16, String)| status == 503 && body.contains("cannot encrypt");
    until("it is refused", async || cluster.servers[2].readyz().await.is_ok_and(is_refused)).await;
    assert!(cluster.servers[..2].iter().any(|server| server.log().contains("cannot encrypt")));
    cluster.load.wait_for_more_writes().await;

    std::fs::write(&config, "node.tls.mode = 'allowed'").unwrap();
    cluster.servers[..2].iter().for_each(|server| server.signal("HUP"));
    cluster.servers[2].wait_until_up(3).await;
    for index in 0..2 {
        cluster.restart(index, "downgraded", downgrade).await;
    }

    // What a node knew before its downgrade must not make it refuse the others.
    std::fs::write(&config, "").unwrap();
    cluster.restart(0, "upgraded again", upgrade).await;
    let rounds = cluster.load.stop().await;
    Load::assert_stored(&cluster.servers[0], rounds, Level::All).await;
}
