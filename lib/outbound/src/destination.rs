//! Destinations for raw usage records and for backups, as written in settings.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// A local directory, or a prefix in an S3 bucket. Credentials, region and endpoint of S3 are environment variables:
/// `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_REGION`, `AWS_ENDPOINT`, and `AWS_ALLOW_HTTP` for endpoints
/// without TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    Directory(PathBuf),
    S3 {
        bucket: String,
        /// Without slashes at both ends. Empty for the whole bucket.
        prefix: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadDestination {
    #[error("{0:?} must be file:///DIR or s3://BUCKET/PREFIX")]
    Scheme(String),
    #[error("the directory of {0:?} is not absolute; write file:///DIR")]
    Relative(String),
    #[error("{0:?} has no valid S3 bucket name; use 3 to 63 characters of a-z, 0-9, - and .")]
    Bucket(String),
    #[error("the prefix in {0:?} has a control character, or a segment that is empty, . or ..")]
    Prefix(String),
}

impl FromStr for Destination {
    type Err = BadDestination;

    fn from_str(text: &str) -> Result<Self, BadDestination> {
        if let Some(directory) = text.strip_prefix("file://") {
            return match directory.starts_with('/') {
                true => Ok(Self::Directory(directory.into())),
                false => Err(BadDestination::Relative(text.to_owned())),
            };
        }
        let rest = text.strip_prefix("s3://").ok_or_else(|| BadDestination::Scheme(text.to_owned()))?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_named =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'.');
        if !(3..=63).contains(&bucket.len()) || !bucket.bytes().all(is_named) {
            return Err(BadDestination::Bucket(text.to_owned()));
        }
        let prefix = prefix.strip_suffix('/').unwrap_or(prefix);
        let is_bad =
            |part: &str| matches!(part, "" | "." | "..") || part.contains(|c: char| c.is_ascii_control());
        if !prefix.is_empty() && prefix.split('/').any(is_bad) {
            return Err(BadDestination::Prefix(text.to_owned()));
        }
        Ok(Self::S3 { bucket: bucket.to_owned(), prefix: prefix.to_owned() })
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(directory) => write!(f, "file://{}", directory.display()),
            Self::S3 { bucket, prefix } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_round_trip() {
        for text in ["file:///var/lib/usage", "s3://raw", "s3://raw.usage-1/a/b"] {
            assert_eq!(text.parse::<Destination>().unwrap().to_string(), text);
        }
        assert_eq!("s3://raw/a/".parse::<Destination>().unwrap().to_string(), "s3://raw/a");
        assert_eq!("gs://raw".parse::<Destination>(), Err(BadDestination::Scheme("gs://raw".to_owned())));
        assert_eq!(
            "file://var".parse::<Destination>(),
            Err(BadDestination::Relative("file://var".to_owned()))
        );
        for bucket in ["s3://", "s3:///a", "s3://ab", "s3://RAW/a"] {
            assert_eq!(bucket.parse::<Destination>(), Err(BadDestination::Bucket(bucket.to_owned())));
        }
        for prefix in ["s3://raw//a", "s3://raw/a//b", "s3://raw/../b"] {
            assert_eq!(prefix.parse::<Destination>(), Err(BadDestination::Prefix(prefix.to_owned())));
        }
    }
}
