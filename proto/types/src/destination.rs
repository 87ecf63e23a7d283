//! Destinations for raw usage records, backups and the files of tenants, as written in settings.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// A local directory, or a prefix in a bucket. The endpoint and credentials of a bucket come from the environment, or
/// else from the cloud's metadata service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    Directory(PathBuf),
    Bucket {
        cloud: Cloud,
        name: String,
        /// Without slashes at both ends. Empty for the whole bucket.
        prefix: String,
    },
}

/// The store of a region. An edge uses those of all regions, so its environment cannot say where each bucket is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreUrl {
    pub destination: Destination,
    /// From `?region=` for S3, and from `?account=` for Azure.
    pub location: Option<String>,
}

/// Whose object store a bucket is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cloud {
    Aws,
    Google,
    /// Its buckets are the containers of the account in `AZURE_STORAGE_ACCOUNT_NAME`.
    Azure,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadDestination {
    #[error("{0:?} must be file:///DIR, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX")]
    Scheme(String),
    #[error("the directory of {0:?} is not absolute; write file:///DIR")]
    Relative(String),
    #[error("{0:?} has no valid bucket name; use 3 to 63 characters of a-z, 0-9 and {punctuation:?}", punctuation = .1.punctuation())]
    Bucket(String, Cloud),
    #[error("the prefix in {0:?} has a control character, or a segment that is empty, . or ..")]
    Prefix(String),
    #[error("{0:?} may only end with ?region=NAME for s3://, or ?account=NAME for az://")]
    Query(String),
}

impl FromStr for Destination {
    type Err = BadDestination;

    fn from_str(text: &str) -> Result<Self, BadDestination> {
        if let Some(directory) = text.strip_prefix("file://") {
            return if directory.starts_with('/') {
                Ok(Self::Directory(directory.into()))
            } else {
                Err(BadDestination::Relative(text.to_owned()))
            };
        }
        let url = text.split_once("://").and_then(|(scheme, rest)| Some((Cloud::from_scheme(scheme)?, rest)));
        let (cloud, rest) = url.ok_or_else(|| BadDestination::Scheme(text.to_owned()))?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_named =
            |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || cloud.punctuation().contains(c);
        if !(3..=63).contains(&bucket.len()) || !bucket.chars().all(is_named) {
            return Err(BadDestination::Bucket(text.to_owned(), cloud));
        }
        let prefix = prefix.strip_suffix('/').unwrap_or(prefix);
        let is_bad =
            |part: &str| matches!(part, "" | "." | "..") || part.contains(|c: char| c.is_ascii_control());
        if !prefix.is_empty() && prefix.split('/').any(is_bad) {
            return Err(BadDestination::Prefix(text.to_owned()));
        }
        Ok(Self::Bucket { cloud, name: bucket.to_owned(), prefix: prefix.to_owned() })
    }
}

impl FromStr for StoreUrl {
    type Err = BadDestination;

    fn from_str(text: &str) -> Result<Self, BadDestination> {
        let Some((url, query)) = text.split_once('?') else {
            return Ok(Self { destination: text.parse()?, location: None });
        };
        let destination = url.parse()?;
        let location = match destination {
            Destination::Bucket { cloud: Cloud::Aws, .. } => query.strip_prefix("region="),
            Destination::Bucket { cloud: Cloud::Azure, .. } => query.strip_prefix("account="),
            _ => None,
        };
        // It becomes part of a host name.
        let is_name = |name: &&str| {
            (1..=63).contains(&name.len())
                && name.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        };
        let location = location.filter(is_name).ok_or_else(|| BadDestination::Query(text.to_owned()))?;
        Ok(Self { destination, location: Some(location.to_owned()) })
    }
}

impl StoreUrl {
    /// The directory with this relative path in it.
    #[must_use]
    pub fn join(mut self, path: &str) -> Self {
        match &mut self.destination {
            Destination::Directory(directory) => directory.push(path),
            Destination::Bucket { prefix, .. } => {
                *prefix = format!("{prefix}/{path}").trim_start_matches('/').to_owned();
            }
        }
        self
    }
}

