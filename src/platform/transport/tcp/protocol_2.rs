//! Converts the messages on a connection to release 0.8.0, whose newest protocol version is 2. Delete this file with that
//! version.
//!
//! - Protocol 2 has no [`Named`] variant. Such a message is tunnelled as a hint read of the bucket `/NAME`, whose key is the
//!   payload, and its reply as the record of that read. No real bucket name contains a slash.
//! - Release 0.8.0 would ignore the expiry and retry fields of a [`ForwardedWrite`]. A write that uses one travels as the
//!   named message [`ExtendedWrite`], whose reply is a whole [`Reply`].
//! - That release asks a joiner for its release and features. It takes a refusal for an old node, and keeps that out.

use std::future::ready;
use std::mem::take;

use bytes::Bytes;
use futures_util::FutureExt as _;
use prost::Message;

use crate::platform::env::BoxFuture;
use crate::platform::transport::CallError;
use crate::platform::transport::messages::{
    ForwardedWrite, Named, Read, ReadReply, RefusalCode, Reply, ReplyBody, Request, RequestBody, Target,
};
use crate::protocol::ring::Release;

const TUNNEL_PREFIX: &str = "/";
const QUERY_RELEASE: &str = "join.release";
/// Any reply to one of these confirms the feature.
const SUPPORT_PROBES: [&str; 3] = ["atomic.supported", "transaction.supported", "exclusion.supported"];
const EXTENDED_WRITE: &str = "write.extended";
/// Further names of [`ExtendedWrite`]. These messages have its first two or three fields.
const SHORTER_WRITES: [&str; 2] = ["write.expiring", "write.retried"];

/// A forwarded write, with the fields that release 0.8.0 does not read from a [`ForwardedWrite`] beside it.
#[derive(Clone, PartialEq, Message)]
struct ExtendedWrite {
    #[prost(message, required, tag = "1")]
    write: ForwardedWrite,
    #[prost(uint64, optional, tag = "2")]
    expires_at_ms: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    first_attempt_ms: Option<u64>,
    #[prost(int32, tag = "4")]
    lookup: i32,
    #[prost(int32, tag = "5")]
    expiry: i32,
}

impl ExtendedWrite {
    /// Returns `None` if release 0.8.0 reads every field that `write` uses.
    fn of(write: &ForwardedWrite) -> Option<Self> {
        // The pattern has no `..`, so that a new field does not compile until this file handles it.
        #[rustfmt::skip]
        let ForwardedWrite {
            target: _, level: _, durable: _, payload: _, supersedes: _, context: _, request_id: _, fingerprint: _,
            return_body: _, explain: _, max_siblings: _, max_object: _, sloppy: _, floor: _,
            expires_at_ms, first_attempt_ms, lookup, expiry,
        } = *write;
        if (expires_at_ms, first_attempt_ms, lookup, expiry) == (None, None, 0, 0) {
            return None;
        }

        let write =
            ForwardedWrite { expires_at_ms: None, first_attempt_ms: None, lookup: 0, expiry: 0, ..write.clone() };
        Some(Self { write, expires_at_ms, first_attempt_ms, lookup, expiry })
    }

    fn into_write(self) -> ForwardedWrite {
        let Self { write, expires_at_ms, first_attempt_ms, lookup, expiry } = self;
        ForwardedWrite { expires_at_ms, first_attempt_ms, lookup, expiry, ..write }
    }
}

/// The kind of a tunnelled request, which determines the form of its reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Tunnel {
    Named,
    Write,
}

impl Tunnel {
    /// Converts a reply for release 0.8.0.
    fn wrap_reply(self, Reply { head, tell }: Reply) -> Reply {
        let tell = match (self, tell) {
            (Self::Write, tell) => Some(tunnel_reply(Reply { head: 0, tell }.encode_to_vec().into())),
            (Self::Named, Some(ReplyBody::Named(payload))) => Some(tunnel_reply(payload)),
            (Self::Named, refusal) => refusal,
        };
        Reply { head, tell }
    }

