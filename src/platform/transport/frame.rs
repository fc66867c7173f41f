//! Framing of messages on a byte stream.
//!
//! ```text
//! 0        4        8      9       10            18
//! | crc32  | length | kind | flags | request id  | body ...
//! ```
//!
//! Integers are big-endian, and `length` is the body length. The checksum covers **the rest of the header as well as
//! the body**: a flipped bit in the request ID would deliver a valid reply to the wrong caller, and one in the length
//! would desynchronize the stream. TCP's 16-bit checksum misses too many errors at scale.
//!
//! **Fragmentation.** A message longer than [`FRAGMENT_LEN`] is sent as several frames with the same kind and ID, with
//! `MORE` set on all but the last. Other frames may be interleaved, so a 4 MiB object does not block a heartbeat.
//! Only one message is fragmented at a time, so a receiver buffers at most one partial message.
//!
//! **Limits.** Buffers grow as bytes arrive and are never sized from a length field. An oversized frame is rejected
//! from its header alone; the limit is [`UNAUTHENTICATED_CAP`] until the handshake completes (see CASSANDRA-20052). A
//! fragmented message is rejected once it exceeds the message limit. After any [`FrameError`] the reader must close the
//! connection.

use bytes::{Buf, Bytes, BytesMut};
use thiserror::Error;

/// Length of a frame header in bytes.
pub const HEADER_LEN: usize = 18;
/// Maximum body length before the peer is authenticated.
pub const UNAUTHENTICATED_CAP: usize = 4096;
/// Maximum body length sent in one frame. Longer messages are fragmented.
pub const FRAGMENT_LEN: usize = 256 * 1024;
/// Flag that marks a message as continued in a later frame with the same kind and ID.
pub(crate) const MORE: u8 = 1;

/// Frame type. Discriminants are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum FrameKind {
    /// Handshake: the sender's identity.
    Hello = 1,
    /// Handshake: proof that the sender knows the cluster secret.
    Proof = 2,
    /// Handshake: rejection, with the reason as text.
    Refused = 3,
    /// A request.
    Request = 10,
    /// A reply, carrying the ID of its request.
    Reply = 11,
    /// The reply could not be sent; the body gives the reason. The request may have been executed.
    NoReply = 12,
    /// Liveness probe, answered by [`Self::Pong`].
    Ping = 13,
    /// Reply to a liveness probe.
    Pong = 14,
    /// Tells the peer to reconnect for new requests. Requests already sent are still answered.
    Goodbye = 15,
}

impl FrameKind {
    /// Decodes a frame type, or returns `None` if it is unknown.
    #[must_use]
    pub const fn of(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Hello,
            2 => Self::Proof,
            3 => Self::Refused,
            10 => Self::Request,
            11 => Self::Reply,
            12 => Self::NoReply,
            13 => Self::Ping,
            14 => Self::Pong,
            15 => Self::Goodbye,
            _ => return None,
        })
    }
}

/// A single frame, or a message reassembled from fragments.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    /// Raw frame type; see [`FrameKind::of`]. An unknown type gets a refusal and does not close the connection.
    pub kind: u8,
    /// Whether the message continues in a later frame.
    pub more: bool,
    /// Request ID, or 0 for control frames.
    pub id: u64,
    /// Frame body. It shares the read buffer, so copy small slices that will be kept for long.
    pub body: Bytes,
}

/// Framing error. The connection must be closed after any of these.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum FrameError {
    /// The frame or message exceeds the size limit.
    #[error("message of {length} bytes exceeds the limit of {cap}")]
    TooLong {
        /// Length in bytes; for a fragmented message, the length received so far.
        length: usize,
        /// Limit in bytes.
        cap: usize,
    },
    /// The frame was corrupted in transit.
    #[error("checksum does not match")]
    Checksum,
    /// The frame has flags that the negotiated protocol version does not define.
    #[error("unknown flags {0:#04x}")]
    Flags(u8),
    /// A second fragmented message started before the first was complete.
    #[error("fragments of two messages are interleaved")]
    Interleaved,
}

/// Appends a frame.
///
/// # Panics
/// If the body exceeds 4 GiB. Callers limit it to [`FRAGMENT_LEN`].
pub fn put(out: &mut Vec<u8>, kind: FrameKind, more: bool, id: u64, body: &[u8]) {
    let offset = begin(out);
    out.extend_from_slice(body);
    finish(out, offset, kind, more, id);
}

/// Reserves space for a header and returns its offset. Append the body, then pass the offset to [`finish`].
pub fn begin(out: &mut Vec<u8>) -> usize {
    let offset = out.len();
    out.extend_from_slice(&[0; HEADER_LEN]);
    offset
}

