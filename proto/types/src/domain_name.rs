//! Names in the DNS.

use crate::text::{debug_as_text, text_form};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// An absolute name, in lower case and without the final dot. It is read in any case, and with or without that dot.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct DomainName(Arc<str>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "must be a domain name such as api.example.com, of at most {BYTES_MAX} letters, digits, hyphens and dots; \
     write international names in Punycode (xn--…)"
)]
pub struct BadDomainName;

impl DomainName {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name that `relative` stands for in a zone of this name, where `@` is the zone's own.
    pub fn below(&self, relative: &str) -> Result<Self, BadDomainName> {
        if relative == "@" { Ok(self.clone()) } else { format!("{relative}.{self}").parse() }
    }

    /// Whether it is `zone` or below it.
    pub fn is_in(&self, zone: &Self) -> bool {
        self.0.strip_suffix(&*zone.0).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    }
}

impl FromStr for DomainName {
    type Err = BadDomainName;

    fn from_str(text: &str) -> Result<Self, BadDomainName> {
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let is_label = |label: &str| {
            (1..=63).contains(&label.len())
                && label.trim_matches('-') == label
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        // Top-level domains are not numbers, which tells a name from an IPv4 address.
        let has_parent = name.rsplit_once('.').is_some_and(|(_, top)| top.parse::<u32>().is_err());
        let is_valid = has_parent && name.len() <= BYTES_MAX && name.split('.').all(is_label);
        is_valid.then(|| Self(name.into())).ok_or(BadDomainName)
    }
}

impl fmt::Display for DomainName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

text_form! { DomainName }
debug_as_text! { DomainName }

const BYTES_MAX: usize = 253;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_one_spelling() {
        let name = |text: &str| text.parse::<DomainName>();
        let zone = name("API.Example.com.").unwrap();
        assert_eq!(zone.as_str(), "api.example.com");
        assert!(
            zone.below("_acme-challenge.eu").unwrap().is_in(&zone) && zone.below("@").unwrap().is_in(&zone)
        );
        assert!(!name("myapi.example.com").unwrap().is_in(&zone));
        let long = format!("{}.com", "a".repeat(64));
        for bad in [
            "",
            "com",
            "a..com",
            "-a.com",
            "*.a.com",
            "https://a.com",
            "a.com:443",
            "ü.de",
            "10.0.0.1",
            &long,
        ] {
            assert_eq!(name(bad), Err(BadDomainName), "{bad}");
        }
    }
}
