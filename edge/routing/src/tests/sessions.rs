//! Conversations that share a long system prompt.

use super::*;
use crate::health::InFlight;
use crate::prefix::Cut;

/// What the clients say of their sessions.
#[derive(Debug, Clone, Copy)]
enum Ids {
    None,
    Own,
    /// All send the same id.
    Shared,
    /// Every other one sends that id, and the rest none.
    HalfShared,
    /// Each has its own id, but no turn repeats the one before.
    OwnWithoutHistory,
    /// Each request has another id.
    Changing,
}

/// The order of the turns.
#[derive(Debug, Clone, Copy)]
enum Order {
    SessionBySession,
    TurnByTurn,
    /// All sessions run at once, and requests end in any order.
    Concurrent,
}

const TURNS: u64 = 5;

fn prefix(ids: Ids, session: u64, turn: u64) -> Prefix {
    let blocks = Prefix::blocks_to_cut(60).into_iter().map(|blocks| blocks as u64);
    let blocks = blocks.map(|key| Cut { key, permille: key * 16, ends_turn: false });
    let blocks = blocks.chain([Cut { key: 61, permille: 980, ends_turn: true }]);
    let first = if matches!(ids, Ids::OwnWithoutHistory) { turn } else { 0 };
    let turns = (first..=turn).map(|turn| Cut { key: mix(session, turn), permille: 990, ends_turn: true });
    let id = match ids {
        Ids::None => None,
        Ids::Own | Ids::OwnWithoutHistory => Some(mix(session, 100)),
        Ids::Shared => Some(1000),
        Ids::HalfShared => session.is_multiple_of(2).then_some(1000),
        Ids::Changing => Some(mix(session, 100 + turn)),
    };
    Prefix {
        session: id,
        opening: mix(session, first),
        has_history: turn > first,
        cuts: blocks.chain(turns).collect(),
        adapter: None,
    }
}

fn turn(prefix: &Prefix) -> RouteRequest<'_> {
    RouteRequest { prefix, prompt_tokens: 15_000, ..request() }
}

/// Four servers that were added a moment ago, as in any trial.
fn four_servers() -> World {
    let mut world = World::with_table(table(&["eu-west/gone"]));
    world.table = table(&["us-east/n1", "us-east/n2", "us-east/n3", "us-east/n4"]);
    world.add_model();
    let server = OpenAiServer::new("http://vllm:8000/v1".parse().unwrap(), vec!["m".parse().unwrap()]);
    world.table.nodes.values_mut().for_each(|node| node.kind = NodeKind::OpenAi(server.clone()));
    world.follow();
    world.receive_all(LoadFrame { replicas: 1, slots: 256, ..LoadFrame::default() }, at(0));
    world
}

/// Runs 64 sessions. Returns the most requests of one server, and the later turns that changed their server.
fn run(world: &mut World, ids: Ids, order: Order, seed: u64) -> (u64, usize) {
    let mut served: Vec<Vec<NodeKey>> = vec![Vec::new(); 64];
    let mut running: Vec<Option<InFlight>> = served.iter().map(|_| None).collect();
    let mut step = 0;
    while served.iter().any(|nodes| nodes.len() < TURNS as usize) {
        let session = match order {
            Order::SessionBySession => step / TURNS,
            Order::TurnByTurn => step % 64,
            Order::Concurrent => mix(seed, step) % 64,
        };
        step += 1;
        let (nodes, held) = (&mut served[session as usize], &mut running[session as usize]);
        if let Some((node, held)) = nodes.last().zip(held.take()) {
            world.health.end(node, held, Outcome::Served, at(0));
        }
        if nodes.len() < TURNS as usize {
            let prefix = prefix(ids, mix(seed, session), nodes.len() as u64);
            let choice = world.route(turn(&prefix), 0, mix(step, seed)).unwrap();
            *held = matches!(order, Order::Concurrent)
                .then(|| world.health.begin(&choice.node, choice.cost, at(0)));
            nodes.push(choice.node);
        }
    }
    for (nodes, held) in served.iter().zip(running) {
        if let Some(held) = held {
            world.health.end(nodes.last().unwrap(), held, Outcome::Served, at(0));
        }
    }
    let at_node = |node| served.iter().flatten().filter(|known| *known == node).count() as u64;
    let moved = served.iter().flat_map(|nodes| nodes.windows(2)).filter(|pair| pair[0] != pair[1]).count();
    (world.table.nodes.keys().map(at_node).max().unwrap(), moved)
}

