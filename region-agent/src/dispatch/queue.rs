//! The queue of one model version: which requests wait, which run, and which is next.

use super::occupancy::{Fit, Occupancy, fit};
use super::pace::Pace;
use super::tenants::{Payer, Shares, Tenants, charge, index};
use super::{Action, CLASSES, Decision, QueueStatus, Refused, SlotRequest, Ticket};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::{Monotonic, Priority, ReplicaId};

#[derive(Default)]
pub(super) struct Queue {
    pub(super) is_deployed: bool,
    pub(super) replicas: BTreeMap<ReplicaId, Occupancy>,
    waiting: BTreeMap<Ticket, Waiting>,
    /// Includes resumed streams.
    waiting_by_class: [u32; CLASSES.len()],
    /// The resumed streams among the waiting, in their order.
    resumes: BTreeSet<(Reverse<Priority>, Ticket)>,
    /// Never iterated: there may be thousands, and the queue is called for each request and many tokens.
    running: BTreeMap<Ticket, Running>,
    /// Running requests that can still be preempted.
    preemptible: BTreeSet<Ticket>,
    /// Preemptible requests that have sent tokens, by when they have run for [`RUN_MIN`]. The youngest is first.
    preemptible_from: BTreeSet<(Reverse<Monotonic>, Ticket)>,
    /// Requests that were preempted, and when.
    preempted: BTreeMap<Ticket, Monotonic>,
    /// How many interactive requests in a row started while a standard one waited.
    standard_passed_over: u32,
    tenants: Tenants,
    pace: Pace,
}

struct Waiting {
    tenant: Payer,
    class: Priority,
    is_resume: bool,
    tried: Vec<ReplicaId>,
    prompt_tokens: u64,
    /// When half of its time is over.
    urgent_at: Monotonic,
    preemptible: bool,
    /// Requests behind it had to wait until enough memory was free for it.
    has_held_up: bool,
}

struct Running {
    tenant: Payer,
    started: Monotonic,
    first_token_at: Option<Monotonic>,
    replica: ReplicaId,
    /// An estimate until the engine has counted.
    prompt_tokens: u64,
    output_tokens: u64,
    /// What is reserved for it in its replica's KV cache.
    kv_held: u64,
    has_held_up: bool,
}

/// The slots at one moment.
struct Slots {
    total: u32,
    free: u32,
    /// Taken by batch streams that can be preempted.
    preemptible: u32,
    /// Computed when first needed.
    shares: Option<Shares>,
}

impl Queue {
    /// Adds a request and starts it if it is its turn. Others may start too, because time has passed.
    pub(super) fn request(
        &mut self,
        ticket: Ticket,
        request: SlotRequest,
        waiting_max: usize,
        now: Monotonic,
    ) -> (Decision, Vec<Action>) {
        if fit(&self.replicas, &request.tried, 0, 0) == Fit::NoReplica {
            return (Decision::Refused(Refused::NoReplica), Vec::new());
        }
        let SlotRequest { tenant, class, is_resume, tried, prompt_tokens, time_left, preemptible, .. } =
            request;
        self.tenants.arrive(&tenant, self.pace.charge(), now);
        let is_full = self.is_full(&tenant, class, is_resume, waiting_max);
        self.tenants.enqueue(&tenant, ticket, (!is_resume).then_some(class));
        if is_resume {
            self.resumes.insert((Reverse(class), ticket));
        }
        self.waiting_by_class[index(class)] += 1;
        let waiting = Waiting {
            tenant,
            class,
            is_resume,
            tried,
            prompt_tokens,
            urgent_at: now + time_left / 2,
            preemptible: preemptible && class == Priority::Batch,
            has_held_up: false,
        };
        self.waiting.insert(ticket, waiting);
        let mut actions = self.start_all(now);
        let is_this =
            |action: &mut Action| matches!(action, Action::Start { ticket: of, .. } if *of == ticket);
        let decision = match actions.extract_if(.., is_this).next() {
            Some(Action::Start { replica, .. }) => Decision::Start(ticket, replica),
            _ => match self.estimated_wait(ticket) {
                wait if is_full => {
                    self.remove(ticket, now);
                    Decision::Refused(Refused::QueueFull { wait })
                }
                Some(wait) if !is_resume && wait > time_left => {
                    self.remove(ticket, now);
                    Decision::Refused(Refused::TooLate { wait })
                }
                wait => Decision::Wait(ticket, wait),
            },
        };
        actions.extend(self.preempt(now));
        if class > Priority::Batch && !self.preemptible.is_empty() {
            actions.extend(self.preempt_ahead(now));
        }
        (decision, actions)
    }

