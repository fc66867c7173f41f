//! Automatic layout changes on real processes whose members disagree on who is up, or have missed part of the history.
//!
//! To see the tests fail on a release, set `QUORATE_SERVER_BINARY` to its executable.

mod links;
mod restarts;

use crate::membership::cluster::Cluster;

/// Fails unless n1's newest layout has all these members.
async fn assert_members_include(cluster: &Cluster, names: &[&str]) {
    let members = cluster.ring().await.members;
    if let Some(name) = names.iter().find(|name| !members.iter().any(|member| member == *name)) {
        cluster.fail(format!("{name} was removed: the members are {members:?}")).await;
    }
}
