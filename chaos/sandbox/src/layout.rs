//! The addresses of a sandbox: one for each role, and one for each link between regions.
//!
//! Region *i* is `127.N.i.1` with the ports of production, where N is the subnet. So two sandboxes differ in one number
//! only. In region *i*, `127.N.i.(10 + j)` is the address of the emulated link to region *j*.

use chaos::network::{self, Anycast, AnycastEdge, Forward, distance};
use configuration::control_plane::ApiFile;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;
use types::{BadName, DialMap, NodeName, RegionName, ZoneName, places};

/// The regions of a sandbox, in order: one to sixteen, all different.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<RegionName>", into = "Vec<RegionName>")]
pub struct Regions(Vec<RegionName>);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadRegions {
    #[error(transparent)]
    Name(BadName),
    #[error("region {0} is given twice")]
    Twice(RegionName),
    #[error("a sandbox has 1 to {REGIONS_MAX} regions, not {0}")]
    Count(usize),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a sandbox has 1, 3 or 5 voters and a region for each, so not {0}")]
pub struct BadVoters(u8);

/// Roles that `up` starts. Region agents start the engines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    ControlPlane,
    RegionAgent,
    Edge,
    Dns,
}

/// A process that `up` starts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Instance {
    pub region: RegionName,
    pub role: Role,
}

/// The whole sandbox. Saved in its data directory, so that other commands find its addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    pub subnet: u8,
    pub regions: Regions,
    /// The regions with a voter of the control plane, in the order of the voters' ids. They never change after the
    /// first start. Empty for sandboxes that are older than the control plane.
    #[serde(default)]
    pub voters: Vec<RegionName>,
    /// Whether the files of this start give voters a host name instead of their address.
    #[serde(skip)]
    pub voters_by_name: bool,
}

/// The host of a region. All roles of the region share its address, with the ports of production.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    pub region: RegionName,
    /// The id of its voter, if it has one.
    pub voter: Option<u64>,
    has_name_server: bool,
    ip: Ipv4Addr,
    /// The position of the region in the layout, from 1.
    number: u8,
}

impl Regions {
    pub fn names(&self) -> &[RegionName] {
        &self.0
    }
}

impl FromStr for Regions {
    type Err = BadRegions;

    /// Parses names, or a number of regions.
    fn from_str(text: &str) -> Result<Self, BadRegions> {
        if let Ok(count) = text.trim().parse::<usize>() {
            let names = || {
                places::NAMES.iter().map(|name| name.parse().expect("names of places are names of regions"))
            };
            // Checked before the number is used.
            return match count {
                0 => Err(BadRegions::Count(0)),
                many if many > REGIONS_MAX => Err(BadRegions::Count(many)),
                some => names().take(some).collect::<Vec<_>>().try_into(),
            };
        }
        let names: Result<Vec<RegionName>, BadName> =
            text.split(',').map(|name| name.trim().parse()).collect();
        names.map_err(BadRegions::Name)?.try_into()
    }
}

impl TryFrom<Vec<RegionName>> for Regions {
    type Error = BadRegions;

    fn try_from(names: Vec<RegionName>) -> Result<Self, BadRegions> {
        if !(1..=REGIONS_MAX).contains(&names.len()) {
            return Err(BadRegions::Count(names.len()));
        }
        match names.iter().enumerate().find(|(at, name)| names[..*at].contains(name)) {
            Some((_, name)) => Err(BadRegions::Twice(name.clone())),
            None => Ok(Self(names)),
        }
    }
}

impl From<Regions> for Vec<RegionName> {
    fn from(regions: Regions) -> Self {
        regions.0
    }
}

impl fmt::Display for Regions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(RegionName::as_str).collect::<Vec<_>>().join(", "))
    }
}

// Each text is also the name of the subcommand that runs the role.
types::text_enum! { Role {
    ControlPlane: "control-plane",
    RegionAgent: "region-agent",
    Edge: "edge",
    Dns: "dns",
} }

impl Role {
    pub fn identity(self) -> identity::Role {
        match self {
            Self::ControlPlane => identity::Role::ControlPlane,
            Self::RegionAgent => identity::Role::RegionAgent,
            Self::Edge => identity::Role::Edge,
            Self::Dns => identity::Role::Dns,
        }
    }
}

