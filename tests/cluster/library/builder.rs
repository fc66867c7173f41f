//! Builder methods for listeners and configuration files.

use quorate::options::ClientConfig;
use quorate::platform::env::Env;
use quorate::{Client, ErrorCode, Node};

use crate::support::cpu;
use crate::support::ports::free_addresses;

#[tokio::test]
async fn later_calls_override_the_config_file_and_shutdown_frees_the_ports() {
    let _cpu = cpu::shared().await;
    let (dir, addresses) = (tempfile::tempdir().unwrap(), free_addresses(2));
    let (file, data, peer, admin) = (dir.path().join("q.toml"), dir.path().join("data"), &addresses[0], &addresses[1]);
    let text = format!("[node]\nname = 'file'\nregion = 'eu'\ndata_dir = {data:?}\nadmin_listen = {admin:?}");
    std::fs::write(&file, text).unwrap();
    let status = async |token: &str| {
        let urls = vec![format!("http://{admin}")];
        let mut config = ClientConfig::new(urls.clone());
        (config.admin_endpoints, config.admin_token) = (urls, Some(token.into()));
        config.admin_timeout *= 20;
        Client::new(config, Env::real()).unwrap().status().await
    };
    for _restart in 0..2 {
        let builder = Node::builder().config_file(&file).unwrap().name("code").peer_listen(peer);
        let node = builder.admin_token("sesame").start().await.unwrap();
        node.wait_until_ready().await.unwrap();
        assert_eq!((&*node.config().node.region, &node.config().node.peer_address), ("eu", peer));
        assert_eq!(node.client_addr(), None, "the file sets no client listener");
        assert_eq!(status("sesame").await.unwrap().members[0].name, "code");
        assert_eq!(status("wrong").await.unwrap_err().code, ErrorCode::Unauthorized);
        node.shutdown().await.unwrap();
    }
    assert_eq!(data.exists(), cfg!(feature = "rocksdb"));
}

#[test]
fn config_file_error_names_the_line() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "[node]\nregoin = 'eu'").unwrap();
    let error = Node::builder().config_file(&file).unwrap_err().to_string();
    assert!(error.contains(":2") && error.contains("node.region"), "{error}");
}

#[tokio::test]
async fn unusable_addresses_fail_before_any_data_is_written() {
    let (dir, taken) = (tempfile::tempdir().unwrap(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let (data, taken) = (dir.path().join("data"), taken.local_addr().unwrap().to_string());
    let builder = || Node::builder().peer_listen("127.0.0.1:0").data_dir(&data);
    for (builder, cause) in [
        (builder().client_listen(&taken), &*taken),
        (builder().client_listen("0.0.0.0:0").secret("sixteen bytes or more"), "node.access.tokens_file"),
        (builder().redis_listen("0.0.0.0:0").secret("sixteen bytes or more"), "node.access.tokens_file"),
        (builder().tokens_file("tokens"), "cluster.secret_file"),
        (builder().admin_listen("0.0.0.0:0").secret("sixteen bytes or more"), "admin_token"),
        (builder().seeds([&taken]), "advertise"),
    ] {
        let error = builder.start().await.unwrap_err().to_string();
        assert!(error.contains(cause) && !data.exists(), "{error}");
    }
}

#[cfg(feature = "rocksdb")]
#[tokio::test]
async fn build_that_cannot_flush_opens_a_data_directory_only_with_durability_os() {
    let _cpu = cpu::shared().await;
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let builder = || Node::builder().incomplete_flush().peer_listen("127.0.0.1:0");

    let error = builder().data_dir(&data).start().await.unwrap_err().to_string();
    assert!(error.contains("node.durability") && error.contains("-DHAVE_FULLFSYNC"), "{error}");
    assert!(!data.exists());

    let mut config = quorate::node::Config::default();
    config.node.durability = quorate::platform::storage::Durability::Os;
    for builder in [builder().config(config).peer_listen("127.0.0.1:0").data_dir(&data), builder()] {
        builder.start().await.unwrap().shutdown().await.unwrap();
    }
}
