//! Real tallies of edges, reporting to the recorder and the watch of a voter.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Duration;
use telemetry::cause::{Cause, ExactCause};
use telemetry::frame::Frame;
use telemetry::recorder::Recorder;
use telemetry::report::{Blame, Report};
use telemetry::series::{BadQuery, Query, Series, Split, Sum};
use telemetry::tally::{Ending, Request, Tally};
use telemetry::watch::{Trouble, TroubleDetector};
use types::{Money, Monotonic, NodeKey, UnixMs};

const SERVED: Ending = Ending::Served;
const FAILED: Ending = Ending::Error("upstream_failed", Blame::Operator);
const REJECTED: Ending = Ending::Error("rejected_by_server", Blame::Unclear);
const INVALID: Ending = Ending::Error("invalid_request", Blame::Tenant);
const EXPIRED: Ending = Ending::Error(ExactCause::KeyExpired.as_str(), Blame::Tenant);
const LIMITED: Ending = Ending::Error(Cause::RateLimit.as_str(), Blame::Limit);
const NO_SERVER: Ending = Ending::Error(ExactCause::NoServer.as_str(), Blame::Operator);

struct World {
    edges: [(NodeKey, Tally); 2],
    recorder: Recorder,
    watch: TroubleDetector,
    frames: Vec<(UnixMs, Frame)>,
    second: u64,
    /// Whether the last reports have reached the voter.
    has_arrived: bool,
}

impl World {
    fn new() -> Self {
        let edges = ["a/e", "b/e"].map(|name| (name.parse().unwrap(), Tally::new(1, Monotonic::default())));
        let (recorder, watch, frames) = Default::default();
        Self { edges, recorder, watch, frames, second: 0, has_arrived: true }
    }

    /// Empty names are unknown. The tenant `new` was never served.
    fn send(&mut self, edge: usize, tenant: &str, model: &str, ending: Ending) {
        let (name, tally) = &mut self.edges[edge];
        tally.count(&Request {
            tenant: tenant.parse().ok().as_ref(),
            was_served: tenant != "new",
            key: None,
            model: model.parse().ok().as_ref(),
            region: &name.region,
            ending,
            stopped_by: None,
            first_token: (ending == SERVED).then_some(Duration::from_millis(200)),
            is_slow: false,
            per_token: None,
            prompt_tokens: 7,
            output_tokens: 3,
            cost: Money(5),
        });
    }

    fn now(&self) -> (Monotonic, UnixMs) {
        (Monotonic::from_micros(self.second * 1_000_000), UnixMs(self.second * 1_000))
    }

    /// `arrives` at some voter, and `is_read` by this one.
    fn tick(&mut self, arrives: bool, is_read: bool) {
        self.second += 1;
        let ((now, wall), has_arrived) = (self.now(), std::mem::replace(&mut self.has_arrived, arrives));
        for (edge, tally) in &mut self.edges {
            let json = serde_json::to_string(&tally.report(has_arrived, now)).unwrap();
            let report: Report = serde_json::from_str(&json).unwrap();
            if arrives && is_read {
                for slice in self.recorder.add(edge, &report, now, wall) {
                    self.watch.add(edge, true, slice, now);
                }
            }
        }
        self.watch.round(now);
        self.frames.extend(self.recorder.close(now, wall));
    }

    fn troubles(&self) -> String {
        let one = |Trouble { kind, subject, is_fault, since_unix_ms, .. }: Trouble| {
            format!("{kind:?} {subject} {}{}", since_unix_ms.0 / 1_000, if is_fault { "!" } else { "" })
        };
        Vec::from_iter(self.watch.troubles(self.now().0, self.now().1).into_iter().map(one)).join(", ")
    }

    fn series(&self, by: Option<Split>) -> Series {
        let query =
            Query { from: UnixMs(0), until: self.now().1, points: 100, model: None, region: None, by };
        let mut sum = Sum::new(&query, query.step().unwrap());
        self.frames
            .iter()
            .chain(&self.recorder.peek())
            .for_each(|(at, frame)| sum.add(*at, &frame.pack()).unwrap());
        sum.finish()
    }
}

/// The edge, tenant, model and ending of the requests of each second.
type Each<'a> = &'a [(usize, &'a str, &'a str, Ending)];

