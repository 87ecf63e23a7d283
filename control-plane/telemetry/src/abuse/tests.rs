use super::*;
use crate::activity::Activities;
use std::net::IpAddr;
use std::ops::Range;

/// Ten edges and a voter, which has watched since `START`.
struct World {
    edges: Vec<Activities>,
    watch: AbuseDetector,
    now: u64,
    created: u64,
    is_suspended: bool,
    excuses: excuses::Excuses,
}

const START: u64 = 100 * DAY_MS;

fn key(number: u32) -> KeyId {
    KeyId::from_random(std::array::from_fn(|at| number.to_le_bytes()[at % 4]))
}

impl World {
    fn new(created: u64) -> Self {
        let edges = (0..10).map(|_| Activities::default()).collect();
        let mut world = Self {
            edges,
            watch: AbuseDetector::default(),
            now: START,
            created,
            is_suspended: false,
            excuses: Default::default(),
        };
        world.run(1);
        world
    }

    /// Key 0 sends a request from each network to each edge.
    fn send(&mut self, networks: Range<u32>, tokens: u64, is_blocked: bool) -> &mut Self {
        for (number, edge) in (0..).zip(&mut self.edges) {
            for network in networks.clone() {
                edge.count(
                    key(0).into(),
                    Some(IpAddr::V4((network << 8 | number).into())),
                    tokens,
                    is_blocked,
                );
            }
        }
        self
    }

    fn run(&mut self, seconds: u64) -> &mut Self {
        let (created, is_suspended) = (UnixMs(self.created), self.is_suspended);
        self.excuses.forget(UnixMs(self.now));
        let is_excused =
            self.excuses.for_key(created, &["tenant/acme", "guard/own"].map(|it| it.parse().unwrap()));
        let known = |_| Some(KeyFacts { tenant: "acme".parse().unwrap(), created, is_suspended, is_excused });
        for _ in 0..seconds {
            self.now += 1_000;
            self.watch.round(UnixMs(self.now), known);
            for (key, activity) in self.edges.iter_mut().flat_map(|edge| edge.report(self.now / 1_000)) {
                self.watch.add(key, &activity, known);
            }
        }
        self
    }

    /// The voter also restarts, with what it has saved.
    fn wait(&mut self, hours: u64) -> &mut Self {
        self.run(20);
        for _ in 0..hours {
            self.now += HOUR_MS;
            self.run(1);
        }
        self.watch = serde_json::from_str(&serde_json::to_string(&self.watch).unwrap()).unwrap();
        self
    }

    /// The measure, and whether a suspension is due.
    fn verdict(&mut self) -> Option<(Measure, bool)> {
        let found = self.run(20).watch.suspicions().into_iter().find(|it| it.key == key(0))?;
        Some((found.measure, found.calls_for_suspension(UnixMs(self.now))))
    }
}

#[test]
fn fifty_new_networks_are_listed_within_two_minutes_among_10_000_busy_keys() {
    for phase in (0..60).step_by(7) {
        let mut world = World::new(START + 1_000);
        world.send(0..3, 1, false).wait(30).run(phase);
        (1..10_000).for_each(|number| world.edges[0].count(key(number).into(), None, 500, false));
        for network in 100..150 {
            world.edges[0].count(key(0).into(), Some(IpAddr::V6((network << 80).into())), 1, false);
            world.run(2);
        }
        assert_eq!(world.verdict(), Some((Measure::Networks, true)), "{phase}");
    }
}

#[test]
fn a_key_is_measured_against_its_own_past_week() {
    for (measure, usual, burst) in [
        (Measure::Networks, (0..15, 0, false), (0..90, 0, false)),
        (Measure::Tokens, (0..1, 50_000, false), (0..1, 250_000, false)),
        (Measure::Blocked, (0..2, 0, true), (0..10, 0, true)),
    ] {
        let after = |hours, (networks, tokens, is_blocked): (Range<u32>, _, _), times| {
            let mut world = World::new(START + 1_000);
            assert_eq!(
                world.send(usual.0.clone(), usual.1, usual.2).verdict(),
                None,
                "it is below the floor"
            );
            world.wait(hours);
            for time in 0..times {
                let shift = if measure == Measure::Networks { time * 100 } else { 0 };
                world.send(networks.start + shift..networks.end + shift, tokens, is_blocked);
            }
            world.verdict().map(|(measure, _)| measure)
        };
        assert_eq!(after(7 * 24, usual.clone(), 4), None, "{measure}");
        assert_eq!(after(7 * 24, burst, 1), Some(measure));
        assert_eq!(after(9 * 24, usual.clone(), 4), Some(measure), "the peak is forgotten");
    }
}

