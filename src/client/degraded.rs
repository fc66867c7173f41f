//! The views that the CLI shows together with the degraded members.

use reqwest::Method;

use super::attempt::{self, Request};
use super::{Client, Route};
use crate::kv::Error;
use crate::kv::admin::{Members, Owners, Status, WithDegraded};
use crate::protocol::types::ObjectId;

impl Client {
    pub(crate) async fn owners_with_degraded(&self, id: &ObjectId) -> Result<WithDegraded<Owners>, Error> {
        self.fetch_json(Route::AnyNode, Request::new(Method::GET, attempt::object_path("owners", id)?)).await
    }

    pub(crate) async fn status_with_degraded(&self) -> Result<WithDegraded<Status>, Error> {
        self.admin_get("/admin/status").await
    }

    pub(crate) async fn members_with_degraded(&self) -> Result<WithDegraded<Members>, Error> {
        self.admin_get("/admin/members").await
    }
}