#[test]
fn an_outage_is_named_and_dated_and_only_a_fault_if_no_tenant_alone_can_cause_it() {
    let cases: [(Each<'_>, &str); 11] = [
        (&[(0, "acme", "m", FAILED)], "ModelOutage m 101!"),
        (&[(0, "acme", "m", NO_SERVER)], "ModelOutage m 101!"),
        (&[(0, "acme", "never", NO_SERVER)], "ModelOutage never 101"),
        (&[(0, "acme", "m", REJECTED), (1, "acme", "m", REJECTED)], "ModelOutage m 101"),
        (&[(0, "acme", "m", REJECTED), (1, "globex", "m", REJECTED)], "ModelOutage m 101!"),
        (&[(0, "acme", "m", REJECTED), (1, "globex", "m", SERVED)], "TenantOutage acme 101"),
        (&[(0, "acme", "", EXPIRED)], "TenantOutage acme 101"),
        (
            &[(0, "acme", "m", FAILED), (1, "globex", "m", SERVED)],
            "TenantOutage acme 101!, ModelErrors m 101!",
        ),
        (&[(0, "acme", "m", LIMITED)], "LimitedTenant acme 101"),
        (&[(0, "acme", "m", INVALID), (0, "acme", "m", SERVED)], ""),
        (&[(0, "new", "m", INVALID)], ""),
    ];
    for (requests, expected) in cases {
        let mut world = World::new();
        for second in 0..112 {
            let requests = if second < 100 { &[(0, "acme", "m", SERVED)] } else { requests };
            requests
                .iter()
                .for_each(|&(edge, tenant, model, ending)| world.send(edge, tenant, model, ending));
            world.tick(true, true);
        }
        assert_eq!(world.troubles(), expected, "{requests:?}");
        (0..12).for_each(|_| world.tick(true, true));
        assert_eq!(world.troubles(), "", "it ends with its errors: {requests:?}");
    }
}

#[test]
fn an_outage_that_has_ended_is_not_reported_again_as_a_share_of_errors() {
    let mut world = World::new();
    for ending in [SERVED; 5].into_iter().chain([FAILED; 20]).chain([SERVED]) {
        world.send(0, "acme", "m", ending);
        world.tick(true, true);
    }
    assert_eq!(world.troubles(), "");
}

#[test]
fn a_healthy_hour_with_a_scanner_mistakes_and_rare_failures_has_no_finding() {
    let mut world = World::new();
    for second in 0..3_600 {
        (0..100).for_each(|at| world.send(at % 2, "busy", "m", SERVED));
        (0..20).for_each(|_| world.send(0, "", "", Ending::Error("invalid_api_key", Blame::Tenant)));
        if second % 100 == 99 {
            world.send(1, "busy", "m", FAILED);
        }
        // Three tries, each quarter of an hour, at a model that nobody else uses.
        if second % 900 < 3 {
            world.send(0, "careless", "rare", REJECTED);
        }
        world.tick(true, true);
        assert_eq!(world.troubles(), "", "second {second}");
    }
    let groups = world.series(Some(Split::Model)).groups;
    let totals = Vec::from_iter(groups.iter().map(|it| (it.name.as_str(), it.total.errors())));
    assert_eq!(totals, [("m", 35), ("rare", 12)], "the scanner is in no series");
}

#[test]
fn an_outage_with_a_request_a_minute_stays_until_one_is_served() {
    let mut world = World::new();
    for second in 0..1_200 {
        if second % 60 == 0 {
            world.send(0, "acme", "m", FAILED);
        }
        world.tick(true, true);
        assert!(second < 240 || world.troubles() == "ModelOutage m 1!", "{second}: {}", world.troubles());
    }
    world.send(1, "globex", "m", SERVED);
    world.tick(true, true);
    assert_eq!(world.troubles(), "TenantOutage acme 1!");
}

#[test]
fn each_request_counts_once_although_reports_are_lost_and_repeated() {
    let mut world = World::new();
    for second in 0..95 {
        if second < 90 {
            (0..2).for_each(|edge| world.send(edge, "acme", "m", SERVED));
        }
        // The voter skips three of four reports, and for eight seconds the edges reach none.
        world.tick(!(41..49).contains(&second), second % 4 == 2);
    }
    let series = world.series(None);
    let total = series.groups[0].total;
    assert_eq!((total.requests, total.output_tokens, total.cost), (180, 540, Money(900)));
    assert_eq!(series.groups[0].points[4].unwrap().requests as f64 / series.seconds[4], 2.0);
    assert!((174.0..230.0).contains(&total.first_token_ms.unwrap().p99));
}

#[test]
fn what_a_voter_has_missed_is_a_gap_unless_another_has_it() {
    let missing = |seconds: std::ops::Range<u64>| {
        let mut world = World::new();
        for second in 0..99 {
            world.send(0, "acme", if second < 50 { "early" } else { "late" }, SERVED);
            world.tick(true, !seconds.contains(&second));
        }
        world.series(Some(Split::Model))
    };
    let (one, other, whole) = (missing(0..62), missing(69..99), missing(0..0));
    assert!(one.has_gap() && one.groups[0].points[2].is_none() && !whole.has_gap());
    let counts =
        |series: Series| Vec::from_iter(series.groups.into_iter().map(|it| (it.total.requests, it.points)));
    assert_eq!(counts(Series::merge(vec![one, other]).unwrap()), counts(whole));
}

#[test]
fn a_query_has_limits() {
    let step = |seconds: u64, points| {
        let (from, until) = (UnixMs(5_000), UnixMs(seconds.saturating_mul(1_000)));
        Query { from, until, points, model: None, region: None, by: None }.step()
    };
    assert_eq!([step(3_605, 360), step(3_605, 240), step(30 * 86_400, 240)], [Ok(10), Ok(20), Ok(10_800)]);
    assert_eq!([step(5, 9), step(1, 9), step(u64::MAX, 9)], [Err(BadQuery::Period); 3]);
    assert_eq!([step(60, 0), step(60, 9_000)], [Err(BadQuery::Points); 2]);
}
