//! Parsers for durations, sizes and addresses.

use std::net::IpAddr;
use std::time::Duration;

use crate::protocol::types::parse;

/// Parses a duration with a unit: `250ms`, `1.5s`, `1h30m`, `7d`.
pub fn duration(text: &str) -> Result<Duration, String> {
    parse::duration(text).map_err(|error| error.to_string())
}

/// Parses a size with a binary or decimal unit: `512B`, `4KiB`, `2MB`.
pub(crate) fn size(text: &str) -> Result<usize, String> {
    parse::size(text).map_err(|error| error.to_string())
}

/// Splits `host:port` into host and port. An IPv6 host must be in brackets.
pub(crate) fn host_port(address: &str) -> Result<(&str, u16), String> {
    let to_error = || format!("must be host:port, such as 127.0.0.1:7400, got {address:?}");
    let (host, port) = address.rsplit_once(':').ok_or_else(to_error)?;
    let port = port.parse().ok().filter(|port| *port > 0).ok_or_else(to_error)?;
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    if bare.is_empty() || (bare.contains(':') && bare.len() == host.len()) { Err(to_error()) } else { Ok((bare, port)) }
}

/// Returns whether `host` is a wildcard address such as `0.0.0.0`, which cannot be advertised.
pub(super) fn is_wildcard(host: &str) -> bool {
    host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_host_and_port() {
        assert_eq!(host_port("127.0.0.1:7400"), Ok(("127.0.0.1", 7400)));
        assert_eq!(host_port("[::1]:7400"), Ok(("::1", 7400)));
        assert_eq!(host_port("alpha.example.net:1"), Ok(("alpha.example.net", 1)));
        for bad in ["7400", ":7400", "a:", "a:0", "a:65536", "::1:7400"] {
            assert!(host_port(bad).is_err(), "{bad:?}");
        }
        assert!(is_wildcard("0.0.0.0") && is_wildcard("::") && !is_wildcard("127.0.0.1"));
    }
}
