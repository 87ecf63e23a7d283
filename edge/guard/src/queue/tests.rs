use super::*;
use std::collections::VecDeque;

const TIMEOUT: Duration = Duration::from_secs(2);

fn call(tenant: &str, class: Priority, purpose: Purpose, bytes: usize) -> Call {
    Call {
        tenant: tenant.parse().unwrap(),
        class,
        purpose,
        bytes,
        timeout: TIMEOUT,
        may_pass: false,
        model_timeout: None,
    }
}

fn check(tenant: &str) -> Call {
    call(tenant, Priority::Standard, Purpose::Input, 1024)
}

fn passing(tenant: &str) -> Call {
    Call { may_pass: true, ..check(tenant) }
}

fn at(millis: u64) -> Monotonic {
    Monotonic::from_micros(millis * 1000)
}

fn start_all(queue: &mut Queue, now: Monotonic) -> Vec<CallId> {
    std::iter::from_fn(|| queue.start_next(now)).collect()
}

/// The longest call and the most calls at once, for a flood of 50 tenants at a model that answers in order.
fn flood(round_trip_ms: u64, each_ms: u64) -> (u64, usize) {
    let mut queue = Queue::default();
    for number in 0..5_000 {
        queue.join(check(&format!("t{}", number % 50)));
    }
    let mut running = VecDeque::new();
    let (mut now, mut busy_until, mut longest, mut most) = Default::default();
    loop {
        for id in start_all(&mut queue, at(now)) {
            busy_until = u64::max(busy_until, now) + each_ms;
            running.push_back((id, now, busy_until + round_trip_ms));
        }
        most = running.len().max(most);
        let Some((id, sent, answered)) = running.pop_front() else { return (longest, most) };
        now = answered;
        longest = u64::max(longest, answered - sent);
        queue.end(id, CallEnd::Answered, at(now));
    }
}

#[test]
fn a_flood_keeps_a_model_busy_and_within_its_timeout() {
    for each_ms in [1, 20, 500] {
        let (longest, _) = flood(0, each_ms);
        assert!(longest > 250 && longest <= 2000, "{each_ms}: {longest}");
    }
    assert!(flood(1100, 1).1 > 50, "distance is no overload");
}

#[test]
fn classes_go_in_order_and_tenants_share_by_bytes() {
    let mut queue = Queue::default();
    let mut names = BTreeMap::new();
    for (name, count, call) in [
        ('z', 2, call("a", Priority::Batch, Purpose::Input, 128)),
        ('a', 3, check("a")),
        ('b', 6, call("b", Priority::Standard, Purpose::Input, 500)),
        ('d', 2, call("d", Priority::Standard, Purpose::Direct, 2100)),
        ('o', 1, call("a", Priority::Standard, Purpose::Output, 1024)),
        ('i', 1, call("i", Priority::Interactive, Purpose::Input, 8192)),
    ] {
        names.extend((0..count).map(|_| (queue.join(call.clone()), name)));
    }
    let left = queue.join(check("left"));
    queue.end(left, CallEnd::Withdrawn, at(0));
    let next = || queue.start_next(at(0)).inspect(|id| drop(queue.end(*id, CallEnd::Answered, at(0))));
    assert_eq!(String::from_iter(std::iter::from_fn(next).map(|id| names[&id])), "ibbobbadbbaadzz");
    assert!(queue.checks.backlogs.is_empty() && queue.checks.order.is_empty() && queue.waiting.is_empty());
}

#[test]
fn a_check_is_not_late_for_the_calls_in_its_way() {
    let mut queue = Queue::default();
    let alone = queue.join(passing("a"));
    start_all(&mut queue, at(0));
    assert_eq!(queue.deadline(alone), Some(at(2_000)));
    let second = queue.join(check("b"));
    start_all(&mut queue, at(100));
    assert_eq!([alone, second].map(|id| queue.deadline(id).unwrap()), [at(6_000), at(2_100)]);
    queue.end(alone, CallEnd::Answered, at(1_900));
    assert_eq!(queue.deadline(second), Some(at(3_900)));
    assert_eq!(queue.second_call_at(second), Some(at(3_100)));
    queue.end(second, CallEnd::Answered, at(2_000));

    let large = [(); 2].map(|()| queue.join(call("d", Priority::Interactive, Purpose::Direct, 10 << 10)));
    let beside = queue.join(check("a"));
    assert_eq!(start_all(&mut queue, at(10_000)), [large[0], beside]);
    assert_eq!(queue.deadline(beside), Some(at(32_000)));
    queue.end(large[0], CallEnd::Abandoned, at(11_000));
    assert_eq!(queue.deadline(beside), Some(at(32_000)));
}

