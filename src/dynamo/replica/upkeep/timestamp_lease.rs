//! Renews the timestamp lease before it ends, so that a client's write waits for no flush but its own.

use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::{Replica, ReplicaError};
use crate::protocol::types::{PartitionId, Stamp};

/// Extends the lease if half of it is used, provided that this process has assigned a version and its clock is right. A
/// restarted node's timestamps begin at the end of its lease, so it takes none without need.
pub(crate) async fn renew_timestamp_lease(replica: &Replica) -> Result<(), ReplicaError> {
    let source = replica.identity().dot_source(PartitionId(0)).map_err(ReplicaError::Barred)?;
    let time = replica.identity().clock().time();
    let is_in_use = source.lease.until > source.clock_base;
    if !is_in_use || !time.is_right() || !source.lease.needs_renewal(Stamp::default(), time.wall) {
        return Ok(());
    }
    let renew = move |shard: &Shard| {
        shard.check_writable()?;
        let renewed = shard.identity.extend_lease(source.era, Stamp::default(), time.wall);
        renewed.map(drop).map_err(|error| shard.commit_failed(&error))
    };
    replica.run(PartitionId(0), renew).await?
}
