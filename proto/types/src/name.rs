//! Names that operators choose. Each kind has its own type, so that a region cannot be passed where a node is expected.
//!
//! A name is one pointer, half of an `Arc<str>`, because each of a million keys has that of its tenant.

use crate::text::text_form;
use arcstr::ArcStr;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{kind} name {name:?} must match {pattern}")]
pub struct BadName {
    pub kind: &'static str,
    pub name: String,
    pub pattern: &'static str,
}

/// Derived methods are compiled in the package that calls them, which development builds may not optimise. These are not.
#[derive(Eq)]
struct Text(ArcStr);

impl Clone for Text {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl PartialEq for Text {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl Ord for Text {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.cmp(&other.0)
    }
}

impl PartialOrd for Text {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for Text {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

macro_rules! names {
    ($(#[doc = $doc:literal] $type:ident, $kind:literal, $pattern:literal, $fits:path;)*) => {$(
        #[doc = $doc]
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $type(Text);

        impl $type {
            pub fn as_str(&self) -> &str {
                &self.0.0
            }
        }

        impl FromStr for $type {
            type Err = BadName;

            fn from_str(name: &str) -> Result<Self, BadName> {
                if $fits(name) {
                    Ok(Self(Text(name.into())))
                } else {
                    let name = name.chars().take(NAME_SHOWN_MAX).collect();
                    Err(BadName { kind: $kind, name, pattern: $pattern })
                }
            }
        }

        text_form! { $type }
        crate::schema::text_schemas! { $type, $pattern, $doc; }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(self.as_str(), f)
            }
        }

        impl std::borrow::Borrow<str> for $type {
            fn borrow(&self) -> &str {
                &self.0.0
            }
        }
    )*};
}

names! {
    /// An independent failure domain with a location.
    RegionName, "region", "[a-z][a-z0-9-]{0,31}", is_label;
    /// A part of a region that can fail independently.
    ZoneName, "zone", "[a-z][a-z0-9-]{0,31}", is_label;
    /// A kind of hardware of one deployment.
    HardwareName, "hardware", "[a-z][a-z0-9-]{0,31}", is_label;
    /// A host that is managed by a region agent.
    NodeName, "node", "[a-z][a-z0-9-]{0,31}", is_label;
    /// The first label of a name that only leads to some regions.
    ResidencyName, "residency", "[a-z][a-z0-9-]{0,31}", is_label;
    /// A set of rules for how tenants are treated.
    PolicyName, "policy", "[A-Za-z0-9][A-Za-z0-9._-]{0,63}", is_account;
    /// What checks prompts and responses.
    GuardName, "guard", "[A-Za-z0-9][A-Za-z0-9._-]{0,63}", is_account;
    /// A rule of a guard.
    GuardRuleName, "rule", "[a-z][a-z0-9-]{0,31}", is_label;
    /// An identity provider whose tokens edges accept.
    IssuerName, "issuer", "[A-Za-z0-9][A-Za-z0-9._-]{0,63}", is_account;
    /// An MCP server that edges call for models.
    ToolName, "tool", "[A-Za-z0-9][A-Za-z0-9._-]{0,63}", is_account;
    /// A job on idle GPUs.
    JobName, "job", "[A-Za-z0-9][A-Za-z0-9._-]{0,63}", is_account;
    /// An entry of an agent's `programs`.
    ProgramName, "program", "[A-Za-z0-9][A-Za-z0-9._-]{0,63}", is_account;
    /// A customer, whose usage is counted and billed.
    TenantName, "tenant", "[A-Za-z0-9][A-Za-z0-9._-]{0,63}", is_account;
    /// The name that clients request. A deployment maps it to a model version.
    ModelName, "model", "[A-Za-z0-9][A-Za-z0-9._:/-]{0,127}", is_model;
    /// What people call a version of a model.
    VersionName, "version", "[A-Za-z0-9][A-Za-z0-9._-]{0,63}", is_account;
    /// One of several programs that a node has for an engine, such as `0.12` of vLLM.
    EngineRelease, "release", "[A-Za-z0-9][A-Za-z0-9._-]{0,63}", is_account;
    /// What a server without an agent calls a model, such as the path of its weights.
    ServedName, "served", "[^[:cntrl:]]{1,512}", is_served;
    /// What people call an API key. It is any text, and need not be unique.
    KeyName, "key", "[^[:cntrl:]]{1,64}", is_caption;
    /// An environment variable of an edge. The prefix ensures that no other variable can be sent to a server.
    SecretName, "secret", "RHUMB_SECRET_[A-Z0-9_]{1,64}", is_secret;
}

/// Whether a name could be a DNS label. Until version 4 of the cluster, those of tenants and policies had to.
pub fn is_label(name: &str) -> bool {
    name.len() <= 32
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
}

/// Takes the ids that other systems have for customers, such as UUIDs and domains.
fn is_account(name: &str) -> bool {
    name.len() <= 64
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

fn is_model(name: &str) -> bool {
    name.len() <= 128
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._:/-".contains(&byte))
}

fn is_served(name: &str) -> bool {
    (1..=512).contains(&name.len()) && !name.contains(char::is_control)
}

fn is_caption(name: &str) -> bool {
    (1..=64).contains(&name.chars().count()) && !name.contains(char::is_control)
}

fn is_secret(name: &str) -> bool {
    name.strip_prefix("RHUMB_SECRET_").is_some_and(|rest| {
        let fits = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_';
        (1..=64).contains(&rest.len()) && rest.bytes().all(fits)
    })
}

/// Error messages quote at most this much of the input.
const NAME_SHOWN_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_must_match_their_pattern() {
        for good in ["us-east", "a", "ap-south-1"] {
            assert!(good.parse::<RegionName>().is_ok(), "{good}");
        }
        let long = "a".repeat(33);
        for bad in ["", "1a", "-a", "US", "a_b", "a b", "a\n", long.as_str()] {
            assert!(bad.parse::<RegionName>().is_err(), "{bad:?}");
        }
        for good in ["0b9f3c1e-7a52-4d0e-9c11-5f6a2d8e4b77", "Acme.com", "cus_N3x"] {
            assert!(good.parse::<TenantName>().is_ok() && good.parse::<PolicyName>().is_ok(), "{good}");
        }
        for bad in ["", ".", "-a", "a/b", "a:b", "a}", "é", &"a".repeat(65)] {
            assert!(bad.parse::<TenantName>().is_err(), "{bad:?}");
        }
        assert!("meta/Llama-3.1:8b".parse::<ModelName>().is_ok());
        assert!("model\r\nx: y".parse::<ModelName>().is_err());
        assert!("RHUMB_SECRET_VLLM_2".parse::<SecretName>().is_ok());
        for bad in ["RHUMB_SECRET_", "RHUMB_TOKEN", "PATH", "RHUMB_SECRET_a", "RHUMB_SECRET_A=B"] {
            assert!(bad.parse::<SecretName>().is_err(), "{bad:?}");
        }
    }
}
