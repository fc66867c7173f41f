//! The metric that names the tokens that expire next.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::metric;
use crate::protocol::types::sync::Mutex;

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct TokenLabels {
    token: String,
}

/// One series per token.
#[derive(Debug)]
pub(crate) struct TokenExpiryMetrics {
    tokens: Family<TokenLabels, Gauge>,
    exported: Mutex<Vec<TokenLabels>>,
}

impl TokenExpiryMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let help =
            "Unix time at which a token expires, for the 100 valid tokens that expire next; 0 for the empty name";
        let tokens = Family::<TokenLabels, Gauge>::default();
        // The library omits a family without series.
        tokens.get_or_create(&TokenLabels { token: String::new() }).set(0);
        Self {
            tokens: metric(registry, "access_token_expiry_timestamp_seconds", help, tokens),
            exported: Mutex::default(),
        }
    }

    /// Replaces the series. It does not clear the family, which a concurrent scrape may be encoding.
    pub(crate) fn set<'a>(&self, expiries: impl Iterator<Item = (&'a str, u64)>) {
        let mut exported = self.exported.lock();
        let before = std::mem::take(&mut *exported);
        for (name, seconds) in expiries {
            let series = TokenLabels { token: name.to_owned() };
            self.tokens.get_or_create(&series).set(i64::try_from(seconds).unwrap_or(i64::MAX));
            exported.push(series);
        }
        for gone in before.iter().filter(|series| !exported.contains(series)) {
            self.tokens.remove(gone);
        }
    }
}
