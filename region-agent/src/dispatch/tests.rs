use super::*;
use proptest::prelude::*;

mod memory;

const SLOTS: u32 = 2;
const WAITING_MAX: usize = 3;
const CAPACITY: Capacity = Capacity { slots: SLOTS, kv_tokens: 0 };

pub(super) fn version() -> ModelVersion {
    ModelVersion::from_digest([1; 32])
}

pub(super) fn replica(number: u16) -> ReplicaId {
    format!("us-east/n1/{number}-0").parse().unwrap()
}

/// A dispatch, and its running requests in the order in which they started.
struct TestNode {
    dispatch: Dispatch,
    now: Monotonic,
    running: Vec<(Ticket, ReplicaId)>,
    /// Preemptions that came with a decision.
    preempted: Vec<Action>,
}

impl TestNode {
    fn without_replicas() -> Self {
        let mut dispatch = Dispatch::new(WAITING_MAX);
        let now = Monotonic::default();
        assert_eq!(dispatch.set_versions(&BTreeSet::from([version()]), now), []);
        Self { dispatch, now, running: Vec::new(), preempted: Vec::new() }
    }

    fn with_replicas(count: u16) -> Self {
        let mut node = Self::without_replicas();
        for number in 0..count {
            assert_eq!(node.replica_ready(number), []);
        }
        node
    }

    /// All slots of its replicas are in use.
    fn full(replicas: u16) -> Self {
        let mut node = Self::with_replicas(replicas);
        node.fill(u32::from(replicas) * SLOTS);
        node
    }

    fn request(&mut self, request: SlotRequest) -> Decision {
        let (decision, actions) = self.dispatch.request(request, self.now);
        assert!(actions.iter().all(|action| matches!(action, Action::Preempt { .. })));
        self.preempted.extend(actions);
        if let Decision::Start(ticket, replica) = &decision {
            self.running.push((*ticket, replica.clone()));
        }
        decision
    }

    fn refused(&mut self, request: SlotRequest) -> Refused {
        match self.request(request) {
            Decision::Refused(refused) => refused,
            other => panic!("{other:?}"),
        }
    }

    fn wait(&mut self, request: SlotRequest) -> Ticket {
        match self.request(request) {
            Decision::Wait(ticket, _) => ticket,
            other => panic!("{other:?}"),
        }
    }

    fn start(&mut self, request: SlotRequest) -> (Ticket, ReplicaId) {
        match self.request(request) {
            Decision::Start(ticket, replica) => (ticket, replica),
            other => panic!("{other:?}"),
        }
    }

    fn fill(&mut self, slots: u32) {
        for _ in 0..slots {
            self.start(request(&[]));
        }
    }

    /// The oldest request on the replica has ended.
    fn end_oldest(&mut self, number: u16) -> Vec<Action> {
        let at = self.running.iter().position(|(_, on)| *on == replica(number)).unwrap();
        let (ticket, _) = self.running.remove(at);
        self.end(ticket)
    }

    fn end(&mut self, ticket: Ticket) -> Vec<Action> {
        let actions = self.dispatch.release(version(), ticket, self.now);
        self.track(actions)
    }

    fn relayed(&mut self, ticket: Ticket, tokens: u64) -> Vec<Action> {
        self.dispatch.tokens_relayed(version(), ticket, tokens, self.now)
    }

    fn advance(&mut self, time: Duration) {
        self.now = self.now + time;
    }

    fn replica_ready(&mut self, number: u16) -> Vec<Action> {
        let actions = self.dispatch.replica_ready(version(), &replica(number), CAPACITY, self.now);
        self.track(actions)
    }

    fn suspend(&mut self, number: u16) -> Vec<Action> {
        self.dispatch.suspend(version(), &replica(number), self.now)
    }

    fn replica_gone(&mut self, number: u16) -> Vec<Action> {
        self.dispatch.replica_gone(version(), &replica(number), self.now)
    }

