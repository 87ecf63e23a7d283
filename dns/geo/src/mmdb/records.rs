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

use types::Place;

use super::BadMmdb;
use super::value::Value;
use crate::atlas::{self, Location, UNKNOWN};
use crate::countries::{self, Country};

/// Numbers the distinct locations of a data section.
pub(super) struct Records<'a> {
    data: &'a [u8],
    countries: BTreeMap<Country, Place>,
    locations: Vec<Option<Location>>,
    by_location: BTreeMap<(Option<Country>, [u64; 2]), u32>,
    /// Many networks share a record, which is decoded once.
    by_offset: BTreeMap<usize, u32>,
}

impl<'a> Records<'a> {
    pub fn new(data: &'a [u8]) -> Self {
        let (by_location, by_offset) = Default::default();
        Self { data, countries: countries::all().collect(), locations: vec![None], by_location, by_offset }
    }

    /// The index of a record's location.
    pub fn location_at(&mut self, offset: usize) -> Result<u32, BadMmdb> {
        if let Some(index) = self.by_offset.get(&offset) {
            return Ok(*index);
        }
        let index = self.decode(offset)?.map_or(UNKNOWN, |location| self.index_of(location));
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

    fn decode(&self, offset: usize) -> Result<Option<Location>, BadMmdb> {
        let keys = ["country_code", "country", "location", "latitude", "longitude", "lat", "lng"];
        let [code, country, location, latitude, longitude, lat, lng] =
            Value::at(self.data, offset)?.fields(keys)?;
        let [iso_code] = country.fields(["iso_code"])?;
        let country = [code, iso_code, country].into_iter().find_map(|code| match code {
            Value::Text(code) => Country::parse(code),
            _ => None,
        });
        let coordinates = [location.fields(["latitude", "longitude"])?, [latitude, longitude], [lat, lng]];
        let place =
            coordinates.into_iter().find_map(place).or_else(|| self.countries.get(&country?).copied());
        Ok(place.map(|place| Location { country, place }))
    }
}

/// Whole degrees are at most 80 km off, less than a millisecond, and let neighbouring networks merge.
fn place(coordinates: [Value<'_>; 2]) -> Option<Place> {
    let [latitude, longitude] = coordinates.map(|degrees| match degrees {
        Value::Float(degrees) => Some(degrees),
        Value::Text(degrees) => str::from_utf8(degrees).ok()?.parse().ok(),
        _ => None,
    });
    let (latitude, longitude) = (latitude?, longitude?);
    // Some vendors write zeros for unknown.
    let is_known = Place { latitude, longitude }.is_on_earth() && (latitude, longitude) != (0.0, 0.0);
    is_known.then(|| Place { latitude: latitude.round(), longitude: longitude.round() })
}

/// Bounds the memory for files that have a record for each network.
const CACHED_MAX: usize = 2_000_000;
