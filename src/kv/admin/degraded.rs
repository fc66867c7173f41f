//! The members that are up but much slower than the others. The types are also parts of JSON response bodies.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A member that is up, but that requests avoid because it is much slower than the others.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DegradedMember {
    /// Node name.
    pub name: String,
    /// `slow_disk`, `stalls` or `slow_responses`. Later releases may add causes.
    pub cause: String,
}

// The body of the status, the members and an object's owners: a view, and what the HTTP server adds to it from other
// sources. This is no doc comment, so that the schema keeps the view's description.
#[cfg(feature = "http")]
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}")]
pub(crate) struct WithDegraded<T> {
    #[serde(flatten)]
    pub(crate) view: T,
    /// The members that the responding node considers degraded. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) degraded: Vec<DegradedMember>,
    /// On the admin API, the `host:port` of the members' admin listeners by member name, as far as they are known.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub(crate) admin_addresses: std::collections::BTreeMap<String, String>,
    /// In the status, the archives that followers have reported. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) archives: Vec<super::archives::ArchiveView>,
}

#[cfg(all(test, feature = "http"))]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kv::admin::Status;

    #[test]
    fn the_body_is_the_plain_view_unless_a_member_is_degraded() {
        let plain = json!(Status::default());
        let mut body: WithDegraded<Status> = serde_json::from_value(plain.clone()).unwrap();
        assert_eq!(json!(body), plain);
        body.degraded.push(DegradedMember { name: "n2".into(), cause: "stalls".into() });
        assert_eq!(json!(body)["degraded"], json!([{"name": "n2", "cause": "stalls"}]));
        assert_eq!(serde_json::from_value::<Status>(json!(body)).unwrap(), Status::default());
        assert_eq!(WithDegraded::<Status>::schema_name(), Status::schema_name());
    }
}
