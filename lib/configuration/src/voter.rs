//! The voters of the control plane: how they are given on the command line and listed in configurations.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::str::FromStr;
use types::access::join::Member;
use types::{BadName, HostPort, NodeName, RegionName, VoterAddress, places};

/// A voter and its address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Voter {
    pub region: RegionName,
    pub name: NodeName,
    pub address: HostPort,
}

/// `[ID:]REGION/NAME=HOST:PORT`. The id is explicit: if it followed from the order of the list, a change of the list
/// could give it to another voter, which would break the votes of its previous owner. Edges and agents need no ids and
/// ignore them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterOption {
    pub id: Option<NonZeroU32>,
    pub voter: Voter,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadVoter {
    #[error("must be [ID:]REGION/NAME=HOST:PORT, such as 1:us-east/c1=10.0.0.4:7001")]
    Shape,
    #[error("the id {0:?} must be a number from 1 to {max}", max = u32::MAX)]
    Id(String),
    #[error(transparent)]
    Name(BadName),
    #[error("{0:?} must be an IP address or a host name with a port, such as 10.0.0.4:7001")]
    Address(String),
    #[error("{0} is not an address to connect to; give the one at which other hosts reach this voter")]
    Undialled(HostPort),
}

impl From<Member> for Voter {
    fn from(Member { name, address, .. }: Member) -> Self {
        Self { region: name.region, name: name.node, address }
    }
}

impl Voter {
    /// The host name in its certificate.
    pub fn server_name(&self) -> String {
        let (region, name) = (self.region.clone(), self.name.clone());
        // The cluster's name is not part of the host name.
        let cluster = String::new();
        identity::Name { cluster, region, role: identity::Role::ControlPlane, name }.host_name()
    }

    pub fn listed(&self) -> VoterAddress {
        VoterAddress { address: self.address.clone(), server_name: self.server_name() }
    }
}

impl FromStr for VoterOption {
    type Err = BadVoter;

    fn from_str(text: &str) -> Result<Self, BadVoter> {
        let (who, address) = text.split_once('=').ok_or(BadVoter::Shape)?;
        let (id, who) = who.split_once(':').map_or((None, who), |(id, who)| (Some(id), who));
        let (region, name) = who.split_once('/').ok_or(BadVoter::Shape)?;
        let id = id.map(|id| id.parse().map_err(|_| BadVoter::Id(id.to_owned()))).transpose()?;
        let region = region.parse().map_err(BadVoter::Name)?;
        let name = name.parse().map_err(BadVoter::Name)?;
        let address: HostPort = address.parse().map_err(|_| BadVoter::Address(address.to_owned()))?;
        if !address.is_dialable() {
            return Err(BadVoter::Undialled(address));
        }
        Ok(Self { id, voter: Voter { region, name, address } })
    }
}

/// Problems of a list that is not a whole control plane.
pub fn problems(voters: &[VoterOption]) -> Vec<String> {
    let mut problems = Vec::new();
    if ![1, 3, 5].contains(&voters.len()) {
        problems.push(format!(
            "a control plane has 1, 3 or 5 voters, not {}; give each one once with --member",
            voters.len()
        ));
    }
    let (mut names, mut addresses, mut ids) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for VoterOption { id, voter: Voter { region, name, address } } in voters {
        if !names.insert((region, name)) {
            problems.push(format!("--member: {region}/{name} is given twice"));
        }
        if !addresses.insert(address) {
            problems.push(format!("--member: the address {address} is given twice"));
        }
        if let Some(id) = id
            && !ids.insert(id)
        {
            problems.push(format!("--member: the id {id} is given twice"));
        }
    }
    problems
}