#[test]
fn sessions_spread_evenly_and_each_stays_with_its_cache() {
    for ids in [Ids::None, Ids::Own, Ids::Shared, Ids::HalfShared, Ids::OwnWithoutHistory, Ids::Changing] {
        for order in [Order::SessionBySession, Order::TurnByTurn, Order::Concurrent] {
            let mut world = four_servers();
            for seed in 1..=100 {
                // Most runs follow others, whose traces must not matter.
                if seed % 4 == 0 {
                    world = four_servers();
                }
                let (most, moved) = run(&mut world, ids, order, seed);
                assert!(
                    most <= 24 * TURNS && moved <= 25,
                    "{ids:?}, {order:?}, seed {seed}: {most}, {moved}"
                );
            }
        }
    }
}

#[test]
fn another_edge_finds_most_sessions_without_communication() {
    for ids in [Ids::None, Ids::Own] {
        let (mut one, mut other) = (four_servers(), four_servers());
        let agrees = |session: &u64| {
            let first = one.node(turn(&prefix(ids, *session, 0)), 0, 1);
            first == other.node(turn(&prefix(ids, *session, 1)), 0, 2)
        };
        let found = (1000..1400).filter(agrees).count();
        assert!(found >= 360, "{ids:?}: {found}");
    }
}

#[test]
fn a_few_questions_about_one_document_share_its_prefill() {
    let nodes: Vec<String> = (0..50).map(|node| format!("us-east/n{node}")).collect();
    let mut world = World::with_table(table(&nodes.iter().map(String::as_str).collect::<Vec<_>>()));
    let used = (1000..1012).map(|question| world.node(turn(&prefix(Ids::None, question, 0)), 0, question));
    assert_eq!(used.collect::<BTreeSet<_>>().len(), 3);
}

#[test]
fn a_session_leaves_an_overloaded_server_and_stays_at_the_new_one() {
    let mut world = four_servers();
    let home = key(&world.node(turn(&prefix(Ids::Own, 1000, 0)), 0, 0));
    let held: Vec<_> = (0..200).map(|_| world.health.begin(&home, COST, at(0))).collect();
    let new = world.node(turn(&prefix(Ids::Own, 1000, 1)), 0, 0);
    assert_ne!(new, home.to_string());
    for held in held {
        world.health.end(&home, held, Outcome::Served, at(0));
    }
    assert_eq!(world.node(turn(&prefix(Ids::Own, 1000, 2)), 0, 0), new);
}

#[test]
fn looking_for_another_node_does_not_move_a_session() {
    let mut world = four_servers();
    let first = prefix(Ids::Own, 1000, 0);
    let tried = [key(&world.node(turn(&first), 0, 0))];
    let again = RouteRequest { prefix: &first, ..retry(&tried) };
    assert!(is_elsewhere(&world.table, &mut world.health, &world.here, again, at(0), 0));
    assert_eq!(world.node(turn(&prefix(Ids::Own, 1000, 1)), 0, 0), tried[0].to_string());
}

#[test]
fn a_session_stays_in_another_region_only_if_that_is_allowed_and_faster() {
    let mut world = world();
    world.receive_all(frame(), at(0));
    let (europe, home) = ([region("eu-west")], [region("us-east")]);
    let mut second_turn = |session, regions, prompt_tokens| {
        world.node(RouteRequest { regions: Some(&europe), ..turn(&prefix(Ids::None, session, 0)) }, 0, 0);
        let second = prefix(Ids::None, session, 1);
        world.route(RouteRequest { regions, prompt_tokens, ..turn(&second) }, 0, 0).unwrap().node.region
    };
    assert_eq!(second_turn(1000, None, 15_000), europe[0]);
    assert_eq!(second_turn(1001, None, 10), home[0]);
    assert_eq!(second_turn(1002, Some(&home[..]), 15_000), home[0]);
}
