//! A member that does not serve a message yet has not answered it.

use std::sync::{Arc, Mutex};

use quorate::ErrorCode;
use quorate::kv::admin::Precondition;
use quorate::platform::transport::messages::{Named, RefusalCode, Reply, ReplyBody, Request, RequestBody};
use quorate::sim::cluster::Setup;
use quorate::sim::time::SimTime;
use serde_json::json;

use super::{BUCKET, bucket, create};
use crate::harness::{SECOND, sim};
use crate::intercept::{Call, intercepting};
use crate::world::World;

/// Starts three nodes that refuse each other's message `name` as a starting node of release 0.8.0 does.
async fn refusing(time: SimTime, name: &'static str) -> World {
    let wraps = intercepting(None, move |call| {
        let is_refused = call.is_message(name);
        let pending = call.send();
        Box::pin(async move {
            let mut response = pending.await?;
            if is_refused {
                response.reply = Reply::refused(RefusalCode::Unknown, "this node does not support that request type");
            }
            Ok(response)
        })
    });
    World::of(time, Setup { wraps, partitions: 16, lag: 0.0, ..Setup::new(1, 3) }).await
}

#[test]
fn refusal_grants_no_lease() {
    sim(1, |time| async move {
        let world = refusing(time, "buckets.lease").await;
        world.configure(BUCKET, json!({"max_siblings": 5})).await;

        let node = world.cluster.node(0).unwrap();
        let guard = Precondition { matches: node.bucket(&bucket()).unwrap().etag, absent: false };
        let spec = serde_json::from_value(json!({"max_siblings": 2})).unwrap();
        assert!(node.set_bucket(bucket(), spec, guard, 5 * SECOND).await.is_err());
        assert_eq!(node.bucket(&bucket()).unwrap().max_siblings, 5);
    });
}

#[test]
fn refusal_sets_no_fence() {
    sim(1, |time| async move {
        let world = refusing(time, "buckets.fence").await;
        let refused = create(&world, 0, &json!({"mode": "linearizable"})).await.unwrap_err();
        assert_eq!(refused.code, ErrorCode::QuorumUnavailable, "{refused}");
    });
}

/// Release 0.8.0 takes the code `Unknown` for an old node. It then goes on without a lease or fence.
#[test]
fn message_without_a_handler_is_not_refused_as_unknown() {
    sim(1, |time| async move {
        let last_call = Arc::<Mutex<Option<Call>>>::default();
        let recorded = Arc::clone(&last_call);
        let wraps = intercepting(None, move |call| {
            *recorded.lock().unwrap() = Some(call.clone());
            call.send()
        });
        let _world = World::of(time, Setup { wraps, lag: 0.0, ..Setup::new(1, 2) }).await;

        let template = last_call.lock().unwrap().take().unwrap();
        let refusal_of = async |name: &str| {
            let body = RequestBody::Named(Named { name: name.into(), ..Named::default() });
            let call = Call { request: Request::new(body), deadline: SECOND, ..template.clone() };
            let Some(ReplyBody::Refused(refusal)) = call.send().await.unwrap().reply.tell else { return None };
            Some(refusal.why())
        };
        assert_eq!(refusal_of("cache.ping").await, None);
        assert_eq!(refusal_of("not.registered.yet").await, Some(RefusalCode::Overloaded));
    });
}