    /// Starts all requests that can start, in order, and preempts batch streams for others.
    pub(super) fn schedule(&mut self, now: Monotonic) -> Vec<Action> {
        let mut actions = self.start_all(now);
        actions.extend(self.preempt(now));
        actions
    }

    fn start_all(&mut self, now: Monotonic) -> Vec<Action> {
        let mut actions = Vec::new();
        while let Some((ticket, replica)) = self.next(now) {
            let Some(replica) = replica else {
                if let Some(waiting) = self.waiting.get_mut(&ticket) {
                    waiting.has_held_up = true;
                }
                break;
            };
            self.start(ticket, &replica, now);
            actions.push(Action::Start { ticket, replica });
        }
        actions
    }

    /// Like [`Self::schedule`], after a replica may have been lost: refuses requests that no replica can serve any
    /// more.
    pub(super) fn schedule_after_loss(&mut self, now: Monotonic) -> Vec<Action> {
        let is_hopeless =
            |(_, waiting): &(&Ticket, &Waiting)| fit(&self.replicas, &waiting.tried, 0, 0) == Fit::NoReplica;
        let hopeless: Vec<_> = self.waiting.iter().filter(is_hopeless).map(|(ticket, _)| *ticket).collect();
        for ticket in &hopeless {
            self.remove(*ticket, now);
        }
        let refuse = |ticket| Action::Refuse { ticket, refused: Refused::NoReplica };
        hopeless.into_iter().map(refuse).chain(self.schedule(now)).collect()
    }

    fn remove(&mut self, ticket: Ticket, now: Monotonic) {
        let Some(waiting) = self.waiting.remove(&ticket) else { return };
        self.no_longer_waits(ticket, &waiting, now);
    }

    /// A client gave up waiting. Others may now fit into the memory that was kept for this request.
    pub(super) fn cancel(&mut self, ticket: Ticket, now: Monotonic) -> Vec<Action> {
        let Some(waiting) = self.waiting.remove(&ticket) else { return Vec::new() };
        self.no_longer_waits(ticket, &waiting, now);
        self.schedule(now)
    }

    pub(super) fn remove_all(&mut self, now: Monotonic) -> Vec<Ticket> {
        let all: Vec<_> = self.waiting.keys().copied().collect();
        for ticket in &all {
            self.remove(*ticket, now);
        }
        all
    }

    /// A request no longer uses its slot.
    pub(super) fn release(&mut self, ticket: Ticket, now: Monotonic) -> Vec<Action> {
        let Some(running) = self.running.remove(&ticket) else { return Vec::new() };
        self.preemptible.remove(&ticket);
        if let Some(first) = running.first_token_at {
            self.preemptible_from.remove(&(Reverse(first + RUN_MIN), ticket));
        }
        self.preempted.remove(&ticket);
        self.tenants.end(&running.tenant, now);
        let charge = charge(running.prompt_tokens, running.output_tokens);
        // A request for which the engine computed nothing does not predict others.
        if charge > 0 {
            self.pace.ended(now.since(running.started), charge, running.output_tokens);
        }
        // The slots of a replica that is gone are gone too. Its id is not used again while this agent runs.
        if let Some(replica) = self.replicas.get_mut(&running.replica) {
            replica.running = replica.running.saturating_sub(1);
            replica.kv_held = replica.kv_held.saturating_sub(running.kv_held);
        }
        self.schedule(now)
    }

