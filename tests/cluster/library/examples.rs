//! Runs `examples/embedded.rs`. The tests in `fleet` run the regional service.

use crate::support::cpu;

#[path = "../../../examples/embedded.rs"]
mod embedded;

#[tokio::test]
async fn embedded_example_passes_its_assertions() {
    let _cpu = cpu::shared().await;
    std::thread::spawn(|| embedded::main().unwrap()).join().unwrap();
}
