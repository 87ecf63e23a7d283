//! What an allocator answers, message by message.

use crate::world::SECOND;
use quota::{
    Allocator, Ask, ClientId, Credit, Grant, Issuer, Levels, LimitId, LimitSpec, Receipt, Subject, UNIT,
    Unlisted,
};
use std::time::Duration;
use types::UnixMs;
use types::intent::{Limit, Limits};

const EDGE: ClientId = ClientId(1);
const VOTER: Issuer = Issuer::Voter { of: 3 };

fn limit() -> LimitId {
    LimitId { tenant: "acme".parse().unwrap(), subject: Subject::Tenant, limit: Limit::RequestsPerMinute }
}

fn need(need: Credit) -> Ask {
    Ask { need, want: need, demand: need, ..Ask::new(limit()) }
}

/// The excess that a voter reports to its parent.
fn reported_excess(allocator: &mut Allocator, now: Duration) -> Vec<Credit> {
    allocator.tick(now).0.iter().map(|ask| ask.excess).collect()
}

#[test]
fn slots_that_an_edge_brings_are_reported_until_they_are_free() {
    let (spec, ten) = (LimitSpec::concurrency(10), 10 * UNIT);
    let has = |excess| Ask { excess, ..need(0) };
    let mut allocator = Allocator::new(VOTER);
    assert_eq!(allocator.ask(EDGE, 0, &has(ten), spec, SECOND), []);
    assert_eq!(reported_excess(&mut allocator, SECOND), [ten], "another voter had them before");
    // The same edge connects again.
    allocator.client_gone(EDGE, SECOND * 2);
    assert_eq!(allocator.ask(ClientId(2), 0, &has(ten), spec, SECOND * 3), []);
    assert!(reported_excess(&mut allocator, SECOND * 3).is_empty());
    // It is gone for good, and no client asks for anything.
    allocator.client_gone(ClientId(2), SECOND * 4);
    assert!(
        reported_excess(&mut allocator, SECOND * 5).is_empty(),
        "it may start requests in them for a while"
    );
    assert_eq!(reported_excess(&mut allocator, SECOND * 8), [0]);
}

#[test]
fn a_refusal_says_when_to_retry_and_how_much_is_left() {
    let spec = LimitSpec::new(Limit::RequestsPerMinute, 1, 60);
    let (mut central, mut voter) = (Allocator::new(Issuer::Central), Allocator::new(VOTER));
    // Half a minute after it began to issue credit.
    (0..=311).for_each(|tenth| drop(central.tick(SECOND * tenth / 10)));
    let now = SECOND * 311 / 10;
    assert_eq!(voter.ask(EDGE, 0, &need(UNIT), spec, now), []);
    let asks = voter.tick(now).0;
    let replies = central.ask(ClientId(7), 0, &asks[0], spec, now);
    let replies = voter.granted(&replies[0].1, spec, now);
    assert_eq!((replies[0].1.retry_after, replies[0].1.left), (Some(SECOND), UNIT / 2));
}

#[test]
fn a_voter_reports_what_is_left_of_the_whole_limit() {
    let (spec, now) = (LimitSpec::new(Limit::RequestsPerMinute, 600, 60), SECOND * 60);
    let mut allocator = Allocator::new(VOTER);
    (0..=60).for_each(|second| drop(allocator.tick(SECOND * second)));
    let mut left = |grant: Option<Grant>| {
        grant.into_iter().for_each(|grant| drop(allocator.granted(&grant, spec, now)));
        allocator.ask(EDGE, 0, &need(UNIT), spec, now)[0].1.left / UNIT
    };
    let grant = |left, recall| Some(Grant { left: left * UNIT, recall, ..Grant::new(limit(), 0) });
    assert_eq!(left(None), 599, "none was used");
    assert_eq!(left(grant(150, None)), 98 + 250, "the central bucket is half full");
    assert_eq!(left(grant(0, Some(SECOND))), 97, "others are short");
}

/// Credit at a leader is lost with its leadership.
#[test]
fn returned_credit_is_granted_before_more_is_drawn() {
    let limits = Limits { tokens_per_day: Some(10_000_000), ..Limits::default() };
    let spec = LimitSpec::from_limits(&limits, Limit::TokensPerDay, UnixMs(0)).unwrap();
    let mut allocator = Allocator::new(Issuer::Central);
    let (reserved, used, rounds) = (5_000_000 * UNIT, 100_000 * UNIT, 20);
    let mut drawn = 0;
    for round in 0..rounds {
        // A hundred requests that reserve much, use little and end after five seconds.
        let now = SECOND * 10 * (round + 1);
        let ask = Ask { demand: 0, ..need(reserved) };
        let mut replies = allocator.ask(EDGE, u64::MAX, &ask, spec, now);
        for ask in allocator.tick(now).0 {
            let credit = ask.want.min(spec.capacity - drawn);
            drawn += credit;
            let grant = Grant::new(limit(), credit);
            replies.extend(allocator.granted(&grant, spec, now));
        }
        let granted: Credit = replies.iter().map(|(_, grant)| grant.credit).sum();
        assert!(granted >= reserved, "round {round}: {granted}");
        let back = Ask { returned: granted - used, ..need(0) };
        assert_eq!(allocator.ask(EDGE, u64::MAX, &back, spec, now + SECOND * 5), []);
    }
    let lost = drawn - used * Credit::from(rounds);
    assert!(lost <= reserved + spec.capacity / 256, "{lost}");
}