    /// The engine has counted the prompt. If it is shorter than estimated, others may now fit into the memory.
    pub(super) fn prompt_counted(
        &mut self,
        ticket: Ticket,
        prompt_tokens: u64,
        now: Monotonic,
    ) -> Vec<Action> {
        let Some(running) = self.running.get_mut(&ticket) else { return Vec::new() };
        let estimate = std::mem::replace(&mut running.prompt_tokens, prompt_tokens);
        // A request that others had to wait for is charged even if no engine computed it.
        let charged = if prompt_tokens == 0 && running.has_held_up { estimate } else { prompt_tokens };
        match charged.checked_sub(estimate) {
            Some(more) => self.tenants.charge_prompt(&running.tenant, more),
            None => self.tenants.refund_prompt(&running.tenant, estimate - charged),
        }
        if let Some(replica) = self.replicas.get_mut(&running.replica) {
            replica.kv_held = replica.kv_held.saturating_sub(running.kv_held);
            running.kv_held = replica.kv_needed(prompt_tokens, self.pace.output_tokens());
            replica.kv_held = replica.kv_held.saturating_add(running.kv_held);
        }
        self.schedule(now)
    }

    /// `tokens` more of a response were relayed.
    pub(super) fn tokens_relayed(&mut self, ticket: Ticket, tokens: u64, now: Monotonic) -> Vec<Action> {
        let Some(running) = self.running.get_mut(&ticket) else { return Vec::new() };
        if running.first_token_at.is_none() {
            running.first_token_at = Some(now);
            self.preemptible_from
                .extend(self.preemptible.get(&ticket).map(|_| (Reverse(now + RUN_MIN), ticket)));
        }
        running.output_tokens = running.output_tokens.saturating_add(tokens);
        let more = (running.prompt_tokens + running.output_tokens).saturating_sub(running.kv_held);
        running.kv_held += more;
        if let Some(replica) = self.replicas.get_mut(&running.replica) {
            replica.kv_held += more;
        }
        self.tenants.charge_output(&running.tenant, tokens);
        // Time has passed: a stream that was too young to be preempted may be old enough now.
        self.preempt(now)
    }

    /// Preempts batch streams for waiting requests of higher classes, one for each.
    fn preempt(&mut self, now: Monotonic) -> Vec<Action> {
        if self.waiting_by_class[..index(Priority::Batch)].iter().all(|waiting| *waiting == 0) {
            return Vec::new();
        }
        let old_enough = self.preemptible_from.range((Reverse(now), Ticket(0))..).copied();
        // The usual case.
        if old_enough.clone().next().is_none() {
            return Vec::new();
        }
        // A stream that its client does not read does not notice the preemption.
        let ending = self.preempted.iter().filter(|(_, at)| now.since(**at) < PREEMPTION_MAX);
        let mut ending: Vec<&ReplicaId> = ending.map(|(ticket, _)| &self.running[ticket].replica).collect();
        let (mut preempted, mut slots) = (BTreeSet::new(), self.slots());
        for ticket in self.higher_classes() {
            let waiting = &self.waiting[&ticket];
            if self.is_beyond_share(waiting, &mut slots, now) {
                continue;
            }
            let is_suitable = |replica: &ReplicaId| {
                let is_usable = self.replicas.get(replica).is_some_and(|replica| replica.is_usable);
                is_usable && !waiting.tried.contains(replica)
            };
            let mut left = old_enough.clone().filter(|candidate| !preempted.contains(candidate)).peekable();
            if left.peek().is_none() {
                break;
            }
            // A slot that is about to be free goes to the first request that can use it.
            if let Some(at) = ending.iter().position(|replica| is_suitable(replica)) {
                ending.swap_remove(at);
            } else if let Some(found) = left.find(|(_, ticket)| is_suitable(&self.running[ticket].replica)) {
                preempted.insert(found);
            }
        }
        preempted.into_iter().map(|candidate| self.mark_preempted(candidate, now)).collect()
    }

