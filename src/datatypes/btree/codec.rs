//! The fields of pages and roots: lengths as varints, and other integers in big-endian order.

use bytes::{Buf, BufMut, Bytes};

/// The first byte of every page and root.
pub(super) const FORMAT: u8 = 1;

pub(super) fn put_len(out: &mut Vec<u8>, len: usize) {
    prost::encode_length_delimiter(len, out).expect("a Vec grows as needed");
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_len(out, bytes.len());
    out.put_slice(bytes);
}

pub(super) fn get_len(from: &mut impl Buf) -> Option<usize> {
    prost::decode_length_delimiter(from).ok()
}

pub(super) fn get_bytes(from: &mut Bytes) -> Option<Bytes> {
    get_len(from).filter(|len| *len <= from.len()).map(|len| from.split_to(len))
}

pub(super) fn get_slice<'a>(from: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = get_len(from)?;
    from.split_off(..len)
}

pub(super) fn put_list<T>(out: &mut Vec<u8>, list: &[T], put: impl Fn(&T, &mut Vec<u8>)) {
    put_len(out, list.len());
    list.iter().for_each(|element| put(element, out));
}

pub(super) fn get_list<T>(from: &mut Bytes, mut get: impl FnMut(&mut Bytes) -> Option<T>) -> Option<Vec<T>> {
    (0..get_len(from)?).map(|_| get(from)).collect()
}
