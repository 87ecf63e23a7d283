//! Batch requests beside others, at an engine that serves in the order of arrival.

use super::*;
use crate::{BatchId, InFlight, Observation, Yields};

const NODE: &str = "us-east/n1";

/// One server, and a flood of batch requests that wait for it.
struct Flooded {
    world: World,
    /// What the engine runs at once; `None` if it has no metrics.
    slots: Option<u32>,
    yields: Yields,
    batch: Vec<InFlight>,
    higher: Vec<InFlight>,
    /// Requests of other clients.
    others: u32,
    now: u64,
}

fn request_with_priority(priority: Priority) -> RouteRequest<'static> {
    RouteRequest { priority, ..request() }
}

impl Flooded {
    fn new(limit: u32, slots: Option<u32>, yields: Yields) -> Self {
        let mut world = World::with_table(table(&[NODE]));
        world.add_model();
        world.change(NODE, |node| node.kind = server(limit));
        Self { world, slots, yields, batch: Vec::new(), higher: Vec::new(), others: 0, now: 0 }
    }

    /// Lets seconds pass. In each, the edge sees the metrics, the oldest batch request ends, and waiting ones are sent.
    /// Returns the batch requests at the server after each.
    fn run(&mut self, seconds: u64) -> Vec<usize> {
        let second = |_| {
            self.now += 1;
            let (node, now) = (key(NODE), at(self.now));
            let all = (self.batch.len() + self.higher.len()) as u32 + self.others;
            let (running, waiting) =
                self.slots.map(|slots| (all.min(slots), all.saturating_sub(slots))).unzip();
            let seen = Observation { running, waiting, has_output: true, ..Observation::default() };
            let preempted = self.world.health.server_observed(&node, &seen, now);
            self.end(&preempted);
            self.end(self.batch.first().and_then(InFlight::batch_id).as_slice());
            loop {
                match self.world.route(request_with_priority(Priority::Batch), self.now, 0) {
                    Ok(choice) => self.batch.push(self.world.health.begin(&node, choice.cost, now)),
                    Err(refused) => break assert_eq!(refused, NoRoute::Busy),
                }
                self.world.health.set_yielding(&node, self.batch.last().unwrap(), self.yields, now);
            }
            self.batch.len()
        };
        (0..seconds).map(second).collect()
    }

    fn end(&mut self, ids: &[BatchId]) {
        for held in self.batch.extract_if(.., |held| ids.contains(&held.batch_id().unwrap())) {
            self.world.health.end(&key(NODE), held, Outcome::Unknown, at(self.now));
        }
    }

    /// Sends an interactive request. Returns how many it has preempted.
    fn interactive(&mut self) -> Result<usize, NoRoute> {
        let choice = self.world.route(request_with_priority(Priority::Interactive), self.now, 0)?;
        self.higher.push(self.world.health.begin(&choice.node, choice.cost, at(self.now)));
        let preempted = self.world.health.preempt(&choice.node, at(self.now));
        let youngest = self.batch.iter().rev().filter_map(InFlight::batch_id).take(preempted.len());
        assert_eq!(preempted, youngest.collect::<Vec<_>>());
        self.end(&preempted);
        Ok(preempted.len())
    }

    fn end_interactive(&mut self) {
        for held in self.higher.drain(..) {
            self.world.health.end(&key(NODE), held, Outcome::Served, at(self.now));
        }
    }
}

#[test]
fn batch_has_all_slots_until_others_come_and_then_leaves_one_free() {
    for (limit, slots) in [(256, Some(4)), (4, None), (4, Some(4))] {
        let mut server = Flooded::new(limit, slots, Yields::ToTheEnd);
        assert_eq!(server.run(5)[2..], [4, 4, 4]);
        assert_eq!((server.interactive(), server.run(2)), (Ok(1), vec![3, 3]));
        server.end_interactive();
        assert_eq!(server.run(50), [3; 50]);
        assert_eq!([(); 4].map(|()| server.interactive()), [Ok(0), Ok(1), Ok(1), Ok(1)]);
        assert_eq!(server.run(1), [0]);
        server.end_interactive();
        let late = server.run(310);
        assert!(
            late[..299].iter().filter(|batch| **batch != 3).count() <= 4,
            "two tests of the slots: {late:?}"
        );
        assert_eq!(late[309], 4, "five minutes without others");
    }
}

#[test]
fn what_cannot_be_preempted_never_takes_the_last_slot_and_others_wait_for_the_rest() {
    assert_eq!(Flooded::new(4, None, Yields::UntilBegun).run(2), [3, 3]);
    let mut server = Flooded::new(4, None, Yields::Never);
    assert_eq!(server.run(2), [3, 3]);
    assert_eq!([(); 2].map(|()| server.interactive()), [Ok(0), Err(NoRoute::Busy)]);
    server.end(&server.batch.iter().filter_map(InFlight::batch_id).collect::<Vec<_>>());
    assert_eq!([(); 4].map(|()| server.interactive()), [Ok(0), Ok(0), Ok(0), Err(NoRoute::Full)]);
}

#[test]
fn a_server_with_one_slot_serves_both_classes() {
    let mut server = Flooded::new(1, None, Yields::ToTheEnd);
    assert_eq!((server.run(1), server.interactive(), server.run(1)), (vec![1], Ok(1), vec![0]));
    server.end_interactive();
    assert_eq!(server.run(2), [1, 1]);
}

#[test]
fn the_slots_of_an_engine_are_found_again_when_they_change() {
    let mut server = Flooded::new(1000, Some(200), Yields::ToTheEnd);
    assert_eq!(server.run(10)[9], 200);
    server.slots = Some(10);
    assert_eq!(server.run(3)[2], 10);
    server.slots = Some(100);
    assert_eq!(server.run(40)[39], 100);
    assert_eq!(
        (server.interactive(), server.run(20)[19]),
        (Ok(6), 90),
        "its own slot, and half of the spare ones"
    );
    assert_eq!(
        [(); 9].map(|()| server.interactive().unwrap()),
        [0, 0, 0, 0, 1, 1, 1, 1, 1],
        "half stay free"
    );
}

#[test]
fn requests_of_other_edges_count_but_do_not_starve_batch() {
    let mut server = Flooded::new(256, Some(8), Yields::ToTheEnd);
    server.others = 3;
    assert_eq!(server.run(10)[9], 4);
    server.others = 50;
    assert_eq!(server.run(10)[9], 1);
}

#[test]
fn batch_goes_where_there_is_room_and_agents_always_have_some() {
    let mut server = Flooded::new(4, None, Yields::Never);
    server.run(1);
    server.world.table.nodes.insert(key("eu-west/n1"), agent());
    server.world.follow();
    let _busy: Vec<_> = (0..10)
        .map(|_| {
            server.world.health.begin(&key("eu-west/n1"), Cost { class: Priority::Batch, ..COST }, at(1))
        })
        .collect();
    assert_eq!(server.world.spread(request_with_priority(Priority::Batch), at(1))["eu-west/n1"], 1000);
}
