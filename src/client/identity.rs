//! Checks which node is at a discovered admin address before a request is sent there.
//!
//! An address from a member list can be outdated and lead to another cluster, such as the original of a restored one.

use std::sync::atomic::{AtomicBool, Ordering};

use reqwest::Method;

use super::target::Route;
use super::{Client, decode_json};
use crate::kv::admin::Status;
use crate::kv::{Error, ErrorCode};

/// The member that a client's admin endpoint must lead to.
pub(super) struct ExpectedMember {
    cluster: String,
    name: String,
    confirmed: AtomicBool,
}

impl ExpectedMember {
    pub(super) fn no_address_error(&self) -> Error {
        let detail = format!("{} has not reported an admin address; if it is running, give it with --admin", self.name);
        Error::refused(ErrorCode::Unreachable, detail)
    }

    /// Describes how the node that reported `status` differs from the expected member, if it does.
    fn mismatch(&self, status: &Status, read_only: bool) -> Option<String> {
        let is_other_member = status.node != self.name && status.members.iter().any(|other| other.name == status.node);
        match &status.cluster {
            Some(cluster) if *cluster != self.cluster => {
                Some(format!("belongs to another cluster, {cluster}, not {}", self.cluster))
            }
            Some(_) => is_other_member.then(|| format!("is the member {:?}", status.node)),
            // A wiped member has no cluster yet, and its status explains why.
            None => (!read_only).then(|| "is not in a cluster".to_owned()),
        }
    }
}

impl Client {
    /// Returns whether a node answers at the first endpoint. Sends no token.
    #[cfg(feature = "cli")]
    pub(crate) async fn leads_to_node(&self) -> bool {
        let destination = super::Destination::anonymous(&self.inner.endpoints[0]);
        let response =
            super::attempt::send(&self.inner.http, destination, &super::routing::identity_request(), None).await;
        response.is_ok_and(|response| decode_json::<crate::kv::admin::MemberIdentity>(&response).is_ok())
    }

    /// Makes admin requests fail unless the admin endpoint leads to the member `name` of `cluster`.
    #[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "only the CLI discovers addresses"))]
    pub(crate) fn expect_member(&self, cluster: &str, name: &str) {
        let cluster = cluster.to_owned();
        let name = name.to_owned();
        self.inner.expected.get_or_init(|| ExpectedMember { cluster, name, confirmed: AtomicBool::new(false) });
    }

    /// Checks the node's identity before the first query and before every action.
    pub(super) async fn check_expected_member(&self, method: &Method) -> Result<(), Error> {
        let Some(expected) = self.inner.expected.get() else { return Ok(()) };
        let read_only = method == Method::GET;
        if read_only && expected.confirmed.load(Ordering::Relaxed) {
            return Ok(());
        }
        let request = self.admin_request(Method::GET, "/admin/status")?;
        let response = self
            .execute_unchecked(Route::Admin(&self.inner.admin), request, self.inner.config.admin_timeout, true, false)
            .await?;
        if let Some(mismatch) = expected.mismatch(&decode_json(&response)?, read_only) {
            let detail = format!(
                "the node at the address of {} {mismatch}, so the request was not sent; check \
                 node.advertise_client, or give the admin address with --admin",
                expected.name
            );
            return Err(Error::refused(ErrorCode::Unexpected, detail));
        }
        expected.confirmed.store(true, Ordering::Relaxed);
        Ok(())
    }
}