/// Whether two URLs of stores name the same objects. `None` is the default directory.
pub fn is_same_store(one: Option<&str>, other: Option<&str>) -> bool {
    let place = |url: Option<&str>| {
        let mut url = url?.parse::<StoreUrl>().ok()?;
        // The name of a bucket is unique over all regions of S3. That of a container is only so in its account.
        if matches!(url.destination, Destination::Bucket { cloud: Cloud::Aws, .. }) {
            url.location = None;
        }
        Some(url)
    };
    one == other || place(one).is_some_and(|one| Some(one) == place(other))
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_azure = matches!(self.destination, Destination::Bucket { cloud: Cloud::Azure, .. });
        match &self.location {
            Some(location) => {
                write!(f, "{}?{}={location}", self.destination, if is_azure { "account" } else { "region" })
            }
            None => self.destination.fmt(f),
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(directory) => write!(f, "file://{}", directory.display()),
            Self::Bucket { cloud, name, prefix } if prefix.is_empty() => {
                write!(f, "{}://{name}", cloud.scheme())
            }
            Self::Bucket { cloud, name, prefix } => write!(f, "{}://{name}/{prefix}", cloud.scheme()),
        }
    }
}

impl Cloud {
    pub fn from_scheme(scheme: &str) -> Option<Self> {
        [Self::Aws, Self::Google, Self::Azure].into_iter().find(|cloud| cloud.scheme() == scheme)
    }

    pub fn scheme(self) -> &'static str {
        match self {
            Self::Aws => "s3",
            Self::Google => "gs",
            Self::Azure => "az",
        }
    }

    /// What the name of a bucket may have besides letters and digits.
    fn punctuation(self) -> &'static str {
        match self {
            Self::Aws => "-.",
            Self::Google => "-._",
            Self::Azure => "-",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_is_the_same_in_any_spelling() {
        for (one, other, is_same) in [
            ("file:///a/b", "file:///a//./b/", true),
            ("s3://raw/a", "s3://raw/a/?region=eu-west-1", true),
            ("s3://raw", "s3://raw/a", false),
            ("s3://raw", "gs://raw", false),
            ("az://raw?account=a", "az://raw?account=b", false),
            ("bad", "worse", false),
        ] {
            assert_eq!(is_same_store(Some(one), Some(other)), is_same, "{one} {other}");
        }
    }

    #[test]
    fn destinations_round_trip() {
        for text in
            ["file:///var/lib/usage", "s3://raw", "s3://raw.usage-1/a/b", "gs://raw_usage/a", "az://raw"]
        {
            assert_eq!(text.parse::<Destination>().unwrap().to_string(), text);
        }
        assert_eq!("s3://raw/a/".parse::<Destination>().unwrap().to_string(), "s3://raw/a");
        assert_eq!("ftp://raw".parse::<Destination>(), Err(BadDestination::Scheme("ftp://raw".to_owned())));
        assert_eq!(
            "file://var".parse::<Destination>(),
            Err(BadDestination::Relative("file://var".to_owned()))
        );
        for bucket in ["s3://", "s3:///a", "s3://ab", "s3://RAW/a", "s3://raw_usage"] {
            assert_eq!(
                bucket.parse::<Destination>(),
                Err(BadDestination::Bucket(bucket.to_owned(), Cloud::Aws))
            );
        }
        let host = "az://account.blob.core.windows.net/raw";
        assert_eq!(host.parse::<Destination>(), Err(BadDestination::Bucket(host.to_owned(), Cloud::Azure)));
        for prefix in ["s3://raw//a", "s3://raw/a//b", "s3://raw/../b"] {
            assert_eq!(prefix.parse::<Destination>(), Err(BadDestination::Prefix(prefix.to_owned())));
        }
    }
}
