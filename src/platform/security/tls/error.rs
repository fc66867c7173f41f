//! Names the cause of a failed TLS handshake.

use std::error::Error;
use std::io;
use std::time::{Duration, UNIX_EPOCH};

use rustls::{AlertDescription, CertificateError, InvalidMessage};
use x509_parser::asn1_rs::{FromDer, Oid};
use x509_parser::objects::{oid_registry, oid2sn};

/// Start of a client's error message for a failed handshake.
pub(crate) const HANDSHAKE_FAILED: &str = "TLS handshake failed";

/// The cause of a failed handshake or certificate check.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("the certificate expired at {}; renew it", format_time(*.0))]
    Expired(u64),
    #[error("the certificate is not valid before {}; check the clocks", format_time(*.0))]
    NotYetValid(u64),
    #[error("wrong name: {0}")]
    WrongName(CertificateError),
    #[error(
        "the certificate is signed by an unknown CA; the CA file must contain its root, and the certificate file any \
         intermediate CAs"
    )]
    UnknownCa,
    #[error("{0}; a node certificate needs the extended key usages serverAuth and clientAuth")]
    WrongUsage(CertificateError),
    #[error(
        "the signature algorithm {0} is not supported; sign the certificates with SHA-256 or stronger, using RSA of 2048 \
         bits or more, ECDSA P-256, P-384 or P-521, or Ed25519"
    )]
    UnsupportedSignature(String),
    #[error("the other side rejected this node's certificate: {0}")]
    Rejected(&'static str),
    #[error("the other side uses clear text; set node.tls.cert_file there, or connect without TLS")]
    RemoteIsClearText,
    #[error("clear text is refused because node.tls.mode is required")]
    ClearTextRefused,
    #[error("the other side uses TLS, but this node accepts only clear text; set node.tls.cert_file")]
    NotConfigured,
    #[error("{0}")]
    Other(rustls::Error),
}

impl TlsError {
    /// Searches an error and its sources for a TLS error.
    pub(crate) fn find(error: &(dyn Error + 'static)) -> Option<Self> {
        if let Some(tls) = error.downcast_ref::<rustls::Error>() {
            return Some(tls.clone().into());
        }
        // `io::Error::source` skips the error that it wraps.
        match error.downcast_ref::<io::Error>() {
            Some(wrapper) => Self::find(wrapper.get_ref()?),
            None => Self::find(error.source()?),
        }
    }
}

impl From<rustls::Error> for TlsError {
    fn from(error: rustls::Error) -> Self {
        use rustls::Error::{AlertReceived, InvalidCertificate};
        match error {
            InvalidCertificate(cause) => match cause {
                CertificateError::ExpiredContext { not_after, .. } => Self::Expired(not_after.as_secs()),
                CertificateError::NotValidYetContext { not_before, .. } => Self::NotYetValid(not_before.as_secs()),
                CertificateError::NotValidForNameContext { .. } => Self::WrongName(cause),
                CertificateError::InvalidPurposeContext { .. } => Self::WrongUsage(cause),
                CertificateError::UnsupportedSignatureAlgorithmContext { signature_algorithm_id, .. } => {
                    Self::UnsupportedSignature(algorithm_name(&signature_algorithm_id))
                }
                CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext {
                    signature_algorithm_id, ..
                } => Self::UnsupportedSignature(format!(
                    "{} with this type of key",
                    algorithm_name(&signature_algorithm_id)
                )),
                // A bad signature usually comes from another CA with the same name.
                CertificateError::UnknownIssuer | CertificateError::BadSignature => Self::UnknownCa,
                other => Self::Other(InvalidCertificate(other)),
            },
            AlertReceived(AlertDescription::CertificateExpired) => Self::Rejected("expired"),
            AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError) => Self::Rejected("unknown CA"),
            AlertReceived(AlertDescription::BadCertificate) => Self::Rejected("wrong name or malformed"),
            rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => Self::RemoteIsClearText,
            other => Self::Other(other),
        }
    }
}

/// Returns the usual name of a DER algorithm identifier, or else its dotted number.
fn algorithm_name(identifier: &[u8]) -> String {
    let Ok((_, oid)) = Oid::from_der(identifier) else { return "of the certificate".to_owned() };
    oid2sn(&oid, oid_registry()).map_or_else(|_| oid.to_id_string(), str::to_owned)
}

/// Formats a certificate's Unix time as RFC 3339.
pub(crate) fn format_time(seconds: u64) -> String {
    /// The end of the year 9999, the latest time in both X.509 and RFC 3339.
    const LATEST: u64 = 253_402_300_799;
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds.min(LATEST))).to_string()
}
