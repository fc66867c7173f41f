//! Validates the status, error code, headers and media type of each response against the OpenAPI documents, so that
//! every HTTP test also detects undocumented behaviour.

use std::sync::OnceLock;

use quorate::server::http::openapi;
use serde_json::Value;

use super::Response;

/// The OpenAPI document of one listener.
pub(crate) struct Document {
    pub(crate) whole: Value,
    /// Source file that defines the listener's routes.
    pub(crate) table: &'static str,
}

/// Standard HTTP headers that need no documentation.
const STANDARD_HEADERS: [&str; 5] = ["date", "content-length", "content-type", "connection", "transfer-encoding"];

pub(crate) fn documents() -> &'static [Document; 2] {
    static READ: OnceLock<[Document; 2]> = OnceLock::new();
    READ.get_or_init(|| {
        let read = |text: &[u8], table| Document { whole: serde_json::from_slice(text).unwrap(), table };
        [read(&openapi::client(), "src/server/http/client_api.rs"), read(&openapi::admin(), "src/server/http/admin.rs")]
    })
}

impl Document {
    pub(crate) fn paths(&self) -> &serde_json::Map<String, Value> {
        self.whole["paths"].as_object().unwrap()
    }
}

/// Matches a path against a template and returns the number of literal segments. The highest count wins.
fn match_template(template: &str, path: &str) -> Option<usize> {
    let (parts, mut given) = (template.split('/'), path.split('/'));
    let mut fixed = 0;
    for part in parts {
        let part_given = given.next()?;
        match part {
            "{key}" => return (!part_given.is_empty() || given.next().is_some()).then_some(fixed),
            _ if part.starts_with('{') => (!part_given.is_empty()).then_some(())?,
            _ => (part == part_given).then(|| fixed += 1)?,
        }
    }
    given.next().is_none().then_some(fixed)
}

/// Returns the document, template and path item that best match `path`.
fn find_route(path: &str) -> Option<(&'static Document, &'static str, &'static Value)> {
    let all = documents().iter().flat_map(|document| document.paths().iter().map(move |entry| (document, entry)));
    let fitting = all
        .filter_map(|(document, (template, item))| Some((match_template(template, path)?, document, template, item)));
    fitting.max_by_key(|(fixed, ..)| *fixed).map(|(_, document, template, item)| (document, template.as_str(), item))
}

/// Panics if the response is not documented for this request.
pub(crate) fn check(request: &[u8], response: &Response) {
    let line = String::from_utf8_lossy(request.split(|byte| *byte == b'\r').next().unwrap()).into_owned();
    let mut words = line.split(' ');
    let (method, target) = (words.next().unwrap().to_lowercase(), words.next().unwrap_or_default());
    let path = target.split('?').next().unwrap();
    let status = response.status;
    if response.header("quorate-request-id").is_none() {
        // hyper responded before the request reached a handler.
        assert!(matches!(status, 100 | 400 | 431), "{line}: {status} has no Quorate-Request-Id");
        return;
    }
    let problem = response.header("content-type") == Some("application/problem+json") && method != "head";
    let code = if problem { response.json()["code"].as_str().unwrap().to_owned() } else { String::new() };
    let Some((document, template, item)) = find_route(path) else {
        let right = matches!(status, 400 | 401 | 404 | 431 | 501) || method == "head";
        assert!(right, "{line} was answered {status}, and no document has that path");
        return;
    };
    let Some(operation) = item.get(&method) else {
        assert!(matches!(status, 401 | 405 | 431), "{line} was answered {status}, and {template} has no such method");
        return;
    };
    let (id, table) = (operation["operationId"].as_str().unwrap(), document.table);
    let documented = &operation["responses"][status.to_string()];
    assert!(
        documented.is_object(),
        "{line} was answered {status} {code}, which the document does not say: name it in `answers` or `problems` of {id} in \
         {table}"
    );
    if problem {
        let schema = &documented["content"]["application/problem+json"]["schema"];
        let codes = &schema["dependentSchemas"]["code"]["properties"]["code"]["enum"];
        let known = codes.as_array().is_some_and(|codes| codes.iter().any(|candidate| *candidate == code));
        assert!(known, "{line}: {status} {code} is in no document: name it in `problems` of {id} in {table}");
    } else if let (Some(media_type), Some(content)) =
        (response.header("content-type"), documented["content"].as_object())
    {
        let known = content.contains_key(media_type) || content.contains_key("*/*");
        assert!(known, "{line}: {media_type} is in no document: name it in `answers` of {id} in {table}");
    }
    for (name, _) in &response.headers {
        let known =
            documented["headers"].as_object().unwrap().keys().any(|candidate| candidate.eq_ignore_ascii_case(name));
        let free = STANDARD_HEADERS.contains(&name.as_str()) || name.starts_with("quorate-meta-");
        assert!(
            known || free,
            "{line}: {status} has a header {name} that no document has: see src/server/http/fields.rs"
        );
    }
}
