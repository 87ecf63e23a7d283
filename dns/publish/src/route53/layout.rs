//! The record sets that a snapshot needs. It is pure.
//!
//! IPv4 and IPv6 are laid out separately, and each fails open: if none of a name's edges is in service, all count.

use super::checks::Target;
use super::owner::{Owner, canonical, is_within};
use super::records::{Alias, Coordinates, Key, Location, Record, RecordSet, Records};
use crate::{Edge, Error, Name, Snapshot};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use types::RegionName;

#[derive(Default)]
pub(super) struct Layout {
    /// A set lacks the id of its health check, which may not exist yet.
    pub sets: BTreeMap<Key, (RecordSet, Option<Target>)>,
    /// With the final dot. Names without edges are here too, since no other record may answer for them.
    pub names: BTreeSet<String>,
}

/// The edges of each region that have addresses of one type.
type Regions<'a> = BTreeMap<&'a RegionName, Vec<&'a Edge>>;

impl Layout {
    pub fn new(snapshot: &Snapshot, owner: &Owner) -> Result<Self, Error> {
        if snapshot.edges.is_empty() {
            return Err(Error::NoEdges);
        }
        let names =
            snapshot.names.iter().map(|name| absolute(name, &owner.domain)).collect::<Result<Vec<_>, _>>()?;
        let places = places(snapshot)?;
        let mut layout = Self { names: names.iter().cloned().collect(), ..Self::default() };
        for (kind, is_ipv4) in [("A", true), ("AAAA", false)] {
            let mut regions = Regions::new();
            for edge in snapshot.edges.iter().filter(|edge| edge.address.to_canonical().is_ipv4() == is_ipv4)
            {
                regions.entry(&edge.region).or_default().push(edge);
            }
            for edges in regions.values() {
                for (edge, weight) in weights(edges) {
                    layout.add(
                        weighted(edge, weight, kind, snapshot.ttl_seconds, owner),
                        Target::from_edge(edge),
                    );
                }
            }
            for (name, Name { regions: allowed, .. }) in names.iter().zip(&snapshot.names) {
                for region in destinations(allowed, &regions) {
                    layout.add(alias(name, kind, region, &places[region], owner), None);
                }
            }
        }
        Ok(layout)
    }

    fn add(&mut self, set: RecordSet, target: Option<Target>) {
        self.names.insert(set.name.clone());
        self.sets.insert(set.key(), (set, target));
    }
}

fn is_in_service(edge: &Edge) -> bool {
    edge.is_healthy && edge.weight > 0
}

/// Route 53 uses an edge of weight 0 only if the checks of all others in its region fail.
fn weights<'a>(edges: &[&'a Edge]) -> impl Iterator<Item = (&'a Edge, u32)> {
    let fails_open = !edges.iter().any(|edge| is_in_service(edge));
    edges.iter().map(move |edge| {
        (*edge, if fails_open || is_in_service(edge) { edge.weight.clamp(1, WEIGHT_MAX) } else { 0 })
    })
}

fn destinations<'a>(allowed: &'a [RegionName], regions: &Regions<'_>) -> Vec<&'a RegionName> {
    let with_edges = allowed.iter().filter(|region| regions.contains_key(region));
    let (serving, idle): (Vec<_>, Vec<_>) =
        with_edges.partition(|region| regions[*region].iter().any(|edge| is_in_service(edge)));
    if serving.is_empty() { idle } else { serving }
}

fn weighted(edge: &Edge, weight: u32, kind: &str, ttl_seconds: u32, owner: &Owner) -> RecordSet {
    let (name, address) = (region_name(&edge.region, owner), edge.address.to_canonical());
    RecordSet {
        set_identifier: Some(owner.set_identifier(
            &name,
            kind,
            &SocketAddr::new(address, edge.port).to_string(),
        )),
        name,
        kind: kind.to_owned(),
        weight: Some(weight),
        ttl: Some(ttl_seconds),
        resource_records: Records { resource_record: vec![Record { value: address.to_string() }] },
        ..RecordSet::default()
    }
}

/// The identifier contains the place, so a region that moves gets a new set.
fn alias(name: &str, kind: &str, region: &RegionName, place: &Coordinates, owner: &Owner) -> RecordSet {
    let label = format!("{region}@{},{}", place.latitude, place.longitude);
    RecordSet {
        name: name.to_owned(),
        kind: kind.to_owned(),
        set_identifier: Some(owner.set_identifier(name, kind, &label)),
        alias_target: Some(Alias {
            hosted_zone_id: owner.zone_id.clone(),
            dns_name: region_name(region, owner),
            evaluate_target_health: true,
        }),
        geo_proximity_location: Some(Location { coordinates: Some(place.clone()), ..Location::default() }),
        ..RecordSet::default()
    }
}

fn region_name(region: &RegionName, owner: &Owner) -> String {
    format!("{region}.edges.{}.", owner.domain)
}

fn absolute(name: &Name, domain: &str) -> Result<String, Error> {
    let name = canonical(&name.name);
    if !is_within(&name, domain) || name.ends_with(&format!(".edges.{domain}")) {
        return Err(Error::Name { name, domain: domain.to_owned() });
    }
    Ok(format!("{name}."))
}

/// The coordinates of each region with edges. Regions in the same place are moved a kilometre apart, so that one is the
/// nearest.
fn places(snapshot: &Snapshot) -> Result<BTreeMap<&RegionName, Coordinates>, Error> {
    let names: BTreeSet<_> = snapshot.edges.iter().map(|edge| &edge.region).collect();
    let (mut places, mut taken) = (BTreeMap::new(), BTreeSet::new());
    for name in names {
        let region =
            snapshot.regions.iter().find(|region| region.name == *name && region.place.is_on_earth());
        let place = region.ok_or_else(|| Error::NoPlace(name.clone()))?.place;
        let [mut latitude, longitude] =
            [place.latitude, place.longitude].map(|degrees| (degrees * 100.0).round() as i32);
        let towards_equator = if latitude > 0 { -1 } else { 1 };
        while !taken.insert((latitude, longitude)) {
            latitude += towards_equator;
        }
        let text = |hundredths: i32| format!("{:.2}", f64::from(hundredths) / 100.0);
        places.insert(name, Coordinates { latitude: text(latitude), longitude: text(longitude) });
    }
    Ok(places)
}

/// Route 53's limit.
const WEIGHT_MAX: u32 = 255;
