//! The decisions, against a cloud in memory and with an invented clock. `tests/fleets/test_clouds.py` has the real APIs'
//! forms.

use super::*;
use crate::group::Group;
use std::collections::VecDeque;
use types::fleet::ScalerReport;

/// It puts a new instance into the zone that has the fewest, and finds out 20 s later whether that is full.
#[derive(Default)]
struct Fake {
    second: u64,
    /// Each with its zone, and the second in which its state began.
    instances: Vec<(Instance, usize, u64)>,
    full: Vec<usize>,
    /// It refuses a whole request that exceeds this.
    quota: Option<usize>,
    is_spot: bool,
    /// Every other description is this many seconds old.
    lag: usize,
    past: VecDeque<Description>,
    late_failure: Option<Failure>,
    created: u32,
    writes: Vec<String>,
}

fn failure(why: &str, zone: Option<usize>) -> Failure {
    Failure { why: why.to_owned(), zone: zone.map(|zone| zone.to_string()), is_quota: why == "quota" }
}

impl Fake {
    fn size(&self) -> u32 {
        self.instances.iter().filter(|(it, ..)| it.state != State::Leaving).count() as u32
    }

    fn tick(&mut self) {
        self.second += 1;
        let is_due = |since: u64| self.second >= since + 20;
        self.instances.retain(|(it, _, since)| it.state != State::Leaving || !is_due(*since));
        for (it, zone, since) in &mut self.instances {
            if it.state == State::Starting && is_due(*since) {
                let is_full = self.full.contains(zone);
                it.state = if is_full { State::Failed(failure("full", Some(*zone))) } else { State::Running };
                it.id = (!is_full).then(|| it.handle.clone());
            }
        }
        let instances = self.instances.iter().map(|(it, ..)| it.clone()).collect();
        let (size, may_shrink) = (self.size(), self.is_spot);
        self.past.push_front(Description { size, zones: 3, may_shrink, instances, ..Description::default() });
    }
}

impl Calls for Fake {
    const PACE: Pace = Pace { steady: Duration::ZERO, changing: Duration::ZERO };

    async fn describe(&mut self) -> Result<Description, Error> {
        let age = self.lag * (self.second as usize % 2);
        Ok(self.past[age.min(self.past.len() - 1)].clone())
    }

    async fn grow(&mut self, size: u32) -> Result<Option<Failure>, Error> {
        let more = size.checked_sub(self.size()).expect("the cloud would choose which instances go");
        self.writes.push(format!("+{more}"));
        if self.quota.is_some_and(|quota| self.instances.len() + more as usize > quota) {
            return Ok(Some(failure("quota", None)));
        }
        for _ in 0..if self.late_failure.is_some() { 0 } else { more } {
            let zone = (0..3).min_by_key(|zone| self.instances.iter().filter(|it| it.1 == *zone).count());
            let instance =
                Instance { handle: format!("i{}", self.created), id: None, state: State::Starting };
            self.instances.push((instance, zone.unwrap(), self.second));
            self.created += 1;
        }
        Ok(None)
    }

    async fn delete(&mut self, handles: &[String]) -> Result<(), Error> {
        self.writes.push(format!("-{}", handles.join(",")));
        for (it, _, since) in self.instances.iter_mut().filter(|(it, ..)| handles.contains(&it.handle)) {
            if self.late_failure.is_none() {
                (it.state, *since) = (State::Leaving, self.second);
            }
        }
        Ok(())
    }

    async fn late_failure(&mut self, _: UnixMs) -> Result<Option<Failure>, Error> {
        Ok(self.late_failure.clone())
    }
}

struct World {
    group: Group<ByName<Fake>>,
    start: Instant,
}

impl World {
    fn new(fake: Fake) -> Self {
        Self { group: Group::new(ByName::new(fake)), start: Instant::now() }
    }

    fn fake(&mut self) -> &mut Fake {
        &mut self.group.cloud.calls
    }

    async fn sync(&mut self, wanted: u32, stopping: &[&str]) -> Result<ScalerReport, Error> {
        let stopping = stopping.iter().map(ToString::to_string).collect();
        self.fake().tick();
        let now = self.start + Duration::from_secs(self.group.cloud.calls.second);
        let goal = Goal { wanted: Some(wanted), stopping, ..Goal::default() };
        Ok(self.group.sync(&goal, UnixMs(0), now).await?.0)
    }

    /// Until the planner would take its request back, or for five minutes. Returns the units and why there are no more.
    async fn run(&mut self, wanted: u32, stopping: &[&str]) -> String {
        let mut said = String::new();
        for _ in 0..300 {
            let report = self.sync(wanted, stopping).await.unwrap();
            assert_eq!(report.other_writer, None);
            said = report.units.iter().map(|unit| &*unit.id).collect::<Vec<_>>().join(" ");
            if let Some(why) = report.no_capacity {
                return format!("{said}: {why}");
            }
        }
        said
    }

    fn writes(&mut self) -> String {
        std::mem::take(&mut self.fake().writes).join(" ")
    }
}

