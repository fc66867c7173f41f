//! Network addresses of the form `host:port`, as users write them.

use std::net::IpAddr;

/// Returns the host of an address, without the brackets of an IPv6 address.
pub(crate) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// Returns whether only this machine can reach an address. Any name but `localhost` may lead elsewhere.
pub(crate) fn is_loopback(address: &str) -> bool {
    let host = host_of(address);
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_localhost_and_loopback_addresses_are_loopback() {
        assert!(["127.9.9.9:1", "[::1]:1", "localhost:0"].into_iter().all(is_loopback));
        assert!(!["0.0.0.0:1", "[::]:1", "10.0.0.1:1", "localhost.example.net:1"].into_iter().any(is_loopback));
    }
}
