//! Node settings for cache buckets.

use std::path::PathBuf;

use super::origin::OriginHeaders;
use crate::platform::security::file::FileError;

/// A node's settings for cache buckets.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct CacheOptions {
    /// Bytes of memory for all cache buckets together, including keys and bookkeeping (`node.cache.buckets`).
    pub size: usize,
    /// The `host:port` addresses that origins and their redirects may use (`node.origins.allow`).
    pub allowed_origins: Vec<String>,
    /// The file with request headers for each origin, such as `Authorization` (`node.origins.headers_file`).
    pub origin_headers_file: Option<PathBuf>,
    /// The contents of that file when it was last read.
    pub(crate) origin_headers: OriginHeaders,
}

impl Default for CacheOptions {
    fn default() -> Self {
        Self {
            size: 256 << 20,
            allowed_origins: Vec::new(),
            origin_headers_file: None,
            origin_headers: OriginHeaders::default(),
        }
    }
}

impl CacheOptions {
    /// Reads and validates the file of request headers.
    pub(crate) fn read_origin_headers(&mut self) -> Result<(), FileError> {
        self.origin_headers =
            self.origin_headers_file.as_deref().map(OriginHeaders::load).transpose()?.unwrap_or_default();
        Ok(())
    }

    /// Returns the name of the first invalid setting and its problem.
    pub(crate) fn problem(&self) -> Option<(&'static str, String)> {
        if self.size < 1 << 20 {
            return Some(("node.cache.buckets", format!("must be at least 1MiB, got {} bytes", self.size)));
        }
        let is_valid = |entry: &str| {
            entry.rsplit_once(':').is_some_and(|(host, port)| {
                !host.is_empty() && !host.contains(['/', '*', '@', ' ']) && port.parse::<u16>().is_ok()
            })
        };
        let invalid = self.allowed_origins.iter().find(|entry| !is_valid(entry))?;
        let problem =
            format!("must be host:port without a scheme or wildcard, such as example.com:443, got {invalid:?}");
        Some(("node.origins.allow", problem))
    }
}
