//! The settings of a bucket. `table` lists them, and the types and conversions are generated from its rows.
//!
//! A request names settings in a [`BucketSpec`], and a response shows them in a [`BucketView`]. In between they are stored
//! in two halves. Replica counts, kind, delimiter and feed are agreed by consensus, as the layout's `BucketSettings`. The
//! rest is the [`BucketPolicy`], which is gossiped. A change can therefore be committed to the layout before a quorum has
//! flushed the policy. The error reports this, and repeating the change completes it.

mod generate;
mod gossip;
mod spec;
mod table;
mod view;

pub(crate) use gossip::{GossipedSettings, SettingsTable};
pub(crate) use spec::{LevelValue, parse_spec};
pub use table::{BucketDetails, BucketSpec, BucketView, CacheView, LARGEST_OBJECT};
pub(crate) use table::{
    BucketPolicy, BucketRules, DEFAULT_CACHE_TTL, LARGEST_MERGED_OBJECT, cache_ttl_required, parse_blind_writes,
};

/// A row of the table, for code that handles settings by name.
pub(crate) struct Setting {
    pub(crate) name: &'static str,
    pub(crate) form: SettingForm,
    class: Class,
    is_named_in: fn(&BucketSpec) -> bool,
}

/// The notation of a setting's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SettingForm {
    /// A word, a time or other text, which the node parses.
    Text,
    Count,
    Percent,
    /// A number of bytes, or a size with a unit.
    Size,
    Switch,
    /// A count for each region.
    Regions,
}

/// The effect of a request that omits a setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Class {
    /// The setting reverts to its default.
    Reset,
    /// Like `Reset`, and a view lists it in `defaults` while it is unset.
    Inherited,
    /// Like `Reset`, and only a cache may name it.
    CacheOnly,
    /// The setting stays. `false` or 0 removes it.
    Kept,
    /// The setting stays, because it is fixed at creation.
    Fixed,
    /// None, because it applies to one request and is not stored.
    Transient,
}

impl Setting {
    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        Self::ALL.iter().find(|setting| setting.name == name)
    }

    pub(crate) fn is_stored(&self) -> bool {
        self.class != Class::Transient
    }

    /// Returns the value that removes the setting, if omitting it does not.
    pub(crate) fn off(&self) -> Option<serde_json::Value> {
        (self.class == Class::Kept).then(|| if self.form == SettingForm::Switch { false.into() } else { 0.into() })
    }
}
