//! Wire format of Merkle comparisons. Lists are encoded as columns to avoid a protobuf tag per item.
//!
//! Integers are varints, partition numbers are delta-encoded, and fingerprints are big-endian at the width given in the
//! request. Malformed input decodes to `None`, and allocation is bounded by the input size.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use crate::protocol::merkle::{
    CompareParams, FingerprintWidth, KeyComparison, KeyFingerprint, MerkleAnswer, MerkleNode, MerkleQuery, MerkleReply,
    MerkleRequest, NODES_MAX, ROOTS_MAX, Roots, RootsReply,
};
use crate::protocol::types::PartitionId;

/// Parameters that both replicas use for a comparison.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WireCompareParams {
    /// Random salt, regenerated for each round.
    #[prost(fixed64, tag = "1")]
    pub salt: u64,
    /// Fingerprint width in bytes: 3 or 8.
    #[prost(uint32, tag = "2")]
    pub width: u32,
    /// Earliest expiry hour included in the comparison.
    #[prost(uint32, tag = "3")]
    pub first: u32,
    /// Placement classes included in the comparison.
    #[prost(uint32, repeated, tag = "4")]
    pub classes: Vec<u32>,
}

/// Request to compare the Merkle roots of several partitions.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CompareRoots {
    /// Comparison parameters.
    #[prost(message, required, tag = "1")]
    pub terms: WireCompareParams,
    /// Delta-encoded partition numbers.
    #[prost(bytes = "bytes", tag = "2")]
    pub partitions: Bytes,
    /// Eight-byte fingerprint of each root.
    #[prost(bytes = "bytes", tag = "3")]
    pub prints: Bytes,
}

/// Result of a root comparison. Nothing was compared if `malformed` or `later` is set.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RootsCompared {
    /// The responder's earliest expiry hour, if later than the requested one.
    #[prost(uint32, optional, tag = "1")]
    pub later: Option<u32>,
    /// Whether the request was invalid.
    #[prost(bool, tag = "2")]
    pub malformed: bool,
    /// Partitions that differ.
    #[prost(bytes = "bytes", tag = "3")]
    pub differ: Bytes,
    /// Partitions that the responder cannot compare.
    #[prost(bytes = "bytes", tag = "4")]
    pub cannot: Bytes,
}

/// Request to compare the children or keys of Merkle tree nodes.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Descend {
    /// Comparison parameters.
    #[prost(message, required, tag = "1")]
    pub terms: WireCompareParams,
    /// Delta-encoded partition numbers.
    #[prost(bytes = "bytes", tag = "2")]
    pub partitions: Bytes,
    /// Number of queries per partition.
    #[prost(bytes = "bytes", tag = "3")]
    pub counts: Bytes,
    /// Tree node of each query.
    #[prost(bytes = "bytes", tag = "4")]
    pub nodes: Bytes,
    /// Per query: 0 to compare children, otherwise the number of keys plus one.
    #[prost(bytes = "bytes", tag = "5")]
    pub keys: Bytes,
    /// Fingerprints per query: four child sums, or a key and element pair for each key.
    #[prost(bytes = "bytes", tag = "6")]
    pub prints: Bytes,
}

/// Result of comparing tree nodes. Nothing was compared if `malformed` or `later` is set.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Descended {
    /// The responder's earliest expiry hour, if later than the requested one.
    #[prost(uint32, optional, tag = "1")]
    pub later: Option<u32>,
    /// Whether the request was invalid.
    #[prost(bool, tag = "2")]
    pub malformed: bool,
    /// Per partition: the number of answers plus one, or 0 if the responder cannot compare it.
    #[prost(bytes = "bytes", tag = "3")]
    pub counts: Bytes,
    /// Tagged answers. 0 to 15 is a bit mask of differing children, 16 is "split", and 17 is "reply full". 18 is
    /// followed by the number of queried keys, two bits per key (same, missing, different), the number of key names,
    /// and the length-prefixed names.
    #[prost(bytes = "bytes", tag = "4")]
    pub answers: Bytes,
}