#[tokio::test]
async fn only_drained_instances_go_and_old_descriptions_repeat_no_write() {
    for lag in [0, 15] {
        let mut world = World::new(Fake { lag, ..Fake::default() });
        assert_eq!(world.run(3, &[]).await, "i0 i1 i2");
        assert_eq!(world.run(1, &[]).await, "i0 i1 i2");
        assert_eq!(world.run(2, &["i0"]).await, "i1 i2");
        assert_eq!(world.run(2, &["i2"]).await, "i1 i3");
        assert_eq!(world.writes(), "+3 -i0 +1 -i2");
        world.sync(4, &[]).await.unwrap();
        assert_eq!(world.run(2, &[]).await, "i1 i3", "instances that do not exist need no drain");
    }
}

#[tokio::test]
async fn each_zone_gets_its_try() {
    for lag in [0, 15] {
        let mut world = World::new(Fake { full: vec![0, 1], lag, ..Fake::default() });
        assert_eq!(world.run(1, &[]).await, "i2");
        assert_eq!(world.writes(), "+1 +1 +1 -i0,i1");
    }
}

#[tokio::test]
async fn all_zones_full_is_no_capacity_and_does_not_count_against_the_next_request() {
    for is_cleaned_up in [true, false] {
        let mut world = World::new(Fake { full: vec![0, 1, 2], ..Fake::default() });
        assert_eq!(world.run(2, &[]).await, ": full");
        assert_eq!(world.writes(), "+2 +2");
        world.fake().late_failure = (!is_cleaned_up).then(|| failure("locked", None));
        world.sync(0, &[]).await.unwrap();
        (world.fake().full, world.fake().late_failure) = (Vec::new(), None);
        assert_eq!(world.run(1, &[]).await, "i4");
        assert_eq!(world.fake().size(), 1);
    }
}

#[tokio::test]
async fn a_quota_is_used_up_and_a_replacement_waits_for_its_part() {
    let mut world = World::new(Fake { quota: Some(3), ..Fake::default() });
    assert_eq!(world.run(8, &[]).await, ": quota");
    assert_eq!(world.writes(), "+8 +4 +2 +2 +1 +1");
    assert_eq!(world.run(3, &[]).await, "i0 i1 i2");
    assert_eq!(world.run(3, &["i1"]).await, "i0 i2 i3");
}

#[tokio::test]
async fn an_instance_that_the_cloud_takes_away_is_replaced() {
    let mut world = World::new(Fake { is_spot: true, ..Fake::default() });
    world.run(2, &[]).await;
    world.fake().instances[0].0.state = State::Lost;
    assert_eq!(world.run(2, &[]).await, "i1 i2");
    world.fake().instances.remove(0);
    assert_eq!(world.run(2, &[]).await, "i2 i3");
    assert_eq!(world.writes(), "+2 +1 -i0 +1");

    world.fake().is_spot = false;
    world.fake().instances.remove(0);
    for _ in 0..12 {
        world.sync(2, &[]).await.unwrap();
    }
    assert!(world.sync(2, &[]).await.unwrap().other_writer.is_some(), "only spot instances vanish");
}

#[tokio::test]
async fn a_lost_instance_is_replaced_only_once() {
    let mut world = World::new(Fake { is_spot: true, ..Fake::default() });
    world.run(1, &[]).await;
    let fake = world.fake();
    (fake.instances[0].0.state, fake.instances[0].2) = (State::Leaving, fake.second);
    // The planner has missed its agent, and wants a second one beside it.
    assert!(world.sync(2, &[]).await.unwrap().units.is_empty());
    assert_eq!(world.run(1, &[]).await, "i1");
    assert_eq!(world.writes(), "+1 +1");
}

#[tokio::test]
async fn an_instance_whose_deletion_fails_late_comes_back_as_our_own() {
    let mut world = World::new(Fake::default());
    world.run(2, &[]).await;
    world.sync(1, &["i0"]).await.unwrap();
    for _ in 0..40 {
        let fake = world.fake();
        fake.instances[0].2 = fake.second;
        world.sync(1, &[]).await.unwrap();
    }
    world.fake().instances[0].0.state = State::Running;
    assert_eq!(world.run(1, &[]).await, "i0 i1");
    assert_eq!(world.run(1, &["i0"]).await, "i1");
}

#[tokio::test]
async fn a_few_wrong_descriptions_cost_no_instance() {
    let errors: [fn(&mut Fake); 3] = [
        |fake| fake.instances.clear(),
        |fake| fake.instances[0].0.state = State::Lost,
        |fake| fake.instances[1].0.state = State::Failed(failure("extension", None)),
    ];
    let mut world = World::new(Fake { is_spot: true, ..Fake::default() });
    for error in errors {
        assert_eq!(world.run(2, &[]).await, "i0 i1");
        let truth = world.fake().instances.clone();
        error(world.fake());
        for _ in 0..10 {
            assert_eq!(world.sync(2, &[]).await.unwrap().units.len(), 2);
        }
        world.fake().instances = truth;
    }
    assert_eq!(world.writes(), "+2");
}

#[tokio::test]
async fn a_write_that_fails_after_it_was_accepted_is_reported() {
    let mut world = World::new(Fake::default());
    world.run(1, &[]).await;
    world.fake().late_failure = Some(failure("locked", None));
    assert_eq!(world.run(2, &[]).await, "i0: locked");
    let report = world.sync(0, &["i0"]).await.unwrap();
    assert_eq!((report.replicas, report.units.len()), (Some(1), 1), "its pool must not be forgotten yet");
    assert!(world.sync(0, &["i0"]).await.unwrap_err().to_string().ends_with("locked"));
}
