//! Canonical encodings of the layout history and of trackers, for disk and wire.
//!
//! Both use a leading format byte, fixed-width big-endian integers and sorted sets. Decoding validates the whole
//! history ([`Chain::new`]), so neither a disk nor a peer can introduce an unlinked layout.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};

use crate::protocol::ring::codec::{Reader, put_count};
use crate::protocol::ring::layout::MEMBERS_MAX;
use crate::protocol::ring::{Chain, ChainError, Layout, LayoutError, Tracker};
use crate::protocol::types::StoreId;

const CHAIN_FORMAT: u8 = 1;
const TRACKER_FORMAT: u8 = 1;
/// Maximum number of layouts in an encoded history. Normally only a few are live.
const LAYOUTS_MAX: usize = 1000;
/// Maximum number of removed stores; far more than a cluster accumulates at one a day.
const REMOVED_STORES_MAX: usize = 1_000_000;

/// Encodes: format | oldest live version | count, removed store ids | count, length-prefixed layouts.
pub(in crate::protocol::ring) fn encode(chain: &Chain) -> Bytes {
    let layouts: Vec<Bytes> = chain.layouts().iter().map(Layout::encode).collect();
    let size = layouts.iter().map(|layout| 4 + layout.len()).sum::<usize>() + 16 * chain.removed_stores().len();
    let mut out = BytesMut::with_capacity(17 + size);

    out.put_u8(CHAIN_FORMAT);
    out.put_u64(chain.live_from());
    put_count(&mut out, chain.removed_stores().len());
    chain.removed_stores().iter().for_each(|store| out.put_slice(store.as_bytes()));

    put_count(&mut out, layouts.len());
    for layout in layouts {
        put_count(&mut out, layout.len());
        out.put_slice(&layout);
    }
    out.freeze()
}

/// Decodes a history. Allocation is proportional to the input size.
pub(in crate::protocol::ring) fn decode(bytes: &[u8]) -> Result<Chain, ChainError> {
    let mut from = Reader(bytes);
    expect_format(&mut from, CHAIN_FORMAT)?;
    let live_from = from.u64()?;

    let mut ended = BTreeSet::new();
    for _ in 0..from.count(REMOVED_STORES_MAX, "removed stores")? {
        insert_ascending(&mut ended, StoreId::from_bits(from.u128()?), "removed stores")?;
    }

    let mut layouts = Vec::new();
    for _ in 0..from.count(LAYOUTS_MAX, "chain")? {
        let length = from.u32()? as usize;
        layouts.push(Layout::decode(from.take(length)?)?);
    }

    expect_end(&from)?;
    Chain::new(layouts, live_from, ended)
}

/// Encodes: format | ack | sync_ack | count, synced versions.
pub(super) fn encode_tracker(tracker: &Tracker) -> Bytes {
    let mut out = BytesMut::with_capacity(21 + 8 * tracker.synced.len());
    out.put_u8(TRACKER_FORMAT);
    out.put_u64(tracker.ack);
    out.put_u64(tracker.sync_ack);
    put_count(&mut out, tracker.synced.len());
    tracker.synced.iter().for_each(|version| out.put_u64(*version));
    out.freeze()
}

pub(super) fn decode_tracker(bytes: &[u8]) -> Result<Tracker, LayoutError> {
    let mut from = Reader(bytes);
    expect_format(&mut from, TRACKER_FORMAT)?;
    let ack = from.u64()?;
    let sync_ack = from.u64()?;
    let mut synced = BTreeSet::new();
    for _ in 0..from.count(MEMBERS_MAX, "tracker")? {
        insert_ascending(&mut synced, from.u64()?, "tracker")?;
    }
    expect_end(&from)?;
    Ok(Tracker { ack, synced, sync_ack })
}

fn expect_format(from: &mut Reader<'_>, known: u8) -> Result<(), LayoutError> {
    let format = from.u8()?;
    if format == known { Ok(()) } else { Err(LayoutError::Format(format)) }
}

fn insert_ascending<T: Ord>(set: &mut BTreeSet<T>, next: T, what: &'static str) -> Result<(), LayoutError> {
    if set.last().is_some_and(|last| *last >= next) {
        return Err(LayoutError::Unreadable(what));
    }
    set.insert(next);
    Ok(())
}

