//! Decides when a node refuses peers that cannot encrypt.
//!
//! **Guarantee** (I-ENCRYPTED). Once a node has seen that all members run a release that encrypts, it opens no clear-text
//! connection over a network, also after a restart. It never refuses a member during a rolling upgrade.
//!
//! 1. A member whose release is unknown may be an old one, so it prevents the conclusion that all can encrypt.
//! 2. No later report withdraws that conclusion, because a node that has just started can hear an outdated one.
//! 3. The conclusion is stored.
//! 4. It is void once an older release has run on the store.
//!
//! A node of an older release that joins while the last member is upgraded can be refused by some members. Their refusal names
//! the remedy. `tests/models/encryption.rs` fails without each rule.

/// Returns whether all members can encrypt, given the earlier conclusion and what is known of each member.
pub fn all_can_encrypt(so_far: bool, members: impl IntoIterator<Item = Option<bool>>) -> bool {
    so_far || members.into_iter().all(|can_encrypt| can_encrypt == Some(true))
}
