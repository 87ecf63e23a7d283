//! Prefill replicas, which follow their own demand and the decode replicas.

use crate::world::World;
use types::ModelVersion;

const NEW: ModelVersion = ModelVersion::from_digest([2; 32]);

/// `us` and `eu` have two zones with a node of eight GPUs each. A GPU costs 1 an hour.
fn world(engine: &str, scaling: &str, prefill: &str) -> World {
    let mut world = World::with_nodes(&["us", "eu"], 2, 8);
    world.agents_in("us").for_each(|it| it.inventory.engines.extend([types::Engine::Sglang]));
    world.deploy(&format!(
        "placements = [{{ region = 'us', price_per_hour = '1' }}, {{ region = 'eu', price_per_hour = '1' }}]
         engine = {{ kind = '{engine}', args = ['--model', 'org/chat'], slots = 8 }}
         scaling = {{ max = 8{scaling} }}\nprefill = {{ max = 6{prefill} }}"
    ));
    world.put("version", &format!("version = '{NEW}'\nmodel = 'chat'\nengine = {{ kind = '{engine}', args = ['--model', 'org/new'] }}"));
    world
}

fn roll_out_half(world: &mut World) {
    let from = ModelVersion::for_servers(&"chat".parse().unwrap());
    let fields = format!("from = '{from}'\nto = '{NEW}'\nstate = 'running'\nsettings.steps = [50]");
    world.put("rollout", &format!("model = 'chat'\nregions = ['us']\nstarted_unix_ms = 1\n{fields}"));
    world.run(200);
}

fn decode_and_prefill(world: &World) -> (usize, usize) {
    let decoders = world.round.plans.iter().filter(|it| !it.is_prefill()).flat_map(|it| &it.regions);
    (decoders.map(|it| it.replicas.len()).sum(), world.prefill_nodes().len())
}

fn has_all_partners(world: &World) -> bool {
    world.serving_as(false).is_subset(&world.serving_as(true))
}

#[test]
fn each_role_follows_its_own_demand_down_to_zero() {
    let mut world = world("vllm", "", "");
    world.load("us", 2);
    world.run(900);
    assert_eq!((world.serving(), world.prefill_nodes().len()), (3, 0), "{}", world.explain());
    world.load_prefill("us", 3);
    world.run(1_200);
    assert_eq!((world.serving(), world.prefill_nodes().len()), (3, 5), "{}", world.explain());
    assert!(has_all_partners(&world) && world.prefill_nodes().iter().all(|node| node.starts_with("us/")));
    world.rests(300);
    world.load_prefill("us", 0);
    world.until(1_800, |world| world.prefill_nodes().is_empty());
    assert_eq!(world.serving(), 3);
}

#[test]
fn prefill_replicas_move_with_the_decode_replica_to_another_zone() {
    let mut world = world("vllm", ", min = 1", ", min = 2");
    world.edit(|it| it.placements.truncate(1));
    world.run(100);
    assert_eq!((world.nodes("us"), world.prefill_nodes()), (vec!["n0"], vec!["us/n0".to_owned(); 2]));
    let decode = world.pool("us").replicas[0].name.clone();
    world.put("drain", &format!("scope = 'us/{decode}'"));
    world.until(200, |world| world.prefill_nodes() == ["us/n1"; 2] && world.nodes("us") == ["n1"]);
}

#[test]
fn decode_replicas_take_the_budget_back_and_keep_it() {
    let mut world = world("vllm", ", budget_per_hour = '7'", ", gpus = 2, min = 3");
    world.load("us", 1);
    world.run(900);
    assert_eq!((world.serving(), world.prefill_nodes().len()), (2, 2), "{}", world.explain());
    world.load("us", 3);
    world.run(1_200);
    assert_eq!((world.serving(), world.prefill_nodes().len()), (5, 1), "{}", world.explain());
    assert!(world.explain().contains("decode replicas come first"));
    world.rests(600);
}

