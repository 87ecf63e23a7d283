//! Where the files of a version come from if no node of a region has them.

use crate::bucket::Bucket;
use crate::hub::{BadHubModel, HubModel};
use std::fmt;
use std::str::FromStr;
use types::intent::Version;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    Hub(HubModel),
    Bucket(Bucket),
    /// The voters.
    Upload,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadOrigin {
    #[error(transparent)]
    Hub(#[from] BadHubModel),
    #[error("a URL of a model begins with hf://, s3://, gs:// or az://")]
    Scheme,
    #[error("a bucket is written as {0}://BUCKET or {0}://BUCKET/PATH, without `..` or credentials")]
    Bucket(&'static str),
}

impl FromStr for Origin {
    type Err = BadOrigin;

    fn from_str(text: &str) -> Result<Self, BadOrigin> {
        match text.split_once("://") {
            None if text == Version::UPLOAD => Ok(Self::Upload),
            None => Err(BadOrigin::Scheme),
            Some(("hf", model)) => Ok(Self::Hub(model.parse()?)),
            Some((scheme, rest)) => Bucket::parse(scheme, rest).map(Self::Bucket),
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hub(model) => write!(f, "hf://{model}"),
            Self::Bucket(bucket) => bucket.fmt(f),
            Self::Upload => f.write_str(Version::UPLOAD),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_read_back_and_name_no_other_host() {
        for good in [
            "upload",
            "hf://a/b@main",
            "s3://models",
            "gs://my_models/a b/c",
            "az://models/llama?account=eu1",
        ] {
            assert_eq!(good.parse::<Origin>().unwrap().to_string(), good);
        }
        for bad in
            ["", "/x", "file:///x", "hf://a/../b", "s3://", "s3://key:secret@b/x", "gs://b/../c", "az://b?x"]
        {
            assert!(bad.parse::<Origin>().is_err(), "{bad}");
        }
    }
}