impl fmt::Display for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.role, self.region)
    }
}

impl Layout {
    /// The layout of a new sandbox. Three voters survive the death of any one. In fewer regions a second voter would
    /// only be one more that can fail.
    pub fn new(subnet: u8, regions: Regions) -> Self {
        let count = if regions.0.len() >= VOTERS { VOTERS } else { 1 };
        let voters = regions.0[..count].to_vec();
        Self { subnet, regions, voters, voters_by_name: false }
    }

    /// With a voter in each of the first `count` regions, if a number is given.
    pub fn with_voters(self, count: Option<u8>) -> Result<Self, BadVoters> {
        let Some(count) = count else { return Ok(self) };
        let voters = self.regions.0.get(..count.into()).filter(|_| [1, 3, 5].contains(&count));
        Ok(Self { voters: voters.ok_or(BadVoters(count))?.to_vec(), ..self })
    }

    pub fn hosts(&self) -> impl Iterator<Item = Host> {
        self.regions.0.iter().zip(1..).map(|(region, number)| Host {
            region: region.clone(),
            voter: self.voters.iter().zip(1..).find(|(voter, _)| *voter == region).map(|(_, id)| id),
            // Not the first, which is where clients are, and so the one that people break.
            has_name_server: self.regions.0.last() == Some(region),
            ip: Ipv4Addr::new(127, self.subnet, number, 1),
            number,
        })
    }

    /// The regions with a voter, nearest first.
    pub fn voters_from(&self, region: &RegionName) -> Vec<Host> {
        let here = places::locate(region);
        let mut hosts: Vec<Host> = self.hosts().filter(|host| host.voter.is_some()).collect();
        hosts.sort_by(|a, b| {
            let distance = |host: &Host| here.kilometres_to(places::locate(&host.region));
            // Its own voter comes first even if another region has the same place.
            let is_other = |host: &Host| host.region != *region;
            is_other(a).cmp(&is_other(b)).then(distance(a).total_cmp(&distance(b)))
        });
        hosts
    }

    pub fn host(&self, region: &RegionName) -> Option<Host> {
        self.hosts().find(|host| host.region == *region)
    }

    /// All processes, in the order in which they are started and listed.
    pub fn instances(&self) -> impl Iterator<Item = Instance> {
        self.hosts().flat_map(|host| {
            let roles = Role::ALL.into_iter().filter(|role| host.has(*role));
            roles.map(|role| Instance { region: host.region.clone(), role }).collect::<Vec<_>>()
        })
    }

    /// The addresses of links, through which a role in this region connects to other regions.
    pub fn dial_map(&self, region: &RegionName) -> DialMap {
        let Some(here) = self.host(region) else { return DialMap::default() };
        let others = self.hosts().filter(|host| host.region != *region);
        DialMap::new(others.map(|host| (IpAddr::from(host.ip), IpAddr::from(host.seen_from(&here)))))
    }

    /// The links between all regions, and the address in front of all edges. Without `round_trip` the distance between
    /// regions sets the delay.
    pub fn network(&self, round_trip: Option<Duration>) -> network::Plan {
        let hosts: Vec<Host> = self.hosts().collect();
        let pairs = || {
            let all = hosts.iter().flat_map(|a| hosts.iter().map(move |b| (a, b)));
            all.filter(|(a, b)| a.region != b.region)
        };
        let distance = |a: &Host, b: &Host| {
            let at = |host: &Host| places::locate(&host.region);
            round_trip.unwrap_or_else(|| distance::round_trip((&a.region, at(a)), (&b.region, at(b))))
        };
        let forwards = pairs().flat_map(|(from, to)| {
            let forward = |service: SocketAddr| Forward {
                from: from.region.clone(),
                to: to.region.clone(),
                listen: (to.seen_from(from), service.port()).into(),
                source: from.seen_from(to).into(),
                target: service,
            };
            to.dialled_from_afar().into_iter().map(forward).collect::<Vec<_>>()
        });
        let anycast = Anycast {
            clients_in: hosts[0].region.clone(),
            listen: self.anycast().to_vec(),
            source: self.balancer(),
            edges: hosts
                .iter()
                .map(|host| AnycastEdge {
                    region: host.region.clone(),
                    targets: vec![host.edge_plain(), host.edge_tls()],
                    admin: host.edge_admin(),
                })
                .collect(),
        };
        network::Plan {
            regions: self.regions.0.clone(),
            round_trips: pairs()
                .filter(|(a, b)| a.number < b.number)
                .map(|(a, b)| (a.region.clone(), b.region.clone(), distance(a, b)))
                .collect(),
            forwards: forwards.collect(),
            anycast: Some(anycast),
        }
    }

