//! Entry points of the `token` and `record` fuzz targets. The test suite also runs them on every corpus file. They must
//! not panic on any input.

use bytes::Bytes;
use quorate::protocol::causality::{MAX_CONTEXT_LEN, TokenKeys, TokenKind, decode_object};
use quorate::protocol::types::{Bucket, Key, ObjectId};

/// Checks that a context token without a valid signature is rejected.
pub fn token(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let (Ok(bucket), Ok(key)) = (Bucket::new("b"), Key::new(&b"k"[..])) else { return };
    let keys = TokenKeys::new(&[b"not in any corpus"]);
    assert!(keys.verify(TokenKind::Context, &ObjectId::new(bucket, key), text, MAX_CONTEXT_LEN).is_err());
}

/// Decodes the input as a stored record.
pub fn record(data: &[u8]) {
    drop(decode_object(Bytes::copy_from_slice(data)));
}