    /// A preempted stream ends only at its next event, so slots for the next arrivals are freed ahead of them.
    fn preempt_ahead(&mut self, now: Monotonic) -> Option<Action> {
        let Slots { total, free, .. } = self.slots();
        let is_short = free + (self.preempted.len() as u32) < (total / AHEAD_SHARE).min(RESERVED_MAX / 2);
        let youngest =
            *self.preemptible_from.range((Reverse(now), Ticket(0))..).next().filter(|_| is_short)?;
        Some(self.mark_preempted(youngest, now))
    }

    fn mark_preempted(
        &mut self,
        candidate @ (_, ticket): (Reverse<Monotonic>, Ticket),
        now: Monotonic,
    ) -> Action {
        self.preemptible_from.remove(&candidate);
        self.preemptible.remove(&ticket);
        self.preempted.insert(ticket, now);
        Action::Preempt { ticket }
    }

    pub(super) fn status(&self) -> QueueStatus {
        QueueStatus {
            waiting: u32::try_from(self.waiting.len()).unwrap_or(u32::MAX),
            waiting_by_class: self.waiting_by_class,
            waiting_prompt_tokens: self.waiting.values().map(|waiting| waiting.prompt_tokens).sum(),
            waiting_tenants: u32::try_from(self.tenants.waiting_count()).unwrap_or(u32::MAX),
            replicas: self.replicas.clone(),
            is_deployed: self.is_deployed,
        }
    }

    /// Whether the queue has no room for one more request of this kind. Each class is counted alone, and resumed
    /// streams apart, so that none keeps another out. A tenant may have at most twice as many requests here as still
    /// fit, which is two thirds of the queue, so that there is room for the next tenant however many it sends.
    fn is_full(&self, tenant: &Payer, class: Priority, is_resume: bool, waiting_max: usize) -> bool {
        if is_resume {
            return self.resumes.len() >= waiting_max;
        }
        let resumes = self.resumes.iter().filter(|(Reverse(of), _)| *of == class).count();
        let new_requests = (self.waiting_by_class[index(class)] as usize).saturating_sub(resumes);
        let free = waiting_max.saturating_sub(new_requests);
        free == 0 || self.tenants.new_request_count(tenant, class) > 2 * free
    }

    /// The request that starts next, and where. Without a replica it has to wait until enough memory is free.
    fn next(&self, now: Monotonic) -> Option<(Ticket, Option<ReplicaId>)> {
        if !self.replicas.values().any(Occupancy::has_free_slot) {
            return None;
        }
        let (urgent, patient) = self.batch_resumes(now);
        // Urgent ones come behind the resumed streams of higher classes, and before all new requests.
        let higher = self.resumes_above_batch().chain(urgent).chain(self.new_requests_above_batch());
        let mut slots = self.slots();
        let order = higher.chain(patient).chain(self.tenants.new_requests(Priority::Batch));
        for ticket in order {
            let waiting = &self.waiting[&ticket];
            if self.is_beyond_share(waiting, &mut slots, now) {
                continue;
            }
            match fit(&self.replicas, &waiting.tried, waiting.prompt_tokens, self.pace.output_tokens()) {
                Fit::On(replica) => return Some((ticket, Some(replica))),
                // Otherwise smaller requests would take the memory for ever.
                Fit::NoMemory => return Some((ticket, None)),
                Fit::NoSlot | Fit::NoReplica => {}
            }
        }
        None
    }

    fn slots(&self) -> Slots {
        let usable = || self.replicas.values().filter(|replica| replica.is_usable);
        Slots {
            total: usable().map(|replica| replica.slots).sum(),
            free: usable().map(|replica| replica.slots.saturating_sub(replica.running)).sum(),
            preemptible: u32::try_from(self.preemptible.len()).unwrap_or(u32::MAX),
            shares: None,
        }
    }

