//! Where the members of the control plane are.
//!
//! Each voter announces its own address, and passes on the newest ones that it knows. So a voter that has moved is
//! found by all others as soon as it reaches one of them. The replicated log holds no addresses: to change one there, a
//! majority would have to find each other first.

use disk::{Readers, write_atomically};
use parking_lot::Mutex;
use proto::v1;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use tracing::{info, warn};
use types::HostPort;

/// The known addresses, in memory and in the file `addresses.toml` of the data directory.
#[derive(Debug)]
pub(crate) struct AddressBook {
    path: PathBuf,
    own: u64,
    /// The addresses in the configuration. Behind NAT, one of these may be the only one that works.
    configured: BTreeMap<u64, HostPort>,
    known: Mutex<Announcements>,
    /// Locked while the file is written, which each group does on its own thread.
    writing: Mutex<()>,
}

/// The newest address that each member has announced.
#[derive(Debug, Default)]
struct Announcements {
    announced: BTreeMap<u64, Announced>,
    /// Something changed that is not on disk yet.
    is_unsaved: bool,
}

/// The address of a member, and since when it has it by its own clock. The newest one counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Announced {
    pub since_unix_ms: u64,
    pub address: HostPort,
}

impl AddressBook {
    /// Reads what an earlier run knew, and announces this voter's own address.
    pub(crate) fn open(data: &Path, own: u64, configured: BTreeMap<u64, HostPort>, now_unix_ms: u64) -> Self {
        let path = data.join(NAME);
        let mut announced = read(&path);
        if let Some(address) = configured.get(&own) {
            let before = announced.remove(&own);
            let kept = before.as_ref().filter(|before| before.address == *address).cloned();
            announced.insert(
                own,
                kept.unwrap_or_else(|| {
                    // Later than the former one, even if the clock went back.
                    let since_unix_ms =
                        before.map_or(now_unix_ms, |before| now_unix_ms.max(before.since_unix_ms + 1));
                    Announced { since_unix_ms, address: address.clone() }
                }),
            );
        }
        let known = Mutex::new(Announcements { announced, is_unsaved: true });
        Self { path, own, configured, known, writing: Mutex::new(()) }
    }

    /// All places where a member may be, the most likely one first.
    pub(crate) fn places(&self, id: u64) -> Vec<HostPort> {
        let announced = self.known.lock().announced.get(&id).map(|announced| announced.address.clone());
        let configured =
            self.configured.get(&id).filter(|configured| Some(*configured) != announced.as_ref());
        announced.into_iter().chain(configured.cloned()).collect()
    }

    /// What to tell another member.
    pub(crate) fn to_wire(&self) -> Vec<v1::MemberAddress> {
        let to_wire = |(id, announced): (u64, Announced)| v1::MemberAddress {
            id,
            address: announced.address.to_string(),
            since_unix_ms: announced.since_unix_ms,
        };
        self.all().into_iter().map(to_wire).collect()
    }

    fn all(&self) -> Vec<(u64, Announced)> {
        self.known.lock().announced.iter().map(|(id, announced)| (*id, announced.clone())).collect()
    }

    /// Takes over what is newer.
    pub(crate) fn learn(&self, told: impl IntoIterator<Item = (u64, Announced)>) {
        let mut known = self.known.lock();
        for (id, new) in told {
            let before = known.announced.get(&id);
            if before.is_some_and(|before| *before >= new) {
                continue;
            }
            // Another voter remembers an address that this one has left.
            let new = match before.filter(|_| id == self.own) {
                Some(own) => Announced { since_unix_ms: new.since_unix_ms + 1, address: own.address.clone() },
                None => new,
            };
            let former = before.map(|before| &before.address).or_else(|| self.configured.get(&id));
            if former.is_some_and(|former| *former != new.address) {
                info!(member = id, address = %new.address, "a member of the control plane has moved");
            }
            known.announced.insert(id, new);
            known.is_unsaved = true;
        }
    }

    /// Forgets the addresses of all other members.
    pub(crate) fn keep(&self, members: &BTreeSet<u64>) {
        let mut known = self.known.lock();
        let before = known.announced.len();
        known.announced.retain(|id, _| *id == self.own || members.contains(id));
        known.is_unsaved |= known.announced.len() != before;
    }

    /// Writes the file if anything changed. Blocks until it is on disk.
    pub(crate) fn save(&self) -> io::Result<()> {
        let _writing = self.writing.lock();
        let announced = {
            let mut known = self.known.lock();
            if !std::mem::take(&mut known.is_unsaved) {
                return Ok(());
            }
            known
                .announced
                .iter()
                .map(|(id, announced)| (id.to_string(), announced.clone()))
                .collect::<BTreeMap<_, _>>()
        };
        let text = toml::to_string(&announced).map_err(io::Error::other)?;
        write_atomically(&self.path, text, Readers::Owner)
    }
}

