use geo::{Atlas, BadMmdb, Found, MMDB_BYTES_MAX};
use types::Place;

use crate::country;
use crate::writer::{Fields, File, Link, array, double, float, map, pointer, text, unsigned};

fn code(code: &str) -> Fields {
    vec![("country_code", text(code))]
}

fn layouts() -> File {
    let (bytes, u128_max) = (vec![4 << 5 | 1, 0xff], [vec![16, 3], vec![0xff; 16]].concat());
    let unused = [("hash", bytes), ("lat", u128_max)];
    let location = map([[("latitude", double(47.61)), ("longitude", double(-122.33))], unused].concat());
    let iso_code = |code| map(vec![("iso_code", text(code))]);
    File::with([
        ("2600::/32", vec![("iso_code", text("US"))]),
        (
            "1.0.0.0/8",
            vec![("subdivisions", array(iso_code("WA"))), ("country", pointer(0)), ("location", location)],
        ),
        ("2.0.0.0/8", vec![("country", iso_code("JP")), ("registered_country", iso_code("US"))]),
        (
            "3.0.0.0/8",
            vec![("country_code", text("FR")), ("latitude", float(43.3)), ("longitude", float(5.4))],
        ),
        ("4.0.0.0/8", vec![("country", text("AU")), ("lat", text("-31.95")), ("lng", text("115.86"))]),
        ("5.0.0.0/8", vec![("country", text("Japan")), ("country_code", text("JP"))]),
        (
            "6.0.0.0/8",
            vec![("country_code", text("jp")), ("latitude", double(0.0)), ("longitude", double(0.0))],
        ),
        (
            "7.0.0.0/8",
            vec![("country_code", text("JP")), ("latitude", double(f64::NAN)), ("longitude", double(1.0))],
        ),
        ("8.0.0.0/8", vec![("registered_country", iso_code("US"))]),
        ("10.0.0.0/8", code("US")),
        ("2a00::/16", code("DE")),
    ])
}

#[test]
fn layouts_of_all_vendors_are_read() {
    for link_bits in [24, 28, 32] {
        let atlas = Atlas::from_mmdb(&File { link_bits, ..layouts() }.bytes()).unwrap();
        assert_eq!(atlas.source(), "GeoLite2-Test of 2024-02-29 (data by MaxMind, maxmind.com)");
        for (address, country, latitude, longitude, network) in [
            ("1.2.3.4", "US", 48.0, -122.0, "1.0.0.0/8"),
            ("2.2.3.4", "JP", 35.6, 139.7, "2.0.0.0/8"),
            ("3.2.3.4", "FR", 43.0, 5.0, "3.0.0.0/8"),
            ("4.2.3.4", "AU", -32.0, 116.0, "4.0.0.0/8"),
            ("5.2.3.4", "JP", 35.6, 139.7, "5.0.0.0/8"),
            ("7.2.3.4", "JP", 35.6, 139.7, "6.0.0.0/7"),
            ("2a00:1::1", "DE", 50.1, 8.7, "2a00::/16"),
        ] {
            let (place, network) = (Place { latitude, longitude }, network.parse().unwrap());
            let expected = Found { country: Some(country.to_owned()), place, network };
            assert_eq!(atlas.find(address.parse().unwrap()), Some(expected));
        }
        for address in ["8.2.3.4", "9.2.3.4", "10.2.3.4"] {
            assert_eq!(atlas.find(address.parse().unwrap()), None, "{address}");
        }
    }
}

#[test]
fn links_of_28_bits_reach_beyond_16_mib() {
    let mut file = File { link_bits: 28, data: vec![0; 1 << 24], ..File::with([]) };
    file.data.extend(map(code("JP")));
    file.link("2.0.0.0/8", Link::Record(1 << 24));
    file.link("5.0.0.0/8", Link::Record(1 << 24));
    let atlas = Atlas::from_mmdb(&file.bytes()).unwrap();
    assert_eq!(["2.0.0.1", "5.0.0.1"].map(|address| country(&atlas, address).unwrap()), ["JP", "JP"]);
}

#[test]
fn a_split_block_goes_to_its_largest_network() {
    let file = File::with([
        ("1.0.0.0/24", code("DE")),
        ("1.0.0.0/30", code("JP")),
        ("1.0.0.252/30", code("JP")),
        ("2600::1/128", code("FR")),
    ]);
    let atlas = Atlas::from_mmdb(&file.bytes()).unwrap();
    for (address, country, network) in [("1.0.0.1", "DE", "1.0.0.0/24"), ("2600::2", "FR", "2600::/48")] {
        let found = atlas.find(address.parse().unwrap()).unwrap();
        assert_eq!((found.country.unwrap(), found.network), (country.to_owned(), network.parse().unwrap()));
    }
}