    /// Whether the tenant already uses its share of the slots, or has many requests waiting, and the free slots are
    /// reserved for tenants that were served less. For all classes but batch, slots of preemptible streams count as
    /// free, because such a slot is not free yet when a request arrives.
    fn is_beyond_share(&self, waiting: &Waiting, slots: &mut Slots, now: Monotonic) -> bool {
        let reserved_max = reserved_max(slots.total);
        let free =
            if waiting.preemptible { slots.free } else { slots.free.saturating_add(slots.preemptible) };
        // A resumed stream waits for requests that may come only if its slot was freed for them.
        let is_patient = waiting.preemptible && now < waiting.urgent_at && slots.total >= AHEAD_SHARE;
        if waiting.is_resume && !is_patient || free > reserved_max {
            return false;
        }
        let shares = slots.shares.get_or_insert_with(|| self.tenants.shares(slots.total, now));
        let (running, served) = self.tenants.running_and_served(&waiting.tenant, waiting.class);
        let queued = self.tenants.new_request_count(&waiting.tenant, waiting.class) as u64;
        let wants_much = waiting.preemptible || running >= shares.fair || queued >= OWN_QUEUE_MIN;
        wants_much && free <= shares.reserved_from(waiting.class, served, reserved_max)
    }

    /// How long a request will wait, by what is ahead of it and how long requests used their slots recently.
    fn estimated_wait(&self, ticket: Ticket) -> Option<Duration> {
        let waiting = &self.waiting[&ticket];
        let ahead = if waiting.is_resume {
            self.resumes.iter().take_while(|(_, other)| *other != ticket).count() as u64
        } else {
            self.ahead_of_new_request(waiting)
        };
        // Slots of suspended replicas are not given to anyone.
        let usable = self.replicas.values().filter(|replica| replica.is_usable);
        let slots = usable.map(|replica| u64::from(replica.running)).sum();
        let preemptible = (self.preemptible.len() + self.preempted.len()) as u64;
        if waiting.class > Priority::Batch && ahead < preemptible {
            return Some(Duration::ZERO);
        }
        let by_order = self.pace.wait(ahead, slots)?;
        // Requests that arrive later overtake those of a tenant that has much. How fast the tenant's own requests
        // started recently includes that effect.
        let own = self.tenants.new_request_count(&waiting.tenant, waiting.class) as u64;
        let interval = self.tenants.start_interval(&waiting.tenant, waiting.class);
        let by_own = interval.map(|interval| interval * own as u32);
        Some(by_own.filter(|_| own >= OWN_QUEUE_MIN).unwrap_or(by_order))
    }

    /// For the latest new request of its tenant and class.
    fn ahead_of_new_request(&self, waiting: &Waiting) -> u64 {
        let class = waiting.class;
        let resumes = self.resumes_above_batch().count() as u64;
        let own_resumes = if class == Priority::Batch { self.batch_resumes_count() } else { 0 };
        let above = CLASSES.into_iter().filter(|other| *other > class);
        let above: u64 = above.map(|class| self.tenants.new_requests(class).count() as u64).sum();
        resumes + own_resumes + above + self.tenants.ahead_of_last(&waiting.tenant, class, self.pace.charge())
    }

    fn batch_resumes_count(&self) -> u64 {
        self.resumes.iter().filter(|(Reverse(class), _)| *class == Priority::Batch).count() as u64
    }

    fn higher_classes(&self) -> impl Iterator<Item = Ticket> {
        self.resumes_above_batch().chain(self.new_requests_above_batch())
    }

    fn resumes_above_batch(&self) -> impl Iterator<Item = Ticket> {
        let is_above = |(Reverse(class), _): &&(Reverse<Priority>, Ticket)| *class > Priority::Batch;
        self.resumes.iter().take_while(is_above).map(|(_, ticket)| *ticket)
    }

    /// The urgent ones, and the others.
    fn batch_resumes(&self, now: Monotonic) -> (Vec<Ticket>, Vec<Ticket>) {
        let batch = self
            .resumes
            .iter()
            .rev()
            .map_while(|(Reverse(class), ticket)| (*class == Priority::Batch).then_some(*ticket));
        let mut batch: Vec<_> = batch.collect();
        batch.reverse();
        batch.into_iter().partition(|ticket| self.waiting[ticket].urgent_at <= now)
    }