#[test]
fn sglang_keeps_a_prefill_replica_in_each_zone_while_its_version_is_replaced() {
    let mut world = world("sglang", ", min = 4", "");
    world.edit(|it| it.placements.truncate(1));
    world.run(400);
    assert_eq!(world.prefill_nodes(), ["us/n0", "us/n1"], "{}", world.explain());
    world.edit(|it| (it.version, it.scaling.as_mut().unwrap().max) = (Some(NEW), 4));
    let is_old = |it: &(bool, ModelVersion)| it.1 != NEW;
    world.always(400, |world| {
        world.serving_as(false).iter().filter(|it| is_old(it)).all(|it| world.serving_as(true).contains(it))
    });
    assert!(has_all_partners(&world) && !world.serving_as(true).iter().any(is_old), "{}", world.explain());
    world.rests(300);
}

#[test]
fn sglang_leaves_the_price_of_a_prefill_replica_in_its_budget() {
    let mut world = world("sglang", ", min = 8, budget_per_hour = '5'", ", gpus = 2");
    world.edit(|it| it.placements.truncate(1));
    world.run(200);
    assert_eq!((world.serving(), world.prefill_nodes().len()), (3, 1), "{}", world.explain());
    world.rests(300);
}

#[test]
fn a_rollout_moves_both_roles_and_a_removed_role_drains() {
    let mut world = world("vllm", ", min = 4", ", min = 4");
    world.edit(|it| it.placements.truncate(1));
    world.run(400);
    let from = ModelVersion::for_servers(&"chat".parse().unwrap());
    let roll = |world: &mut World, state: &str, stage: u32| {
        let fields = format!(
            "from = '{from}'\nto = '{NEW}'\nstate = '{state}'\nstage = {stage}\nsettings.steps = [50]"
        );
        world.put("rollout", &format!("model = 'chat'\nregions = ['us']\nstarted_unix_ms = 1\n{fields}"));
    };
    for (stage, replicas) in [(0, 6), (1, 8)] {
        roll(&mut world, "running", stage);
        world.run(100);
        assert!(world.prefill_nodes().len() == replicas && has_all_partners(&world), "{}", world.explain());
    }
    let starts = world.starts();
    roll(&mut world, "promoted", 1);
    world.edit(|it| (it.version, it.engine.args[1]) = (Some(NEW), "org/new".to_owned()));
    world.run(600);
    assert_eq!((world.prefill_nodes().len(), world.starts()), (4, starts), "{}", world.explain());
    world.edit(|it| it.prefill = None);
    world.until(200, |world| world.prefill_nodes().is_empty() && world.round.plans.len() == 1);
}

#[test]
fn a_new_version_of_sglang_starts_as_a_pair_or_not_at_all() {
    for (budget, expected) in [(6, (4, 1)), (7, (5, 2))] {
        let mut world = world("sglang", &format!(", min = 4, budget_per_hour = '{budget}'"), "");
        world.edit(|it| it.placements.truncate(1));
        world.put("drain", "scope = 'us/n1'");
        world.run(400);
        roll_out_half(&mut world);
        assert_eq!(decode_and_prefill(&world), expected, "{}", world.explain());
    }
}

#[test]
fn sglang_leaves_the_gpus_of_a_prefill_replica_in_its_zone() {
    for (min, has_rollout, expected) in [(8, false, (7, 1)), (6, true, (6, 1)), (5, true, (6, 2))] {
        let mut world = world("sglang", &format!(", min = {min}"), "");
        world.edit(|it| it.placements.truncate(1));
        world.put("drain", "scope = 'us/n1'");
        world.run(400);
        if has_rollout {
            roll_out_half(&mut world);
        }
        assert_eq!(decode_and_prefill(&world), expected, "{}", world.explain());
    }
}

#[test]
fn a_drained_replica_gives_its_gpus_to_its_replacement() {
    let mut world = world("sglang", ", min = 7", "");
    world.edit(|it| it.placements.truncate(1));
    world.put("drain", "scope = 'us/n1'");
    world.run(400);
    for is_prefill in [true, false] {
        let names = |world: &World| {
            let regions = world
                .round
                .plans
                .iter()
                .filter(|it| it.is_prefill() == is_prefill)
                .flat_map(|it| &it.regions);
            Vec::from_iter(regions.flat_map(|it| &it.replicas).map(|it| it.name.clone()))
        };
        let drained = names(&world).remove(0);
        world.put("drain", &format!("scope = 'us/{drained}'"));
        world.until(400, |world| !names(world).contains(&drained) && decode_and_prefill(world) == (7, 1));
    }
}
