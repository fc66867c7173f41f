//! The common flow of commands that query several nodes and print their views.

use serde::Serialize;

use super::connect::{NodeResponse, report_unreachable};
use super::output::{Failure, Format, print, print_json};
use crate::client::Client;
use crate::kv::Error;
use crate::platform::env::join::join_all;

/// Queries the nodes concurrently. `name_of` returns the name that a node reports for itself.
pub(crate) async fn query<T>(
    nodes: &[(String, Client)],
    request: impl AsyncFn(&Client) -> Result<T, Error>,
    name_of: fn(&T) -> &str,
) -> Vec<NodeResponse<T>> {
    let queries = nodes.iter().map(async |(name, client)| match request(client).await {
        Ok(view) => NodeResponse::success(name_of(&view).to_owned(), view),
        Err(error) => NodeResponse::failure(name, &error),
    });
    join_all(queries).await
}

/// Prints the responses as JSON or with `render`, whose flag asks for the wide form. Fails if no node responded.
pub(crate) fn show<T: Serialize>(
    responses: &[NodeResponse<T>],
    format: Option<Format>,
    render: impl FnOnce(&[&T], bool) -> String,
) -> Result<(), Failure> {
    let views: Vec<_> = responses.iter().filter_map(|response| response.body.as_ref()).collect();
    match format {
        Some(Format::Json) => print_json(&responses)?,
        _ if views.is_empty() => {}
        _ => print(render(&views, format == Some(Format::Wide)))?,
    }
    report_unreachable(responses)
}
