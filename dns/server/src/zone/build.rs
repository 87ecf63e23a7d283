//! Checks a zone's data, groups it into sets, signs them and links the names.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use super::{Answer, Draw, Node, Set, Zone, encode};
use crate::data::{BadZone, Record, RecordData, Steered, Variant, ZoneData};
use crate::key::DNSKEY_TTL_SECONDS;
use crate::name::Name;
use crate::signatures::{Signatures, Signer};
use crate::wire::{self, kind};

impl Zone {
    /// Signs only what `signatures` lacks, so a build that changes nothing but weights is cheap.
    pub fn build(data: &ZoneData, signatures: &mut Signatures, now: SystemTime) -> Result<Self, BadZone> {
        let origin = Name::parse(&data.origin)?;
        let signer = Signer::new(signatures, &origin, &data.keys, now);
        let mut builder = Builder { data, origin: &origin, signer, names: BTreeMap::new() };
        let servers = name_servers(&data.records)?;
        let soa = builder.add_soa(servers.first().unwrap_or(&origin))?;
        builder.add_records()?;
        for steered in &data.steered {
            builder.add_steered(steered)?;
        }
        if !data.keys.is_empty() {
            builder.add_keys()?;
            builder.add_chain()?;
        }
        let glue = builder.glue(servers.iter().collect());
        let signed_until = builder.signer.finish();
        let nodes = link(builder.names, &origin);
        Ok(Self { origin, nodes, soa, glue, signed_until })
    }
}

struct Builder<'a> {
    data: &'a ZoneData,
    origin: &'a Name,
    signer: Signer<'a>,
    names: Names,
}

type Names = BTreeMap<Name, BTreeMap<u16, Answer>>;

/// The data of a set's records: in canonical order, and without duplicates.
type Members = BTreeSet<Vec<u8>>;

impl Builder<'_> {
    fn add_soa(&mut self, primary: &Name) -> Result<Arc<Set>, BadZone> {
        let ZoneData { origin, serial, negative_ttl_seconds, .. } = self.data;
        let mailbox = Name::parse(&format!("hostmaster.{origin}"))?;
        let soa = encode::soa(primary, &mailbox, *serial, *negative_ttl_seconds);
        self.add_fixed(self.origin, kind::SOA, *negative_ttl_seconds, &[soa].into())
    }

    fn add_records(&mut self) -> Result<(), BadZone> {
        let mut sets: BTreeMap<(&str, u16), (u32, Members)> = BTreeMap::new();
        for record in &self.data.records {
            let (kind, data) = encode::data(record)?;
            let (ttl_seconds, members) =
                sets.entry((&record.name, kind)).or_insert((u32::MAX, Members::new()));
            *ttl_seconds = record.ttl_seconds.min(*ttl_seconds);
            members.insert(data);
        }
        for ((name, kind), (ttl_seconds, members)) in sets {
            let owner = self.owner(name)?;
            if kind == kind::NS && owner != *self.origin {
                return Err(bad(name, "NS records are only supported at the origin"));
            }
            if members.iter().map(|data| RECORD_HEAD_BYTES + data.len()).sum::<usize>() > SET_BYTES_MAX {
                return Err(bad(name, TOO_LARGE));
            }
            self.add_fixed(&owner, kind, ttl_seconds, &members)?;
        }
        Ok(())
    }

    fn add_steered(&mut self, steered: &Steered) -> Result<(), BadZone> {
        let owner = self.owner(&steered.name)?;
        for (kind, areas) in [(kind::A, &steered.v4), (kind::AAAA, &steered.v6)] {
            if areas.is_empty() {
                continue;
            }
            let answer = self.steer(&owner, steered, kind, areas)?;
            if self.names.entry(owner.clone()).or_default().insert(kind, answer).is_some() {
                return Err(bad(&steered.name, "it is steered, and has other addresses of the same family"));
            }
        }
        Ok(())
    }

    fn steer(
        &mut self,
        owner: &Name,
        steered: &Steered,
        kind: u16,
        areas: &[Vec<Variant>],
    ) -> Result<Answer, BadZone> {
        // Many areas share few sets of addresses.
        let mut sets: HashMap<&[IpAddr], Arc<Set>> = HashMap::new();
        let mut draws = Vec::with_capacity(areas.len());
        for variants in areas {
            if variants.is_empty() {
                return Err(bad(&steered.name, "an area has no variants"));
            }
            let weight_min = u32::from(variants.iter().all(|variant| variant.weight == 0));
            let (mut draw, mut sum) = (Vec::with_capacity(variants.len()), 0);
            for Variant { weight, addresses } in variants {
                if !sets.contains_key(&addresses[..]) {
                    let members = members(kind, addresses).map_err(|reason| bad(&steered.name, reason))?;
                    sets.insert(addresses, self.set(owner, kind, steered.ttl_seconds, &members)?);
                }
                let weight = weight_min.max(*weight);
                if weight > 0 {
                    sum += u64::from(weight);
                    draw.push((sum, sets[&addresses[..]].clone()));
                }
            }
            // The weight of a single variant must not make two areas differ.
            if let [(sum, _)] = &mut draw[..] {
                *sum = 1;
            }
            draws.push(Draw(draw));
        }
        if draws.iter().all(|draw| *draw == draws[0]) {
            return Ok(Answer::Weighted(draws.swap_remove(0)));
        }
        Ok(Answer::ByArea(draws))
    }

    fn add_keys(&mut self) -> Result<(), BadZone> {
        if self.signer.keys().len() > KEYS_MAX {
            return Err(bad(&self.data.origin, "a zone can have at most 8 keys"));
        }
        let members = self.signer.keys().iter().map(|key| key.dnskey()).collect();
        self.add_fixed(self.origin, kind::DNSKEY, DNSKEY_TTL_SECONDS, &members).map(drop)
    }

    /// Gives each name an NSEC record, which lasts as long as a denial (RFC 9077). The last points to the origin.
    fn add_chain(&mut self) -> Result<(), BadZone> {
        let owners: Vec<Name> = self.names.keys().cloned().collect();
        for (owner, next) in owners.iter().zip(owners.iter().cycle().skip(1)) {
            let nsec = encode::nsec(next, self.names[owner].keys().copied());
            self.add_fixed(owner, kind::NSEC, self.data.negative_ttl_seconds, &[nsec].into())?;
        }
        Ok(())
    }

    /// Steered addresses are left out, since resolvers use a response of type NS for all their clients.
    fn glue(&self, servers: BTreeSet<&Name>) -> Vec<Arc<Set>> {
        let servers = servers.into_iter().filter_map(|server| self.names.get(server));
        servers.flat_map(|answers| [kind::A, kind::AAAA].map(|kind| fixed(answers, kind))).flatten().collect()
    }

    fn add_fixed(
        &mut self,
        owner: &Name,
        kind: u16,
        ttl_seconds: u32,
        members: &Members,
    ) -> Result<Arc<Set>, BadZone> {
        let set = self.set(owner, kind, ttl_seconds, members)?;
        self.names.entry(owner.clone()).or_default().insert(kind, Answer::Fixed(set.clone()));
        Ok(set)
    }

    fn set(
        &mut self,
        owner: &Name,
        kind: u16,
        ttl_seconds: u32,
        members: &Members,
    ) -> Result<Arc<Set>, BadZone> {
        let ttl_seconds = ttl_seconds.min(TTL_SECONDS_MAX);
        let records: Vec<_> = members.iter().map(|data| wire::record(kind, ttl_seconds, data)).collect();
        let signatures = self.signer.sign(owner, kind, ttl_seconds, &records)?;
        let owner = owner.wire()[..owner.wire().len() - self.origin.wire().len()].to_vec();
        Ok(Arc::new(Set { owner, records, signatures }))
    }

    fn owner(&self, name: &str) -> Result<Name, BadZone> {
        let owner = Name::parse(name)?;
        if !owner.is_within(self.origin) {
            return Err(BadZone::Outside { name: name.to_owned(), origin: self.data.origin.clone() });
        }
        Ok(owner)
    }
}

