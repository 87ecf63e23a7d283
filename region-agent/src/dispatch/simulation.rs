//! Simulates a node under random load, event by event and without a clock: how tenants affect each other, and how good
//! the estimated waits are.

use super::tests::{replica, request, version};
use super::{Action, Capacity, Decision, Dispatch, Refused, SlotRequest, Ticket};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::Duration;
use types::{Monotonic, Priority};

/// Load of one tenant.
#[derive(Debug, Clone)]
struct Load {
    tenant: &'static str,
    class: Priority,
    /// Requests a second.
    rate: f64,
    time_left: Duration,
}

/// Two engines of eight slots, as in the sandbox, whose steps take 20 ms.
struct Node {
    dispatch: Dispatch,
    rng: fastrand::Rng,
    events: BinaryHeap<Reverse<(u64, u64, Event)>>,
    numbers: u64,
    now_us: u64,
    loads: Vec<Load>,
    requests: BTreeMap<Ticket, Simulated>,
    running: u64,
    busy_us: u64,
    records: Vec<Record>,
    refused_too_late: Vec<Duration>,
    preemptions: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Arrival { load: usize },
    Tokens { ticket: Ticket, tokens: u64 },
    End { ticket: Ticket },
}

#[derive(Debug, Clone)]
struct Simulated {
    load: usize,
    arrived_us: u64,
    started_us: u64,
    tokens: u64,
    generated: u64,
    estimate: Option<Duration>,
}

/// One request that started.
#[derive(Debug)]
struct Record {
    load: usize,
    arrived_us: u64,
    /// `None` if a slot was free at once.
    waited: Option<Duration>,
    estimate: Option<Duration>,
}

const ENGINES: u16 = 2;
const SLOTS: u32 = 8;
const STEP_US: u64 = 20_000;
/// A prompt takes two steps, and the first token comes with the second.
const PREFILL_US: u64 = 40_000;
/// Mean length of responses. It is exponential, so the tokens so far do not predict the end.
const TOKENS_MEAN: f64 = 100.0;
const PROMPT_TOKENS: u64 = 50;
/// Requests a second that keep all slots busy.
const CAPACITY: f64 =
    (ENGINES as f64 * SLOTS as f64) / (TOKENS_MEAN * STEP_US as f64 / 1e6 + PREFILL_US as f64 / 1e6);

impl Node {
    fn run(seed: u64, loads: Vec<Load>, seconds: u64) -> Self {
        let mut dispatch = Dispatch::new(256);
        let now = Monotonic::default();
        dispatch.set_versions(&BTreeSet::from([version()]), now);
        for number in 0..ENGINES {
            dispatch.replica_ready(version(), &replica(number), Capacity { slots: SLOTS, kv_tokens: 0 }, now);
        }
        let mut node = Self {
            dispatch,
            rng: fastrand::Rng::with_seed(seed),
            events: BinaryHeap::new(),
            numbers: 0,
            now_us: 0,
            loads,
            requests: BTreeMap::new(),
            running: 0,
            busy_us: 0,
            records: Vec::new(),
            refused_too_late: Vec::new(),
            preemptions: 0,
        };
        for load in 0..node.loads.len() {
            node.next_arrival(load);
        }
        let end_us = seconds * 1_000_000;
        while let Some(Reverse((at, _, event))) = node.events.pop() {
            if at > end_us {
                break;
            }
            node.busy_us += (at - node.now_us) * node.running;
            node.now_us = at;
            node.handle(event);
        }
        node
    }

    fn utilisation(&self) -> f64 {
        self.busy_us as f64 / (self.now_us as f64 * f64::from(u32::from(ENGINES) * SLOTS))
    }

    fn at(&mut self, at_us: u64, event: Event) {
        self.numbers += 1;
        self.events.push(Reverse((at_us, self.numbers, event)));
    }

    fn exponential(&mut self, mean: f64) -> f64 {
        -mean * (1.0 - self.rng.f64()).ln()
    }

    fn next_arrival(&mut self, load: usize) {
        let wait = self.exponential(1e6 / self.loads[load].rate) as u64;
        self.at(self.now_us + wait, Event::Arrival { load });
    }

