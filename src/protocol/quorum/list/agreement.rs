//! Compares the replies of a quorum to one range of one partition.
//!
//! One replica sends objects and the others digests. A key on which all agree is answered from the object. Any other is
//! left to a read of that key, which merges and repairs its copies. At R + W > N one of the replies has every
//! acknowledged write or delete, so they cannot all agree on an older state (I-RANGE).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::core::KeyRangeReply;

/// The entries that the replies have for each key, up to the position at which the first of them ends.
#[derive(Debug)]
pub(crate) struct Compared<T> {
    pub(crate) keys: BTreeMap<Bytes, Vec<T>>,
    /// The position up to which all replies are complete, or `None` for the end of the range.
    pub(crate) upto: Option<Bytes>,
}

pub(crate) fn compare<T>(replies: Vec<KeyRangeReply<T>>) -> Compared<T> {
    let upto = replies.iter().filter_map(|reply| reply.whole.clone()).min();
    // Usually the other replicas have sent only a digest of the page, so there is one reply.
    let copies = replies.len().min(2);
    let mut keys = BTreeMap::<Bytes, Vec<T>>::new();
    for (key, entry) in replies.into_iter().flat_map(|reply| reply.keys) {
        // Beyond that, a reply that lacks the key says nothing about it.
        if upto.as_ref().is_none_or(|upto| key <= *upto) {
            keys.entry(key).or_insert_with(|| Vec::with_capacity(copies)).push(entry);
        }
    }
    Compared { keys, upto }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_beyond_the_shortest_reply_are_left_for_the_next() {
        let reply = |keys: &[&'static str], whole: Option<&'static str>| KeyRangeReply {
            keys: keys.iter().map(|key| (Bytes::from(*key), ())).collect(),
            whole: whole.map(Bytes::from),
            unable: Vec::new(),
        };
        let compared = compare(vec![reply(&["a", "c", "d"], None), reply(&["a", "b"], Some("c"))]);
        let counts: Vec<_> = compared.keys.iter().map(|(key, entries)| (key[0], entries.len())).collect();
        assert_eq!(counts, [(b'a', 2), (b'b', 1), (b'c', 1)]);
        assert_eq!(compared.upto, Some("c".into()));
    }
}