const SPLIT: u64 = 16;
const NO_ROOM: u64 = 17;
const KEYS: u64 = 18;

#[derive(Default)]
struct ColumnWriter(BytesMut);

impl ColumnWriter {
    fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.put_u8(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.put_u8(number as u8);
    }

    fn print(&mut self, fingerprint: u64, width: FingerprintWidth) {
        self.0.put_uint(fingerprint, width.bytes());
    }

    fn partitions(partitions: impl IntoIterator<Item = PartitionId>) -> Bytes {
        let mut column = Self::default();
        let mut last = 0;
        for PartitionId(partition) in partitions {
            column.number(u64::from(partition.wrapping_sub(last)));
            last = partition;
        }
        column.0.freeze()
    }
}

struct ColumnReader(Bytes);

impl ColumnReader {
    fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.0.try_get_u8().ok()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    fn print(&mut self, width: FingerprintWidth) -> Option<u64> {
        self.0.try_get_uint(width.bytes()).ok()
    }

    fn bytes(&mut self, len: u64) -> Option<Bytes> {
        let len = usize::try_from(len).ok().filter(|len| *len <= self.0.len())?;
        Some(self.0.split_to(len))
    }

    fn expect_end(&self) -> Option<()> {
        self.0.is_empty().then_some(())
    }

    fn partitions(column: &Bytes, max: usize) -> Option<Vec<PartitionId>> {
        let mut column = Self(column.clone());
        let mut partitions = Vec::new();
        let mut last = 0u32;
        while !column.0.is_empty() {
            last = last.wrapping_add(u32::try_from(column.number()?).ok()?);
            partitions.push(PartitionId(last));
            if partitions.len() > max {
                return None;
            }
        }
        Some(partitions)
    }
}

impl From<&CompareParams> for WireCompareParams {
    fn from(params: &CompareParams) -> Self {
        Self {
            salt: params.salt,
            width: u32::try_from(params.width.bytes()).unwrap_or(0),
            first: params.first,
            classes: params.classes.iter().map(|class| u32::from(*class)).collect(),
        }
    }
}

impl WireCompareParams {
    pub(crate) fn read(&self) -> Option<CompareParams> {
        let width = [FingerprintWidth::Short, FingerprintWidth::Full]
            .into_iter()
            .find(|width| width.bytes() == self.width as usize)?;
        let classes = self.classes.iter().map(|class| u16::try_from(*class).ok()).collect::<Option<_>>()?;
        Some(CompareParams { salt: self.salt, width, first: self.first, classes })
    }
}

impl From<&Roots> for CompareRoots {
    fn from(roots: &Roots) -> Self {
        let mut fingerprints = ColumnWriter::default();
        roots.roots.iter().for_each(|(_, fingerprint)| fingerprints.print(*fingerprint, FingerprintWidth::Full));
        Self {
            terms: (&roots.terms).into(),
            partitions: ColumnWriter::partitions(roots.roots.iter().map(|(partition, _)| *partition)),
            prints: fingerprints.0.freeze(),
        }
    }
}

impl CompareRoots {
    /// Decodes the request, or returns `None` if it is malformed.
    #[must_use]
    pub fn read(&self) -> Option<Roots> {
        let partitions = ColumnReader::partitions(&self.partitions, ROOTS_MAX)?;
        let mut fingerprints = ColumnReader(self.prints.clone());
        let roots =
            partitions.into_iter().map(|partition| Some((partition, fingerprints.print(FingerprintWidth::Full)?)));
        let roots = roots.collect::<Option<_>>()?;
        fingerprints.expect_end()?;
        Some(Roots { terms: self.terms.read()?, roots })
    }
}

impl From<&RootsReply> for RootsCompared {
    fn from(reply: &RootsReply) -> Self {
        match reply {
            RootsReply::Later(first) => Self { later: Some(*first), ..Self::default() },
            RootsReply::Malformed => Self { malformed: true, ..Self::default() },
            RootsReply::Compared { differ, cannot } => Self {
                differ: ColumnWriter::partitions(differ.iter().copied()),
                cannot: ColumnWriter::partitions(cannot.iter().copied()),
                ..Self::default()
            },
        }
    }
}

