//! Tests of context and floor tokens (I-CONCUR).

use super::*;
use crate::protocol::types::{Bucket, Key, ObjectId};

fn id(bucket: &str, key: &[u8]) -> ObjectId {
    ObjectId::new(Bucket::new(bucket).unwrap(), Key::new(key.to_vec()).unwrap())
}

fn vector() -> impl Strategy<Value = VersionVector> {
    vec((any::<u64>(), any::<u64>()), 0..4)
        .prop_map(|dots| dots.into_iter().map(|(a, s)| Dot::new(ActorId(a), Stamp(s))).collect())
}

const C: TokenKind = TokenKind::Context;
const F: TokenKind = TokenKind::Floor;

proptest! {
    #[test]
    fn token_is_bound_to_kind_key_bucket_and_secret(vector in vector(), key in vec(any::<u8>(), 1..9), other in vec(any::<u8>(), 1..9)) {
        let keys = TokenKeys::new(&[b"secret"]);
        let token = keys.sign(C, &id("b", &key), &vector);
        let read = |keys: &TokenKeys, kind, id: &ObjectId| keys.verify(kind, id, &token, MAX_CONTEXT_LEN);
        prop_assert_eq!(read(&keys, C, &id("b", &key)), Ok(vector));
        prop_assert_eq!(read(&keys, F, &id("b", &key)), Err(ContextError::ContextAsFloor));
        prop_assert_eq!(read(&keys, C, &id("c", &key)), Err(ContextError::Foreign));
        prop_assert_eq!(read(&TokenKeys::new(&[b"other"]), C, &id("b", &key)), Err(ContextError::Foreign));
        if key != other {
            prop_assert_eq!(read(&keys, C, &id("b", &other)), Err(ContextError::Foreign));
        }
    }

    #[test]
    fn any_flipped_bit_is_refused(vector in vector(), at in any::<prop::sample::Index>(), bit in 0..7_u8) {
        let keys = TokenKeys::new(&[b"secret"]);
        let token = keys.sign(C, &id("b", b"k"), &vector);
        let id = id("b", b"k");
        let mut tampered = token.clone().into_bytes();
        tampered[at.index(token.len())] ^= 1 << bit;
        prop_assert!(keys.verify(C, &id, &String::from_utf8(tampered).unwrap(), MAX_CONTEXT_LEN).is_err());
    }

    #[test]
    fn arbitrary_text_is_refused(text in "[A-Za-z0-9_-]{0,200}|\\PC{0,40}") {
        prop_assert!(TokenKeys::new(&[b"secret"]).verify(C, &id("b", b"k"), &text, MAX_CONTEXT_LEN).is_err());
    }
}

#[test]
fn every_bit_flip_and_truncation_is_rejected() {
    let keys = TokenKeys::new(&[b"secret"]);
    let id = id("b", b"k");
    let token = keys.sign(C, &id, &[Dot::new(ActorId(1), Stamp(2))].into_iter().collect());
    for index in 0..token.len() {
        assert!(keys.verify(C, &id, &token[..index], MAX_CONTEXT_LEN).is_err());
        for bit in 0..7 {
            let mut tampered = token.clone().into_bytes();
            tampered[index] ^= 1 << bit;
            assert!(
                keys.verify(C, &id, &String::from_utf8(tampered).unwrap(), MAX_CONTEXT_LEN).is_err(),
                "{index} {bit}"
            );
        }
    }
}

#[test]
fn floor_token_is_rejected_as_context() {
    let keys = TokenKeys::new(&[b"secret"]);
    let floor = keys.sign(F, &id("b", b"k"), &VersionVector::new());
    assert_eq!(keys.verify(F, &id("b", b"k"), &floor, MAX_CONTEXT_LEN), Ok(VersionVector::new()));
    assert_eq!(keys.verify(C, &id("b", b"k"), &floor, MAX_CONTEXT_LEN), Err(ContextError::FloorAsContext));
    assert_eq!(keys.verify(C, &id("b", b"j"), &floor, MAX_CONTEXT_LEN), Err(ContextError::Foreign));
}

#[test]
fn key_suffix_cannot_be_forged_into_vector_entry() {
    let keys = TokenKeys::new(&[b"secret"]);
    let long = [b"k".as_slice(), &[0; 7], &[1], &[0; 7], &[2]].concat();
    let token = keys.sign(C, &id("b", &long), &VersionVector::new());
    use base64::Engine;
    let base64 = base64::engine::general_purpose::URL_SAFE_NO_PAD;
    let mut bytes = base64.decode(token).unwrap();
    bytes.extend(&long[1..]);
    let forged = keys.verify(C, &id("b", b"k"), &base64.encode(bytes), MAX_CONTEXT_LEN);
    assert_eq!(forged, Err(ContextError::Foreign));
}

