//! Secrets that start with a byte order mark (BOM), which some editors add to a file without showing it.
//!
//! Earlier releases treat the mark as part of the secret. A node therefore signs with a secret exactly as it was
//! written, and accepts it with or without the mark.

/// Number of forms in which each secret is accepted.
pub(crate) const FORMS: usize = 2;

const BOM: &[u8] = "\u{feff}".as_bytes();

/// Removes a leading UTF-8 byte order mark.
pub(crate) fn without_bom(secret: &[u8]) -> &[u8] {
    secret.strip_prefix(BOM).unwrap_or(secret)
}

/// Returns `secrets` unchanged, followed by each one with its mark removed or added.
pub(crate) fn accepted_forms(secrets: &[&[u8]]) -> Vec<Vec<u8>> {
    let other =
        |secret: &[u8]| if secret.starts_with(BOM) { without_bom(secret).to_vec() } else { [BOM, secret].concat() };
    secrets.iter().copied().map(<[u8]>::to_vec).chain(secrets.iter().copied().map(other)).collect()
}
