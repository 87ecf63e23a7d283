//! Timelines that a seed draws.

use crate::world::file;
use scenario::{Drill, Step, Target};
use std::time::Duration;

fn drill() -> Drill {
    let faults = [
        "kind='kill', targets=['control-plane/any'], for='1ms'",
        "kind='pause', targets=['control-plane/*'], for='8s'",
        "kind='partition', targets=['any <-> *'], for='1s', repeat={every='1001ms', times=3}",
    ];
    Drill::parse(&file(&faults, "shuffle=true")).unwrap()
}

fn kinds(steps: &[Step]) -> Vec<String> {
    let mut kinds = Vec::from_iter(steps.iter().map(|it| it.fault.kind()));
    kinds.sort();
    kinds
}

#[test]
fn each_fault_comes_once_before_any_comes_again() {
    let (drill, duration) = (drill(), Duration::from_secs(100));
    for seed in 0..100 {
        assert_eq!(kinds(&drill.drawn(seed, None).steps), kinds(&drill.steps));
        let drawn = drill.drawn(seed, Some(duration));
        assert!(drawn.steps.as_chunks::<3>().0.iter().all(|round| kinds(round) == kinds(&drill.steps)));
        assert!((duration - Duration::from_secs(10)..=duration).contains(&drawn.faults_end()));
        assert!(drawn.steps.windows(2).all(|pair| pair[0].end() < pair[1].at.0));
        assert!(!drawn.steps.iter().flat_map(|it| &it.targets).any(Target::is_open));
        assert_eq!(scenario::validate::problems(&drawn), [""; 0]);
    }
}

#[test]
fn the_seed_decides() {
    assert_eq!(drill().drawn(1, None), drill().drawn(1, None));
    assert_ne!(drill().drawn(1, None), drill().drawn(2, None));
}

#[test]
fn the_shortest_run_has_one_fault() {
    assert_eq!(drill().drawn(1, Some(Duration::ZERO)).steps.len(), 1);
}

#[test]
fn times_and_voters_must_fit() {
    let problem = |fault, rest| Drill::parse(&file(&[fault], rest)).unwrap_err().to_string();
    let timed = "kind='redis-wipe', at='1s', for='1s'";
    assert!(problem(timed, "shuffle=true").contains("the seed draws `at`"));
    assert!(problem("kind='redis-wipe', for='1s'", "").contains("needs an `at`"));
    assert!(problem(timed, "voters=2").contains("1, 3 or 5"));
    assert!(problem(timed, "voters=5").contains("that of the regions"));
}