    fn set_versions(&mut self, versions: &BTreeSet<ModelVersion>) -> Vec<Action> {
        self.dispatch.set_versions(versions, self.now)
    }

    fn status(&self) -> QueueStatus {
        self.dispatch.status_of(version()).unwrap()
    }

    fn track(&mut self, actions: Vec<Action>) -> Vec<Action> {
        for action in &actions {
            if let Action::Start { ticket, replica } = action {
                self.running.push((*ticket, replica.clone()));
            }
        }
        actions
    }
}

pub(super) fn request(tried: &[u16]) -> SlotRequest {
    SlotRequest {
        version: version(),
        tenant: None,
        class: Priority::Standard,
        is_resume: false,
        tried: tried.iter().map(|number| replica(*number)).collect(),
        prompt_tokens: 5,
        time_left: Duration::from_secs(60),
        preemptible: false,
    }
}

fn request_from(tenant: &str) -> SlotRequest {
    SlotRequest { tenant: Some(tenant.parse().unwrap()), ..request(&[]) }
}

fn resume(class: Priority) -> SlotRequest {
    SlotRequest { class, is_resume: true, ..request(&[]) }
}

fn starts(ticket: Ticket, number: u16) -> [Action; 1] {
    [Action::Start { ticket, replica: replica(number) }]
}

#[test]
fn requests_spread_over_replicas() {
    let mut node = TestNode::with_replicas(2);
    assert_eq!(node.start(request(&[])).1, replica(0));
    assert_eq!(node.start(request(&[])).1, replica(1));
    assert_eq!(node.start(request(&[1])).1, replica(0));
}

#[test]
fn requests_without_a_replica_are_refused() {
    assert_eq!(TestNode::with_replicas(0).refused(request(&[])), Refused::NoReplica);
    assert_eq!(TestNode::with_replicas(2).refused(request(&[0, 1])), Refused::NoReplica);
    let strange = SlotRequest { version: ModelVersion::from_digest([9; 32]), ..request(&[]) };
    assert_eq!(TestNode::with_replicas(1).refused(strange), Refused::NoReplica);
}

#[test]
fn resumed_streams_go_first_by_class_and_have_their_own_bound() {
    let mut node = TestNode::full(1);
    let new_requests: Vec<_> = (0..WAITING_MAX).map(|_| node.wait(request(&[]))).collect();
    assert_eq!(node.refused(request(&[])), Refused::QueueFull { wait: None });
    let [batch, standard, interactive] =
        [Priority::Batch, Priority::Standard, Priority::Interactive].map(|class| node.wait(resume(class)));
    assert_eq!(node.refused(resume(Priority::Interactive)), Refused::QueueFull { wait: None });
    node.dispatch.cancel(version(), standard, node.now);
    let later = node.wait(resume(Priority::Interactive));
    for ticket in [vec![interactive, later], new_requests, vec![batch]].concat() {
        assert_eq!(node.end_oldest(0), starts(ticket, 0));
    }
}

#[test]
fn requests_of_one_tenant_are_first_come_first_served_and_bounded() {
    let mut node = TestNode::full(1);
    let tickets: Vec<_> = (0..WAITING_MAX).map(|_| node.wait(request(&[]))).collect();
    assert_eq!(node.refused(request(&[])), Refused::QueueFull { wait: None });
    for ticket in tickets {
        assert_eq!(node.end_oldest(0), starts(ticket, 0));
    }
}

#[test]
fn the_tenant_that_was_served_least_is_next() {
    let mut node = TestNode::with_replicas(1);
    let (greedy, _) = node.start(request_from("greedy"));
    node.start(request_from("modest"));
    let [first, second] = ["greedy", "modest"].map(|tenant| node.wait(request_from(tenant)));
    // Both prompts were estimated at 5 tokens. A token of a response counts twice.
    node.relayed(greedy, 10);
    assert_eq!(node.end_oldest(0), starts(second, 0));
    let third = node.wait(request_from("modest"));
    node.dispatch.prompt_counted(version(), second, 21, node.now);
    assert_eq!(node.end(second), starts(first, 0), "25 tokens against 26");
    assert_eq!(node.end(first), starts(third, 0));
}