    /// The addresses for clients, which lead to the nearest edge: plain HTTP and HTTPS.
    pub fn anycast(&self) -> [SocketAddr; 2] {
        [EDGE_PORT, EDGE_TLS_PORT].map(|port| (self.anycast_ip(), port).into())
    }

    /// With the port of a voter's.
    pub fn console(&self) -> SocketAddr {
        (self.anycast_ip(), ApiFile::PORT).into()
    }

    /// That of `--tool`.
    pub fn tool_server(&self) -> SocketAddr {
        (self.anycast_ip(), TOOL_PORT).into()
    }

    pub fn name_server(&self) -> Host {
        self.hosts().find(|host| host.has(Role::Dns)).expect("a sandbox has a region")
    }

    /// The source address of connections that came through [`Self::anycast`]. It is not 127.0.0.1, since edges must not
    /// take other clients on this host for the load balancer.
    pub fn balancer(&self) -> IpAddr {
        Ipv4Addr::new(127, self.subnet, 0, 2).into()
    }

    fn anycast_ip(&self) -> Ipv4Addr {
        Ipv4Addr::new(127, self.subnet, 0, 1)
    }

    /// All addresses that must be free before the sandbox can start.
    pub fn listeners(&self) -> Vec<SocketAddr> {
        let network = self.network(None);
        let links = network.forwards.iter().map(|forward| forward.listen);
        self.hosts().flat_map(|host| host.listeners()).chain(links).chain(self.anycast()).collect()
    }

    pub fn has(&self, instance: &Instance) -> bool {
        self.host(&instance.region).is_some_and(|host| host.has(instance.role))
    }
}

impl Host {
    pub fn has(&self, role: Role) -> bool {
        match role {
            Role::ControlPlane => self.voter.is_some(),
            Role::RegionAgent | Role::Edge => true,
            Role::Dns => self.has_name_server,
        }
    }

    /// The name server of the whole sandbox, next to the address for clients.
    pub fn name_server(&self) -> SocketAddr {
        (Ipv4Addr::new(127, self.ip.octets()[1], 0, 1), DNS_PORT).into()
    }

    pub fn control_plane(&self) -> SocketAddr {
        self.at(7001)
    }

    pub fn admin_api(&self) -> SocketAddr {
        self.at(ApiFile::PORT)
    }

    pub fn edge_plain(&self) -> SocketAddr {
        self.at(EDGE_PORT)
    }

    pub fn edge_tls(&self) -> SocketAddr {
        self.at(EDGE_TLS_PORT)
    }

    pub fn edge_admin(&self) -> SocketAddr {
        self.at(9101)
    }

    pub fn agent_ingress(&self) -> SocketAddr {
        self.at(7443)
    }

    pub fn agent_admin(&self) -> SocketAddr {
        self.at(9102)
    }

    /// The first engine's address; others use the following ports.
    pub fn engines(&self) -> SocketAddr {
        self.at(ENGINE_PORT)
    }

    /// The address at which other roles know a role.
    pub fn address(&self, role: Role) -> SocketAddr {
        match role {
            Role::ControlPlane => self.control_plane(),
            Role::RegionAgent => self.agent_ingress(),
            Role::Edge => self.edge_plain(),
            Role::Dns => self.name_server(),
        }
    }

    pub fn admin(&self, role: Role) -> SocketAddr {
        match role {
            Role::ControlPlane => self.at(9103),
            Role::RegionAgent => self.agent_admin(),
            Role::Edge => self.edge_admin(),
            Role::Dns => self.at(9104),
        }
    }

    /// Addresses to which other regions connect.
    fn dialled_from_afar(&self) -> Vec<SocketAddr> {
        let voter = self.voter.map(|_| self.control_plane());
        voter.into_iter().chain([self.agent_ingress()]).collect()
    }

    /// This region's address as another region sees it.
    fn seen_from(&self, other: &Self) -> Ipv4Addr {
        let [_, subnet, number, _] = other.ip.octets();
        Ipv4Addr::new(127, subnet, number, SEEN_FROM + self.number)
    }