    /// Converts a reply from release 0.8.0.
    pub(super) fn unwrap_reply(self, Reply { head, tell }: Reply) -> Result<Reply, CallError> {
        let payload = match tell {
            Some(ReplyBody::Refused(_)) => return Ok(Reply { head, tell }),
            Some(ReplyBody::Copy(copy)) => copy.record,
            _ => None,
        };

        let unwrapped = payload.and_then(|payload| match self {
            Self::Named => Some(Reply::new(ReplyBody::Named(payload))),
            Self::Write => Reply::decode(payload).ok(),
        });
        unwrapped.map(|reply| Reply { head, ..reply }).ok_or_else(|| CallError::Lost("its reply is unreadable".into()))
    }
}

fn tunnel_request(name: &str, payload: Bytes) -> RequestBody {
    let target = Target { bucket: [TUNNEL_PREFIX, name].concat(), generation: 0, key: payload };
    RequestBody::ReadKept(Read::new(target, None))
}

fn tunnel_reply(payload: Bytes) -> ReplyBody {
    ReplyBody::Copy(ReadReply { record: Some(payload), ..ReadReply::default() })
}

/// Converts a request for release 0.8.0. Returns `None` if that release reads it as it is.
pub(super) fn wrap_request(request: &Request) -> Option<(Request, Tunnel)> {
    let (body, tunnel) = match request.ask.as_ref()? {
        RequestBody::Named(Named { name, payload }) => (tunnel_request(name, payload.clone()), Tunnel::Named),
        RequestBody::HandedWrite(write) => {
            (tunnel_request(EXTENDED_WRITE, ExtendedWrite::of(write)?.encode_to_vec().into()), Tunnel::Write)
        }
        _ => return None,
    };
    Some((Request { ask: Some(body), also: request.also.clone(), ..*request }, tunnel))
}

/// Serves a request from release 0.8.0 with `handle`, which sees only the messages of this release.
pub(super) fn serve(
    mut request: Request,
    handle: impl FnOnce(Request) -> BoxFuture<'static, Reply>,
) -> BoxFuture<'static, Reply> {
    let Some(RequestBody::ReadKept(Read { target, .. })) = &mut request.ask else { return handle(request) };
    let Some(name) = target.bucket.strip_prefix(TUNNEL_PREFIX).map(str::to_owned) else { return handle(request) };
    let payload = take(&mut target.key);

    if name == QUERY_RELEASE || SUPPORT_PROBES.contains(&name.as_str()) {
        let release = Release::current().to_string();
        return Box::pin(ready(Reply::new(tunnel_reply(release.encode_to_vec().into()))));
    }

    let (body, tunnel) = if name == EXTENDED_WRITE || SHORTER_WRITES.contains(&name.as_str()) {
        match ExtendedWrite::decode(payload) {
            Ok(extended) => (RequestBody::HandedWrite(extended.into_write()), Tunnel::Write),
            Err(error) => return Box::pin(ready(Reply::refused(RefusalCode::Malformed, error.to_string()))),
        }
    } else {
        (RequestBody::Named(Named { name, payload }), Tunnel::Named)
    };
    request.ask = Some(body);
    Box::pin(handle(request).map(move |reply| tunnel.wrap_reply(reply)))
}

/// Returns the query for a peer's release.
pub(super) fn release_query() -> Request {
    Request::new(tunnel_request(QUERY_RELEASE, Bytes::new()))
}

/// Reads an answer to [`release_query`].
pub(super) fn parse_release(body: ReplyBody) -> Option<Release> {
    let ReplyBody::Copy(copy) = body else { return None };
    Release::parse(&String::decode(copy.record?).ok()?)
}