/// Fills in the header that [`begin`] reserved at `offset`. The rest of `out` is the body.
///
/// # Panics
/// If the body exceeds 4 GiB. Callers limit it to [`FRAGMENT_LEN`].
pub fn finish(out: &mut [u8], offset: usize, kind: FrameKind, more: bool, id: u64) {
    let frame = &mut out[offset..];
    let length = u32::try_from(frame.len() - HEADER_LEN).expect("a frame's body is far below 4 GiB");
    write_header_fields(frame, length, kind, more, id);
    let crc = crc32fast::hash(&frame[4..]);
    frame[..4].copy_from_slice(&crc.to_be_bytes());
}

/// Builds a separate header for `body`, so that a large body can be written without copying.
///
/// # Panics
/// If the body exceeds 4 GiB. Callers limit it to [`FRAGMENT_LEN`].
#[must_use]
pub fn header(kind: FrameKind, more: bool, id: u64, body: &[u8]) -> [u8; HEADER_LEN] {
    let mut header = [0; HEADER_LEN];
    let length = u32::try_from(body.len()).expect("a frame's body is far below 4 GiB");
    write_header_fields(&mut header, length, kind, more, id);
    let mut crc = crc32fast::Hasher::new();
    crc.update(&header[4..]);
    crc.update(body);
    header[..4].copy_from_slice(&crc.finalize().to_be_bytes());
    header
}

fn write_header_fields(frame: &mut [u8], length: u32, kind: FrameKind, more: bool, id: u64) {
    frame[4..8].copy_from_slice(&length.to_be_bytes());
    frame[8] = kind as u8;
    frame[9] = if more { MORE } else { 0 };
    frame[10..18].copy_from_slice(&id.to_be_bytes());
}

/// Removes the first frame from `buffer` if it is complete. `cap` is the maximum body length.
pub fn decode(buffer: &mut BytesMut, cap: usize) -> Result<Option<Frame>, FrameError> {
    let Some((header, _)) = buffer.split_first_chunk::<HEADER_LEN>() else { return Ok(None) };
    let [c0, c1, c2, c3, l0, l1, l2, l3, kind, flags, id @ ..] = *header;
    let length = usize::try_from(u32::from_be_bytes([l0, l1, l2, l3])).unwrap_or(usize::MAX);
    if length > cap {
        return Err(FrameError::TooLong { length, cap });
    }
    if buffer.len() < HEADER_LEN + length {
        return Ok(None);
    }
    let mut frame = buffer.split_to(HEADER_LEN + length);
    if crc32fast::hash(&frame[4..]) != u32::from_be_bytes([c0, c1, c2, c3]) {
        return Err(FrameError::Checksum);
    }
    if flags & !MORE != 0 {
        return Err(FrameError::Flags(flags));
    }
    frame.advance(HEADER_LEN);
    Ok(Some(Frame { kind, more: flags & MORE != 0, id: u64::from_be_bytes(id), body: frame.freeze() }))
}

/// Reassembler for fragmented messages. Buffers at most one partial message of up to `max_message` bytes.
#[derive(Debug)]
pub struct Assembler {
    max_message: usize,
    open: Option<(u8, u64, BytesMut)>,
}

impl Assembler {
    /// Creates an assembler that rejects fragmented messages longer than `max_message`.
    #[must_use]
    pub const fn new(max_message: usize) -> Self {
        Self { max_message, open: None }
    }

    /// Returns the number of bytes received of the partial message.
    pub(crate) fn buffered(&self) -> usize {
        self.open.as_ref().map_or(0, |(_, _, whole)| whole.len())
    }

