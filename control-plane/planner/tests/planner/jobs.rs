//! Jobs on idle GPUs.

use crate::world::{START_SECONDS, World};
use types::intent::JobOutcome;

fn nodes(world: &World, job: u64) -> Vec<&str> {
    world.job(job).nodes.iter().map(types::NodeName::as_str).collect()
}

#[test]
fn the_oldest_job_gets_gpus_that_have_been_idle_for_a_minute_and_the_next_says_why_it_waits() {
    let mut world = World::with_nodes(&["us"], 1, 2);
    world.submit(2, 2, 1, 1);
    world.submit(1, 2, 1, 2);
    world.always(55, |world| nodes(world, 1).is_empty());
    world.until(10, |world| nodes(world, 1) == ["n0"]);
    world.always(100, |world| world.round.jobs[1].detail == "no node has 2 idle GPUs");
    world.until(100, |world| world.job(2).end.is_some());
    assert_eq!([1, 2].map(|job| world.job(job).tally.kept_gpu_ms), [240_000, 120_000]);
}

#[test]
fn a_replica_takes_the_gpus_of_a_job_which_moves_after_two_minutes() {
    let mut world = World::with_nodes(&["us"], 1, 1);
    world.submit(1, 1, 1, 100);
    world.run(150);
    world.deploy("placements = [{ region = 'us' }]\nscaling = { min = 1, max = 1 }");
    world.until(START_SECONDS + 5, |world| world.serving() == 1);
    world.join("us/n1", "a", 1);
    world.always(90, |world| nodes(world, 1) == ["n0"]);
    world.until(20, |world| nodes(world, 1) == ["n1"]);
    let tally = world.job(1).tally;
    assert_eq!((tally.checkpoint, tally.preemptions, tally.failures), (Some(1), 1, 0));
}

#[test]
fn a_silent_node_keeps_its_job_until_another_has_room() {
    let mut world = World::with_nodes(&["us"], 1, 1);
    world.submit(1, 1, 1, 100);
    world.run(70);
    world.agent("us/n0").is_silent = true;
    world.always(600, |world| (world.job(1).attempt, &world.job(1).end) == (1, &None));
    world.join("us/n1", "a", 1);
    world.until(70, |world| nodes(world, 1) == ["n1"]);
}

#[test]
fn three_failures_on_different_nodes_fail_a_job() {
    let mut world = World::with_nodes(&["us"], 3, 1);
    world.submit(1, 1, 1, 0);
    for node in ["n0", "n1", "n2"] {
        world.until(80, |world| nodes(world, 1) == [node]);
    }
    world.until(80, |world| world.job(1).end.as_ref().is_some_and(|end| end.outcome == JobOutcome::Failed));
}

#[test]
fn a_group_stays_in_one_zone_and_ends_on_all_nodes_when_one_is_lost() {
    let mut world = World::with_nodes(&["us"], 3, 1);
    world.submit(1, 1, 2, 100);
    world.until(70, |world| nodes(world, 1) == ["n0", "n2"]);
    world.run(10);
    world.agent("us/n2").is_down = true;
    world.until(30, |world| nodes(world, 1).is_empty());
    world.run(10);
    assert_eq!(world.round.jobs[0].detail, "no zone has 2 nodes with room");
    assert_eq!((world.job(1).tally.failures, &world.agent("us/n0").inventory.gpus[0].job), (0, &None));
}