    fn new_requests_above_batch(&self) -> impl Iterator<Item = Ticket> {
        let mut classes = [Priority::Interactive, Priority::Standard];
        if self.standard_passed_over + 1 >= STANDARD_SHARE {
            classes.reverse();
        }
        classes.into_iter().flat_map(|class| self.tenants.new_requests(class))
    }

    fn start(&mut self, ticket: Ticket, replica: &ReplicaId, now: Monotonic) {
        let Some(waiting) = self.waiting.remove(&ticket) else { return };
        // Before the request leaves the queue, or its tenant would count as idle in between.
        self.tenants.start(&waiting.tenant, waiting.class, waiting.prompt_tokens, now);
        self.no_longer_waits(ticket, &waiting, now);
        let mut kv_held = 0;
        if let Some(replica) = self.replicas.get_mut(replica) {
            kv_held = replica.kv_needed(waiting.prompt_tokens, self.pace.output_tokens());
            replica.running += 1;
            replica.kv_held = replica.kv_held.saturating_add(kv_held);
        }
        if !waiting.is_resume {
            self.tenants.note_start(&waiting.tenant, waiting.class, now);
        }
        if !waiting.is_resume && waiting.class != Priority::Batch {
            let is_passed_over = waiting.class == Priority::Interactive
                && self.tenants.new_requests(Priority::Standard).next().is_some();
            self.standard_passed_over = if is_passed_over { self.standard_passed_over + 1 } else { 0 };
        }
        let Waiting { tenant, prompt_tokens, preemptible, has_held_up, .. } = waiting;
        let running = Running {
            tenant,
            started: now,
            first_token_at: None,
            replica: replica.clone(),
            prompt_tokens,
            output_tokens: 0,
            kv_held,
            has_held_up,
        };
        self.running.insert(ticket, running);
        self.preemptible.extend(preemptible.then_some(ticket));
    }

    fn no_longer_waits(&mut self, ticket: Ticket, waiting: &Waiting, now: Monotonic) {
        let Waiting { tenant, class, is_resume, .. } = waiting;
        self.resumes.remove(&(Reverse(*class), ticket));
        let waiting = &mut self.waiting_by_class[index(*class)];
        *waiting = waiting.saturating_sub(1);
        self.tenants.dequeue(tenant, ticket, (!is_resume).then_some(*class), now);
    }
}

/// How many slots are reserved at most for tenants that use less than their share.
fn reserved_max(slots: u32) -> u32 {
    (slots / RESERVED_SHARE).min(RESERVED_MAX)
}

/// While standard requests wait, one of this many new requests that start is a standard one. With one of eight, an
/// interactive request waits a seventh longer than without, and standard gets at least an eighth of the node. Age does
/// not raise a class: when everything is late, all waiting requests are old, and classes would vanish just when they
/// matter.
pub(super) const STANDARD_SHARE: u32 = 8;
/// A quarter of a small node, and four slots of a large one. Requests of tenants with a reserve arrive at random: the
/// larger a tenant's share, the more often several arrive before slots are free again. In simulations, three of
/// sixteen are too few for a share of a quarter. The price, while a greedy tenant waits: 23 % of 16 slots stay empty,
/// 6 % of 64.
const RESERVED_SHARE: u32 = 4;
const RESERVED_MAX: u32 = 4;
/// A smaller node would waste too much of its work.
const AHEAD_SHARE: u32 = 20;
/// From this many waiting requests on, a tenant's own start rate predicts its wait better than the queue order.
const OWN_QUEUE_MIN: u64 = 4;
/// The prompt of a preempted stream has to be computed again, so the stream should produce something before.
pub(super) const RUN_MIN: Duration = Duration::from_millis(500);
/// A stream that its client reads ends at its next event.
const PREEMPTION_MAX: Duration = Duration::from_secs(1);
