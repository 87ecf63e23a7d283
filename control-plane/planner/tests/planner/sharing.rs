//! Small models on one GPU, and hosts whose accelerators cannot simply be counted.

use crate::world::{CHAT, World};
use std::collections::BTreeSet;
use types::gpus::Vendor;

fn deploy(world: &mut World, model: &str, needs: &str) {
    world.deploy(&format!(
        "model = '{model}'\nneeds = {{ gpus = 1, {needs} }}\nplacements = [{{ region = 'us' }}]\nscaling = {{ min = 1, max = 1 }}"
    ));
}

/// The models on each GPU of `us/n0` that has any, sorted.
fn neighbours(world: &mut World) -> Vec<String> {
    let agent = world.agent("us/n0");
    let on_gpu = |gpu: &types::gpus::GpuReport| {
        let users = agent.processes.iter().filter(|(name, _)| gpu.is_used_by(name));
        Vec::from_iter(users.map(|(_, it)| it.order.model.as_str())).join(" ")
    };
    BTreeSet::from_iter(agent.inventory.gpus.iter().map(on_gpu))
        .into_iter()
        .filter(|it| !it.is_empty())
        .collect()
}

#[test]
fn shares_fill_a_gpu_and_no_more() {
    let mut world = World::with_nodes(&["us"], 1, 1);
    for model in ["a", "b", "c", CHAT] {
        deploy(&mut world, model, "gpu_share_mib = 25000");
    }
    world.run(100);
    world.rests(300);
    assert_eq!(neighbours(&mut world), ["a b c"]);
    assert!(world.limit().ends_with("no GPU has 25000 MiB left to share"), "{}", world.explain());
    let row = &world.capacity().rows[0];
    assert_eq!((row.used, row.shared, row.unshared_mib), (1, 1, 2_481));

    deploy(&mut world, CHAT, "gpu_share_mib = 80000");
    world.until(5, |world| world.limit().contains("large enough for a share of 80000 MiB"));
}

#[test]
fn a_share_takes_no_free_gpu_while_a_shared_one_has_room_on_any_node() {
    for (nodes, pause) in [(2, 60), (3, 60), (3, 0)] {
        let mut world = World::with_nodes(&["us"], nodes, 2);
        deploy(&mut world, "whole", "");
        for model in ["a", "b", "c", "d"] {
            world.run(pause);
            deploy(&mut world, model, "gpu_share_mib = 5000");
        }
        world.run(200);
        let row = &world.capacity().rows[0];
        assert_eq!((row.replicas, row.used), (5, 2), "{nodes} nodes\n{}", world.explain());
    }
}

#[test]
fn an_older_agent_gives_each_share_a_whole_gpu() {
    let mut world = World::with_nodes(&["us"], 1, 2);
    world.agent("us/n0").inventory.gpus.iter_mut().for_each(|gpu| gpu.is_divisible = false);
    for model in ["a", "b", CHAT] {
        deploy(&mut world, model, "gpu_share_mib = 1000");
    }
    world.run(100);
    world.rests(300);
    assert_eq!((neighbours(&mut world).len(), world.pool("us").replicas.len()), (2, 0));
}

#[test]
fn private_models_share_only_with_those_of_their_tenant_unless_the_operator_says_so() {
    let mut world = World::with_nodes(&["us"], 1, 4);
    for model in ["a1", "a2", "b1", "both"] {
        world.put("model", &format!("name = '{model}'\nprivate = true"));
    }
    world.put("tenant", "name = 'a'\nprivate_models = ['a1', 'a2', 'both']");
    world.put("tenant", "name = 'b'\nprivate_models = ['b1', 'both']");
    for model in ["a1", "a2", "b1", "both", CHAT] {
        deploy(&mut world, model, "gpu_share_mib = 1000");
    }
    world.run(100);
    assert_eq!(neighbours(&mut world), ["a1 a2", "b1", "both", "chat"]);

    world.agent("us/n0").inventory.gpus.push(crate::world::Agent::new(1, 0).inventory.gpus.remove(0));
    for model in ["b1", CHAT] {
        deploy(&mut world, model, "gpu_share_mib = 1000, gpu_group = 'open'");
    }
    world.run(200);
    assert_eq!(neighbours(&mut world), ["a1 a2", "b1 chat", "both"]);

    world.put("tenant", "name = 'b'\nprivate_models = ['a2', 'b1', 'both']");
    world.run(200);
    assert_eq!(neighbours(&mut world), ["a1", "a2", "b1 chat", "both"]);
}

#[test]
fn a_host_with_tpus_runs_one_replica_and_a_second_vendor_only_those_that_name_it() {
    let mut world = World::with_nodes(&["us"], 2, 4);
    world.agent("us/n0").inventory.gpus.iter_mut().for_each(|gpu| gpu.vendor = Vendor::Tpu);
    for gpu in &mut world.agent("us/n1").inventory.gpus[1..] {
        (gpu.vendor, gpu.name) = (Vendor::Amd, "AMD Instinct MI300X".to_owned());
    }
    world.deploy("placements = [{ region = 'us' }]\nscaling = { min = 8, max = 8 }");
    deploy(&mut world, "rocm", "gpu_type = 'MI300X'");
    world.run(100);
    world.rests(300);
    assert_eq!((world.nodes("us"), world.serving_in("us", "rocm")), (vec!["n0", "n1"], 1));
}
