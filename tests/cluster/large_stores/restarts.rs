//! A node that stops while it is still starting.

use super::*;

/// The node waits for a silent peer, so it starts its workers only when the shutdown ends that call.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_stops_during_startup_releases_its_store() {
    let _cpu = cpu::shared().await;
    let peer = Running::with_keys(0).await;
    let running = Machine::joining(&peer).start().await;
    embedded::wait_for_one_layout(&[peer.node.clone(), running.node.clone()]).await;
    let _silent = std::net::TcpListener::bind(peer.stop().await.config.node.peer_address).unwrap();
    let mut machine = running.stop().await;
    for millis in 0..20 {
        let running = machine.start_with(|_| {}).await;
        tokio::time::sleep(Duration::from_millis(millis)).await;
        machine = running.stop().await;
    }
}
