//! What targets match.

use crate::world::{file, inventory};
use scenario::{Drill, Target};

fn resolve(targets: &str) -> String {
    let targets = Vec::from_iter(targets.split(", ").map(|it| it.parse::<Target>().unwrap()));
    match inventory().resolve(&targets) {
        Ok(victims) => Vec::from_iter(victims.iter().map(ToString::to_string)).join(", "),
        Err(error) => error.to_string(),
    }
}

#[test]
fn targets_match_each_victim_once() {
    for (targets, victims) in [
        ("edge/*, edge/us-east", "edge/eu-west/c, edge/us-east/a"),
        ("*/us-east/b", "engine/us-east/b"),
        ("*/leader", "edge/eu-west/c"),
        ("*/any", "region-agent/ap-south/d"),
        ("us-east -> *", "us-east -> ap-south, us-east -> eu-west"),
        ("leader<->any", "ap-south -> eu-west, eu-west -> ap-south"),
        ("edge/*, dns/*", "the target `dns/*` matches nothing"),
        ("any <-> any", "the target `any <-> any` matches nothing"),
    ] {
        assert_eq!(resolve(targets), victims);
    }
}

#[test]
fn regions_can_swap_places() {
    let drill = |a: &str, b: &str| {
        let fault = format!("kind='reset', targets=['{a} -> {b}', 'leader -> {a}'], at='1s', for='1s'");
        let rest = format!("regions=['{a}', '{b}']\ntenant=[{{name='a', regions=['{b}']}}]");
        Drill::parse(&file(&[&fault], &rest)).unwrap()
    };
    let (mut moved, swapped) = (drill("east", "west"), drill("west", "east"));
    moved.move_to(&swapped.regions);
    assert_eq!(moved, swapped);
}