/// Voters in the region first, then by distance if the regions' names have known places, else in the given order.
pub fn nearest_first(mut voters: Vec<Voter>, region: &RegionName) -> Vec<Voter> {
    let kilometres = |to: &RegionName| Some(places::known(region)?.kilometres_to(places::known(to)?));
    if voters.iter().all(|voter| kilometres(&voter.region).is_some()) {
        let distance = |voter: &Voter| kilometres(&voter.region).unwrap_or_default();
        voters.sort_by(|a, b| distance(a).total_cmp(&distance(b)));
    }
    voters.sort_by_key(|voter| voter.region != *region);
    voters
}

#[cfg(test)]
mod tests {
    use super::*;

    fn typed(text: &str) -> VoterOption {
        text.parse().unwrap()
    }

    #[test]
    fn a_voter_has_a_name_and_an_address() {
        let VoterOption { id, voter } = typed("3:us-east/c1=[fd00::4]:7001");
        assert_eq!(
            (id.map(NonZeroU32::get), voter.address.to_string()),
            (Some(3), "[fd00::4]:7001".to_owned())
        );
        assert_eq!(voter.server_name(), "c1.control-plane.us-east.rhumb.internal");
        assert_eq!(typed("us-east/c1=10.0.0.4:7001").id, None);
    }

    #[test]
    fn bad_voters_are_rejected_with_a_reason() {
        let error = |text: &str| text.parse::<VoterOption>().unwrap_err().to_string();
        for text in ["", "us-east", "us-east/c1", "us-east/c1:7001", "c1=10.0.0.4:7001", "=10.0.0.4:7001"] {
            assert!(error(text).contains("[ID:]REGION/NAME=HOST:PORT"), "{text}: {}", error(text));
        }
        for id in ["0", "", "x", "-1", "4294967296"] {
            let text = format!("{id}:us-east/c1=10.0.0.4:7001");
            assert!(error(&text).starts_with(&format!("the id {id:?} must be")), "{}", error(&text));
        }
        assert!(error("US/c1=10.0.0.4:7001").starts_with("region name"));
        assert!(error("us-east/C=10.0.0.4:7001").starts_with("node name"));
        assert_eq!(typed("us-east/c1=c1.example:7001").voter.address.port(), 7001);
        assert!(error("us-east/c1=10.0.0.4").contains("with a port"));
        for address in ["0.0.0.0:7001", "[::]:7001", "10.0.0.4:0"] {
            assert!(
                error(&format!("us-east/c1={address}")).contains("not an address to connect to"),
                "{address}"
            );
        }
    }

    #[test]
    fn a_list_has_an_odd_number_of_different_voters() {
        let voters = ["1:us-east/c1=10.0.0.4:7001", "1:us-east/c1=10.1.0.4:7001", "eu-west/c1=10.0.0.4:7001"];
        let voters = voters.map(typed);
        let found = problems(&voters);
        assert_eq!(
            found,
            [
                "--member: us-east/c1 is given twice",
                "--member: the id 1 is given twice",
                "--member: the address 10.0.0.4:7001 is given twice",
            ]
        );
        assert!(problems(&voters[..1]).is_empty());
        for count in [0, 2] {
            assert!(problems(&voters[..count])[0].contains(&format!("1, 3 or 5 voters, not {count}")));
        }
    }

    #[test]
    fn voters_are_listed_nearest_first_if_their_places_are_known() {
        let order = |regions: &[&str], from: &str| {
            let voter = |region: &&str| typed(&format!("{region}/c1=10.0.0.4:7001")).voter;
            let sorted = nearest_first(regions.iter().map(voter).collect(), &from.parse().unwrap());
            sorted.into_iter().map(|voter| voter.region.to_string()).collect::<Vec<_>>()
        };
        let planet = ["us-east", "eu-west", "ap-south"];
        assert_eq!(order(&planet, "ap-south"), ["ap-south", "eu-west", "us-east"]);
        assert_eq!(order(&planet, "us-west"), ["us-east", "eu-west", "ap-south"]);
        assert_eq!(order(&["us-east", "mars", "ap-south"], "ap-south"), ["ap-south", "us-east", "mars"]);
        assert_eq!(order(&planet, "mars"), planet, "the place is unknown");
    }
}
