//! systemd's `sd_notify` protocol: one datagram per message, sent to `NOTIFY_SOCKET`.
//!
//! Notifications are best effort: sending never blocks, and failures are only logged.

use std::ffi::OsStr;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use tracing::warn;

/// Connection to the service manager. Does nothing if there is none.
#[derive(Debug, Default)]
pub(crate) struct ServiceManager(Option<(UnixDatagram, SocketAddr)>);

impl ServiceManager {
    /// Uses the socket named by `NOTIFY_SOCKET`, if that is set.
    pub(crate) fn from_env() -> Self {
        std::env::var_os("NOTIFY_SOCKET")
            .filter(|name| !name.is_empty())
            .map_or_else(Self::default, |name| Self::connect(&name))
    }

    fn connect(name: &OsStr) -> Self {
        let reached = address(name).and_then(|address| {
            let socket = UnixDatagram::unbound()?;
            // A service manager that stops reading must not block the server.
            socket.set_nonblocking(true)?;
            Ok((socket, address))
        });
        match reached {
            Ok(reached) => Self(Some(reached)),
            Err(error) => {
                warn!(?name, %error, "cannot use NOTIFY_SOCKET; service manager notifications are disabled");
                Self(None)
            }
        }
    }

    /// Reports that the start is complete.
    pub(crate) fn ready(&self, status: &str) {
        self.send("READY=1", status);
    }

    /// Requests that the start does not time out within `time`.
    pub(crate) fn extend_start(&self, time: Duration, status: &str) {
        self.send(&format!("EXTEND_TIMEOUT_USEC={}", time.as_micros()), status);
    }

    /// Updates the text shown by `systemctl status`.
    pub(crate) fn status(&self, status: &str) {
        self.send("", status);
    }

    /// Reports that a requested shutdown has begun.
    pub(crate) fn stopping(&self, status: &str) {
        self.send("STOPPING=1", status);
    }

    fn send(&self, what: &str, status: &str) {
        let Some((socket, address)) = &self.0 else { return };
        // Newlines separate fields in this protocol.
        let status = status.replace('\n', " ");
        let message = format!("{what}\nSTATUS={status}\n");
        if let Err(error) = socket.send_to_addr(message.trim_start().as_bytes(), address) {
            warn!(%error, what = what, "cannot notify the service manager");
        }
    }
}

/// Parses an absolute path, or `@name` for Linux's abstract socket namespace.
fn address(name: &OsStr) -> std::io::Result<SocketAddr> {
    use std::os::unix::ffi::OsStrExt;
    match name.as_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', rest @ ..] => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(rest),
        [b'/', ..] => SocketAddr::from_pathname(name),
        _ => Err(std::io::Error::new(std::io::ErrorKind::InvalidInput, "must be an absolute path or @name")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receive(socket: &UnixDatagram) -> String {
        let mut buffer = [0; 512];
        let length = socket.recv(&mut buffer).unwrap();
        String::from_utf8(buffer[..length].to_vec()).unwrap()
    }

    #[test]
    fn sends_one_datagram_per_notification() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        let manager = ServiceManager::connect(path.as_os_str());
        manager.ready("waits for\nb:7402");
        manager.status("serves");
        manager.stopping("");
        assert_eq!(receive(&socket), "READY=1\nSTATUS=waits for b:7402\n");
        assert_eq!(receive(&socket), "STATUS=serves\n");
        assert_eq!(receive(&socket), "STOPPING=1\nSTATUS=\n");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn supports_abstract_socket_names() {
        let name = format!("quorate-notify-{}", std::process::id());
        let local = <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(&name).unwrap();
        let socket = UnixDatagram::bind_addr(&local).unwrap();
        ServiceManager::connect(OsStr::new(&format!("@{name}"))).status("serves");
        assert_eq!(receive(&socket), "STATUS=serves\n");
    }

    #[test]
    fn invalid_or_missing_socket_is_ignored() {
        assert!(ServiceManager::connect(OsStr::new("relative")).0.is_none());
        let gone = ServiceManager::connect(OsStr::new("/nowhere/notify"));
        assert!(gone.0.is_some());
        gone.ready("nobody hears this");
        ServiceManager::default().stopping("nor this");
    }
}