#[test]
fn a_missing_family_comes_from_the_embedded_table() {
    let mut aliased = File::with([("3.0.0.0/8", code("NZ"))]);
    aliased.link("2002::/16", Link::Node(96));
    for (file, expected) in [
        (File::with_ip_version(4, [("3.0.0.0/8", code("NZ"))]), ["NZ", "DE"]),
        (aliased, ["NZ", "DE"]),
        (File::with([("2a05::/16", code("NZ"))]), ["DE", "NZ"]),
    ] {
        let atlas = Atlas::from_mmdb(&file.bytes()).unwrap();
        assert_eq!(["3.120.0.1", "2a05:d014::1"].map(|address| country(&atlas, address).unwrap()), expected);
        assert!(atlas.source().contains("nro.net"));
    }
}

#[test]
fn errors_name_the_cause() {
    let good = layouts().bytes();
    let changed = |change: fn(&mut File)| {
        let mut file = layouts();
        change(&mut file);
        file.bytes()
    };
    let shared = (1..32).map(|next| [Link::Node(next); 2]).chain([[Link::Nothing; 2]]).collect();
    // Each of its 2^60 paths ends at the root of IPv4.
    let mut aliases = File::with([("3.0.0.0/8", code("NZ"))]);
    let first = aliases.nodes.len();
    aliases.nodes.extend((1..60).map(|next| [Link::Node(first + next); 2]).chain([[Link::Node(96); 2]]));
    aliases.link("2a00::/16", Link::Node(first));
    let nested = (0..20_000).flat_map(|_| [1, 4]).chain(text("deep")).collect();
    for (bytes, cause) in [
        (Vec::new(), "empty"),
        (b"\x1f\x8b\x08".to_vec(), "compressed"),
        (good[..good.len() / 2].to_vec(), "truncated"),
        (good[good.len() / 2..].to_vec(), "search tree extends beyond"),
        (good[6..].to_vec(), "does not end where"),
        (changed(|file| file.link_bits = 0), "metadata"),
        (changed(|file| file.link("9.0.0.0/8", Link::Node(100))), "cycle"),
        (File { nodes: shared, ..File::with_ip_version(4, []) }.bytes(), "too many paths"),
        (aliases.bytes(), "too many paths"),
        (changed(|file| file.link("9.0.0.0/8", Link::Record(9999))), "invalid location"),
        (changed(|file| file.data[..2].copy_from_slice(&pointer(0))), "depth"),
        (File::with([("1.0.0.0/8", vec![("names", nested)])]).bytes(), "depth"),
        (File::with([("1.0.0.0/8", vec![("country", pointer(0))])]).bytes(), "depth"),
        (File::with([("1.0.0.0/8", vec![("names", vec![31, 4, 0xff, 0xff, 0xff])])]).bytes(), "too large"),
        (File::with([("1.0.0.0/8", vec![("asn", unsigned(1))])]).bytes(), "no countries"),
    ] {
        let error = Atlas::from_mmdb(&bytes).err().unwrap().to_string();
        assert!(error.contains(cause), "{cause}: {error}");
    }
    assert_eq!(Atlas::from_mmdb(&vec![0; MMDB_BYTES_MAX + 1]).err(), Some(BadMmdb::TooLarge));
}

#[test]
fn no_damaged_byte_causes_a_panic() {
    let good = layouts().bytes();
    for index in 0..good.len() {
        assert!(Atlas::from_mmdb(&good[..index]).is_err());
        for flipped in [0x01, 0x20, 0xff] {
            let mut bytes = good.clone();
            bytes[index] ^= flipped;
            let found = Atlas::from_mmdb(&bytes).ok().and_then(|atlas| atlas.find([1, 2, 3, 4].into()));
            assert!(found.is_none_or(|found| found.place.is_on_earth()));
        }
    }
}

#[test]
fn no_mutation_causes_a_panic_or_a_loop() {
    for seed in 0..5_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut file = File { link_bits: [24, 28, 32][random.usize(..3)], ..layouts() };
        let (nodes, data) = (file.nodes.len(), file.data.len());
        for _ in 0..random.usize(..3) {
            let link = [Link::Node(random.usize(..nodes)), Link::Record(random.usize(..data))];
            file.nodes[random.usize(..nodes)][random.usize(..2)] = link[random.usize(..2)];
        }
        for _ in 0..random.usize(..3) {
            file.data[random.usize(..data - 1)..][..2].copy_from_slice(&pointer(random.u8(..)));
        }
        let mut bytes = file.bytes();
        for _ in 0..random.usize(..3) {
            let at = random.usize(..bytes.len());
            let cut = at..bytes.len().min(at + random.usize(..3));
            bytes.splice(cut, (0..random.usize(..3)).map(|_| random.u8(..)));
        }
        let atlas = std::panic::catch_unwind(|| Atlas::from_mmdb(&bytes));
        let found = atlas
            .unwrap_or_else(|_| panic!("seed {seed}"))
            .ok()
            .and_then(|atlas| atlas.find([1, 2, 3, 4].into()));
        assert!(found.is_none_or(|found| found.place.is_on_earth()), "seed {seed}");
    }
}