    /// All addresses that must be free before the region can start.
    fn listeners(&self) -> Vec<SocketAddr> {
        let roles =
            [self.edge_plain(), self.edge_tls(), self.edge_admin(), self.agent_ingress(), self.agent_admin()];
        let voter = [self.control_plane(), self.admin(Role::ControlPlane), self.admin_api()].into_iter();
        let voter = voter.filter(|_| self.has(Role::ControlPlane));
        roles
            .into_iter()
            .chain(voter)
            .chain([self.name_server(), self.admin(Role::Dns)].into_iter().filter(|_| self.has_name_server))
            .chain((0..ENGINES_PER_REGION).map(|engine| self.at(ENGINE_PORT + engine)))
            .collect()
    }

    pub fn node(&self) -> NodeName {
        name("n1")
    }

    /// The name of a role's process, unique among its role and region.
    pub fn process(&self, role: Role) -> NodeName {
        match role {
            Role::ControlPlane => name("c1"),
            Role::RegionAgent => self.node(),
            Role::Edge => name("e1"),
            Role::Dns => name("d1"),
        }
    }

    /// The name in a role's certificate.
    pub fn name(&self, role: Role, cluster: &str) -> identity::Name {
        identity::Name {
            cluster: cluster.to_owned(),
            region: self.region.clone(),
            role: role.identity(),
            name: self.process(role),
        }
    }

    pub fn zone(&self) -> ZoneName {
        "a".parse().expect("the name fits its pattern")
    }

    fn at(&self, port: u16) -> SocketAddr {
        (self.ip, port).into()
    }
}

fn name(text: &str) -> NodeName {
    text.parse().expect("the name fits its pattern")
}

