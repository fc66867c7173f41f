//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
impl crate::client::Client {
    pub async fn steer(
        &self,
        name: &str,
        command: crate::kv::admin::WorkerCommand,
    ) -> Result<crate::kv::admin::WorkerView, crate::kv::Error> {
        self.control_worker(name, command).await
    }
}