/// Where the voter with this data directory has last known the members to be.
pub fn known_addresses(data: &Path) -> impl Iterator<Item = HostPort> + use<> {
    read(&data.join(NAME)).into_values().map(|announced| announced.address)
}

/// `None` if it is malformed.
pub(crate) fn from_wire(wire: &v1::MemberAddress) -> Option<(u64, Announced)> {
    let address: HostPort = wire.address.parse().ok().filter(HostPort::is_dialable)?;
    Some((wire.id, Announced { since_unix_ms: wire.since_unix_ms, address }))
}

/// Without a usable file, the others tell again.
fn read(path: &Path) -> BTreeMap<u64, Announced> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return BTreeMap::new(),
        Err(error) => {
            warn!(file = %path.display(), %error, "cannot read the addresses of the other voters");
            return BTreeMap::new();
        }
    };
    let read = toml::from_str::<BTreeMap<String, Announced>>(&text).unwrap_or_else(|error| {
        warn!(file = %path.display(), error = error.message(), "the addresses of the other voters are damaged");
        BTreeMap::new()
    });
    read.into_iter().filter_map(|(id, announced)| Some((id.parse().ok()?, announced))).collect()
}

const NAME: &str = "addresses.toml";

#[cfg(test)]
mod tests {
    use super::*;

    fn at(address: &str) -> HostPort {
        address.parse().unwrap()
    }

    /// Voter `own`, which is configured at `address`, and knows voter 2 by its configuration.
    fn book(dir: &Path, own: u64, address: &str, now: u64) -> AddressBook {
        let configured = BTreeMap::from([(2, at("c2:1")), (own, at(address))]);
        AddressBook::open(dir, own, configured, now)
    }

    #[test]
    fn moved_voter_is_found_through_another_one() {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let [one, three, four] = [(0, 1, "c1:1"), (1, 3, "c3:1"), (2, 4, "c4:1")]
            .map(|(dir, id, address): (usize, u64, &str)| book(dirs[dir].path(), id, address, 10));
        three.learn(one.all());
        four.learn(three.all());
        assert_eq!(four.places(1), [at("c1:1")]);
        assert_eq!(four.places(2), [at("c2:1")], "nobody has met it");
        one.save().unwrap();
        drop(one);

        // Its clock has gone back meanwhile.
        let moved = book(dirs[0].path(), 1, "elsewhere:1", 3);
        three.learn(moved.all());
        four.learn(three.all());
        three.learn(four.all());
        for book in [&three, &four] {
            assert_eq!(book.places(1), [at("elsewhere:1")]);
        }
        four.keep(&BTreeSet::from([2, 3]));
        assert_eq!(four.places(1), []);
        assert_eq!(four.all().len(), 2, "itself and voter 3");
    }

    #[test]
    fn both_groups_can_save_concurrently() {
        let dir = tempfile::tempdir().unwrap();
        let one = book(dir.path(), 1, "c1:1", 10);
        let group = |member| {
            for since_unix_ms in 0..20 {
                one.learn([(member, Announced { since_unix_ms, address: at("moved:1") })]);
                one.save().unwrap();
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(|| group(2));
            group(3);
        });
        assert_eq!(read(&one.path), one.known.lock().announced);
    }

    #[test]
    fn voter_without_its_file_announces_itself_again() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (one, three) = (book(dirs[0].path(), 1, "c1:1", 10), book(dirs[1].path(), 3, "c3:1", 10));
        three.learn(one.all());
        let moved = book(dirs[0].path(), 1, "elsewhere:1", 3);
        three.learn(moved.all());
        assert_eq!(three.places(1), [at("c1:1")], "it looks older");
        moved.learn(three.all());
        three.learn(moved.all());
        assert_eq!(three.places(1), [at("elsewhere:1")]);
    }

    #[test]
    fn configured_address_stays_the_second_choice() {
        let dir = tempfile::tempdir().unwrap();
        let book = book(dir.path(), 1, "c1:1", 10);
        book.learn([(2, Announced { since_unix_ms: 0, address: at("10.0.0.2:1") })]);
        assert_eq!(book.places(2), [at("10.0.0.2:1"), at("c2:1")]);
        book.save().unwrap();
        std::fs::write(dir.path().join(NAME), "damaged").unwrap();
        assert_eq!(self::book(dir.path(), 1, "c1:1", 10).places(2), [at("c2:1")]);
    }
}
