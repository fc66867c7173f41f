//! Places the keys of a bucket together if they agree up to its delimiter (`group_by`).
//!
//! The delimiter is part of the bucket's generation. Every stored key, hint and peer message carries that, so each can be
//! placed without a layout, and two nodes that disagree on the delimiter refuse each other as they would after a purge.

use super::bucket_id::Generation;
use crate::protocol::ring::{BucketSettings, Layout, LayoutError};
use crate::protocol::types::{Bucket, Key, PartitionId, Token};

/// A bucket's `group_by`: one printable ASCII character.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Delimiter(pub(in crate::protocol::ring) u8);

impl Delimiter {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        match text.as_bytes() {
            [byte] if byte.is_ascii_graphic() => Some(Self(*byte)),
            _ => None,
        }
    }

    pub(crate) fn of(generation: u64) -> Option<Self> {
        Generation::decode(generation).delimiter
    }

    pub(crate) const fn byte(self) -> u8 {
        self.0
    }
}

impl std::fmt::Display for Delimiter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        char::from(self.0).fmt(f)
    }
}

/// Returns the token that selects a key's partition: that of its group, which is the key up to the first delimiter.
pub(crate) fn group_token(bucket: &Bucket, key: &Key, delimiter: Option<Delimiter>) -> Token {
    let key = key.as_bytes();
    // The keys of a hidden bucket start with their kind, which would put all pages or receipts into one group.
    let delimiter = if bucket.parent().is_none() { delimiter } else { None };
    let end = delimiter.and_then(|delimiter| key.iter().position(|byte| *byte == delimiter.0));
    Token::of_bytes(bucket, &key[..end.unwrap_or(key.len())])
}

impl BucketSettings {
    pub(crate) fn delimiter(&self) -> Option<Delimiter> {
        Delimiter::of(self.generation)
    }

    /// Returns the number of generations before this one.
    pub(crate) const fn generation_count(&self) -> u64 {
        Generation::decode(self.generation).count
    }

    pub(crate) fn next_generation(&self, delimiter: Option<Delimiter>) -> u64 {
        Generation::decode(self.generation).next(delimiter).encode()
    }
}

impl Layout {
    pub(crate) fn group_token(&self, bucket: &Bucket, key: &Key) -> Token {
        group_token(bucket, key, self.settings(bucket).delimiter())
    }

    pub(crate) fn partition_of(&self, bucket: &Bucket, key: &Key) -> PartitionId {
        self.partition(self.group_token(bucket, key))
    }
}

/// Gives a bucket a delimiter in the layout that creates it. That starts a generation, so the bucket must be empty.
pub(crate) fn with_delimiter(
    next: Layout,
    bucket: &Bucket,
    delimiter: Option<Delimiter>,
) -> Result<Layout, LayoutError> {
    if next.settings(bucket).delimiter() == delimiter {
        return Ok(next);
    }
    let mut spec = next.spec().clone();
    spec.buckets.entry(bucket.clone()).and_modify(|settings| settings.generation = settings.next_generation(delimiter));
    next.with_spec(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generations_rise_and_keep_their_delimiter_and_count() {
        let delimiters = ["", "~", "!", "", "", "/"].map(Delimiter::parse);
        let mut settings = BucketSettings::default();
        for (count, delimiter) in (1..).zip(delimiters) {
            let before = settings.generation;
            settings.generation = settings.next_generation(delimiter);
            assert!(settings.generation > before);
            assert_eq!((settings.delimiter(), settings.generation_count()), (delimiter, count));
        }
        assert_eq!(settings.generation, 0x0001_0000_0000_062f, "the encoding is part of the stored format");
    }

    #[test]
    fn a_group_has_the_token_of_its_name() {
        let bucket = Bucket::new("chat").unwrap();
        let key = |text: &'static str| Key::new(text).unwrap();
        let token = |text| group_token(&bucket, &key(text), Delimiter::parse("/"));
        assert_eq!(["room", "room/", "room/1/2"].map(token), [Token::of(&bucket, &key("room")); 3]);
        assert_ne!(token("room/1"), token("rooms/1"));
        assert_eq!(token("/1"), token("/2"));
        let hidden = bucket.hidden();
        let page = key("page/1");
        assert_eq!(group_token(&hidden, &page, Delimiter::parse("/")), Token::of(&hidden, &page));
    }
}
