//! The Redis type of a value, which its content type tells.

/// The Redis type of a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ValueType {
    String,
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
}

const COLLECTIONS: [ValueType; 5] =
    [ValueType::Hash, ValueType::List, ValueType::Set, ValueType::SortedSet, ValueType::Stream];

fn has_essence(content_type: Option<&str>, known: Option<&str>) -> bool {
    let essence = content_type.and_then(|text| text.split(';').next());
    essence.zip(known).is_some_and(|(essence, known)| essence.trim().eq_ignore_ascii_case(known))
}

/// Returns whether a value with this content type only describes a collection.
pub(crate) fn is_summary(content_type: Option<&str>) -> bool {
    COLLECTIONS.iter().any(|kind| has_essence(content_type, kind.summary_type()))
}

impl ValueType {
    /// Returns the type of a value with this content type.
    pub(crate) fn of(content_type: Option<&str>) -> Self {
        let is_named = |kind: &Self| {
            has_essence(content_type, kind.content_type()) || has_essence(content_type, kind.summary_type())
        };
        COLLECTIONS.into_iter().find(is_named).unwrap_or(Self::String)
    }

    /// Returns the name that `TYPE` reports.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
        }
    }

    pub(crate) const fn content_type(self) -> Option<&'static str> {
        match self {
            Self::String => None,
            Self::Hash => Some("application/vnd.quorate.hash+json"),
            Self::List => Some("application/vnd.quorate.list+json"),
            Self::Set => Some("application/vnd.quorate.set+json"),
            Self::SortedSet => Some("application/vnd.quorate.zset+json"),
            Self::Stream => Some("application/vnd.quorate.stream+json"),
        }
    }

    pub(super) const fn summary_type(self) -> Option<&'static str> {
        match self {
            Self::String => None,
            Self::Hash => Some("application/vnd.quorate.hash-summary+json"),
            Self::List => Some("application/vnd.quorate.list-summary+json"),
            Self::Set => Some("application/vnd.quorate.set-summary+json"),
            Self::SortedSet => Some("application/vnd.quorate.zset-summary+json"),
            Self::Stream => Some("application/vnd.quorate.stream-summary+json"),
        }
    }
}