#[test]
fn a_tenant_with_one_long_stream_gets_no_more_than_the_head_start() {
    let mut node = TestNode { dispatch: Dispatch::new(90), ..TestNode::without_replicas() };
    node.set_versions(&BTreeSet::from([version()]));
    node.replica_ready(0);
    node.start(request_from("light"));
    for _ in 0..100 {
        let (ticket, _) = node.start(request_from("heavy"));
        node.relayed(ticket, 10);
        node.end(ticket);
    }
    let (mut running, _) = node.start(request_from("heavy"));
    (0..50).for_each(|_| _ = node.wait(request_from("light")));
    let heavy = node.wait(request_from("heavy"));
    let before = (0..50).take_while(|_| {
        node.relayed(running, 10);
        let [Action::Start { ticket, .. }] = node.end(running)[..] else { panic!("a slot is free") };
        running = ticket;
        ticket != heavy
    });
    let before = before.count();
    assert!((16..=18).contains(&before), "{before} went first, but the head start is 16");
}

#[test]
fn requests_that_engines_refuse_do_not_count_for_the_estimated_wait() {
    let mut node = TestNode::with_replicas(1);
    for _ in 0..100 {
        let (ticket, _) = node.start(request(&[]));
        node.dispatch.prompt_counted(version(), ticket, 0, node.now);
        node.end(ticket);
    }
    node.fill(SLOTS);
    assert!(matches!(node.request(request(&[])), Decision::Wait(_, None)));
}

#[test]
fn endless_requests_of_one_tenant_leave_room_for_the_next() {
    let mut dispatch = Dispatch::new(90);
    let now = Monotonic::default();
    dispatch.set_versions(&BTreeSet::from([version()]), now);
    dispatch.replica_ready(version(), &replica(0), Capacity { slots: 1, ..CAPACITY }, now);
    assert!(matches!(dispatch.request(request_from("greedy"), now).0, Decision::Start(..)));
    let mut waiting = |tenant: &str| {
        (0..100)
            .filter(|_| matches!(dispatch.request(request_from(tenant), now).0, Decision::Wait(..)))
            .count()
    };
    // Each tenant gets at most twice what is left, and keeps it when others come.
    assert_eq!([waiting("greedy"), waiting("second"), waiting("third")], [61, 20, 7]);
    assert_eq!(dispatch.status()[&version()].waiting_tenants, 3);
}

#[test]
fn a_request_that_tried_the_free_replica_is_overtaken() {
    let mut node = TestNode::full(2);
    let picky = node.wait(request(&[0]));
    let second = node.wait(request(&[]));
    assert_eq!(node.end_oldest(0), starts(second, 0));
    assert_eq!(node.end_oldest(1), starts(picky, 1));
}

#[test]
fn requests_whose_last_replica_is_gone_are_refused_at_once() {
    let mut node = TestNode::full(2);
    let picky = node.wait(request(&[0]));
    let other = node.wait(request(&[]));
    let refuse = |ticket| Action::Refuse { ticket, refused: Refused::NoReplica };
    assert_eq!(node.replica_gone(1), [refuse(picky)]);
    assert_eq!(node.replica_gone(0), [refuse(other)]);
}

#[test]
fn a_suspended_replica_gets_no_requests() {
    let mut node = TestNode::full(2);
    let waiting = node.wait(request(&[]));
    assert_eq!(node.suspend(0), []);
    assert_eq!(node.end_oldest(0), []);
    // Only one connection had broken: the replica answers its probe, and its running requests still count.
    assert_eq!(node.replica_ready(0), starts(waiting, 0));
    assert_eq!(node.status().replicas[&replica(0)].running, SLOTS);
}