#[test]
fn secret_rotation_keeps_old_tokens_valid() {
    let id = id("b", b"k");
    let both = TokenKeys::new(&[b"new", b"old"]);
    let old = TokenKeys::new(&[b"old"]);
    let token = old.sign(C, &id, &VersionVector::new());
    assert_eq!(both.verify(C, &id, &token, MAX_CONTEXT_LEN), Ok(VersionVector::new()));
    let signed = both.sign(C, &id, &VersionVector::new());
    assert_eq!(TokenKeys::new(&[b"new"]).verify(C, &id, &signed, MAX_CONTEXT_LEN), Ok(VersionVector::new()));
    assert_eq!(old.verify(C, &id, &signed, MAX_CONTEXT_LEN), Err(ContextError::Foreign));
}

#[test]
fn size_limit_applies_to_encoded_token() {
    let keys = TokenKeys::new(&[b"secret"]);
    let id = id("b", b"k");
    let token = keys.sign(C, &id, &(0..1600).map(|a| Dot::new(ActorId(a), Stamp(1))).collect());
    let refused = Err(ContextError::TooLarge { len: token.len(), max: MAX_CONTEXT_LEN });
    assert_eq!(keys.verify(C, &id, &token, MAX_CONTEXT_LEN), refused);
    assert_eq!(keys.verify(C, &id, &token, MAX_BATCH_CONTEXT_LEN).map(|v| v.len()), Ok(1600));
    assert!(keys.verify(C, &id, &token, token.len()).is_ok() && keys.verify(C, &id, &token, token.len() - 1).is_err());
}

#[test]
fn tokens_match_golden_values() {
    let keys = TokenKeys::new(&[b"secret"]);
    let token = keys.sign(C, &id("b", b"k"), &[Dot::new(ActorId(1), Stamp(2))].into_iter().collect());
    assert_eq!(token, "AWMIp3BP4HRThv5TKfG2OfjvAAAAAAAAAAEAAAAAAAAAAg");
    let (context, floor) = keys.sign_both(&id("b", b"k"), 0, &[Dot::new(ActorId(1), Stamp(2))].into_iter().collect());
    assert_eq!(context, token);
    assert_eq!(floor, keys.sign(F, &id("b", b"k"), &[Dot::new(ActorId(1), Stamp(2))].into_iter().collect()));
    assert_ne!(floor, context);
    let (later, _) = keys.sign_both(&id("b", b"k"), 1, &[Dot::new(ActorId(1), Stamp(2))].into_iter().collect());
    assert_eq!(later, "AmMkFIT54k8PWVw_Kho1gHd5AAAAAAAAAAEAAAAAAAAAAQAAAAAAAAAC");
}

#[test]
fn token_authenticates_bucket_generation() {
    let keys = TokenKeys::new(&[b"secret"]);
    let id = id("b", b"k");
    let vector = [Dot::new(ActorId(1), Stamp(2))].into_iter().collect::<VersionVector>();
    for generation in [0, 1, u64::MAX] {
        let (context, floor) = keys.sign_both(&id, generation, &vector);
        assert_eq!(keys.open(C, &id, &context, MAX_CONTEXT_LEN), Ok((generation, vector.clone())));
        assert_eq!(keys.open(F, &id, &floor, MAX_CONTEXT_LEN), Ok((generation, vector.clone())));
        assert_eq!(keys.verify(C, &id, &context, MAX_CONTEXT_LEN), Ok(vector.clone()));
    }
    use base64::Engine;
    let base64 = base64::engine::general_purpose::URL_SAFE_NO_PAD;
    let (context, _) = keys.sign_both(&id, 1, &vector);
    for version in 0..=255 {
        let mut bytes = base64.decode(&context).unwrap();
        bytes[0] = version;
        let read = keys.open(C, &id, &base64.encode(bytes), MAX_CONTEXT_LEN);
        assert_eq!(read.is_ok(), version == 2, "only the original version byte may verify: {version}");
    }
    let mut bytes = base64.decode(&context).unwrap();
    bytes[25] ^= 1;
    assert_eq!(keys.open(C, &id, &base64.encode(bytes), MAX_CONTEXT_LEN), Err(ContextError::Foreign));
}