    fn handle(&mut self, event: Event) {
        let now = Monotonic::from_micros(self.now_us);
        let actions = match event {
            Event::Arrival { load } => {
                self.next_arrival(load);
                let Load { tenant, class, time_left, .. } = self.loads[load].clone();
                let tokens = 1 + self.exponential(TOKENS_MEAN - 1.0) as u64;
                let simulated = Simulated {
                    load,
                    arrived_us: self.now_us,
                    started_us: 0,
                    tokens,
                    generated: 0,
                    estimate: None,
                };
                let request = SlotRequest {
                    tenant: Some(tenant.parse().unwrap()),
                    class,
                    prompt_tokens: PROMPT_TOKENS,
                    time_left,
                    preemptible: class == Priority::Batch,
                    ..request(&[])
                };
                let (decision, actions) = self.dispatch.request(request, now);
                match decision {
                    Decision::Start(ticket, _) => {
                        self.requests.insert(ticket, simulated);
                        self.starts(ticket, false);
                    }
                    Decision::Wait(ticket, estimate) => {
                        self.requests.insert(ticket, Simulated { estimate, ..simulated });
                    }
                    Decision::Refused(Refused::TooLate { wait }) => self.refused_too_late.push(wait),
                    Decision::Refused(_) => {}
                }
                actions
            }
            Event::Tokens { ticket, tokens } => match self.requests.get_mut(&ticket) {
                Some(simulated) => {
                    simulated.generated += tokens;
                    let left = simulated.tokens - simulated.generated;
                    let (next, event) = match left {
                        0 => (1, Event::End { ticket }),
                        left => (left.min(8), Event::Tokens { ticket, tokens: left.min(8) }),
                    };
                    let at = if left == 0 { self.now_us } else { self.now_us + next * STEP_US };
                    self.at(at, event);
                    self.dispatch.tokens_relayed(version(), ticket, tokens, now)
                }
                None => Vec::new(),
            },
            Event::End { ticket } => match self.requests.remove(&ticket) {
                Some(_) => {
                    self.running -= 1;
                    self.dispatch.release(version(), ticket, now)
                }
                None => Vec::new(),
            },
        };
        for action in actions {
            match action {
                Action::Start { ticket, .. } => self.starts(ticket, true),
                Action::Preempt { ticket } => {
                    self.preemptions += 1;
                    // The engine notices at its next step.
                    self.at(self.now_us + STEP_US, Event::End { ticket });
                }
                Action::Refuse { .. } => {}
            }
        }
    }

    fn starts(&mut self, ticket: Ticket, has_waited: bool) {
        let simulated = self.requests.get_mut(&ticket).unwrap();
        simulated.started_us = self.now_us;
        self.running += 1;
        let waited = has_waited.then(|| Duration::from_micros(self.now_us - simulated.arrived_us));
        let record = Record {
            load: simulated.load,
            arrived_us: simulated.arrived_us,
            waited,
            estimate: simulated.estimate,
        };
        self.records.push(record);
        self.at(self.now_us + PREFILL_US, Event::Tokens { ticket, tokens: 1 });
    }
}

/// The 99th percentile for the tenant's requests after the warm-up.
fn first_token_ms_p99(nodes: &[Node], tenant: &str) -> f64 {
    let of = nodes.iter().flat_map(|node| {
        node.records
            .iter()
            .filter(|record| node.loads[record.load].tenant == tenant && record.arrived_us > WARM_UP_US)
    });
    let waits = of.map(|record| record.waited.unwrap_or_default());
    let mut waits: Vec<_> = waits.map(|wait| wait.as_secs_f64() * 1e3 + PREFILL_US as f64 / 1e3).collect();
    waits.sort_by(f64::total_cmp);
    waits[waits.len() * 99 / 100]
}

/// The first one, or all with `RHUMB_LONG`.
fn cases<T, const N: usize>(all: [T; N]) -> impl Iterator<Item = T> {
    all.into_iter().take(if std::env::var_os("RHUMB_LONG").is_some() { N } else { 1 })
}

fn standard(tenant: &'static str, share: f64) -> Load {
    Load { tenant, class: Priority::Standard, rate: share * CAPACITY, time_left: Duration::from_secs(600) }
}

/// The relative errors of the estimated waits, sorted.
fn errors(node: &Node) -> Vec<f64> {
    let waited = node.records.iter().filter(|record| record.arrived_us > WARM_UP_US);
    let errors = waited.filter_map(|record| {
        let (waited, estimate) = (record.waited?.as_secs_f64(), record.estimate?.as_secs_f64());
        // Shorter waits than a fifth of a second hardly matter to clients.
        Some((estimate - waited) / waited.max(0.2))
    });
    let mut errors: Vec<_> = errors.collect();
    errors.sort_by(f64::total_cmp);
    errors
}