#[test]
fn a_drain_refuses_waiting_and_new_requests() {
    let mut node = TestNode::full(1);
    let ticket = node.wait(request(&[]));
    let refuse = Action::Refuse { ticket, refused: Refused::Draining };
    assert_eq!(node.dispatch.drain(node.now), [refuse]);
    assert_eq!(node.refused(request(&[])), Refused::Draining);
}

#[test]
fn a_cancelled_request_does_not_start() {
    let mut node = TestNode::full(1);
    let ticket = node.wait(request(&[]));
    assert_eq!(node.status().waiting_prompt_tokens, 5);
    node.dispatch.cancel(version(), ticket, node.now);
    assert_eq!(node.end_oldest(0), []);
    assert_eq!(node.status().waiting, 0);
}

#[test]
fn the_queue_of_a_removed_version_goes_with_its_last_replica() {
    let mut node = TestNode::full(2);
    let waiting = node.wait(request(&[]));
    assert_eq!(node.set_versions(&BTreeSet::new()), [], "its replicas serve until they are told to drain");
    assert!(!node.status().is_deployed);
    assert_eq!(node.suspend(0), []);
    let refuse = Action::Refuse { ticket: waiting, refused: Refused::NoReplica };
    assert_eq!(node.suspend(1), [refuse]);
    assert_eq!(node.replica_gone(0), []);
    assert_eq!(node.status().replicas[&replica(1)].running, SLOTS, "operators still see what runs");
    assert_eq!(node.replica_gone(1), []);
    assert!(node.dispatch.status().is_empty());
    assert_eq!(node.refused(request(&[])), Refused::NoReplica);
    // Late events of a removed version do not bring it back.
    assert_eq!(node.replica_ready(2), []);
    assert_eq!(node.end_oldest(1), []);
    assert!(node.dispatch.status().is_empty());
}

#[test]
fn a_version_that_comes_back_in_time_keeps_its_queue() {
    let mut node = TestNode::full(1);
    let ticket = node.wait(request(&[]));
    node.set_versions(&BTreeSet::new());
    node.set_versions(&BTreeSet::from([version()]));
    assert!(node.status().is_deployed);
    assert_eq!(node.end_oldest(0), starts(ticket, 0));
}

fn batch() -> SlotRequest {
    SlotRequest { class: Priority::Batch, preemptible: true, ..request(&[]) }
}

fn preempts(ticket: Ticket) -> [Action; 1] {
    [Action::Preempt { ticket }]
}

/// Two batch streams use all slots; both have run for a while, the second for less.
fn two_batch_streams() -> (TestNode, [Ticket; 2]) {
    let mut node = TestNode::with_replicas(1);
    let streams = [(); 2].map(|()| {
        node.advance(queue::RUN_MIN);
        let (ticket, _) = node.start(batch());
        assert_eq!(node.relayed(ticket, 1), []);
        ticket
    });
    node.advance(queue::RUN_MIN);
    (node, streams)
}

#[test]
fn the_youngest_batch_stream_is_preempted_first_and_one_for_each_request() {
    let (mut node, [older, younger]) = two_batch_streams();
    let interactive = node.wait(SlotRequest { class: Priority::Interactive, ..request(&[]) });
    assert_eq!(node.preempted, preempts(younger));
    assert_eq!(node.relayed(older, 1), [], "one is ending already");
    let standard = node.wait(request(&[]));
    assert_eq!(node.preempted[1..], preempts(older));
    node.wait(batch());
    node.wait(request(&[]));
    assert_eq!(node.preempted.len(), 2, "none is left to preempt");
    assert_eq!(node.end(younger), starts(interactive, 0));
    assert_eq!(node.end(older), starts(standard, 0));
}

#[test]
fn another_stream_is_preempted_if_the_first_does_not_end() {
    let (mut node, [older, younger]) = two_batch_streams();
    node.wait(request(&[]));
    assert_eq!(node.preempted, preempts(younger));
    node.advance(Duration::from_secs(1));
    assert_eq!(node.relayed(older, 1), preempts(older));
}

