//! The rules for API tokens and receipts that take too long to try with real voters.

use crate::world::{World, model, put};
use state::{Command, Stamped};
use types::UnixMs;
use types::access::{Act, Action, Digest, Grant, Idempotency, Level, Order, Permissions, Scope};
use types::intent::{Change, ClientId, Expect, Write};

const DAY_MS: u64 = 86_400_000;

fn act(world: &mut World, at: u64, action: Action, changes: Vec<Change>) -> Result<(), String> {
    world.index += 1;
    let act = Some(Act { by: "operator/ada".parse().unwrap(), action: Some(action) });
    let write =
        Write { client: ClientId([1; 16]), sequence: world.index, changes, expects_shrink: false, act };
    let (reply, _) =
        world.state.apply(world.index, &Stamped { at: UnixMs(at), command: Command::Write(write) });
    reply.faults.first().map_or(Ok(()), |fault| Err(fault.to_string()))
}

fn once(number: u64) -> Idempotency {
    Idempotency { id: Digest::from_content(&number.to_le_bytes()), request: Digest::default() }
}

#[test]
fn a_receipt_comes_with_its_write_and_lasts_a_day() {
    let mut world = World::new();
    let create = |name| vec![put(Expect::Absent, model(name))];
    assert!(act(&mut world, 0, Action::Once(once(1)), create("house")).unwrap_err().contains("exists"));
    assert_eq!(
        act(&mut world, 0, Action::Once(once(1)), create("a")),
        Ok(()),
        "a rejection leaves no receipt"
    );
    assert!(
        act(&mut world, DAY_MS - 1, Action::Once(once(1)), create("b")).unwrap_err().contains("idempotency")
    );
    assert_eq!(act(&mut world, DAY_MS, Action::Once(once(2)), create("b")), Ok(()));
    assert_eq!(world.state.access().receipts().map(|receipt| receipt.of).collect::<Vec<_>>(), [once(2)]);
}

#[test]
fn receipts_are_limited() {
    let mut world = World::new();
    for number in 0..100_010 {
        act(&mut world, 0, Action::Once(once(number)), Vec::new()).unwrap();
    }
    let access = world.state.access();
    assert!((99_990..=100_000).contains(&access.receipts().count()));
    assert_eq!([0, 20].map(|number| access.receipt(&once(number).id, UnixMs(0)).is_some()), [false, true]);
}

#[test]
fn a_name_belongs_to_one_valid_token_or_operator() {
    let mut world = World::new();
    let permissions = Permissions { level: Level::Viewer, scope: Scope::Keys, tenants: None };
    let (digest, salt) = Default::default();
    let create =
        Order::CreateApiToken { name: "shop".parse().unwrap(), digest, salt, permissions, seconds: 1 };
    let grant =
        Grant::Operator { name: "api-shop".parse().unwrap(), level: Level::Admin, until_unix_ms: None };
    let invite = Order::Invite { digest, grant, seconds: 60, uses: 1, standing: None };
    let mut order = |at, order: &Order| act(&mut world, at, Action::Order(order.clone()), Vec::new());
    assert_eq!(order(0, &create), Ok(()));
    assert!(order(999, &create).unwrap_err().contains("already exists"));
    assert!(order(999, &invite).unwrap_err().contains("would both act as"));
    assert_eq!(order(1_000, &create), Ok(()), "it has expired");
}