#[test]
fn estimated_waits_are_close_to_real_ones() {
    let interactive = |load| Load { class: Priority::Interactive, ..load };
    for (name, loads) in [
        ("one tenant, a little too much", vec![standard("a", 1.05)]),
        ("three alike", vec![standard("a", 0.4), standard("b", 0.4), standard("c", 0.4)]),
        ("one sends most", vec![standard("a", 0.2), standard("b", 10.0)]),
        ("two classes", vec![interactive(standard("a", 0.4)), standard("b", 0.5), standard("c", 0.5)]),
    ] {
        for seed in cases([0, 1, 2, 3]) {
            let errors = errors(&Node::run(seed, loads.clone(), 300));
            let median = errors[errors.len() / 2];
            let mut sizes: Vec<_> = errors.iter().map(|error| error.abs()).collect();
            sizes.sort_by(f64::total_cmp);
            let size = sizes[sizes.len() / 2];
            assert!(errors.len() > 1000, "{name}, seed {seed}: hardly any request waited");
            assert!(median.abs() < 0.15 && size < 0.3, "{name}, seed {seed}: {median:.2}, {size:.2}");
        }
    }
}

#[test]
fn requests_are_refused_at_once_if_they_cannot_start_in_time() {
    let time_left = Duration::from_secs(5);
    for seed in cases([0, 1, 2, 3]) {
        let node = Node::run(seed, vec![Load { time_left, ..standard("a", 1.5) }], 300);
        let started = node.records.iter().filter(|record| record.arrived_us > WARM_UP_US);
        let waits: Vec<_> = started.map(|record| record.waited.unwrap_or_default()).collect();
        let late = waits.iter().filter(|wait| **wait > time_left).count();
        // A queue as long as the deadline allows is as often a little longer as a little shorter.
        let far_too_late = waits.iter().filter(|wait| **wait > time_left * 3 / 2).count();
        assert!(
            late * 2 < waits.len() && far_too_late * 100 < waits.len(),
            "seed {seed}: {late}, {far_too_late} of {}",
            waits.len()
        );
        assert!(node.utilisation() > 0.95, "seed {seed}: requests were refused while slots were free");
        let refused = &node.refused_too_late;
        assert!(
            refused.len() > 500 && refused.iter().all(|wait| (time_left..2 * time_left).contains(wait)),
            "seed {seed}"
        );
    }
}

/// Beside a neighbour that sends as much as the tenant itself, and one that sends fifty times as much.
#[test]
fn a_greedy_neighbour_delays_the_slowest_first_tokens_by_a_fifth_at_most() {
    for share in cases([0.2, 0.05, 0.3]) {
        let beside = |times: f64| -> Vec<Node> {
            let loads = || vec![standard("modest", share), standard("greedy", times * share)];
            (0..3).map(|seed| Node::run(seed, loads(), 300)).collect()
        };
        let (calm, storm) = (beside(1.0), beside(50.0));
        let [before, after] = [&calm, &storm].map(|nodes| first_token_ms_p99(nodes, "modest"));
        let used = storm.iter().map(Node::utilisation).sum::<f64>() / storm.len() as f64;
        assert!(after <= 1.2 * before, "share {share}: {before} to {after}");
        assert!(used > 0.74, "share {share}: {used}");
    }
}

#[test]
fn endless_batch_requests_delay_no_others() {
    for share in cases([0.2, 0.05]) {
        let batch = Load { class: Priority::Batch, ..standard("nightly", 2.0) };
        let run = |seed| Node::run(seed, vec![standard("modest", share), batch.clone()], 300);
        let nodes: Vec<Node> = (0..3).map(run).collect();
        let used = nodes.iter().map(Node::utilisation).sum::<f64>() / nodes.len() as f64;
        let preemptions: u64 = nodes.iter().map(|node| node.preemptions).sum();
        let p99 = first_token_ms_p99(&nodes, "modest");
        assert!(p99 <= 1.2 * PREFILL_US as f64 / 1e3, "share {share}: {p99} ms");
        assert!(used > 0.74, "share {share}: {used}");
        assert!(preemptions < 1000, "share {share}: {preemptions}");
    }
}

/// Until all slots are taken and the tenants' counters differ.
const WARM_UP_US: u64 = 30_000_000;