impl RootsCompared {
    /// Decodes the reply, or returns `None` if it is malformed.
    #[must_use]
    pub fn read(&self) -> Option<RootsReply> {
        Some(match (self.malformed, self.later) {
            (true, _) => RootsReply::Malformed,
            (false, Some(first)) => RootsReply::Later(first),
            (false, None) => RootsReply::Compared {
                differ: ColumnReader::partitions(&self.differ, ROOTS_MAX)?,
                cannot: ColumnReader::partitions(&self.cannot, ROOTS_MAX)?,
            },
        })
    }
}

impl From<&MerkleRequest> for Descend {
    fn from(request: &MerkleRequest) -> Self {
        let width = request.terms.width;
        let mut counts = ColumnWriter::default();
        let mut nodes = ColumnWriter::default();
        let mut keys = ColumnWriter::default();
        let mut fingerprints = ColumnWriter::default();
        for (_, questions) in &request.parts {
            counts.number(questions.len() as u64);
            for question in questions {
                nodes.number(question.node().number());
                match question {
                    MerkleQuery::Children { sums, .. } => {
                        keys.number(0);
                        sums.iter().for_each(|sum| fingerprints.print(*sum, width));
                    }
                    MerkleQuery::Keys { prints: listed, .. } => {
                        keys.number(listed.len() as u64 + 1);
                        for KeyFingerprint { key, element } in listed {
                            fingerprints.print(*key, width);
                            fingerprints.print(*element, width);
                        }
                    }
                }
            }
        }
        Self {
            terms: (&request.terms).into(),
            partitions: ColumnWriter::partitions(request.parts.iter().map(|(partition, _)| *partition)),
            counts: counts.0.freeze(),
            nodes: nodes.0.freeze(),
            keys: keys.0.freeze(),
            prints: fingerprints.0.freeze(),
        }
    }
}

impl Descend {
    /// Decodes the request, or returns `None` if it is malformed.
    #[must_use]
    pub fn read(&self) -> Option<MerkleRequest> {
        let terms = self.terms.read()?;
        let width = terms.width;
        let reading = |column: &Bytes| ColumnReader(column.clone());
        let mut counts = reading(&self.counts);
        let mut nodes = reading(&self.nodes);
        let mut keys = reading(&self.keys);
        let mut fingerprints = reading(&self.prints);
        let mut parts = Vec::new();
        for partition in ColumnReader::partitions(&self.partitions, NODES_MAX)? {
            let count = counts.number().filter(|count| *count <= NODES_MAX as u64)?;
            let mut questions = Vec::new();
            for _ in 0..count {
                let node = MerkleNode::new(nodes.number()?)?;
                questions.push(match keys.number()?.checked_sub(1) {
                    None => {
                        let mut sums = [0; 4];
                        for sum in &mut sums {
                            *sum = fingerprints.print(width)?;
                        }
                        MerkleQuery::Children { node, sums }
                    }
                    Some(listed) => {
                        let mut found = Vec::new();
                        for _ in 0..listed {
                            found.push(KeyFingerprint {
                                key: fingerprints.print(width)?,
                                element: fingerprints.print(width)?,
                            });
                        }
                        MerkleQuery::Keys { node, prints: found }
                    }
                });
            }
            parts.push((partition, questions));
        }
        [counts, nodes, keys, fingerprints].iter().try_for_each(ColumnReader::expect_end)?;
        Some(MerkleRequest { terms, parts })
    }
}

impl From<&MerkleReply> for Descended {
    fn from(reply: &MerkleReply) -> Self {
        let parts = match reply {
            MerkleReply::Later(first) => return Self { later: Some(*first), ..Self::default() },
            MerkleReply::Malformed => return Self { malformed: true, ..Self::default() },
            MerkleReply::Answers(parts) => parts,
        };
        let mut counts = ColumnWriter::default();
        let mut answers = ColumnWriter::default();
        for part in parts {
            counts.number(part.as_ref().map_or(0, |part| part.len() as u64 + 1));
            part.iter().flatten().for_each(|answer| encode_answer(answer, &mut answers));
        }
        Self { counts: counts.0.freeze(), answers: answers.0.freeze(), ..Self::default() }
    }
}