#[test]
fn a_voter_that_knows_too_little_of_a_key_does_not_suspend_it() {
    let after = |hours| World::new(0).wait(hours).send(0..50, 0, false).verdict();
    assert_eq!([after(1), after(3)], [None, Some((Measure::Networks, false))]);
    assert_eq!(after(7 * 24), Some((Measure::Networks, true)));
    let mut world = World::new(START + 1_000);
    world.now += 2 * DAY_MS;
    assert_eq!(world.send(0..50, 0, false).verdict(), None, "it was down for two days");
}

#[test]
fn a_key_that_an_operator_has_unsuspended_stays_so() {
    let mut world = World::new(START + 1_000);
    assert_eq!(world.send(0..50, 0, false).verdict(), Some((Measure::Networks, true)));
    world.is_suspended = true;
    world.run(1).is_suspended = false;
    assert_eq!(world.send(0..50, 0, false).verdict(), Some((Measure::Networks, false)));
    assert_eq!(world.wait(24).send(0..50, 0, false).verdict(), None, "that is its peak now");
}

#[test]
fn a_new_key_may_do_what_the_key_that_it_replaces_has_done() {
    let busy = |world: &mut World, number| {
        world.edges[0].count(key(number).into(), None, 2_000_000, false);
        world.run(60).watch.suspicions().iter().any(|it| it.key == key(number))
    };
    let mut world = World::new(0);
    assert!(!busy(&mut world, 1), "the voter has only just begun to watch");
    world.run(3 * 3600);
    assert!(busy(&mut world, 2), "an old key has its own past");
    world.created = world.now;
    assert!(!busy(&mut world, 3));
}

#[test]
fn a_subject_is_measured_alone_and_against_the_busiest_of_its_colleagues() {
    let subject = |number| Principal { key: key(0), subject: Some(SubjectId([number; 16])) };
    let mut world = World::new(0);
    world.wait(3);
    // Together they are far above the floor.
    (1..100).for_each(|number| world.edges[0].count(subject(number), None, 900_000, false));
    assert_eq!(world.wait(3).watch.suspicions(), []);
    world.edges[0].count(subject(100), None, 4_000_000, false);
    world.edges[0].count(subject(101), None, 5_000_000, false);
    let suspected = Vec::from_iter(world.run(40).watch.suspicions().iter().map(|it| it.subject));
    assert_eq!(suspected, [subject(101).subject]);
}

#[test]
fn what_began_with_a_change_is_no_evidence_then_or_later() {
    let [older, younger] = [START + 1_000, START + 3_000];
    for (id, field, created, expected) in [
        ("guard/own", "patterns", older, None),
        ("guard/own", "patterns", younger, None),
        ("tenant/acme", "guards", older, None),
        ("tenant/acme", "guards", younger, None),
        ("guard/other", "patterns", older, Some((Measure::Blocked, true))),
        ("tenant/acme", "limits", older, Some((Measure::Blocked, true))),
    ] {
        let mut world = World::new(created);
        let by = "operator/ada".parse().unwrap();
        let mut entry = types::access::AuditEntry::after(None, UnixMs(START + 2_000), by, String::new());
        let changes = serde_json::json!([{"id": id, "effect": "changed", "fields": [field]}]);
        entry.changes = serde_json::from_value(changes).unwrap();
        world.excuses.note(&entry);
        for hour in 0..5 {
            assert_eq!(world.send(0..10, 1, true).verdict(), expected, "{id} {field}, hour {hour}");
            if expected.is_some() {
                break;
            }
            world.wait(1);
        }
    }
}
