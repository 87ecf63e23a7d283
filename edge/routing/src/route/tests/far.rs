//! How many nodes of another region an edge uses.

use super::*;

#[test]
fn an_edge_uses_eight_nodes_of_a_remote_region_while_they_have_room() {
    let nodes: Vec<String> = (0..40).map(|node| format!("eu-west/n{node}")).collect();
    let nodes: Vec<&str> = nodes.iter().map(String::as_str).collect();
    let table = table(&nodes);
    let mut all = BTreeSet::new();
    for salt in 0..20 {
        let mut world = World { health: Health::new(salt), ..World::with_table(table.clone()) };
        world.follow();
        let used: BTreeSet<String> = world.spread(request(), at(0)).into_keys().collect();
        assert_eq!(used.len(), 8);
        all.extend(used);
        world.here = region("eu-west");
        assert!(world.spread(request(), at(0)).len() > 30, "at home all are used");
    }
    assert!(all.len() > 30, "{}", all.len());
}

/// Forty nodes with two slots each, which all run `running` requests of other edges.
fn far_region(running: u32) -> World {
    let nodes = Vec::from_iter((0..40).map(|node| format!("eu-west/n{node}")));
    let mut world = World::with_table(table(&Vec::from_iter(nodes.iter().map(String::as_str))));
    world.receive_all(LoadFrame { slots: 2, running, ..frame() }, at(0));
    world
}

#[test]
fn it_uses_more_while_they_queue_and_fewer_again_afterwards() {
    let (mut world, mut sent) = (far_region(0), Vec::new());
    for random in 0..40 {
        let Choice { node, cost, .. } = world.route(request(), 0, random).unwrap();
        sent.push((world.health.begin(&node, cost, at(0)), node));
    }
    let busy = BTreeSet::from_iter(sent.iter().map(|(_, node)| node.clone()));
    assert!(busy.len() > 16, "40 requests have gone to {} nodes", busy.len());
    sent.into_iter().for_each(|(held, node)| world.health.end(&node, held, Outcome::Served, at(1)));
    let used = [61, 122, 183].map(|second| {
        world.receive_all(LoadFrame { sequence: second, slots: 2, ..frame() }, at(second));
        world.spread(request(), at(second)).len()
    });
    assert!(used.is_sorted_by(|earlier, later| earlier >= later) && used[2] == 8, "{used:?}");
}

#[test]
fn a_region_that_is_full_everywhere_gets_no_more_connections() {
    assert_eq!(far_region(2).spread(request(), at(0)).len(), 8);
}
