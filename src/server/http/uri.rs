//! Parsing of bucket and key from the request path. Names are percent-decoded **once** and never normalised, so every
//! storable key is addressable (`/`, `%2F`, `.`, `..`, spaces, arbitrary bytes).

use std::borrow::Cow;

use bytes::Bytes;
use percent_encoding::percent_decode_str;

use super::problem::Problem;
use crate::kv::wire;
use crate::protocol::types::{Bucket, Key, ObjectId};

/// Decodes percent escapes once. Returns `None` for a truncated or non-hexadecimal escape.
pub(super) fn percent_decode(raw: &str) -> Option<Bytes> {
    // The library keeps a bad escape as text, which would make `%zz` a second name for the key `%25zz`.
    let is_escape =
        |rest: &str| rest.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    raw.split('%').skip(1).all(is_escape).then(|| Cow::from(percent_decode_str(raw)).into_owned().into())
}

/// Parses the object ID from the part of `path` after `prefix`, and the `key_b64` parameter.
pub(super) fn object_id(path: &str, prefix: &str, key_b64: Option<&str>) -> Result<ObjectId, Problem> {
    let rest = path.strip_prefix(prefix).unwrap_or_default();
    let rest = rest.strip_prefix('/').unwrap_or(rest);
    let (bucket, key) = match rest.split_once('/') {
        Some((bucket, key)) => (bucket, Some(key)),
        None => (rest, None),
    };
    let bad_escape = || Problem::bad_key("a % in the path is not followed by two hexadecimal digits");
    // A valid name has no escapes.
    let bucket = Bucket::new(bucket).or_else(|_| {
        let decoded = percent_decode(bucket).ok_or_else(bad_escape)?;
        Bucket::new(&String::from_utf8_lossy(&decoded)).map_err(|invalid| Problem::bad_bucket(&invalid))
    })?;
    let key = match (key, key_b64) {
        (Some(_), Some(_)) => return Err(Problem::bad_key("the key is given twice; use either the path or key_b64")),
        (Some(raw), None) => percent_decode(raw).ok_or_else(bad_escape)?,
        (None, Some(text)) => {
            wire::from_base64(text).ok_or_else(|| Problem::bad_key("key_b64 is not base64 or base64url"))?
        }
        (None, None) => return Err(Problem::bad_key("no key given; use /{bucket}/{key} or /{bucket}?key_b64=")),
    };
    let key = Key::new(key).map_err(|invalid| Problem::bad_key(&invalid.to_string()))?;
    Ok(ObjectId::new(bucket, key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn escapes_are_decoded_once() {
        assert_eq!(percent_decode("a%2Fb%252F+").as_deref(), Some(&b"a/b%2F+"[..]));
        for bad in ["%", "%4", "%4g", "a%%41", "%+1", "%zz", "%é", "%41%"] {
            assert_eq!(percent_decode(bad), None, "{bad}");
        }
    }

    proptest! {
        #[test]
        fn any_key_is_addressable(key in proptest::collection::vec(any::<u8>(), 1..64)) {
            let escaped: String = key.iter().map(|byte| format!("%{byte:02x}")).collect();
            let id = object_id(&format!("/v1/kv/b/{escaped}"), "/v1/kv", None).unwrap();
            prop_assert_eq!(id.key.as_bytes(), &key);
        }

        #[test]
        fn no_path_panics(path in "\\PC{0,40}") {
            let _ = object_id(&path, "/v1/kv", None);
        }
    }
}