#[test]
fn one_tenant_that_is_late_fails_no_other() {
    let mut queue = Queue::default();
    let running = ["a", "a", "b"].map(|tenant| queue.join(check(tenant)));
    assert_eq!(start_all(&mut queue, at(0)).len(), 3);
    let [own, other] = ["a", "c"].map(|tenant| queue.join(check(tenant)));
    queue.join(Call { timeout: 2 * TIMEOUT, ..check("patient") });
    assert_eq!(running.map(|id| queue.end(id, CallEnd::Late, at(2_000))), [vec![own], vec![], vec![other]]);
}

#[test]
fn late_checks_of_a_guard_that_refuses_let_no_other_text_pass() {
    let mut queue = Queue::default();
    let running = ["a", "b", "c"].map(|tenant| queue.join(check(tenant)));
    start_all(&mut queue, at(0));
    let waiting = ["a", "a"].map(|tenant| queue.join(passing(tenant)));
    assert!(running.iter().all(|id| queue.end(*id, CallEnd::Late, at(2_000)).is_empty()));
    assert_eq!(start_all(&mut queue, at(2_000)), [waiting[0]]);
    assert_eq!(queue.deadline(waiting[0]), Some(at(8_000)), "the model still has the others");
    assert!(!queue.is_from_load(waiting[0], CallEnd::Late, at(8_000)));
    assert_eq!(queue.end(waiting[0], CallEnd::Late, at(8_000)), [waiting[1]]);
}

#[test]
fn other_edges_know_of_a_large_direct_call_from_before_its_start_until_its_model_is_done() {
    let bytes = 10 << 10;
    for (end, known_until) in [(CallEnd::Answered, 8_000), (CallEnd::Abandoned, 24_000), (CallEnd::Failed, 0)]
    {
        let mut queue = Queue::default();
        assert_eq!(queue.announce(100, at(0)), Duration::ZERO);
        assert_eq!([1_000, 2_000].map(|now| at(now) + queue.announce(bytes, at(now))), [at(4_000); 2]);
        assert!(queue.has_direct_calls(at(4_000)));
        let id = queue.join(call("d", Priority::Standard, Purpose::Direct, bytes));
        start_all(&mut queue, at(4_000));
        assert!(queue.has_direct_calls(at(5_000)));
        queue.end(id, end, at(5_000));
        assert!((5_000..30_000).all(|now| queue.has_direct_calls(at(now)) == (now < known_until)), "{end:?}");
    }
}

#[test]
fn the_slowest_text_is_waited_for_unless_the_model_is_known_to_hang() {
    let mut queue = Queue::default();
    for (sent, waits, end) in [
        (0, 16_000, CallEnd::Failed),
        (20_000, 16_000, CallEnd::Late),
        (40_000, 2_000, CallEnd::Answered),
        (50_000, 16_000, CallEnd::Late),
        (126_000, 16_000, CallEnd::Late),
    ] {
        let id = queue.join(Call { model_timeout: Some(TIMEOUT), ..passing("a") });
        start_all(&mut queue, at(sent));
        assert_eq!(queue.deadline(id), Some(at(sent + waits)), "{sent}");
        queue.end(id, end, at(sent + waits));
    }
}

#[test]
fn a_check_that_load_may_have_delayed_shows_no_hang() {
    for (first, end) in [(passing("a"), CallEnd::Abandoned), (check("a"), CallEnd::Late)] {
        let mut queue = Queue::default();
        let id = queue.join(Call { model_timeout: Some(TIMEOUT), ..first });
        start_all(&mut queue, at(0));
        queue.end(id, end, at(16_000));
        let id = queue.join(Call { model_timeout: Some(TIMEOUT), ..passing("b") });
        start_all(&mut queue, at(20_000));
        assert_eq!(queue.deadline(id), Some(at(36_000)), "{end:?}");
    }
}

#[test]
fn a_check_waits_while_the_model_answers_in_another_order() {
    let mut queue = Queue::default();
    let [first, second] = [0, 1].map(|sent| {
        let id = queue.join(Call { model_timeout: Some(TIMEOUT), ..passing("a") });
        start_all(&mut queue, at(sent));
        id
    });
    queue.end(second, CallEnd::Answered, at(12_000));
    assert_eq!(queue.deadline(first), Some(at(28_000)));
    queue.note_answer(at(900_000));
    assert_eq!(queue.deadline(first), Some(at(136_000)), "a lost call ends");
}