#[test]
fn batch_is_not_preempted_for_batch_nor_early_nor_if_it_cannot_resume() {
    let mut node = TestNode::with_replicas(1);
    let (young, _) = node.start(batch());
    let (fixed, _) = node.start(SlotRequest { preemptible: false, ..batch() });
    node.relayed(fixed, 1);
    node.advance(queue::RUN_MIN);
    node.wait(batch());
    node.wait(request(&[]));
    assert_eq!(node.preempted, [], "one has no token yet, the other is not preemptible");
    assert_eq!(node.relayed(young, 1), []);
    node.advance(queue::RUN_MIN - Duration::from_millis(1));
    assert_eq!(node.relayed(young, 1), []);
    node.advance(Duration::from_millis(1));
    assert_eq!(node.relayed(young, 1), preempts(young));
}

#[test]
fn no_stream_is_preempted_on_a_replica_that_the_waiting_request_has_tried() {
    let mut node = TestNode::with_replicas(2);
    let streams: Vec<_> = (0..2 * SLOTS).map(|_| node.start(batch())).collect();
    streams.iter().for_each(|(ticket, _)| assert_eq!(node.relayed(*ticket, 1), []));
    node.advance(queue::RUN_MIN);
    node.wait(request(&[1]));
    let [Action::Preempt { ticket }] = node.preempted[..] else { panic!("{:?}", node.preempted) };
    assert!(streams.contains(&(ticket, replica(0))));
}

#[test]
fn a_resumed_batch_stream_moves_up_when_half_of_its_time_is_over() {
    let mut node = TestNode::full(1);
    let resumed = node.wait(SlotRequest { time_left: Duration::from_secs(30), ..resume(Priority::Batch) });
    let new_requests = [(); 3].map(|()| node.wait(request(&[])));
    let broken = node.wait(resume(Priority::Standard));
    assert_eq!(node.end_oldest(0), starts(broken, 0));
    node.advance(Duration::from_secs(14));
    assert_eq!(node.end_oldest(0), starts(new_requests[0], 0));
    node.advance(Duration::from_secs(1));
    assert_eq!(node.end_oldest(0), starts(resumed, 0));
    assert_eq!(node.end_oldest(0), starts(new_requests[1], 0));
}

#[test]
fn one_start_of_eight_goes_to_standard_while_interactive_waits() {
    let mut node = TestNode::full(1);
    let standard = node.wait(request(&[]));
    let interactive = SlotRequest { class: Priority::Interactive, ..request(&[]) };
    let before = (0..100).take_while(|_| {
        node.wait(interactive.clone());
        node.end_oldest(0) != starts(standard, 0)
    });
    assert_eq!(before.count() as u32, queue::STANDARD_SHARE - 1);
}

#[test]
fn a_full_class_keeps_no_other_class_out() {
    let mut node = TestNode::full(1);
    for class in [Priority::Batch, Priority::Standard, Priority::Interactive] {
        for _ in 0..WAITING_MAX {
            node.wait(SlotRequest { class, ..request(&[]) });
        }
        assert_eq!(node.refused(SlotRequest { class, ..request(&[]) }), Refused::QueueFull { wait: None });
    }
    assert_eq!(node.status().waiting_by_class, [WAITING_MAX as u32; 3]);
}

#[test]
fn slots_are_reserved_for_recently_active_tenants_with_less() {
    let mut node = TestNode::without_replicas();
    node.dispatch.replica_ready(version(), &replica(0), Capacity { slots: 8, ..CAPACITY }, node.now);
    let (modest, _) = node.start(request_from("modest"));
    assert_eq!(node.end(modest), []);
    let greedy: Vec<_> = (0..6).map(|_| node.start(request_from("greedy")).0).collect();
    let waits = node.wait(request_from("greedy"));
    let (first, _) = node.start(request_from("modest"));
    let (_, _) = node.start(request_from("modest"));
    assert_eq!(node.end(first), [], "reserved again");
    assert_eq!(node.end(greedy[0]), [], "two are reserved");
    assert_eq!(node.end(greedy[1]), starts(waits, 0));
    let waits = node.wait(request_from("greedy"));
    node.advance(Duration::from_secs(120));
    assert_eq!(node.end(greedy[2])[..1], starts(waits, 0), "no other tenant was active recently");
}

