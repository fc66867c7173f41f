//! The URL of a set of backups.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use object_store::path::Path;
use reqwest::Url;

use super::BackupError;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Location {
    S3 { bucket: String, prefix: Path },
    Directory(PathBuf),
}

impl FromStr for Location {
    type Err = BackupError;

    fn from_str(text: &str) -> Result<Self, BackupError> {
        const EXPECTED: BackupError = BackupError::Url("expected s3://BUCKET/PREFIX or file:///ABSOLUTE/PATH");
        if !text.contains("://") {
            return Err(EXPECTED);
        }

        let url = Url::parse(text).map_err(|_| EXPECTED)?;
        let has_extras = !url.username().is_empty() || url.password().is_some() || url.port().is_some();
        if has_extras || url.query().is_some() || url.fragment().is_some() {
            return Err(BackupError::Url(
                "it must have no credentials, port, '?' or '#'; set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and \
                 AWS_ENDPOINT_URL instead",
            ));
        }
        match (url.scheme(), url.host_str()) {
            ("s3", Some(bucket)) => {
                let prefix = Path::from_url_path(url.path()).map_err(|_| EXPECTED)?;
                Ok(Self::S3 { bucket: bucket.to_owned(), prefix })
            }
            ("file", None) => Ok(Self::Directory(url.to_file_path().map_err(|()| EXPECTED)?.components().collect())),
            _ => Err(EXPECTED),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
            Self::Directory(path) => write!(f, "file://{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_normalized_and_errors_do_not_quote_them() {
        for (text, shown) in [("s3://b", "s3://b/"), ("S3://b/x/y/", "s3://b/x/y"), ("file:///a b/", "file:///a b")] {
            assert_eq!(text.parse::<Location>().unwrap().to_string(), shown);
        }
        for text in ["/dir", "file://dir", "file:dir", "s3://", "gs://b", "s3://id:secret@b", "s3://b?endpoint=secret"]
        {
            assert!(!text.parse::<Location>().unwrap_err().to_string().contains("secret"), "{text}");
        }
    }
}
