//! Unpacks the built-in table. `data/make` writes it, and describes its format.

use std::io::Read;

use flate2::bufread::ZlibDecoder;

use crate::atlas::{Location, Map, UNKNOWN};
use crate::blocks::Blocks;
use crate::countries;
use crate::family::Family;

pub(crate) fn source() -> &'static str {
    include_str!("../data/source").trim_end()
}

pub(crate) fn maps() -> [Map; 2] {
    let mut packed = Vec::new();
    ZlibDecoder::new(&include_bytes!("../data/blocks")[..]).read_to_end(&mut packed).expect(VALID);
    let countries = countries::all().map(|(country, place)| Some(Location { country: Some(country), place }));
    let locations: Vec<_> = [None].into_iter().chain(countries).collect();
    let mut rest = packed.as_slice();
    Family::BOTH.map(|family| Map::new(family, &unpack(family, &mut rest).expect(VALID), locations.clone()))
}

fn unpack(family: Family, rest: &mut &[u8]) -> Option<Blocks<u32>> {
    let count = leb128(rest)? as usize;
    let mut distances = rest.split_off(..leb128_bytes(rest, count)?)?;
    let mut blocks = Blocks::all(UNKNOWN);
    let mut network = 0;
    for country in rest.split_off(..count)? {
        network += leb128(&mut distances)?;
        blocks.set_from(network << (64 - family.finest()), (*country).into());
    }
    Some(blocks)
}

/// The length of the first `count` numbers.
fn leb128_bytes(bytes: &[u8], count: usize) -> Option<usize> {
    let mut ends = bytes.iter().enumerate().filter(|(_, byte)| **byte < 0x80);
    ends.nth(count.checked_sub(1)?).map(|(index, _)| index + 1)
}

fn leb128(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

const VALID: &str = "data/make writes a valid table";