#[derive(Debug, Clone)]
enum Step {
    Request { tried: BTreeSet<u16>, kind: Kind },
    Release { which: prop::sample::Index },
    Relay { which: prop::sample::Index, tokens: u64 },
    Ready(u16),
    Suspend(u16),
    Gone(u16),
    Cancel { which: prop::sample::Index },
}

/// Requests of one kind are first come first served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Resume(Priority),
    New { tenant: u8 },
}

fn kind() -> impl Strategy<Value = Kind> {
    let class = prop::sample::select(vec![Priority::Batch, Priority::Standard, Priority::Interactive]);
    prop_oneof![(0..3u8).prop_map(|tenant| Kind::New { tenant }), class.prop_map(Kind::Resume)]
}

impl Kind {
    fn is_resume(self) -> bool {
        matches!(self, Self::Resume(_))
    }

    /// Whether this one may not be overtaken by a later request of the other kind.
    fn precedes(self, other: Self) -> bool {
        match (self, other) {
            (Self::Resume(this), Self::Resume(other)) => this >= other,
            (Self::Resume(class), Self::New { .. }) => class > Priority::Batch,
            // New requests here are standard.
            (Self::New { .. }, Self::Resume(class)) => class == Priority::Batch,
            (this, other) => this == other,
        }
    }
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (prop::collection::btree_set(0..3u16, 0..2), kind())
            .prop_map(|(tried, kind)| Step::Request { tried, kind }),
        3 => any::<prop::sample::Index>().prop_map(|which| Step::Release { which }),
        1 => (any::<prop::sample::Index>(), 0..50u64).prop_map(|(which, tokens)| Step::Relay { which, tokens }),
        2 => (0..3u16).prop_map(Step::Ready),
        1 => (0..3u16).prop_map(Step::Suspend),
        1 => (0..3u16).prop_map(Step::Gone),
        1 => any::<prop::sample::Index>().prop_map(|which| Step::Cancel { which }),
    ]
}

