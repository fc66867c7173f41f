//! A transport wrapper that rewrites replies, used to inject bugs.

use std::sync::Arc;

use quorate::platform::transport::messages::Reply;
use quorate::sim::cluster::NodeWrappers;

use crate::intercept::intercepting;

/// Returns wrappers that pass every peer reply through `change`, with its sender's address.
pub(crate) fn rewrite_replies(change: impl Fn(&str, &mut Reply) + Send + Sync + 'static) -> NodeWrappers {
    let change = Arc::new(change);
    intercepting(None, move |call| {
        let change = Arc::clone(&change);
        let address = call.address.clone();
        let pending = call.send();
        Box::pin(async move {
            let mut response = pending.await?;
            change(&address, &mut response.reply);
            Ok(response)
        })
    })
}