#[test]
fn a_slot_on_its_way_stays_taken_when_an_earlier_grant_is_acknowledged() {
    let (spec, now) = (LimitSpec::concurrency(1), SECOND * 5);
    let deleted = LimitId { tenant: "umbrella".parse().unwrap(), ..limit() };
    let mut allocator = Allocator::new(Issuer::Central);
    let unknown = allocator.unknown_limit(EDGE, &deleted, now);
    assert_eq!((unknown.1.credit, unknown.1.retry_after.is_some()), (0, true));
    assert_eq!(allocator.ask(EDGE, 0, &need(UNIT), spec, now)[0].1.credit, UNIT);
    // It has received the first grant only, which had no credit.
    allocator.ask(EDGE, 1, &need(0), spec, now);
    let replies = allocator.ask(ClientId(2), 0, &need(UNIT), spec, now);
    assert!(replies.iter().all(|(_, grant)| grant.credit == 0), "{replies:?}");
}

#[test]
fn a_voter_that_stood_still_issues_nothing_for_that_time() {
    let spec = LimitSpec::new(Limit::RequestsPerMinute, 600, 60);
    let mut allocator = Allocator::new(VOTER);
    let mut level = |at| {
        allocator.withhold(0, at);
        allocator.level(&limit(), spec, at)
    };
    // A hundred a minute are its guaranteed share.
    assert_eq!((1..=60).map(|tenth| level(SECOND * tenth / 10)).max(), Some(10 * UNIT));
    let woken = level(SECOND * 36);
    assert!(woken <= 12 * UNIT, "its edges have issued it: {woken}");
}

#[test]
fn a_voter_without_a_leader_reports_only_its_guaranteed_share_as_used_up() {
    let limits = Limits { tokens_per_day: Some(1_000_000), ..Limits::default() };
    let day = LimitSpec::from_limits(&limits, Limit::TokensPerDay, UnixMs(0)).unwrap();
    let guaranteed = LimitSpec::new(Limit::RequestsPerMinute, 600, 60);
    let one_a_minute = LimitSpec::new(Limit::RequestsPerMinute, 1, 60);
    for (spec, is_answered) in
        [(guaranteed, true), (day, false), (one_a_minute, false), (LimitSpec::concurrency(10), false)]
    {
        let mut allocator = Allocator::new(VOTER);
        assert_eq!(
            allocator.ask(EDGE, 0, &need(UNIT), spec, SECOND / 100),
            [],
            "{spec:?}: the leader may have some"
        );
        let replies = [allocator.lost_parent(SECOND / 50), allocator.tick(SECOND / 20).1].concat();
        assert_eq!(
            replies.iter().any(|(_, grant)| grant.retry_after.is_some()),
            is_answered,
            "{spec:?}: {replies:?}"
        );
    }
}

#[test]
fn only_a_tenant_that_is_newer_than_the_allocator_has_its_burst_at_once() {
    for (spec, burst) in
        [(LimitSpec::new(Limit::RequestsPerMinute, 12, 60), 12), (LimitSpec::concurrency(2), 2)]
    {
        let granted = |created| {
            let spec = LimitSpec { created: Some(UnixMs(created)), ..spec };
            let mut central = Allocator::new(Issuer::Central).with_new_after(UnixMs(100));
            let replies = (0..20).flat_map(|at| central.ask(ClientId(at), 0, &need(UNIT), spec, SECOND));
            replies.map(|(_, grant)| grant.credit).sum::<Credit>() / UNIT
        };
        assert_eq!([100, 101].map(granted), [0, burst]);
    }
}

#[test]
fn a_leader_without_a_majority_hands_out_no_first_burst() {
    let spec = LimitSpec { created: Some(UnixMs(101)), ..LimitSpec::new(Limit::RequestsPerMinute, 600, 60) };
    let mut central = Allocator::new(Issuer::Central).with_new_after(UnixMs(100));
    let mut granted = |withheld_millionths| {
        central.withhold(withheld_millionths, SECOND);
        let replies = central.ask(EDGE, 0, &need(100 * UNIT), spec, SECOND);
        replies.iter().map(|(_, grant)| grant.credit / UNIT).sum::<Credit>()
    };
    assert_eq!([granted(1_000_000), granted(0)], [0, 100]);
}

/// Earlier releases send no report, no levels and no receipts for levels.
#[test]
fn levels_are_inherited_only_from_voters_that_have_followed_them() {
    let (spec, now) = (LimitSpec::new(Limit::RequestsPerMinute, 1, 60), SECOND);
    let unlisted = Some(Unlisted { refilled: SECOND * 600, new_after: UnixMs(0) });
    let full = Levels { unlisted, ..Levels::default() };
    let granted = |last_leaders: [Option<&Levels>; 3]| {
        let mut central = Allocator::new(Issuer::Central).with_members(3);
        central.set_own_client(Some(ClientId(0)));
        let mut grants = central.ask(ClientId(0), 0, &need(UNIT), spec, now);
        for (client, levels) in (0..).zip(last_leaders) {
            let mut voter = Allocator::new(VOTER);
            voter.parent_told(Duration::ZERO, Some(&full), now);
            voter.parent_told(Duration::ZERO, levels, now);
            let receipt =
                Receipt { levels_seen: Some(0), report: Some(voter.report(now).1), round_trip: None };
            grants.extend(central.received(ClientId(client), &receipt, now));
        }
        assert_eq!(grants, [], "no witness has the level yet");
        let grants = central.received(ClientId(2), &Receipt::default(), now);
        grants[0].1.credit / UNIT
    };
    assert_eq!(granted([None, Some(&full), Some(&full)]), 1);
    assert_eq!(granted([None, None, Some(&full)]), 0);
}
