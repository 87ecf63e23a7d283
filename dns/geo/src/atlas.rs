//! The place of each address.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use types::Place;

use crate::blocks::Blocks;
use crate::countries::Country;
use crate::family::{self, Family, Prefix};
use crate::{Areas, BadMmdb, embedded, mmdb, special};

/// A map of all addresses, in blocks no finer than /24 and /48.
#[derive(Clone)]
pub struct Atlas {
    source: String,
    families: [Map; 2],
}

#[derive(Debug, Clone, PartialEq)]
pub struct Found {
    /// The code of ISO 3166-1, such as `DE`.
    pub country: Option<String>,
    pub place: Place,
    /// The largest network around the address with this country and place.
    pub network: IpNet,
}

/// The addresses of one family.
#[derive(Clone)]
pub(crate) struct Map {
    /// Their values are indexes into `locations`.
    blocks: Blocks<u32>,
    /// Starts with the entry for [`UNKNOWN`].
    locations: Vec<Option<Location>>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Location {
    pub country: Option<Country>,
    pub place: Place,
}

impl Atlas {
    /// The table of countries that is built into Rhumb. Unpacking it takes a few milliseconds.
    pub fn embedded() -> Self {
        Self { source: embedded::source().to_owned(), families: embedded::maps() }
    }

    /// Reads a MaxMind DB file with countries or cities. If it has only one family of addresses, the other comes from
    /// the embedded table. A file of cities takes seconds.
    pub fn from_mmdb(bytes: &[u8]) -> Result<Self, BadMmdb> {
        let (mut source, mut families) = mmdb::read(bytes)?;
        let missing = match families.each_ref().map(Map::is_blank) {
            [true, true] => return Err(BadMmdb::NoPlaces { database: source }),
            [false, false] => return Ok(Self { source, families }),
            [true, false] => Family::V4,
            [false, true] => Family::V6,
        };
        std::mem::swap(&mut families[missing as usize], &mut embedded::maps()[missing as usize]);
        let name = if missing == Family::V4 { "IPv4" } else { "IPv6" };
        source += &format!("; for {name}, {}", embedded::source());
        Ok(Self { source, families })
    }

    /// The name and date of the data, with the credit that its licence asks for.
    pub fn source(&self) -> &str {
        &self.source
    }

    /// `None` for private and other special addresses, and for those that the data does not have.
    pub fn find(&self, address: IpAddr) -> Option<Found> {
        let (family, key) = family::key(address);
        let Map { blocks, locations } = &self.families[family as usize];
        let (location, scope) = blocks.value_and_scope(blocks.block_of(key), key);
        let Location { country, place } = locations[location as usize]?;
        let network = IpNet::new(address.to_canonical(), scope).ok()?.trunc();
        Some(Found { country: country.map(|country| country.to_string()), place, network })
    }

    /// Groups addresses into areas. `area_of` is called once for each distinct place, and once with `None` for the
    /// addresses without one.
    ///
    /// Overrides beat the map. Among them the longest prefix wins, and of equal ones the later. An IPv6 prefix longer
    /// than 64 bits applies to its whole /64.
    pub fn areas(&self, mut area_of: impl FnMut(Option<Place>) -> u16, overrides: &[(IpNet, u16)]) -> Areas {
        let mut known = BTreeMap::new();
        let mut area_of = |location: &Option<Location>| {
            let place = location.map(|location| location.place);
            *known.entry(place.map(bits)).or_insert_with(|| area_of(place))
        };
        Areas::new(Family::BOTH.map(|family| {
            let map = &self.families[family as usize];
            let areas: Vec<u16> = map.locations.iter().map(&mut area_of).collect();
            let blocks = map.blocks.map(|location| areas[location as usize]);
            blocks.overlaid(prefixes_of(family, overrides.iter().copied()))
        }))
    }
}

impl Map {
    /// Special networks lose their place, whatever the data says.
    pub fn new(family: Family, blocks: &Blocks<u32>, locations: Vec<Option<Location>>) -> Self {
        let special = prefixes_of(family, special::networks().map(|network| (network, UNKNOWN)));
        Self { blocks: blocks.overlaid(special), locations }
    }

    fn is_blank(&self) -> bool {
        self.blocks.values() == [UNKNOWN]
    }
}

/// A place as the key of a map.
pub(crate) fn bits(place: Place) -> [u64; 2] {
    // Adding zero turns -0.0 into 0.0.
    [place.latitude, place.longitude].map(|degrees| (degrees + 0.0).to_bits())
}

fn prefixes_of<V>(family: Family, networks: impl Iterator<Item = (IpNet, V)>) -> Vec<(Prefix, V)> {
    let prefixes = networks.map(|(network, value)| (Prefix::from_network(network), value));
    prefixes.filter_map(|((of, prefix), value)| (of == family).then_some((prefix, value))).collect()
}

/// The index of the location of addresses without a place.
pub(crate) const UNKNOWN: u32 = 0;