fn encode_answer(answer: &MerkleAnswer, column: &mut ColumnWriter) {
    match answer {
        MerkleAnswer::Children(mask) => column.number(u64::from(mask & 15)),
        MerkleAnswer::Split => column.number(SPLIT),
        MerkleAnswer::NoRoom => column.number(NO_ROOM),
        MerkleAnswer::Keys { marks, names } => {
            column.number(KEYS);
            column.number(marks.len() as u64);
            for four in marks.chunks(4) {
                let bits = |mark: &KeyComparison| match mark {
                    KeyComparison::Same => 0,
                    KeyComparison::Lacking => 1,
                    KeyComparison::Differs => 2,
                };
                column.0.put_u8(four.iter().rev().fold(0, |byte, mark| byte << 2 | bits(mark)));
            }
            column.number(names.len() as u64);
            for name in names {
                column.number(name.len() as u64);
                column.0.put_slice(name);
            }
        }
    }
}

fn decode_answer(column: &mut ColumnReader) -> Option<MerkleAnswer> {
    Some(match column.number()? {
        mask @ 0..=15 => MerkleAnswer::Children(mask as u8),
        SPLIT => MerkleAnswer::Split,
        NO_ROOM => MerkleAnswer::NoRoom,
        KEYS => {
            let count = column.number()?;
            let packed = column.bytes(count.div_ceil(4))?;
            let bits = packed.iter().flat_map(|byte| [0, 2, 4, 6].map(|shift| byte >> shift & 3));
            let mark = |bits| match bits {
                0 => Some(KeyComparison::Same),
                1 => Some(KeyComparison::Lacking),
                2 => Some(KeyComparison::Differs),
                _ => None,
            };
            let marks = bits.take(usize::try_from(count).ok()?).map(mark).collect::<Option<_>>()?;
            let mut names = Vec::new();
            for _ in 0..column.number()? {
                let len = column.number()?;
                names.push(column.bytes(len)?);
            }
            MerkleAnswer::Keys { marks, names }
        }
        _ => return None,
    })
}

