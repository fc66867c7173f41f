//! HTTP/1.1 requests whose responses have a known length.

use std::io::Write;

use bytes::Bytes;

use super::socket::{RequestError, Socket};

/// Sends a request and returns the body of a 2xx response.
pub(super) async fn call(socket: &mut Socket, method: &str, path: &str, body: &[u8]) -> Result<Bytes, RequestError> {
    Ok(call_with_headers(socket, method, path, "", body).await?.1)
}

/// Like [`call`], with further header lines. Returns the response's head and body.
pub(super) async fn call_with_headers(
    socket: &mut Socket,
    method: &str,
    path: &str,
    headers: &str,
    body: &[u8],
) -> Result<(Bytes, Bytes), RequestError> {
    let length = body.len();
    write!(socket.output, "{method} {path} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {length}\r\n\r\n")?;
    socket.output.extend_from_slice(body);
    let head = socket.read_until(b"\r\n\r\n").await?;
    let (status, length) = parse_head(&head)?;
    let body = socket.read(length).await?;
    let describe = || format!("HTTP {status} {:.300}", String::from_utf8_lossy(&body));
    match status {
        200..300 => Ok((head, body)),
        429 | 503 | 504 => Err(RequestError::Unavailable(describe())),
        _ => Err(RequestError::Unexpected(describe())),
    }
}

/// Returns the value of a header that the response must have.
pub(super) fn header<'a>(head: &'a [u8], name: &str) -> Result<&'a str, RequestError> {
    let text = str::from_utf8(head).map_err(RequestError::unexpected)?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    value.ok_or_else(|| RequestError::Unexpected(format!("no {name} in {text}")))
}

/// Returns the status and the length of the body.
fn parse_head(head: &[u8]) -> Result<(u16, usize), RequestError> {
    let mut headers = [httparse::EMPTY_HEADER; 32];
    let mut response = httparse::Response::new(&mut headers);
    response.parse(head).map_err(RequestError::unexpected)?;
    let header = response.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length"));
    match (response.code, header.and_then(|header| str::from_utf8(header.value).ok()?.parse().ok())) {
        (Some(204), _) => Ok((204, 0)),
        (Some(status), Some(length)) => Ok((status, length)),
        _ => Err(RequestError::unexpected(head.escape_ascii())),
    }
}