/// With two engines, the region survives the death of one.
pub const ENGINES_PER_REGION: u16 = 2;
const VOTERS: usize = 3;
const ENGINE_PORT: u16 = 7500;
/// Port 53, which production uses, needs privileges.
const DNS_PORT: u16 = 5300;
const EDGE_PORT: u16 = 8080;
const EDGE_TLS_PORT: u16 = 8443;
const TOOL_PORT: u16 = 8090;
/// Added to a region's number to get its address in other regions.
const SEEN_FROM: u8 = 10;
/// More than thirty-two engines are too much for a laptop.
const REGIONS_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn layout(subnet: u8, regions: &str) -> Layout {
        Layout::new(subnet, regions.parse().unwrap())
    }

    #[test]
    fn regions_are_named_once_and_are_not_too_many() {
        let bad = |text: &str| text.parse::<Regions>().unwrap_err();
        assert!(matches!(bad(""), BadRegions::Name(_)));
        assert!(matches!(bad("us-east,,eu-west"), BadRegions::Name(_)));
        assert!(matches!(bad("US"), BadRegions::Name(_)));
        assert_eq!((bad("0"), bad("40")), (BadRegions::Count(0), BadRegions::Count(40)));
        assert_eq!("2".parse::<Regions>().unwrap().to_string(), "us-east, eu-west");
        assert_eq!(REGIONS_MAX.to_string().parse::<Regions>().unwrap().names().len(), REGIONS_MAX);
        assert_eq!(bad("a,b,a"), BadRegions::Twice("a".parse().unwrap()));
        let many: Vec<String> = (0..=REGIONS_MAX).map(|number| format!("r{number}")).collect();
        assert_eq!(bad(&many.join(",")), BadRegions::Count(REGIONS_MAX + 1));
        assert_eq!(many[1..].join(",").parse::<Regions>().unwrap().names().len(), REGIONS_MAX);
        assert_eq!("us-east, eu-west".parse::<Regions>().unwrap().to_string(), "us-east, eu-west");
    }

    #[test]
    fn addresses_are_stable() {
        let layout = layout(7, "us-east,eu-west");
        let host = layout.host(&"eu-west".parse().unwrap()).unwrap();
        assert_eq!(host.edge_plain().to_string(), "127.7.2.1:8080");
        assert_eq!(host.engines().to_string(), "127.7.2.1:7500");
        assert_eq!(host.admin(Role::RegionAgent).to_string(), "127.7.2.1:9102");
        assert_eq!(layout.host(&"mars".parse().unwrap()), None);
        let first = layout.host(&"us-east".parse().unwrap()).unwrap();
        assert_eq!(first.control_plane().to_string(), "127.7.1.1:7001");
        assert_eq!(first.admin(Role::ControlPlane).to_string(), "127.7.1.1:9103");
    }

    #[test]
    fn three_regions_have_three_voters_and_fewer_have_one() {
        let voters = |regions| layout(0, regions).hosts().map(|host| host.voter).collect::<Vec<_>>();
        assert_eq!(voters("a"), [Some(1)]);
        assert_eq!(voters("a,b"), [Some(1), None]);
        assert_eq!(voters("a,b,c,d"), [Some(1), Some(2), Some(3), None]);
        let two = layout(0, "a,b");
        let control_planes = two.instances().filter(|instance| instance.role == Role::ControlPlane);
        assert_eq!(control_planes.count(), 1);
        assert!(!two.has(&Instance { region: "b".parse().unwrap(), role: Role::ControlPlane }));
    }

    #[test]
    fn each_voter_needs_a_region() {
        let voters = |regions, count| layout(0, regions).with_voters(Some(count)).map(|it| it.voters.len());
        assert_eq!((voters("6", 5), voters("3", 1)), (Ok(5), Ok(1)));
        assert_eq!((voters("4", 5), voters("4", 2)), (Err(BadVoters(5)), Err(BadVoters(2))));
    }

    #[test]
    fn voters_are_listed_nearest_first() {
        let layout = layout(0, "us-east,eu-west,ap-south");
        let from = |region: &str| {
            let hosts = layout.voters_from(&region.parse().unwrap());
            hosts.into_iter().map(|host| host.region.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(from("eu-west"), ["eu-west", "us-east", "ap-south"]);
        assert_eq!(from("ap-south"), ["ap-south", "eu-west", "us-east"]);
        assert_eq!(from("us-west"), ["us-east", "eu-west", "ap-south"]);
    }

    #[test]
    fn no_address_is_used_twice() {
        let layout = layout(0, "a,b,c,d");
        let listeners = layout.listeners();
        assert_eq!(listeners.iter().collect::<BTreeSet<_>>().len(), listeners.len());
    }

    #[test]
    fn regions_see_each_other_through_links() {
        let layout = layout(7, "us-east,eu-west,ap-south,us-west");
        let known = "127.7.3.1:7443".parse().unwrap();
        let here = "us-east".parse().unwrap();
        assert_eq!(layout.dial_map(&here).dialled(known).to_string(), "127.7.1.13:7443");
        let there = "ap-south".parse().unwrap();
        assert_eq!(layout.dial_map(&there).dialled(known), known, "a region needs no link to itself");
        let network = layout.network(None);
        let link = network.forwards.iter().find(|link| link.listen.to_string() == "127.7.1.13:7443").unwrap();
        assert_eq!((link.from.as_str(), link.to.as_str()), ("us-east", "ap-south"));
        assert_eq!((link.target, link.source.to_string()), (known, "127.7.3.11".to_owned()));
        // Four regions dial three others each; the fourth has no voter.
        assert_eq!((network.forwards.len(), network.round_trips.len()), (4 * 3 * 2 - 3, 6));
        // As a client of this host would come who did not choose an address.
        let usual: IpAddr = "127.0.0.1".parse().unwrap();
        assert!((0..=255).all(|subnet| Layout { subnet, ..layout.clone() }.balancer() != usual));
        let flat = layout.network(Some(Duration::ZERO));
        assert!(flat.round_trips.iter().all(|(.., time)| time.is_zero()));
    }

    #[test]
    fn a_kept_layout_is_read_back_and_checked() {
        let layout = layout(3, "us-east,eu-west");
        let text = serde_json::to_string(&layout).unwrap();
        assert_eq!(text, r#"{"subnet":3,"regions":["us-east","eu-west"],"voters":["us-east"]}"#);
        assert_eq!(serde_json::from_str::<Layout>(&text).unwrap(), layout);
        assert!(serde_json::from_str::<Layout>(r#"{"subnet":3,"regions":["a","a"]}"#).is_err());
        let older: Layout = serde_json::from_str(r#"{"subnet":3,"regions":["a"]}"#).unwrap();
        assert_eq!(older.voters, []);
    }
}
