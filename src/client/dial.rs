//! Opens a socket: the name lookup, the race between the name's addresses, and TLS.
//!
//! No step has a timeout of its own, so any of them can take all the time that the caller allows.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use reqwest::Url;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::lookup::{Lookups, Resolver};
use crate::platform::env::Env;

/// Time after which the next address is tried too, as in RFC 8305.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);
/// Interval of TCP's probes, which keep a NAT from forgetting a request that waits for a change.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// The certificates that the client trusts, or `None` if no endpoint uses HTTPS.
#[cfg(tls)]
pub(super) type Trust = Option<rustls::ClientConfig>;
#[cfg(not(tls))]
pub(super) type Trust = Option<std::convert::Infallible>;

/// A connection with or without TLS.
pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Socket for T {}

pub(super) struct Dialer {
    lookups: Lookups,
    #[cfg(tls)]
    tls: Option<tokio_rustls::TlsConnector>,
    env: Env,
}

impl Dialer {
    #[cfg_attr(not(tls), expect(unused_variables, reason = "only TLS has certificates"))]
    pub(super) fn new<'a>(
        endpoints: impl Iterator<Item = &'a Url>,
        resolver: Resolver,
        trust: Trust,
        env: Env,
    ) -> Self {
        Self {
            lookups: Lookups::new(resolver, endpoints.map(host_of), env.clone()),
            #[cfg(tls)]
            tls: trust.map(|config| std::sync::Arc::new(config).into()),
            env,
        }
    }

    pub(super) async fn dial(&self, url: &Url) -> io::Result<Box<dyn Socket>> {
        let host = host_of(url);
        let addresses = self.lookups.addresses(host).await?;
        let port = url.port_or_known_default().unwrap_or_default();
        // After a failure, the node may have moved.
        let stream = self.race(addresses, port).await.inspect_err(|_| self.lookups.forget(host))?;

        stream.set_nodelay(true)?;
        let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE).with_retries(3);
        SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
        // After an ordinary close, the kernel keeps sending an abandoned request, which could arrive long after its retry.
        SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
        if url.scheme() != "https" {
            return Ok(Box::new(stream));
        }

        #[cfg(tls)]
        if let Some(tls) = &self.tls {
            let name = rustls::pki_types::ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
            return Ok(Box::new(tls.connect(name, stream).await?));
        }
        Err(io::Error::other("the client trusts no CA, because none of its endpoints uses https"))
    }

    /// Returns the first socket that connects. Each address starts when the previous one has failed or is slow.
    async fn race(&self, addresses: Vec<SocketAddr>, port: u16) -> io::Result<TcpStream> {
        let mut untried = alternate_families(addresses).into_iter();
        let mut connecting = FuturesUnordered::new();
        let mut failure = io::Error::other("the name has no address");
        loop {
            if let Some(mut address) = untried.next() {
                address.set_port(port);
                connecting.push(TcpStream::connect(address));
            }
            tokio::select! {
                biased;
                result = connecting.next() => match result {
                    Some(Ok(stream)) => return Ok(stream),
                    Some(Err(error)) => failure = error,
                    None => return Err(failure),
                },
                () = self.env.clock.sleep(NEXT_ADDRESS_DELAY), if untried.len() > 0 => {}
            }
        }
    }
}

fn host_of(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

/// Lets IPv4 and IPv6 take turns, because often all addresses of one are unreachable.
fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let mut turns = [0_usize; 2];
    let mut ranked = Vec::with_capacity(addresses.len());
    for address in addresses {
        let turn = &mut turns[usize::from(address.is_ipv6())];
        *turn += 1;
        ranked.push((*turn, address));
    }
    ranked.sort_by_key(|(turn, _)| *turn);
    ranked.into_iter().map(|(_, address)| address).collect()
}
