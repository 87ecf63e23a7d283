//! Compares areas and scopes with a model that looks at each address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;

use geo::Atlas;
use ipnet::IpNet;
use proptest::prelude::*;
use types::Place;

use crate::writer::{File, text};

static ATLAS: LazyLock<Atlas> = LazyLock::new(|| {
    let networks = [("0.0.0.0/1", "DE"), ("9.0.1.0/24", "JP"), ("9.0.2.0/24", "FR"), ("2600::/48", "JP")];
    let file = File::with(networks.map(|(network, code)| (network, vec![("country_code", text(code))])));
    Atlas::from_mmdb(&file.bytes()).unwrap()
});

fn area_of(place: Option<Place>) -> u16 {
    place.map_or(0, |place| if place.longitude < 60.0 { 1 } else { 2 })
}

/// The windows have 2^10 addresses or /64 networks. They cover borders of the map, and both ends of each family.
const WINDOWS: [&str; 6] =
    ["9.0.0.0/22", "0.0.0.0/22", "255.255.252.0/22", "2600::/54", "::/54", "ffff:ffff:ffff:fc00::/54"];

fn nth(window: IpNet, index: usize) -> IpAddr {
    match window.addr() {
        IpAddr::V4(first) => Ipv4Addr::from_bits(first.to_bits() + index as u32).into(),
        IpAddr::V6(first) => Ipv6Addr::from_bits(first.to_bits() + ((index as u128) << 64)).into(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn longest_override_wins_and_scopes_are_the_largest(
        window in prop::sample::select(&WINDOWS[..]),
        drawn in prop::collection::vec((prop_oneof![0..1024usize, 0..4usize, 1020..1024usize], 0..=10u8, 0..4u16), 0..24),
    ) {
        let window: IpNet = window.parse().unwrap();
        let network = |index, bits| IpNet::new(nth(window, index), window.prefix_len() + bits).unwrap();
        let overrides: Vec<_> = drawn.iter().map(|(index, bits, area)| (network(*index, *bits), *area)).collect();
        let model: Vec<u16> = (0..1024).map(|index| {
            let address = nth(window, index);
            let matching = overrides.iter().filter(|(network, _)| network.contains(&address));
            let winner = matching.max_by_key(|(network, _)| network.prefix_len());
            winner.map_or_else(|| area_of(ATLAS.find(address).map(|found| found.place)), |(_, area)| *area)
        }).collect();

        let areas = ATLAS.areas(area_of, &overrides);
        for (index, area) in model.iter().enumerate() {
            let is_uniform = |bits: &u8| {
                let size = 1024 >> bits;
                model[index / size * size..][..size].iter().all(|other| other == area)
            };
            let scope = window.prefix_len() + (0..=10).find(is_uniform).unwrap();
            let (located, located_scope) = areas.locate(nth(window, index));
            // The model does not see beyond its window.
            prop_assert_eq!((located, located_scope.max(window.prefix_len())), (*area, scope), "{}", nth(window, index));
        }
    }
}

#[test]
fn unusual_overrides_apply_to_their_own_family() {
    let overrides = [("::ffff:10.0.0.0/104", 5), ("::/0", 6), ("2600::1/128", 7), ("2600::/64", 8)];
    let areas = ATLAS.areas(area_of, &overrides.map(|(network, area)| (network.parse().unwrap(), area)));
    let located = ["10.1.1.1", "::ffff:10.1.1.1", "64.0.0.1", "fe80::1", "2600::2"]
        .map(|it| areas.locate(it.parse().unwrap()));
    assert_eq!(located, [(5, 8), (5, 8), (1, 3), (6, 1), (7, 64)]);
}