impl Descended {
    /// Decodes the reply, or returns `None` if it is malformed.
    #[must_use]
    pub fn read(&self) -> Option<MerkleReply> {
        match (self.malformed, self.later) {
            (true, _) => return Some(MerkleReply::Malformed),
            (false, Some(first)) => return Some(MerkleReply::Later(first)),
            (false, None) => {}
        }
        let mut counts = ColumnReader(self.counts.clone());
        let mut answers = ColumnReader(self.answers.clone());
        let mut parts = Vec::new();
        while !counts.0.is_empty() {
            let part = match counts.number()?.checked_sub(1) {
                None => None,
                Some(count) if count > NODES_MAX as u64 => return None,
                Some(count) => Some((0..count).map(|_| decode_answer(&mut answers)).collect::<Option<Vec<_>>>()?),
            };
            parts.push(part);
        }
        answers.expect_end()?;
        Some(MerkleReply::Answers(parts))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn terms() -> impl Strategy<Value = CompareParams> {
        let width = prop_oneof![Just(FingerprintWidth::Short), Just(FingerprintWidth::Full)];
        (any::<u64>(), width, any::<u32>(), vec(any::<u16>(), 0..4))
            .prop_map(|(salt, width, first, classes)| CompareParams { salt, width, first, classes })
    }

    fn partitions(max: usize) -> impl Strategy<Value = Vec<PartitionId>> {
        vec(any::<u32>().prop_map(PartitionId), 0..max)
    }

    fn node() -> impl Strategy<Value = MerkleNode> {
        (0..=20_u32, any::<u64>()).prop_map(|(depth, path)| {
            let number = 1 << (2 * depth) | path & ((1 << (2 * depth)) - 1);
            MerkleNode::new(number).unwrap()
        })
    }

    fn question(width: FingerprintWidth) -> impl Strategy<Value = MerkleQuery> {
        let to_fingerprint = move || any::<u64>().prop_map(move |fingerprint| fingerprint >> (64 - 8 * width.bytes()));
        let keys =
            vec((to_fingerprint(), to_fingerprint()).prop_map(|(key, element)| KeyFingerprint { key, element }), 0..9);
        prop_oneof![
            (node(), [to_fingerprint(), to_fingerprint(), to_fingerprint(), to_fingerprint()])
                .prop_map(|(node, sums)| MerkleQuery::Children { node, sums }),
            (node(), keys).prop_map(|(node, prints)| MerkleQuery::Keys { node, prints }),
        ]
    }

    fn request() -> impl Strategy<Value = MerkleRequest> {
        terms().prop_flat_map(|terms| {
            let parts = vec((any::<u32>().prop_map(PartitionId), vec(question(terms.width), 0..5)), 0..5);
            parts.prop_map(move |parts| MerkleRequest { terms: terms.clone(), parts })
        })
    }

    fn answer() -> impl Strategy<Value = MerkleAnswer> {
        let mark = prop_oneof![Just(KeyComparison::Same), Just(KeyComparison::Lacking), Just(KeyComparison::Differs)];
        let names = vec(vec(any::<u8>(), 0..300).prop_map(Bytes::from), 0..4);
        prop_oneof![
            (0..16_u8).prop_map(MerkleAnswer::Children),
            Just(MerkleAnswer::Split),
            Just(MerkleAnswer::NoRoom),
            (vec(mark, 0..10), names).prop_map(|(marks, names)| MerkleAnswer::Keys { marks, names }),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1024))]
        #[test]
        fn root_requests_round_trip(terms in terms(), roots in vec((any::<u32>().prop_map(PartitionId), any::<u64>()), 0..50)) {
            let roots = Roots { terms, roots };
            let sent = CompareRoots::from(&roots).encode_to_vec();
            prop_assert_eq!(CompareRoots::decode(&sent[..]).unwrap().read(), Some(roots));
        }

        #[test]
        fn root_replies_round_trip(differ in partitions(50), cannot in partitions(50), first: u32) {
            for reply in [RootsReply::Compared { differ, cannot }, RootsReply::Later(first), RootsReply::Malformed] {
                let sent = RootsCompared::from(&reply).encode_to_vec();
                prop_assert_eq!(RootsCompared::decode(&sent[..]).unwrap().read(), Some(reply));
            }
        }

        #[test]
        fn descend_requests_round_trip(request in request()) {
            let sent = Descend::from(&request).encode_to_vec();
            // The size estimate must bound the encoded size.
            prop_assert!(sent.len() <= request.size() + 16, "{} of {}", sent.len(), request.size());
            prop_assert_eq!(Descend::decode(&sent[..]).unwrap().read(), Some(request));
        }

        #[test]
        fn descend_replies_round_trip(parts in vec(proptest::option::of(vec(answer(), 0..6)), 0..6), first: u32) {
            for reply in [MerkleReply::Answers(parts), MerkleReply::Later(first), MerkleReply::Malformed] {
                let sent = Descended::from(&reply).encode_to_vec();
                prop_assert_eq!(Descended::decode(&sent[..]).unwrap().read(), Some(reply));
            }
        }

        #[test]
        fn decoding_garbage_does_not_panic(a in vec(any::<u8>(), 0..60), b in vec(any::<u8>(), 0..60), c in vec(any::<u8>(), 0..60), width in 0..9_u32) {
            let a = Bytes::from(a);
            let b = Bytes::from(b);
            let c = Bytes::from(c);
            let terms = WireCompareParams { width, ..WireCompareParams::default() };
            let _ = CompareRoots { terms: terms.clone(), partitions: a.clone(), prints: b.clone() }.read();
            let _ = RootsCompared { differ: a.clone(), cannot: b.clone(), ..RootsCompared::default() }.read();
            let descend = Descend { terms, partitions: a.clone(), counts: b.clone(), nodes: c.clone(), keys: a.clone(), prints: c };
            let _ = descend.read();
            let _ = Descended { counts: a, answers: b, ..Descended::default() }.read();
        }
    }
}