/// Adds the names that only have names below them, and gives each name its parent and its proof.
fn link(mut names: Names, origin: &Name) -> Vec<Node> {
    let ancestors = names.keys().flat_map(|name| {
        std::iter::successors(name.parent(), Name::parent).take_while(|ancestor| ancestor.is_within(origin))
    });
    for ancestor in ancestors.collect::<Vec<_>>() {
        names.entry(ancestor).or_default();
    }
    let mut nodes: Vec<Node> = Vec::with_capacity(names.len());
    for (name, answers) in names {
        let parent =
            name.parent().and_then(|parent| nodes.binary_search_by(|node| node.name.cmp(&parent)).ok());
        let proof = fixed(&answers, kind::NSEC).or_else(|| nodes.last()?.proof.clone());
        nodes.push(Node { name, parent: parent.unwrap_or(0), answers: answers.into_iter().collect(), proof });
    }
    nodes
}

fn name_servers(records: &[Record]) -> Result<Vec<Name>, BadZone> {
    let servers = records.iter().filter_map(|record| match &record.data {
        RecordData::Ns(server) => Some(Name::parse(server)),
        _ => None,
    });
    servers.collect()
}

fn members(kind: u16, addresses: &[IpAddr]) -> Result<Members, &'static str> {
    if addresses.is_empty() {
        return Err("a variant has no addresses");
    }
    if addresses.len() * (RECORD_HEAD_BYTES + size_of::<u128>()) > SET_BYTES_MAX {
        return Err(TOO_LARGE);
    }
    let data = |address: &IpAddr| match (kind, address) {
        (kind::A, IpAddr::V4(address)) => Ok(address.octets().to_vec()),
        (kind::AAAA, IpAddr::V6(address)) => Ok(address.octets().to_vec()),
        _ => Err("a variant has an address of the other family"),
    };
    addresses.iter().map(data).collect()
}

fn fixed(answers: &BTreeMap<u16, Answer>, kind: u16) -> Option<Arc<Set>> {
    match answers.get(&kind)? {
        Answer::Fixed(set) => Some(set.clone()),
        Answer::Weighted(_) | Answer::ByArea(_) => None,
    }
}

fn bad(name: &str, reason: &'static str) -> BadZone {
    BadZone::Records { name: name.to_owned(), reason }
}

/// Leaves room in a TCP message of 64 KiB for the longest question and the signatures of [`KEYS_MAX`] keys.
const SET_BYTES_MAX: usize = 60_000;
const TOO_LARGE: &str = "the records of one type do not fit in a DNS message";
const KEYS_MAX: usize = 8;
/// A pointer to the owner, the type, class, TTL and length.
const RECORD_HEAD_BYTES: usize = 12;
/// Resolvers read a larger one as 0 (RFC 2181, 8).
const TTL_SECONDS_MAX: u32 = i32::MAX as u32;
