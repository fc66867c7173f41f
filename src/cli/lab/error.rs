//! Errors that stop an experiment.

use thiserror::Error;

use crate::kv;
use crate::node::StartError;

/// The reason why a setting could not be measured.
#[derive(Debug, Error)]
pub(crate) enum LabError {
    #[error("cannot listen on a loopback port: {0}")]
    Listen(#[from] std::io::Error),
    #[error("cannot start a node: {0}")]
    Start(#[from] StartError),
    #[error("the cluster did not become healthy: {0}")]
    Unhealthy(String),
    #[error("cannot create the bucket: {0}")]
    Configure(kv::Error),
    #[error("cannot preload the keys: {0}")]
    Preload(kv::Error),
    #[error("the simulation panicked: {0}")]
    Panicked(#[from] tokio::task::JoinError),
    #[error("interrupted")]
    Interrupted,
}
