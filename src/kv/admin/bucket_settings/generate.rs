//! The macro that turns the table of settings into types, and the conversions of the values in them.

use std::time::Duration;

use super::table::{blind_writes_name, parse_blind_writes};
use crate::kv::{Lifetime, millis};
use crate::protocol::causality::BlindWrites;
use crate::protocol::quorum::Level;

/// Defines every type that has a field for each setting. `table` explains the rows.
macro_rules! settings {
    ($(
        $(#[$spec_attr:meta])*
        $name:ident: $spec:ty as $form:ident, $class:ident
        $(, rule {
            $(#[$rule_doc:meta])*
            effective: $rule:ty = $built_in:expr,
            stored: $own:ty = $parse_rule:expr,
            gossip: $rule_wire:ty = ($($rule_prost:tt)*),
            $(#[$rule_view_attr:meta])*
            view: $rule_view:ty,
        })?
        $(, cache {
            $(#[$cache_doc:meta])*
            stored: $cache:ty = $parse_cache:expr,
            gossip: $cache_wire:ty = ($($cache_prost:tt)*),
            $(#[$cache_view_attr:meta])*
            view: $cache_view:ty,
        })?
        $(, guard_rail {
            $(#[$rail_view_attr:meta])*
            view: $rail:ty,
        })?;
    )*) => {
        impl Setting {
            pub(crate) const ALL: &[Self] = &[$(Self {
                name: stringify!($name),
                form: SettingForm::$form,
                class: Class::$class,
                is_named_in: |spec| spec.$name != <$spec>::default(),
            }),*];
        }

        /// The complete desired settings of a bucket. Omitted settings revert to the cluster default, except mode, role,
        /// changes, `group_by`, `order_by`, `only_listed_regions`, `max_rate`, `max_bytes` and protected, which are kept. Read-only fields are
        /// ignored, so a response can be edited and sent back.
        #[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields, default)]
        #[schemars(rename = "BucketWish")]
        pub struct BucketSpec {
            $($(#[$spec_attr])* pub $name: $spec,)*
            #[schemars(with = "serde_json::Value")] bucket: IgnoredAny,
            #[schemars(with = "serde_json::Value")] configured: IgnoredAny,
            #[schemars(with = "serde_json::Value")] defaults: IgnoredAny,
            #[schemars(with = "serde_json::Value")] generation: IgnoredAny,
            #[schemars(with = "serde_json::Value")] layout: IgnoredAny,
            #[schemars(with = "serde_json::Value")] waits_for: IgnoredAny,
            #[schemars(with = "serde_json::Value")] etag: IgnoredAny,
            #[schemars(with = "serde_json::Value")] max_clock_drift: IgnoredAny,
            #[schemars(with = "serde_json::Value")] placement: IgnoredAny,
            #[schemars(with = "serde_json::Value")] needs_creation: IgnoredAny,
            #[schemars(with = "serde_json::Value")] confirmed: IgnoredAny,
        }

        /// The gossiped settings of a bucket. A rule that is `None` follows the default. A store's cache settings are zero.
        #[derive(Clone, PartialEq, Eq, Debug, Default)]
        pub(crate) struct BucketPolicy {
            $($(pub(crate) $name: Option<$own>,)? $(pub(crate) $name: $cache,)? $(pub(crate) $name: $rail,)?)*
        }

        /// Effective request defaults and limits of a bucket.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) struct BucketRules {
            $($($(#[$rule_doc])* pub(crate) $name: $rule,)?)*
        }

        /// The protobuf form of a policy without its guard rails.
        #[derive(Message)]
        struct PolicyMessage {
            $($(#[prost($($rule_prost)*)] $name: $rule_wire,)? $(#[prost($($cache_prost)*)] $name: $cache_wire,)?)*
        }

        /// A bucket's effective settings.
        #[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
        pub struct BucketView {
            /// Bucket name.
            pub bucket: String,
            /// Whether the bucket was explicitly configured. If not, all settings are cluster defaults.
            pub configured: bool,
            /// Replication factor in each region not listed in `regions`. It is 0 with `only_listed_regions`.
            pub n: u8,
            /// Replicas by region.
            pub regions: BTreeMap<String, u8>,
            /// `siblings`, `lww`, `linearizable`, `counter`, `set` or `map`.
            pub mode: String,
            /// `store` or `cache`.
            pub role: String,
            $($($(#[$rule_doc])* $(#[$rule_view_attr])* pub $name: $rule_view,)?)*
            /// Names of the settings that are unset and follow the cluster defaults.
            pub defaults: Vec<String>,
            /// Number of times the bucket has been purged or deleted.
            pub generation: u64,
            /// Layout version these settings were read from.
            pub layout: u64,
            /// Members that may still use an older layout or older settings. Empty once the change is complete.
            pub waits_for: Vec<String>,
            /// Entity tag to send in `If-Match` when updating. Absent if the bucket is not configured.
            pub etag: Option<String>,
        }

        /// The effective settings that only a cache bucket has.
        #[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
        #[non_exhaustive]
        pub struct CacheView {
            $($($(#[$cache_doc])* $(#[$cache_view_attr])* pub $name: $cache_view,)?)*
        }

        /// A bucket's effective settings, including those of a cache.
        #[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
        #[non_exhaustive]
        pub struct BucketDetails {
            /// The settings that every bucket has.
            #[serde(flatten)]
            pub view: BucketView,
            /// The cache settings, or `None` for a store bucket.
            #[serde(flatten)]
            pub cache: Option<CacheView>,
            /// For a linearizable bucket, `cluster.max_clock_drift`: a lock may expire this much early. It cannot be set here.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub max_clock_drift: Option<String>,
            /// Whether the bucket has a change feed. Absent if not.
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            pub changes: bool,
            /// Whether only the regions in `regions` have replicas. Absent if not.
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            pub only_listed_regions: bool,
            /// The character up to which keys must agree to share a partition. Absent if the bucket has none.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub group_by: Option<String>,
            /// The JSON Pointer of the field whose highest value wins. Absent if the bucket has none.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub order_by: Option<String>,
            /// The replicas that the settings amount to.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub placement: Option<Placement>,
            /// Whether the bucket is not configured, and takes writes only if it has data or an index. Absent if not.
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            pub needs_creation: bool,
            $($($(#[$rail_view_attr])* pub $name: $rail,)?)*
        }

        impl BucketRules {
            /// The rules that apply where neither a node nor a bucket sets any.
            pub(crate) const BUILT_IN: Self = Self { $($($name: $built_in,)?)* };
        }

        impl BucketPolicy {
            /// Returns the rules of a bucket with this policy.
            pub(crate) fn over(&self, defaults: BucketRules) -> BucketRules {
                BucketRules { $($($name: self.$name.map_or(defaults.$name, <$rule>::from),)?)* }
            }

            /// Returns whether these are a cache's settings. Those always include an `origin_timeout`.
            pub(crate) fn is_of_cache(&self) -> bool {
                [$($(self.$name != <$cache>::default(),)?)*].contains(&true)
            }

            pub(super) fn parse_rules(&mut self, spec: &BucketSpec) -> Result<(), Error> {
                $($(self.$name = ($parse_rule as Parse<$spec, Option<$own>>)(stringify!($name), &spec.$name)?;)?)*
                Ok(())
            }

            pub(super) fn parse_cache(&mut self, spec: &BucketSpec) -> Result<(), Error> {
                $($(self.$name = ($parse_cache as Parse<$spec, $cache>)(stringify!($name), &spec.$name)?;)?)*
                Ok(())
            }

            pub(super) fn encode(&self) -> Vec<u8> {
                let message = PolicyMessage {$(
                    $($name: Gossiped::<$rule_wire>::to_wire(&self.$name),)?
                    $($name: Gossiped::<$cache_wire>::to_wire(&self.$name),)?
                )*};
                message.encode_to_vec()
            }

            /// Decodes all but the guard rails, treating anything unrecognised as unset.
            pub(super) fn decode(bytes: &[u8]) -> Self {
                let message = PolicyMessage::decode(bytes).unwrap_or_default();
                Self {$(
                    $($name: Gossiped::<$rule_wire>::from_wire(message.$name),)?
                    $($name: Gossiped::<$cache_wire>::from_wire(message.$name),)?
                    $($name: <$rail>::default(),)?
                )*}
            }

            /// Returns a view that shows only this policy.
            pub(super) fn show(&self, defaults: BucketRules) -> BucketDetails {
                let rules = self.over(defaults);
                let unset = [$($((stringify!($name), Class::$class, Option::<$own>::is_none(&self.$name)),)?)*];
                let inherited = unset.into_iter().filter(|(_, class, is_unset)| *class == Class::Inherited && *is_unset);
                let cache = || CacheView { $($($name: Shown::<$cache_view>::show(&self.$name),)?)* };
                BucketDetails {
                    view: BucketView {
                        $($($name: Shown::<$rule_view>::show(&rules.$name),)?)*
                        defaults: inherited.map(|(name, ..)| name.to_owned()).collect(),
                        ..BucketView::default()
                    },
                    cache: self.is_of_cache().then(cache),
                    $($($name: Shown::<$rail>::show(&self.$name),)?)*
                    ..BucketDetails::default()
                }
            }
        }
    };
}

pub(super) use settings;

/// A function that validates a field of a request, given its name for errors, and returns the value to store.
pub(super) type Parse<Input, Stored> = fn(&str, &Input) -> Result<Stored, crate::kv::Error>;

/// A stored value that is gossiped as the protobuf type `Wire`.
pub(super) trait Gossiped<Wire> {
    fn to_wire(&self) -> Wire;
    fn from_wire(wire: Wire) -> Self;
}

impl<T: Clone> Gossiped<T> for T {
    fn to_wire(&self) -> T {
        self.clone()
    }

    fn from_wire(wire: T) -> Self {
        wire
    }
}

impl Gossiped<Option<String>> for Option<Level> {
    fn to_wire(&self) -> Option<String> {
        self.map(|level| level.to_string())
    }

    fn from_wire(name: Option<String>) -> Self {
        name?.parse().ok()
    }
}

impl Gossiped<Option<String>> for Option<BlindWrites> {
    fn to_wire(&self) -> Option<String> {
        self.map(|policy| blind_writes_name(policy).to_owned())
    }

    fn from_wire(name: Option<String>) -> Self {
        parse_blind_writes(&name?)
    }
}

impl Gossiped<Option<u64>> for Option<Duration> {
    fn to_wire(&self) -> Option<u64> {
        self.map(millis)
    }

    fn from_wire(ms: Option<u64>) -> Self {
        ms.map(Duration::from_millis)
    }
}

impl Gossiped<u64> for Duration {
    fn to_wire(&self) -> u64 {
        millis(*self)
    }

    fn from_wire(ms: u64) -> Self {
        Self::from_millis(ms)
    }
}

/// An effective value that a view shows as `Json`.
pub(super) trait Shown<Json> {
    fn show(&self) -> Json;
}

impl<T: Clone> Shown<T> for T {
    fn show(&self) -> T {
        self.clone()
    }
}

impl Shown<String> for Level {
    fn show(&self) -> String {
        self.to_string()
    }
}

impl Shown<String> for BlindWrites {
    fn show(&self) -> String {
        blind_writes_name(*self).to_owned()
    }
}

impl Shown<String> for Duration {
    fn show(&self) -> String {
        if self.is_zero() { "0s".to_owned() } else { Lifetime::For(*self).to_string() }
    }
}

impl Shown<Option<String>> for Option<Duration> {
    fn show(&self) -> Option<String> {
        self.map(|time| Lifetime::For(time).to_string())
    }
}
