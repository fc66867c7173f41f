//! Reads certificates and private keys from PEM files.

use std::path::Path;

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::platform::security::file::{self, FileError};

#[derive(Debug, thiserror::Error)]
enum PemError {
    #[error("no certificate found; expected a PEM file with a BEGIN CERTIFICATE line")]
    NoCertificate,
    #[error("a certificate is damaged or incomplete; copy the file again")]
    Damaged,
    #[error("no complete private key found; expected a PEM file with a BEGIN PRIVATE KEY line")]
    NoKey,
    #[error("the private key is encrypted; decrypt it with `openssl pkey`")]
    Encrypted,
}

/// Returns the certificates in a file, of which there is at least one.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let text = file::read(path)?;
    let intact = |der: &CertificateDer<'_>| x509_parser::parse_x509_certificate(der).is_ok();
    match CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(all) if all.is_empty() => Err(FileError::new(path, PemError::NoCertificate)),
        Ok(all) if all.iter().all(intact) => Ok(all),
        _ => Err(FileError::new(path, PemError::Damaged)),
    }
}

/// Returns the first PKCS#8, PKCS#1 or SEC1 key in a file.
pub(crate) fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, FileError> {
    let text = file::read(path)?;
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| {
        FileError::new(path, if text.contains("ENCRYPTED") { PemError::Encrypted } else { PemError::NoKey })
    })
}

/// Returns the certificates in a CA file, and a trust store made of them.
pub(super) fn authorities(path: &Path) -> Result<(Vec<CertificateDer<'static>>, RootCertStore), FileError> {
    let all = certificates(path)?;
    let mut roots = RootCertStore::empty();
    all.iter().try_for_each(|der| roots.add(der.clone())).map_err(|error| FileError::new(path, error))?;
    Ok((all, roots))
}
