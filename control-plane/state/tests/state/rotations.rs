//! The secret of a key changes only by a rotation, and no write makes an earlier secret work again.

use crate::admission::world_at;
use crate::world::key;
use types::intent::{Key, Resource, Rotation};
use types::{KeyHash, UnixMs};

#[test]
fn no_write_brings_a_secret_back() {
    let mut world = world_at(28);
    let Resource::Key(first) = key(1, "acme") else { unreachable!() };
    let hash = |number| KeyHash::from_bytes([number; 32]);
    let second = first.rotated(hash(2), Some(UnixMs(50)));
    let overlapping = |former, until: Option<u64>| {
        second.with_rotation(Some(Rotation {
            former_hash: hash(former),
            overlap_until_unix_ms: until.map(UnixMs),
        }))
    };
    let third = second.rotated(hash(3), None);
    for (what, key, field) in [
        ("a new secret alone", Key { hash: hash(2), ..first.clone() }, Some("hash")),
        ("a rotation to no secret", first.rotated(KeyHash::NO_SECRET, None), Some("hash")),
        ("a rotation", second.clone(), None),
        ("a file from before it", first.clone(), Some("hash")),
        ("a longer overlap", overlapping(1, Some(51)), Some("rotation")),
        ("another former secret", overlapping(9, Some(50)), Some("rotation")),
        ("a shorter overlap", overlapping(1, Some(40)), None),
        ("the end of the overlap", overlapping(1, None), None),
        ("a file from during the overlap", second.clone(), Some("rotation")),
        ("a second rotation", third, None),
        ("a file from between the two", second.clone(), Some("hash")),
    ] {
        let faults = world.put(vec![Resource::Key(key)]).err().unwrap_or_default();
        assert_eq!(faults.first().map(|fault| fault.field.as_str()), field, "{what}");
    }
}