    /// Adds the next frame of the stream and returns the message it completes, if any.
    pub fn push(&mut self, frame: Frame) -> Result<Option<Frame>, FrameError> {
        let Frame { kind, more, id, body } = frame;
        let continues = self.open.as_ref().is_some_and(|open| (open.0, open.1) == (kind, id));
        if !continues && !more {
            return Ok(Some(Frame { kind, more: false, id, body }));
        }
        if !continues && self.open.is_some() {
            return Err(FrameError::Interleaved);
        }
        let (_, _, whole) = self.open.get_or_insert_with(|| (kind, id, BytesMut::new()));
        let length = whole.len().saturating_add(body.len());
        if length > self.max_message {
            return Err(FrameError::TooLong { length, cap: self.max_message });
        }
        whole.extend_from_slice(&body);
        if more {
            return Ok(None);
        }
        Ok(self.open.take().map(|(kind, id, whole)| Frame { kind, more: false, id, body: whole.freeze() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn encoded(kind: FrameKind, more: bool, id: u64, body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        put(&mut out, kind, more, id, body);
        out
    }

    #[test]
    fn golden_bytes() {
        let bytes = encoded(FrameKind::Request, false, 0x0102_0304_0506_0708, b"quorate");
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "4ba8b56f000000070a00010203040506070871756f72617465");
        assert_eq!(header(FrameKind::Request, false, 0x0102_0304_0506_0708, b"quorate"), bytes[..HEADER_LEN]);
    }

    #[test]
    fn oversized_frame_is_rejected_from_header_alone() {
        let bytes = encoded(FrameKind::Hello, false, 0, &[0; UNAUTHENTICATED_CAP + 1]);
        let mut buffer = BytesMut::from(&bytes[..HEADER_LEN]);
        let refused = FrameError::TooLong { length: UNAUTHENTICATED_CAP + 1, cap: UNAUTHENTICATED_CAP };
        assert_eq!(decode(&mut buffer, UNAUTHENTICATED_CAP), Err(refused));
        let bytes = encoded(FrameKind::Hello, false, 0, &[0; UNAUTHENTICATED_CAP]);
        assert!(decode(&mut BytesMut::from(&bytes[..]), UNAUTHENTICATED_CAP).unwrap().is_some());
    }

    #[test]
    fn assembler_rejects_oversized_and_interleaved_messages() {
        let frame = |id, more, body: &'static [u8]| Frame { kind: 10, more, id, body: Bytes::from_static(body) };
        let mut assembler = Assembler::new(6);
        assert_eq!(assembler.push(frame(1, true, b"abc")), Ok(None));
        assert_eq!(assembler.push(frame(2, false, b"between")), Ok(Some(frame(2, false, b"between"))));
        assert_eq!(assembler.push(frame(2, true, b"x")), Err(FrameError::Interleaved));
        assert_eq!(assembler.push(frame(1, false, b"def")), Ok(Some(frame(1, false, b"abcdef"))));
        assert_eq!(assembler.push(frame(1, true, b"abcdef")), Ok(None));
        assert_eq!(assembler.push(frame(1, false, b"g")), Err(FrameError::TooLong { length: 7, cap: 6 }));
    }

    fn any_frame() -> impl Strategy<Value = (FrameKind, bool, u64, Vec<u8>)> {
        let kind =
            prop::sample::select(vec![FrameKind::Request, FrameKind::Reply, FrameKind::Ping, FrameKind::NoReply]);
        (kind, any::<bool>(), any::<u64>(), prop::collection::vec(any::<u8>(), 0..300))
    }

    proptest! {
        #[test]
        fn frames_survive_any_split(frames in prop::collection::vec(any_frame(), 0..8), cuts in prop::collection::vec(1usize..64, 1..64)) {
            let mut stream = Vec::new();
            for (kind, more, id, body) in &frames {
                put(&mut stream, *kind, *more, *id, body);
            }
            let mut buffer = BytesMut::new();
            let mut seen = Vec::new();
            let mut rest = &stream[..];
            for cut in cuts.into_iter().cycle() {
                if rest.is_empty() {
                    break;
                }
                let (now, later) = rest.split_at(cut.min(rest.len()));
                buffer.extend_from_slice(now);
                rest = later;
                while let Some(frame) = decode(&mut buffer, 300).unwrap() {
                    seen.push((FrameKind::of(frame.kind).unwrap(), frame.more, frame.id, frame.body.to_vec()));
                }
            }
            prop_assert_eq!(seen, frames);
            prop_assert!(buffer.is_empty());
        }

        #[test]
        fn any_flipped_bit_is_noticed((kind, more, id, body) in any_frame(), offset in any::<prop::sample::Index>(), bit in 0u8..8) {
            let mut bytes = encoded(kind, more, id, &body);
            let offset = offset.index(bytes.len());
            bytes[offset] ^= 1 << bit;
            // A corrupt length may leave the frame incomplete or oversized. Any other flip fails the checksum.
            match decode(&mut BytesMut::from(&bytes[..]), 1 << 20) {
                Ok(None) | Err(FrameError::TooLong { .. }) => prop_assert!((4..8).contains(&offset)),
                Err(FrameError::Checksum) => {}
                other => prop_assert!(false, "{:?}", other),
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_never_yields_more_than_the_input(bytes in prop::collection::vec(any::<u8>(), 0..2000)) {
            let mut buffer = BytesMut::from(&bytes[..]);
            let mut assembler = Assembler::new(1 << 16);
            let mut total = 0;
            while let Ok(Some(frame)) = decode(&mut buffer, UNAUTHENTICATED_CAP) {
                total += HEADER_LEN + frame.body.len();
                if assembler.push(frame).is_err() {
                    break;
                }
            }
            prop_assert!(total <= bytes.len());
        }
    }
}
