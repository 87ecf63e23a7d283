//! Plans which replicas to start and which to drain.
//!
//! Pure: [`plan`] compares what is [desired](crate::desired) with what runs. [`crate::replicas`] carries out the plan,
//! and makes a new one whenever either has changed.
//!
//! Invariant: a replica that should stay as it is, is not touched. If its settings or its version change, it serves
//! until edges know that its successor does, so that the node keeps its capacity. But if the successor's first start
//! fails, the old replica drains: the two may not fit on the node together.

use crate::desired::{Desired, ReplicaSet, ReplicaSpec};
use crate::replica_status::Progress;
use std::collections::BTreeMap;
use types::ModelName;

/// A replica that is there now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Current {
    pub spec: ReplicaSpec,
    pub progress: Progress,
    /// It has only just begun to serve, so edges may still ask for the version before it.
    pub is_new: bool,
}

/// Replicas by number.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub start: BTreeMap<u16, ReplicaSpec>,
    pub drain: Vec<u16>,
    /// No port is free for these.
    pub waiting: Vec<ReplicaSet>,
}

/// Compares what should run with what runs, on a node with this many engine ports.
pub fn plan(desired: &Desired, current: &BTreeMap<u16, Current>, ports: u16) -> Plan {
    let mut plan = Plan::default();
    let mut free = (0..ports).filter(|number| !current.contains_key(number));
    // For each model, the replicas that get no requests yet. As many old replicas serve on until these do.
    let mut bridged: BTreeMap<&ModelName, usize> = BTreeMap::new();
    for ReplicaSet { spec, count } in &desired.replicas {
        let same = numbers(current, |it| it.spec == *spec && it.progress != Progress::Draining);
        let (kept, surplus) = same.split_at(same.len().min(usize::from(*count)));
        // The highest numbers go, so that low numbers are used first.
        plan.drain.extend(surplus);

        let missing = usize::from(*count) - kept.len();
        let started: Vec<u16> = free.by_ref().take(missing).collect();
        let waiting = u16::try_from(missing - started.len()).unwrap_or(u16::MAX);
        if waiting > 0 {
            plan.waiting.push(ReplicaSet { spec: spec.clone(), count: waiting });
        }
        let is_starting = |it: &Current| it.progress == Progress::Starting || it.is_new;
        let starting = kept.iter().filter(|number| is_starting(&current[number])).count();
        *bridged.entry(&spec.served_name).or_default() += starting + started.len();
        plan.start.extend(started.into_iter().map(|number| (number, spec.clone())));
    }
    for (model, bridged) in bridged {
        let is_old = |it: &Current| {
            it.spec.served_name == *model && desired.replicas.iter().all(|set| set.spec != it.spec)
        };
        let serving = numbers(current, |it| is_old(it) && it.progress == Progress::Serving);
        plan.drain.extend(&serving[serving.len().min(bridged)..]);
        let never_served = |progress| matches!(progress, Progress::Starting | Progress::Failing);
        plan.drain.extend(numbers(current, |it| is_old(it) && never_served(it.progress)));
    }
    let is_wanted =
        |it: &Current| desired.replicas.iter().any(|set| set.spec.served_name == it.spec.served_name);
    plan.drain.extend(numbers(current, |it| !is_wanted(it) && it.progress != Progress::Draining));
    plan
}