fn expect_end(from: &Reader<'_>) -> Result<(), LayoutError> {
    if from.0.is_empty() { Ok(()) } else { Err(LayoutError::Trailing(from.0.len())) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::ring::changes::chain::tests::chain;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn sample_chain() -> Chain {
        let mut chain = chain(&[&[1, 2], &[1, 2, 3], &[1, 3]]);
        chain.drop_before(3);
        chain
    }

    #[test]
    fn encodings_match_golden_bytes() {
        let chain = sample_chain();
        let layouts: Vec<_> = chain.layouts().iter().map(Layout::encode).collect();
        let lengths: Vec<_> = layouts.iter().map(|layout| format!("{:08x}", layout.len())).collect();
        let parts = [
            "01",                               // format
            "0000000000000003",                 // live from
            "00000001",                         // ended
            "000000000000000000000000000003e6", // the store of member 2
            "00000002",                         // layouts: the parent is kept
            &lengths[0],
            &hex(&layouts[0]),
            &lengths[1],
            &hex(&layouts[1]),
        ];
        assert_eq!(hex(&chain.encode()), parts.concat());
        assert_eq!(blake3::hash(&chain.encode()).to_string(), GOLDEN_HASH);
        let tracker = Tracker { ack: 3, synced: [2, 5].into(), sync_ack: 1 };
        let parts = ["01", "0000000000000003", "0000000000000001", "00000002", "0000000000000002", "0000000000000005"];
        assert_eq!(hex(&tracker.encode()), parts.concat());
    }

    const GOLDEN_HASH: &str = "69c00b308fe7fb4dfa202131af27ff04e807af23f9a3d86d5ec00a37fe3169e7";

    #[test]
    fn truncated_extended_and_unsorted_encodings_are_rejected() {
        let chain = sample_chain().encode();
        let tracker = Tracker { ack: 3, synced: [2, 5].into(), sync_ack: 1 }.encode();
        for len in 0..chain.len() {
            assert!(Chain::decode(&chain[..len]).is_err(), "{len}");
        }
        for len in 0..tracker.len() {
            assert!(Tracker::decode(&tracker[..len]).is_err(), "{len}");
        }
        assert_eq!(Chain::decode(&[&chain[..], &[0]].concat()), Err(LayoutError::Trailing(1).into()));
        assert_eq!(Tracker::decode(&[&tracker[..], &[0]].concat()), Err(LayoutError::Trailing(1)));
        assert_eq!(Chain::decode(&[9]), Err(LayoutError::Format(9).into()));
        assert_eq!(Tracker::decode(&[9]), Err(LayoutError::Format(9)));
        let swapped = [&tracker[..21], &tracker[29..], &tracker[21..29]].concat();
        assert_eq!(Tracker::decode(&swapped), Err(LayoutError::Unreadable("tracker")));
        let many = [&[1][..], &[0; 16], &[0xff; 4]].concat();
        assert_eq!(Tracker::decode(&many), Err(LayoutError::Unreadable("tracker")), "nothing is allocated for it");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        #[test]
        fn mutated_bytes_are_rejected_or_decode_canonically(
            changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
            tracker in (any::<u64>(), proptest::collection::btree_set(any::<u64>(), 0..5), any::<u64>()),
        ) {
            let tracker = Tracker { ack: tracker.0, synced: tracker.1, sync_ack: tracker.2 };
            prop_assert_eq!(Tracker::decode(&tracker.encode()), Ok(tracker.clone()));
            prop_assert_eq!(Chain::decode(&sample_chain().encode()), Ok(sample_chain()));
            let mut chain = sample_chain().encode().to_vec();
            let mut tracker = tracker.encode().to_vec();
            for (at, byte) in changes {
                let in_chain = at.index(chain.len());
                let in_tracker = at.index(tracker.len());
                (chain[in_chain], tracker[in_tracker]) = (byte, byte);
            }
            if let Ok(decoded) = Chain::decode(&chain) {
                prop_assert_eq!(&decoded.encode()[..], &chain[..]);
            }
            if let Ok(decoded) = Tracker::decode(&tracker) {
                prop_assert_eq!(&decoded.encode()[..], &tracker[..]);
            }
        }
    }
}
