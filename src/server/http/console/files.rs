//! The files of `console/`, compiled into the binary.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};

use crate::server::http::route_table::{Reply, typed_response};

/// The page runs only its own files, talks only to its own node, cannot turn text into markup and cannot be framed.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
    trusted-types 'none'; connect-src 'self'";

macro_rules! embed {
    ($($name:literal,)*) => { &[$(($name, include_bytes!(concat!("../../../../console/", $name)))),*] };
}

/// A test compares this list with the directory.
const FILES: &[(&str, &[u8])] = embed![
    "app.js",
    "icon.svg",
    "index.html",
    "lib/api.js",
    "lib/cluster.js",
    "lib/collections.js",
    "lib/draft.js",
    "lib/edits.js",
    "lib/experiment.js",
    "lib/fault-causes.js",
    "lib/faults.js",
    "lib/format.js",
    "lib/indexes.js",
    "lib/json.js",
    "lib/lab-history.js",
    "lib/lab.js",
    "lib/levels.js",
    "lib/objects.js",
    "lib/placement.js",
    "lib/rates.js",
    "lib/resource.js",
    "lib/rights.js",
    "lib/route.js",
    "lib/ui.js",
    "lib/versions.js",
    "pages/busiest.js",
    "pages/data.js",
    "pages/overview.js",
    "pages/quorum.js",
    "pages/ring.js",
    "parts/archives.js",
    "parts/basics.js",
    "parts/chart.js",
    "parts/confirm.js",
    "parts/editor.js",
    "parts/index-query.js",
    "parts/key-list.js",
    "parts/key.js",
    "parts/layout-change.js",
    "parts/lesson.js",
    "parts/new-key.js",
    "parts/nodes.js",
    "parts/replicas.js",
    "parts/request-form.js",
    "parts/request-log.js",
    "parts/ring-drawing.js",
    "parts/settings-form.js",
    "parts/settings.js",
    "parts/statistics.js",
    "parts/timeline.js",
    "parts/token-form.js",
    "parts/value.js",
    "parts/warnings.js",
    "styles/base.css",
    "styles/pages.css",
    "vendor/hooks.js",
    "vendor/htm.LICENSE",
    "vendor/htm.js",
    "vendor/preact.LICENSE",
    "vendor/preact.js",
];

/// Returns the file at this path below `/console/`.
pub(super) fn get(path: &str) -> Option<Reply> {
    let path = if path.is_empty() { "index.html" } else { path };
    let (_, content) = FILES.iter().find(|(name, _)| *name == path)?;
    let media_type = match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    Some(typed_response(Bytes::from_static(content), media_type))
}

/// Replaces the sandbox that all other responses have. The page may also connect to `client_address`.
pub(super) fn add_policy(response: &mut HeaderMap, client_address: Option<&str>) {
    let wider = client_address.and_then(|address| format!("{CONTENT_SECURITY_POLICY} {address}").try_into().ok());
    let policy = wider.unwrap_or(HeaderValue::from_static(CONTENT_SECURITY_POLICY));
    response.insert(header::CONTENT_SECURITY_POLICY, policy);
    response.insert(header::REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
}
