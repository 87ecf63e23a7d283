//! Names of processes in certificates.
//!
//! Servers authorise the URI `spiffe://<cluster>/<region>/<role>/<name>`. Clients verify the host name
//! `<name>.<role>.<region>.rhumb.internal`, which they also send as SNI. Certificates contain no addresses, so that a
//! process can move, and can be reached through a dial map.

use std::fmt;
use std::str::FromStr;
use types::access::{Holder, Role};
use types::{NodeKey, NodeName, RegionName, UnixMs};

/// The name of one process in one cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name {
    pub cluster: String,
    pub region: RegionName,
    pub role: Role,
    /// Unique for its role and region; for an agent, the name of its node.
    pub name: NodeName,
}

/// What a certificate says about its holder. Renewals keep all of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    pub name: Name,
    /// When the first certificate was issued. 0 if it does not say, like those of the first release.
    pub enrolled: UnixMs,
}

impl Name {
    /// The name of an operator who was invited. Such a certificate is worth nothing without its record in the cluster.
    pub fn invited(cluster: &str, name: NodeName) -> Self {
        let region = INVITED.parse().expect("it is a label");
        Self { cluster: cluster.to_owned(), region, role: Role::Operator, name }
    }

    pub fn on_host(cluster: &str, role: Role, host: &NodeKey) -> Self {
        Self { cluster: cluster.to_owned(), region: host.region.clone(), role, name: host.node.clone() }
    }

    /// False for operators whose certificate was made with the authority's key, who are admins.
    pub fn is_invited(&self) -> bool {
        self.role == Role::Operator && self.region.as_str() == INVITED
    }

    pub fn host(&self) -> NodeKey {
        NodeKey { region: self.region.clone(), node: self.name.clone() }
    }

    pub fn holder(&self) -> Holder {
        match self.role {
            Role::Operator => Holder::Operator(self.name.clone()),
            role => Holder::Process(role, self.host()),
        }
    }

    /// The URI in the certificate, which servers authorise.
    pub fn uri(&self) -> String {
        format!("{SCHEME}{}/{}/{}/{}", self.cluster, self.region, self.role, self.name)
    }

    /// The host name in the certificate, which clients verify.
    pub fn host_name(&self) -> String {
        format!("{}.{}.{}.{DOMAIN}", self.name, self.role, self.region)
    }

    /// The region in a name that [`Self::host_name`] has made.
    pub fn region_of_host(host_name: &str) -> Option<RegionName> {
        host_name.strip_suffix(DOMAIN)?.rsplit('.').nth(1)?.parse().ok()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.uri())
    }
}

impl FromStr for Name {
    type Err = BadIdentityName;

    fn from_str(uri: &str) -> Result<Self, BadIdentityName> {
        let parts: Vec<&str> = uri.strip_prefix(SCHEME).ok_or(BadIdentityName)?.split('/').collect();
        let [cluster, region, role, name] = parts[..] else { return Err(BadIdentityName) };
        if cluster.is_empty() {
            return Err(BadIdentityName);
        }
        Ok(Self {
            cluster: cluster.to_owned(),
            region: region.parse().map_err(|_| BadIdentityName)?,
            role: Role::ALL.into_iter().find(|known| known.as_str() == role).ok_or(BadIdentityName)?,
            name: name.parse().map_err(|_| BadIdentityName)?,
        })
    }
}

/// `region/name` of a process, from the host name in its certificate. Other host names stay as they are.
pub fn region_and_name(host_name: &str) -> String {
    match host_name.split('.').collect::<Vec<_>>()[..] {
        [name, _role, region, "rhumb", "internal"] => format!("{region}/{name}"),
        _ => host_name.to_owned(),
    }
}

/// A URI that is not the name of a process in a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the name is not spiffe://<cluster>/<region>/<role>/<name>")]
pub struct BadIdentityName;

const SCHEME: &str = "spiffe://";
pub(crate) const DOMAIN: &str = "rhumb.internal";
/// In the place of an operator's region.
const INVITED: &str = "invited";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_can_be_formatted_and_parsed() {
        let uri = "spiffe://c1/us-east/region-agent/n1";
        let name: Name = uri.parse().unwrap();
        assert_eq!(name.uri(), uri);
        assert_eq!(name.host_name(), "n1.region-agent.us-east.rhumb.internal");
        assert_eq!(region_and_name(&name.host_name()), "us-east/n1");
        assert_eq!(region_and_name("c1.example"), "c1.example");
        for bad in
            ["", "spiffe://c1/us-east/boss/n1", "spiffe:///us-east/edge/n1", "spiffe://c1/us-east/edge"]
        {
            assert_eq!(bad.parse::<Name>(), Err(BadIdentityName), "{bad}");
        }
    }
}