fn numbers(current: &BTreeMap<u16, Current>, matches: impl Fn(&Current) -> bool) -> Vec<u16> {
    current.iter().filter(|(_, it)| matches(it)).map(|(number, _)| *number).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::desired::tests::{node, resources};
    use proptest::prelude::*;
    use std::time::Duration;
    use types::ModelVersion;
    use types::intent::{Resource, Share, Split, Version};

    const PORTS: u16 = 4;

    fn spec(model: u8, variant: u8) -> ReplicaSpec {
        ReplicaSpec {
            version: ModelVersion::from_digest([variant; 32]),
            model_dir: format!("/models/{model}-{variant}").into(),
            served_name: format!("m{model}").parse().unwrap(),
            slots: 8,
            threads: 1,
            kv_tokens: None,
            settings: Default::default(),
            step_time: Duration::ZERO,
            restarts: 0,
        }
    }

    fn want(sets: &[(u8, u8, u16)]) -> Desired {
        let set = |(model, variant, count): &(u8, u8, u16)| ReplicaSet {
            spec: spec(*model, *variant),
            count: *count,
        };
        Desired { is_known: true, replicas: sets.iter().map(set).collect(), ..Desired::default() }
    }

    fn current(ports: &[(u16, u8, u8, Progress)]) -> BTreeMap<u16, Current> {
        let current = |(number, model, variant, progress): &(u16, u8, u8, Progress)| {
            (*number, Current { spec: spec(*model, *variant), progress: *progress, is_new: false })
        };
        ports.iter().map(current).collect()
    }

    /// The numbers to start, the numbers to drain, and how many replicas wait.
    fn planned(desired: &Desired, current: &BTreeMap<u16, Current>) -> (Vec<u16>, Vec<u16>, u16) {
        let mut plan = plan(desired, current, PORTS);
        plan.drain.sort_unstable();
        let waiting = plan.waiting.iter().map(|set| set.count).sum();
        (plan.start.into_keys().collect(), plan.drain, waiting)
    }

    use Progress::{Draining, Failing, Serving, Starting};

    #[test]
    fn an_empty_node_is_filled_from_the_lowest_number() {
        assert_eq!(planned(&want(&[(0, 0, 2)]), &current(&[])), (vec![0, 1], vec![], 0));
        assert_eq!(planned(&want(&[(0, 0, 1), (1, 1, 1)]), &current(&[])), (vec![0, 1], vec![], 0));
    }

    #[test]
    fn fewer_replicas_drain_the_highest_numbers() {
        let three = current(&[(0, 0, 0, Serving), (1, 0, 0, Failing), (3, 0, 0, Serving)]);
        assert_eq!(planned(&want(&[(0, 0, 1)]), &three), (vec![], vec![1, 3], 0));
        assert_eq!(planned(&want(&[]), &three), (vec![], vec![0, 1, 3], 0));
    }

    #[test]
    fn old_replicas_serve_until_new_ones_do() {
        let new = want(&[(0, 1, 2)]);
        let old = current(&[(0, 0, 0, Serving), (1, 0, 0, Serving)]);
        assert_eq!(planned(&new, &old), (vec![2, 3], vec![], 0));
        let mut both =
            current(&[(0, 0, 0, Serving), (1, 0, 0, Serving), (2, 0, 1, Starting), (3, 0, 1, Starting)]);
        assert_eq!(planned(&new, &both), (vec![], vec![], 0));
        both.get_mut(&2).unwrap().progress = Serving;
        assert_eq!(planned(&new, &both), (vec![], vec![1], 0));
        both.get_mut(&1).unwrap().progress = Draining;
        both.get_mut(&3).unwrap().progress = Serving;
        assert_eq!(planned(&new, &both), (vec![], vec![0], 0));
    }

    #[test]
    fn an_old_replica_drains_if_its_successor_cannot_start_beside_it() {
        let failing = current(&[(0, 0, 0, Serving), (1, 0, 1, Failing)]);
        assert_eq!(planned(&want(&[(0, 1, 1)]), &failing), (vec![], vec![0], 0));
    }

    #[test]
    fn without_a_free_port_old_replicas_drain_first_and_new_ones_wait() {
        let full = current(&[(0, 0, 0, Serving), (1, 0, 0, Serving), (2, 0, 0, Serving), (3, 1, 0, Serving)]);
        let new = want(&[(0, 1, 3), (1, 0, 1)]);
        assert_eq!(planned(&new, &full), (vec![], vec![0, 1, 2], 3));
        let mut draining = full;
        (0..3).for_each(|number| draining.get_mut(&number).unwrap().progress = Draining);
        assert_eq!(planned(&new, &draining), (vec![], vec![], 3), "they are not drained twice");
        draining.remove(&1);
        assert_eq!(planned(&new, &draining), (vec![1], vec![], 2));
    }

    #[test]
    fn a_draining_replica_is_replaced_and_not_kept() {
        let draining = current(&[(0, 0, 0, Draining)]);
        assert_eq!(planned(&want(&[(0, 0, 1)]), &draining), (vec![1], vec![], 0));
    }

    #[test]
    fn other_versions_run_beside_the_deployed_one_and_stay_when_they_are_promoted() {
        let (model, new): (ModelName, _) = ("tiny".parse().unwrap(), ModelVersion::from_digest([8; 32]));
        let mut resources = resources("us-east", 3, "file:///old");
        resources.push(Resource::Version(Box::new(Version::new(new, model.clone(), "file:///new".into()))));
        let of = |resources: &[Resource], percent| {
            let split = Split { shares: vec![Share { version: new, percent }], ..Split::new(model.clone()) };
            crate::desired::desired(resources.iter().chain([&Resource::Split(split.into())]), &node())
                .unwrap()
        };
        let counts = |percent| Vec::from_iter(of(&resources, percent).replicas.iter().map(|set| set.count));
        assert_eq!([0, 5, 34, 100].map(counts), [vec![3], vec![3, 1], vec![3, 2], vec![3, 3]]);

        let started = plan(&of(&resources, 100), &BTreeMap::new(), 6).start;
        let serving = started
            .into_iter()
            .map(|(number, spec)| (number, Current { spec, progress: Serving, is_new: false }));
        let Resource::Deployment(deployment) = &mut resources[2] else { panic!() };
        deployment.version = Some(new);
        let promoted = plan(&of(&resources, 100), &serving.collect(), 6);
        assert_eq!(promoted, Plan { drain: vec![0, 1, 2], ..Plan::default() });
    }

    #[test]
    fn another_version_that_serves_does_not_end_the_old_replicas_early() {
        let running = current(&[(0, 0, 0, Serving), (1, 0, 2, Serving), (2, 0, 1, Starting)]);
        assert_eq!(planned(&want(&[(0, 1, 1), (0, 2, 1)]), &running), (vec![], vec![], 0));
    }

    #[test]
    fn an_old_replica_serves_until_edges_know_of_its_successor() {
        let mut running = current(&[(0, 0, 0, Serving), (1, 0, 1, Serving)]);
        assert_eq!(planned(&want(&[(0, 1, 1)]), &running), (vec![], vec![0], 0));
        running.get_mut(&1).unwrap().is_new = true;
        assert_eq!(planned(&want(&[(0, 1, 1)]), &running), (vec![], vec![], 0));
    }

    /// What happens to a node between two plans.
    #[derive(Debug, Clone)]
    enum Step {
        Want(Vec<(u8, u8, u16)>),
        Serves(prop::sample::Index),
        Fails(prop::sample::Index),
        /// A draining one is gone.
        Ends(prop::sample::Index),
    }

    fn step() -> impl Strategy<Value = Step> {
        let sets = [prop::option::of((0..3u8, 0..4u16)), prop::option::of((0..3u8, 0..4u16))];
        let want = sets.prop_map(|sets| {
            let set = |(model, set): (usize, Option<(u8, u16)>)| {
                set.map(|(variant, count)| (model as u8, variant, count))
            };
            sets.into_iter().enumerate().filter_map(set).filter(|(_, _, count)| *count > 0).collect()
        });
        prop_oneof![
            2 => want.prop_map(Step::Want),
            3 => any::<prop::sample::Index>().prop_map(Step::Serves),
            1 => any::<prop::sample::Index>().prop_map(Step::Fails),
            3 => any::<prop::sample::Index>().prop_map(Step::Ends),
        ]
    }

    /// Carries out a plan and checks its invariants. Returns whether there was anything to do.
    fn carry_out(current: &mut BTreeMap<u16, Current>, desired: &Desired) -> Result<bool, TestCaseError> {
        let plan = plan(desired, current, PORTS);
        for (number, spec) in &plan.start {
            prop_assert!(*number < PORTS);
            let before =
                current.insert(*number, Current { spec: spec.clone(), progress: Starting, is_new: false });
            prop_assert!(before.is_none(), "the number was taken");
        }
        for number in &plan.drain {
            let ended = current.get_mut(number).unwrap();
            prop_assert_ne!(ended.progress, Draining, "drained twice");
            // A replica that should run is only drained if enough others with lower numbers run.
            if let Some(set) = desired.replicas.iter().find(|set| set.spec == ended.spec) {
                let spec = set.spec.clone();
                let lower =
                    current.range(..number).filter(|(_, it)| it.spec == spec && it.progress != Draining);
                prop_assert!(lower.count() >= usize::from(set.count), "a wanted replica was drained");
            }
            current.get_mut(number).unwrap().progress = Draining;
        }
        Ok(!plan.start.is_empty() || !plan.drain.is_empty())
    }

    fn is_reached(current: &BTreeMap<u16, Current>, desired: &Desired) -> bool {
        let count = |spec: &ReplicaSpec| current.values().filter(|it| it.spec == *spec).count();
        let total: u32 = desired.replica_count();
        let ports = u32::from(PORTS);
        current.values().all(|it| desired.replicas.iter().any(|set| set.spec == it.spec))
            && current.len() as u32 == total.min(ports)
            && (total > ports
                || desired.replicas.iter().all(|set| count(&set.spec) == usize::from(set.count)))
    }

    proptest! {
        #[test]
        fn the_desired_replicas_are_reached_and_none_of_them_is_restarted(
            steps in prop::collection::vec(step(), 0..60),
            which_fail in any::<u8>(),
        ) {
            let mut desired = Desired::default();
            let mut current = BTreeMap::new();
            let pick = |current: &BTreeMap<u16, Current>, which: prop::sample::Index, is_meant: &dyn Fn(Progress) -> bool| {
                let meant = numbers(current, |it| is_meant(it.progress));
                (!meant.is_empty()).then(|| meant[which.index(meant.len())])
            };
            for step in steps {
                match step {
                    Step::Want(sets) => desired = want(&sets),
                    Step::Serves(which) => if let Some(number) = pick(&current, which, &|it| matches!(it, Starting | Failing)) {
                        current.get_mut(&number).unwrap().progress = Serving;
                    },
                    Step::Fails(which) => if let Some(number) = pick(&current, which, &|it| matches!(it, Starting | Serving)) {
                        current.get_mut(&number).unwrap().progress = Failing;
                    },
                    Step::Ends(which) => if let Some(number) = pick(&current, which, &|it| it == Draining) {
                        current.remove(&number);
                    },
                }
                carry_out(&mut current, &desired)?;
                prop_assert!(!carry_out(&mut current, &desired)?, "a plan that was carried out leaves nothing to do");
            }
            // The intent no longer changes, and every start succeeds or fails.
            let mut rounds = 0;
            loop {
                current.retain(|_, it| it.progress != Draining);
                for (number, it) in &mut current {
                    if it.progress == Starting {
                        it.progress = if which_fail & (1 << number) == 0 { Serving } else { Failing };
                    }
                }
                if !carry_out(&mut current, &desired)? && current.values().all(|it| matches!(it.progress, Serving | Failing)) {
                    break;
                }
                rounds += 1;
                prop_assert!(rounds < 20, "{:?} does not become {:?}", current, desired);
            }
            prop_assert!(is_reached(&current, &desired), "{:?} is not {:?}", current, desired);
        }
    }
}