proptest! {
    /// Compares the dispatch with a slow and simple model of waiting and running requests.
    #[test]
    fn slots_are_never_oversold_and_no_request_is_lost_or_overtaken(steps in prop::collection::vec(step(), 1..80)) {
        let TestNode { mut dispatch, now, .. } = TestNode::without_replicas();
        // Too few slots for any to be reserved.
        let capacity = Capacity { slots: 1, ..CAPACITY };
        let mut starts = [0u32; 3];
        let mut serving: BTreeMap<ReplicaId, bool> = BTreeMap::new();
        let mut queue: Vec<(Ticket, Vec<ReplicaId>, Kind)> = Vec::new();
        let mut running: Vec<(Ticket, ReplicaId)> = Vec::new();
        for step in steps {
            let id = |number: u16, starts: &[u32; 3]| ReplicaId {
                start: starts[usize::from(number)],
                ..replica(number)
            };
            let actions = match step {
                Step::Request { tried, kind } => {
                    let tried: Vec<_> = tried.into_iter().map(|number| id(number, &starts)).collect();
                    let suitable: Vec<_> =
                        serving.iter().filter(|(id, is_usable)| **is_usable && !tried.contains(id)).collect();
                    let alike = queue.iter().filter(|(.., other)| other.is_resume() == kind.is_resume()).count();
                    let request = match kind {
                        Kind::Resume(class) => resume(class),
                        Kind::New { tenant } => request_from(&format!("t{tenant}")),
                    };
                    match dispatch.request(SlotRequest { tried: tried.clone(), ..request }, now).0 {
                        Decision::Start(ticket, replica) => {
                            prop_assert!(suitable.iter().any(|(id, _)| **id == replica));
                            running.push((ticket, replica));
                        }
                        Decision::Wait(ticket, _) => {
                            prop_assert!(!suitable.is_empty() && alike < WAITING_MAX);
                            queue.push((ticket, tried, kind));
                        }
                        Decision::Refused(Refused::NoReplica) => prop_assert!(suitable.is_empty()),
                        Decision::Refused(Refused::QueueFull { .. }) => prop_assert_eq!(alike, WAITING_MAX),
                        Decision::Refused(other) => prop_assert!(false, "{:?}", other),
                    }
                    vec![]
                }
                Step::Release { which } if !running.is_empty() => {
                    let (ticket, _) = running.swap_remove(which.index(running.len()));
                    dispatch.release(version(), ticket, now)
                }
                Step::Relay { which, tokens } if !running.is_empty() => {
                    dispatch.tokens_relayed(version(), running[which.index(running.len())].0, tokens, now)
                }
                Step::Ready(number) => {
                    serving.insert(id(number, &starts), true);
                    dispatch.replica_ready(version(), &id(number, &starts), capacity, now)
                }
                Step::Suspend(number) => {
                    if let Some(is_usable) = serving.get_mut(&id(number, &starts)) {
                        *is_usable = false;
                    }
                    dispatch.suspend(version(), &id(number, &starts), now)
                }
                Step::Gone(number) => {
                    let gone = id(number, &starts);
                    serving.remove(&gone);
                    starts[usize::from(number)] += 1;
                    dispatch.replica_gone(version(), &gone, now)
                }
                Step::Cancel { which } if !queue.is_empty() => {
                    let (ticket, ..) = queue.remove(which.index(queue.len()));
                    dispatch.cancel(version(), ticket, now)
                }
                Step::Release { .. } | Step::Relay { .. } | Step::Cancel { .. } => vec![],
            };
            for action in actions {
                match action {
                    Action::Start { ticket, replica } => {
                        let at = queue.iter().position(|(waiting, ..)| *waiting == ticket);
                        prop_assert!(at.is_some(), "it started twice or never waited");
                        let (_, tried, kind) = queue.remove(at.unwrap());
                        // A request may only be overtaken if it has tried this replica.
                        let overtaken = |(other, tried, of): &(Ticket, Vec<ReplicaId>, Kind)| {
                            let is_before = of.precedes(kind) && (*other < ticket || !kind.precedes(*of));
                            is_before && !tried.contains(&replica)
                        };
                        prop_assert!(!queue.iter().any(overtaken));
                        prop_assert!(!tried.contains(&replica));
                        prop_assert_eq!(serving.get(&replica), Some(&true));
                        running.push((ticket, replica));
                    }
                    Action::Preempt { .. } => prop_assert!(false, "no batch stream runs here"),
                    Action::Refuse { ticket, refused } => {
                        prop_assert_eq!(refused, Refused::NoReplica);
                        let at = queue.iter().position(|(waiting, ..)| *waiting == ticket).unwrap();
                        let (_, tried, _) = queue.remove(at);
                        prop_assert!(serving.iter().all(|(id, is_usable)| !is_usable || tried.contains(id)));
                    }
                }
            }
            let status = &dispatch.status()[&version()];
            prop_assert_eq!(status.waiting as usize, queue.len());
            for (id, replica) in &status.replicas {
                prop_assert!(replica.running <= capacity.slots, "oversold");
                let counted = running.iter().filter(|(_, on)| on == id).count();
                prop_assert_eq!(replica.running as usize, counted);
                // No slot is free that a waiting request could use.
                if replica.is_usable && replica.running < capacity.slots {
                    prop_assert!(queue.iter().all(|(_, tried, _)| tried.contains(id)));
                }
            }
        }
    }
}
