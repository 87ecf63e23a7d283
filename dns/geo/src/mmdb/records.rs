//! Finds the country and the coordinates in a record, wherever its vendor puts them.
//!
//! | Vendor | Country | Coordinates |
//! |---|---|---|
//! | MaxMind, DB-IP | `country.iso_code` | `location.latitude`, `location.longitude` |
//! | ip-location-db | `country_code` | `latitude`, `longitude` |
//! | IPinfo | `country_code` or `country` | `latitude`, `longitude` or `lat`, `lng`, as strings |
//!
//! MaxMind's `registered_country` is left out: it is where the owner is, not the network.

use std::collections::BTreeMap;

use maxminddb::LookupResult;
use types::Place;

use super::fields::{Record, Value};
use super::{BadMmdb, damaged};
use crate::atlas::{self, Location, UNKNOWN};
use crate::countries::{self, Country};

/// Numbers the distinct locations of a data section.
pub(super) struct Records {
    countries: BTreeMap<Country, Place>,
    locations: Vec<Option<Location>>,
    by_location: BTreeMap<(Option<Country>, [u64; 2]), u32>,
    /// Many networks share a record, which is decoded once.
    by_offset: BTreeMap<usize, u32>,
}

impl Records {
    pub fn new() -> Self {
        let (by_location, by_offset) = Default::default();
        Self { countries: countries::all().collect(), locations: vec![None], by_location, by_offset }
    }

    /// The index of a network's location.
    pub fn location_of(&mut self, network: &LookupResult<'_, &[u8]>) -> Result<u32, BadMmdb> {
        let Some(offset) = network.offset() else { return Ok(UNKNOWN) };
        if let Some(index) = self.by_offset.get(&offset) {
            return Ok(*index);
        }
        let location = network.decode().map_err(damaged)?.and_then(|record| self.locate(&record));
        let index = location.map_or(UNKNOWN, |location| self.index_of(location));
        if self.by_offset.len() < CACHED_MAX {
            self.by_offset.insert(offset, index);
        }
        Ok(index)
    }

    pub fn into_locations(self) -> Vec<Option<Location>> {
        self.locations
    }

    fn index_of(&mut self, location: Location) -> u32 {
        *self.by_location.entry((location.country, atlas::bits(location.place))).or_insert_with(|| {
            self.locations.push(Some(location));
            self.locations.len() as u32 - 1
        })
    }

    fn locate(&self, record: &Record) -> Option<Location> {
        let Record { country_code, country, location, latitude, longitude, lat, lng, .. } = record;
        let codes = [country_code, country.map().map_or(country, |it| &it.iso_code)];
        let country = codes.into_iter().find_map(|code| Country::parse(code.text()?.as_bytes()));
        let nested = location.map().map(|it| [&it.latitude, &it.longitude]);
        let mut coordinates = nested.into_iter().chain([[latitude, longitude], [lat, lng]]);
        let place = coordinates.find_map(place).or_else(|| self.countries.get(&country?).copied());
        place.map(|place| Location { country, place })
    }
}

/// Whole degrees are at most 80 km off, less than a millisecond, and let neighbouring networks merge.
fn place(coordinates: [&Value; 2]) -> Option<Place> {
    let [latitude, longitude] = coordinates.map(Value::number);
    let (latitude, longitude) = (latitude?, longitude?);
    // Some vendors write zeros for unknown.
    let is_known = Place { latitude, longitude }.is_on_earth() && (latitude, longitude) != (0.0, 0.0);
    is_known.then(|| Place { latitude: latitude.round(), longitude: longitude.round() })
}

/// Bounds the memory for files that have a record for each network.
const CACHED_MAX: usize = 2_000_000;
