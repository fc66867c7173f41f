//! Authentication of admin requests.

use crate::protocol::types::Setting;
use crate::protocol::types::secret::without_bom;

/// Bearer token for the admin API, stored as a hash and compared in constant time. Clones share state, so replacing the
/// token affects all of them.
#[derive(Clone)]
pub struct AdminToken(Setting<blake3::Hash>);

impl AdminToken {
    /// Creates a token that requests must send as `Authorization: Bearer <secret>`.
    #[must_use]
    pub fn new(secret: &str) -> Self {
        Self(blake3::hash(without_bom(secret.as_bytes())).into())
    }

    /// Replaces the secret with that of `other`, and returns whether it changed.
    pub fn replace(&self, other: &Self) -> bool {
        let before = self.0.get();
        let after = other.0.get();
        self.0.set(after);
        before != after
    }

    pub(super) fn matches(&self, secret: &[u8]) -> bool {
        blake3::hash(secret) == self.0.get()
    }
}

impl std::fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("AdminToken(…)")
    }
}