/// The byte strings are those of release 0.8.0. Requests name layout 7 (`08 07`), and replies layout 9.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::transport::messages::Failed;
    use crate::platform::transport::messages::relay::FetchRelayed;
    use crate::platform::transport::messages::rpc::Rpc as _;

    const WRITE: &[u8] = b"\x0a\x03\x0a\x01b\x12\x011\x22\x00";
    const REFUSAL: &[u8] = b"\x08\x09\x92\x01\x02\x08\x07";
    const FAILURE: &[u8] = b"\x08\x09\x9a\x01\x03\x0a\x01e";
    const TUNNELLED_FAILURE: &[u8] = b"\x08\x09\x6a\x08\x12\x06\x9a\x01\x03\x0a\x01e";

    fn request(body: RequestBody) -> Request {
        Request { head: 7, ..Request::new(body) }
    }

    fn reply(body: ReplyBody) -> Reply {
        Reply { head: 9, ..Reply::new(body) }
    }

    fn refusal() -> Reply {
        Reply { head: 9, ..Reply::refused(RefusalCode::Stopping, "") }
    }

    fn failure() -> Reply {
        reply(ReplyBody::Failed(Failed { error: "e".into() }))
    }

    fn write(change: impl FnOnce(&mut ForwardedWrite)) -> Request {
        let target = Target { bucket: "b".into(), ..Target::default() };
        let mut write = ForwardedWrite { target, level: "1".into(), ..ForwardedWrite::default() };
        change(&mut write);
        request(RequestBody::HandedWrite(write))
    }

    /// Returns the bytes that this node sends for `request`, and what it makes of the reply `answer`.
    fn call(request: &Request, answer: &[u8]) -> (Vec<u8>, Result<Reply, CallError>) {
        let answer = Reply::decode(answer).unwrap();
        match wrap_request(request) {
            Some((wrapped, tunnel)) => (wrapped.encode_to_vec(), tunnel.unwrap_reply(answer)),
            None => (request.encode_to_vec(), Ok(answer)),
        }
    }

    /// Returns the request that the handler gets for `bytes`, and the bytes that this node sends for its `answer`.
    fn receive(bytes: &[u8], answer: Reply) -> (Option<Request>, Vec<u8>) {
        let mut handled = None;
        let served = serve(Request::decode(bytes).unwrap(), |request| {
            handled = Some(request);
            Box::pin(ready(answer))
        });
        (handled, served.now_or_never().unwrap().encode_to_vec())
    }

    fn assert_converts_both_ways(request: &Request, request_bytes: &[u8], reply: Reply, reply_bytes: &[u8]) {
        assert_eq!(call(request, reply_bytes), (request_bytes.to_vec(), Ok(reply.clone())));
        assert_eq!(receive(request_bytes, reply), (Some(request.clone()), reply_bytes.to_vec()));
    }

    #[test]
    fn named_message_travels_as_a_hint_read() {
        let fetch = Request::new(FetchRelayed { digest: "d".into() }.into_body());
        let bytes = b"\xca\x02\x15\x0a\x13\x0a\x0c/relay.fetch\x1a\x03\x0a\x01d";
        assert_converts_both_ways(&fetch, bytes, reply(ReplyBody::Named("r".into())), b"\x08\x09\x6a\x03\x12\x01r");
        assert_converts_both_ways(&fetch, bytes, reply(ReplyBody::Named(Bytes::new())), b"\x08\x09\x6a\x02\x12\x00");
        assert_converts_both_ways(&fetch, bytes, refusal(), REFUSAL);

        let with_header = Request { head: 7, counted: 6, budget_us: 5, also: vec![4], trace_lower: 3, ..fetch };
        let header = b"\x08\x07\x10\x06\x18\x05\x22\x01\x04\x31\x03\0\0\0\0\0\0\0";
        assert_converts_both_ways(&with_header, &[&header[..], bytes].concat(), refusal(), REFUSAL);
    }

    #[test]
    fn hint_read_and_plain_write_are_not_converted() {
        let read = Read::new(Target { bucket: "b".into(), ..Target::default() }, None);
        let copy = reply(tunnel_reply("r".into()));
        let bytes = b"\x08\x07\xca\x02\x05\x0a\x03\x0a\x01b";
        assert_converts_both_ways(&request(RequestBody::ReadKept(read)), bytes, copy, b"\x08\x09\x6a\x03\x12\x01r");
        assert_converts_both_ways(&write(|_| {}), &[b"\x08\x07\x82\x01\x0a", WRITE].concat(), failure(), FAILURE);
    }

    #[test]
    fn write_with_any_later_field_travels_as_an_extended_write() {
        let prefix: &[u8] = b"\x08\x07\xca\x02\x23\x0a\x21\x0a\x0f/write.extended\x1a\x0e\x0a\x0a";
        for (request, field) in [
            (write(|write| write.expires_at_ms = Some(5)), b"\x10\x05"),
            (write(|write| write.first_attempt_ms = Some(0)), b"\x18\x00"),
            (write(|write| write.lookup = 1), b"\x20\x01"),
            (write(|write| write.expiry = 2), b"\x28\x02"),
        ] {
            assert_converts_both_ways(&request, &[prefix, WRITE, field].concat(), failure(), TUNNELLED_FAILURE);
            assert_eq!(call(&request, REFUSAL).1, Ok(refusal()));
        }
    }

    #[test]
    fn shorter_writes_are_received() {
        let expiring = [b"\x08\x07\xca\x02\x23\x0a\x21\x0a\x0f/write.expiring\x1a\x0e\x0a\x0a", WRITE, b"\x10\x05"];
        let expected = write(|write| write.expires_at_ms = Some(5));
        assert_eq!(receive(&expiring.concat(), failure()), (Some(expected), TUNNELLED_FAILURE.to_vec()));

        // A refusal is inside the tunnel too. Release 0.8.0 reads the code of no other.
        let retried = [b"\x08\x07\xca\x02\x22\x0a\x20\x0a\x0e/write.retried\x1a\x0e\x0a\x0a", WRITE, b"\x18\x06"];
        let expected = write(|write| write.first_attempt_ms = Some(6));
        let refused = b"\x08\x09\x6a\x07\x12\x05\x92\x01\x02\x08\x07".to_vec();
        assert_eq!(receive(&retried.concat(), refusal()), (Some(expected), refused));
    }

    #[test]
    fn unreadable_write_is_refused_and_unreadable_reply_is_lost() {
        let damaged = request(tunnel_request(EXTENDED_WRITE, Bytes::from_static(b"\xff")));
        let (handled, answer) = receive(&damaged.encode_to_vec(), failure());
        let Some(ReplyBody::Refused(refusal)) = Reply::decode(&answer[..]).unwrap().tell else { panic!("{answer:?}") };
        assert_eq!((handled, refusal.why()), (None, RefusalCode::Malformed));

        for answer in [&b"\x6a\x03\x12\x01\xff"[..], b"\x6a\x00", b""] {
            assert!(matches!(call(&write(|write| write.lookup = 1), answer).1, Err(CallError::Lost(_))));
        }
    }

    #[test]
    fn queries_for_the_release_and_its_features_are_answered() {
        assert_eq!(release_query().encode_to_vec(), b"\xca\x02\x11\x0a\x0f\x0a\x0d/join.release");
        let release_in = |bytes: &[u8]| parse_release(Reply::decode(bytes).unwrap().tell?);
        assert_eq!(release_in(b"\x6a\x07\x12\x05\x0a\x030.8"), Release::parse("0.8"));

        for name in ["join.release", "atomic.supported", "transaction.supported", "exclusion.supported"] {
            let (handled, answer) = receive(&request(tunnel_request(name, Bytes::new())).encode_to_vec(), refusal());
            assert_eq!((handled, release_in(&answer)), (None, Some(Release::current())), "{name}");
        }
    }
}
