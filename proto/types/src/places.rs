//! Places of regions on the map. Known names are at the cities where clouds have them; other names have a random but
//! constant place.

use crate::access::Digest;
use crate::{Place, RegionName};

/// The place of a region. `us-east-1` is at the place of `us-east`, unless a cloud has it elsewhere.
pub fn locate(region: &RegionName) -> Place {
    known(region).unwrap_or_else(|| anywhere(region.as_str()))
}

/// None for an unknown name.
pub fn known(region: &RegionName) -> Option<Place> {
    let name = region.as_str();
    let is_known =
        |known: &str| name.strip_prefix(known).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'));
    let (_, latitude, longitude) =
        CLOUDS.iter().chain(&KNOWN).find(|(names, ..)| names.split(' ').any(is_known))?;
    Some(Place { latitude: *latitude, longitude: *longitude })
}

/// Follows from the name, so that a region stays in its place.
fn anywhere(name: &str) -> Place {
    let Digest([a, b, c, d, ..]) = Digest::from_content(name.as_bytes());
    let share = |high, low| f64::from(u16::from_be_bytes([high, low])) / f64::from(u16::MAX);
    let (south, north) = INHABITED_LATITUDES;
    // Two digits are about a kilometre, which is exact enough.
    let degrees = |value: f64| (value * 100.0).round() / 100.0;
    Place {
        latitude: degrees(south + (north - south) * share(a, b)),
        longitude: degrees(-180.0 + 360.0 * share(c, d)),
    }
}

/// There are no data centres at the poles.
const INHABITED_LATITUDES: (f64, f64) = (-45.0, 65.0);

/// The regions for `--regions N`, in this order: the first few are as far apart as possible.
pub const NAMES: [&str; 16] = [
    "us-east",
    "eu-west",
    "ap-south",
    "us-west",
    "sa-east",
    "ap-northeast",
    "eu-central",
    "au-east",
    "af-south",
    "ap-southeast",
    "us-central",
    "me-central",
    "eu-north",
    "ca-central",
    "ap-east",
    "eu-south",
];

/// Names as the large clouds use them, at the cities that hold their data centres.
const KNOWN: [(&str, f64, f64); 16] = [
    ("us-east", 39.04, -77.49),
    ("us-central", 41.26, -95.86),
    ("us-west", 45.84, -119.70),
    ("ca-central", 45.50, -73.57),
    ("sa-east", -23.55, -46.63),
    ("eu-west", 53.35, -6.26),
    ("eu-central", 50.11, 8.68),
    ("eu-north", 59.33, 18.07),
    ("eu-south", 45.46, 9.19),
    ("me-central", 25.20, 55.27),
    ("af-south", -33.92, 18.42),
    ("ap-south", 19.08, 72.88),
    ("ap-southeast", 1.35, 103.82),
    ("ap-east", 22.32, 114.17),
    ("ap-northeast", 35.68, 139.69),
    ("au-east", -33.87, 151.21),
];

/// Regions of AWS, Google Cloud and Azure that are not where [`KNOWN`] would put them, with a row for each area.
const CLOUDS: &[(&str, f64, f64)] = &[
    ("us-east-2 us-east5", 39.96, -83.00),
    ("us-east4 eastus", 39.04, -77.49),
    ("eastus2", 36.67, -78.39),
    ("us-east1", 33.20, -80.01),
    ("us-central1 centralus", 41.26, -95.86),
    ("northcentralus", 41.88, -87.63),
    ("us-south1", 32.78, -96.80),
    ("southcentralus", 29.42, -98.49),
    ("us-west-1 westus", 37.35, -121.96),
    ("us-west1 westus2", 45.59, -121.18),
    ("us-west2", 34.05, -118.24),
    ("us-west3", 40.76, -111.89),
    ("us-west4", 36.17, -115.14),
    ("westus3", 33.45, -112.07),
    ("ca-west", 51.05, -114.07),
    ("northamerica-northeast1", 45.50, -73.57),
    ("northamerica-northeast2 canadacentral", 43.65, -79.38),
    ("mx-central mexicocentral", 20.59, -100.39),
    ("southamerica-east1 brazilsouth", -23.55, -46.63),
    ("northeurope", 53.35, -6.26),
    ("eu-west-2 europe-west2 uksouth", 51.51, -0.13),
    ("eu-west-3 europe-west9 francecentral", 48.86, 2.35),
    ("europe-west1", 50.45, 3.82),
    ("europe-west4 westeurope", 52.37, 4.90),
    ("europe-west3 germanywestcentral", 50.11, 8.68),
    ("eu-central-2 europe-west6 switzerlandnorth", 47.38, 8.54),
    ("europe-west8 italynorth", 45.46, 9.19),
    ("eu-south-2 europe-southwest1 spaincentral", 40.42, -3.70),
    ("europe-central2 polandcentral", 52.23, 21.01),
    ("europe-north1", 60.57, 27.19),
    ("swedencentral", 60.67, 17.14),
    ("il-central me-west1 israelcentral", 32.09, 34.78),
    ("me-south me-central1 qatarcentral", 26.07, 50.56),
    ("uaenorth", 25.20, 55.27),
    ("africa-south1 southafricanorth", -26.20, 28.05),
    ("asia-south1 centralindia", 19.08, 72.88),
    ("ap-south-2", 17.39, 78.49),
    ("asia-southeast1 southeastasia", 1.35, 103.82),
    ("ap-southeast-3 asia-southeast2", -6.21, 106.85),
    ("ap-southeast-5", 3.15, 101.69),
    ("ap-southeast-7", 13.76, 100.50),
    ("asia-east2 eastasia", 22.32, 114.17),
    ("ap-east-2 asia-east1", 25.03, 121.57),
    ("asia-northeast1 japaneast", 35.68, 139.69),
    ("ap-northeast-2 asia-northeast3 koreacentral", 37.57, 126.98),
    ("ap-northeast-3 asia-northeast2 japanwest", 34.69, 135.50),
    ("ap-southeast-2 australia-southeast1 australiaeast", -33.87, 151.21),
    ("ap-southeast-4 australia-southeast2 australiasoutheast", -37.81, 144.96),
    ("ap-southeast-6", -36.85, 174.76),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn place(name: &str) -> Place {
        locate(&name.parse().unwrap())
    }

    #[test]
    fn a_region_always_has_the_same_place() {
        for name in ["us-east", "mars", "x"] {
            assert_eq!(place(name), place(name));
            assert!(place(name).is_on_earth(), "{name}");
        }
        assert_ne!(place("mars"), place("venus"));
    }

    #[test]
    fn a_numbered_region_lies_where_its_family_does() {
        assert_eq!(place("us-east-1"), place("us-east"));
        assert_ne!(place("us-eastern"), place("us-east"));
        assert_ne!(place("ap-southeast"), place("ap-south"));
    }

    #[test]
    fn clouds_agree_on_where_a_city_is() {
        for (names, family) in [
            (["ap-southeast-2", "australia-southeast1", "australiaeast"], "au-east"),
            (["eu-central-1", "europe-west3", "germanywestcentral"], "eu-central"),
        ] {
            assert_eq!(names.map(place), [place(family); 3]);
        }
        assert_ne!(place("europe-west1"), place("europe-west10"));
    }

    #[test]
    fn every_known_place_is_on_earth_and_can_be_counted() {
        for (name, ..) in KNOWN {
            assert!(place(name).is_on_earth(), "{name}");
        }
        let mut known = KNOWN.map(|(name, ..)| name);
        let mut names = NAMES;
        known.sort_unstable();
        names.sort_unstable();
        assert_eq!(known, names);
    }
}
