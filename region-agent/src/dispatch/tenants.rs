//! Decides whose request is next: that of the tenant that was served least.
//!
//! Each tenant has a virtual token counter (Sheng et al., "Fairness in Serving Large Language Models", OSDI 2024). It
//! grows by the tokens that are computed for the tenant, and the tenant with the lowest counter goes first. Idle time
//! saves nothing up: the counter of a tenant that had nothing waiting is raised to a floor that rises with everyone's
//! service.
//!
//! Each class has its own counter, because a tenant may starve in one class while another has room. All service counts
//! in all of them, but only counters of classes in which the tenant did not wait are raised.

use super::pace::{Mean, SAMPLES_MIN, micros};
use super::{CLASSES, Ticket};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use types::{Monotonic, Priority, TenantName};

/// Who pays for a request. Requests without a tenant share one account.
pub(super) type Payer = Option<TenantName>;

/// The tenants of one queue.
#[derive(Default)]
pub(super) struct Tenants {
    known: BTreeMap<Payer, Tenant>,
    /// By class, the counter from which a tenant starts that was idle.
    floor: [u64; CLASSES.len()],
    /// How far below the floor such a tenant starts.
    head_start: u64,
}

#[derive(Default)]
pub(super) struct Tenant {
    /// By class, weighted tokens that were computed for it.
    served: [u64; CLASSES.len()],
    /// By class, its new requests in the order of arrival.
    waiting: [VecDeque<Ticket>; CLASSES.len()],
    start_rates: [StartRate; CLASSES.len()],
    resumes_waiting: u32,
    running: u32,
    active_at: Monotonic,
    /// When it last started a request other than batch.
    slot_taken_at: Option<Monotonic>,
    peak: Peak,
}

/// How many slots a tenant used at once recently.
#[derive(Default, Clone, Copy)]
struct Peak {
    since: Monotonic,
    current: u32,
    previous: u32,
}

/// How slots are shared at this moment.
pub(super) struct Shares {
    /// Slots that each recently active tenant may use whatever the others need.
    pub(super) fair: u32,
    reserves: Vec<Reserve>,
}

/// What a recently active tenant is likely to need.
struct Reserve {
    served: [u64; CLASSES.len()],
    is_below_share: bool,
    slots: u32,
}

/// How fast a tenant's new requests of one class start while more of them wait.
#[derive(Default)]
struct StartRate {
    /// When the latest one started; `None` if no other waited behind it.
    last: Option<Monotonic>,
    interval_us: Mean,
}

impl Tenants {
    /// A request arrives, to wait or to start at once.
    pub(super) fn arrive(&mut self, payer: &Payer, charge: u64, now: Monotonic) {
        if !self.known.contains_key(payer) {
            self.make_room();
        }
        self.head_start = charge.saturating_mul(HEAD_START_REQUESTS);
        for (class, floor) in self.floor.iter_mut().enumerate() {
            // Running streams are served even while no request starts.
            let active = self.known.values().filter(|tenant| tenant.is_active());
            let least = active.map(|tenant| tenant.served[class]).min();
            *floor = (*floor).max(least.unwrap_or(0));
        }
        let tenant = self.known.entry(payer.clone()).or_default();
        for (class, floor) in self.floor.iter().enumerate() {
            if tenant.waiting[class].is_empty() {
                tenant.served[class] = tenant.served[class].max(floor.saturating_sub(self.head_start));
            }
        }
        tenant.active_at = now;
    }

    fn note_slot_taken(tenant: &mut Tenant, class: Priority, now: Monotonic) {
        if class == Priority::Batch {
            return;
        }
        tenant.slot_taken_at = Some(now);
        if now.since(tenant.peak.since) >= RECENT / 2 {
            let is_old = now.since(tenant.peak.since) >= RECENT;
            let previous = if is_old { 0 } else { tenant.peak.current };
            tenant.peak = Peak { since: now, current: 0, previous };
        }
        tenant.peak.current = tenant.peak.current.max(tenant.running);
    }

    pub(super) fn shares(&self, slots: u32, now: Monotonic) -> Shares {
        let is_recent = |tenant: &&Tenant| {
            tenant.running > 0 || tenant.slot_taken_at.is_some_and(|taken| now.since(taken) < RECENT)
        };
        let recent = self.known.values().filter(is_recent).count().max(1);
        let fair = (slots / u32::try_from(recent).unwrap_or(u32::MAX)).max(1);
        let reserves = self.known.values().filter_map(|tenant| {
            tenant.slot_taken_at.filter(|taken| now.since(*taken) < RECENT)?;
            // A waiting request has its turn in the queue and needs no reserve.
            if tenant.waiting[..index(Priority::Batch)].iter().any(|queue| !queue.is_empty()) {
                return None;
            }
            let Peak { since, current, previous } = tenant.peak;
            let peak = if now.since(since) < RECENT { current.max(previous) } else { tenant.running };
            Some(Reserve { served: tenant.served, is_below_share: tenant.running < fair, slots: peak + 1 })
        });
        Shares { fair, reserves: reserves.collect() }
    }

    /// How many requests of the tenant run, and its counter for the class.
    pub(super) fn running_and_served(&self, payer: &Payer, class: Priority) -> (u32, u64) {
        self.known.get(payer).map_or((0, 0), |tenant| (tenant.running, tenant.served[index(class)]))
    }

    /// A request waits. Without a class it is a resumed stream; all tenants share one queue for those.
    pub(super) fn enqueue(&mut self, payer: &Payer, ticket: Ticket, class: Option<Priority>) {
        let Some(tenant) = self.known.get_mut(payer) else { return };
        match class {
            None => tenant.resumes_waiting += 1,
            Some(class) => tenant.waiting[index(class)].push_back(ticket),
        }
    }

    /// A request no longer waits, for whatever reason.
    pub(super) fn dequeue(&mut self, payer: &Payer, ticket: Ticket, class: Option<Priority>, now: Monotonic) {
        let Some(tenant) = self.known.get_mut(payer) else { return };
        match class {
            None => tenant.resumes_waiting = tenant.resumes_waiting.saturating_sub(1),
            Some(class) => {
                let waiting = &mut tenant.waiting[index(class)];
                // Nearly always the first.
                if let Some(at) = waiting.iter().position(|waiting| *waiting == ticket) {
                    waiting.remove(at);
                }
                // The rate of one burst does not predict that of the next.
                if waiting.is_empty() {
                    tenant.start_rates[index(class)] = StartRate::default();
                }
            }
        }
        self.note_idle(payer, now);
    }

    pub(super) fn start(&mut self, payer: &Payer, class: Priority, prompt_tokens: u64, now: Monotonic) {
        if let Some(tenant) = self.known.get_mut(payer) {
            tenant.running += 1;
            tenant.active_at = now;
            Self::note_slot_taken(tenant, class, now);
        }
        self.raise_floor(payer);
        self.charge_prompt(payer, prompt_tokens);
    }

    pub(super) fn end(&mut self, payer: &Payer, now: Monotonic) {
        if let Some(tenant) = self.known.get_mut(payer) {
            tenant.running = tenant.running.saturating_sub(1);
            tenant.active_at = now;
        }
        self.note_idle(payer, now);
    }

    pub(super) fn charge_prompt(&mut self, payer: &Payer, tokens: u64) {
        self.charge(payer, tokens.saturating_mul(PROMPT_WEIGHT));
    }

    /// A prompt was shorter than estimated. The estimate may have raised the floor for others in the meantime, so the
    /// tenant does not fall further below it than after idle time.
    pub(super) fn refund_prompt(&mut self, payer: &Payer, tokens: u64) {
        let Some(tenant) = self.known.get_mut(payer) else { return };
        for (served, floor) in tenant.served.iter_mut().zip(self.floor) {
            let least = floor.saturating_sub(self.head_start).min(*served);
            *served = served.saturating_sub(tokens.saturating_mul(PROMPT_WEIGHT)).max(least);
        }
    }

    pub(super) fn charge_output(&mut self, payer: &Payer, tokens: u64) {
        self.charge(payer, tokens.saturating_mul(OUTPUT_WEIGHT));
    }

    /// The new requests of a class in their order: by tenant, the least served first, then by arrival.
    pub(super) fn new_requests(&self, class: Priority) -> impl Iterator<Item = Ticket> {
        let class = index(class);
        let queues = self.known.values().map(|tenant| (tenant.served[class], &tenant.waiting[class]));
        let mut queues: Vec<_> = queues.filter(|(_, queue)| !queue.is_empty()).collect();
        queues.sort_by_key(|(served, queue)| (*served, queue.front().copied()));
        queues.into_iter().flat_map(|(_, queue)| queue.iter().copied())
    }

    pub(super) fn new_request_count(&self, payer: &Payer, class: Priority) -> usize {
        self.known.get(payer).map_or(0, |tenant| tenant.waiting[index(class)].len())
    }

    /// How many requests of the class start before the tenant's last one, if no others arrive.
    pub(super) fn ahead_of_last(&self, payer: &Payer, class: Priority, charge: u64) -> u64 {
        let Some(this) = self.known.get(payer) else { return 0 };
        let class = index(class);
        let own = (this.waiting[class].len() as u64).saturating_sub(1);
        let due = this.served[class].saturating_add(own.saturating_mul(charge));
        let others = self.known.iter().filter(|(other, _)| *other != payer).map(|(_, other)| {
            let before = due.checked_sub(other.served[class]).map_or(0, |lead| lead / charge + 1);
            before.min(other.waiting[class].len() as u64)
        });
        others.fold(own, u64::saturating_add)
    }

    /// Measures the start rate after a new request of the tenant has left the queue to start.
    pub(super) fn note_start(&mut self, payer: &Payer, class: Priority, now: Monotonic) {
        let Some(tenant) = self.known.get_mut(payer) else { return };
        if tenant.waiting[index(class)].is_empty() {
            return;
        }
        let rate = &mut tenant.start_rates[index(class)];
        if let Some(last) = rate.last.replace(now) {
            rate.interval_us.add(micros(now.since(last)));
        }
    }

    /// The mean time between two starts of a tenant that always has more requests waiting.
    pub(super) fn start_interval(&self, payer: &Payer, class: Priority) -> Option<Duration> {
        let interval = self.known.get(payer)?.start_rates[index(class)].interval_us;
        interval.get().filter(|_| interval.count() >= SAMPLES_MIN).map(Duration::from_micros)
    }

    pub(super) fn waiting_count(&self) -> usize {
        self.known.values().filter(|tenant| tenant.is_waiting()).count()
    }

    fn charge(&mut self, payer: &Payer, weighted: u64) {
        if let Some(tenant) = self.known.get_mut(payer) {
            tenant.served = tenant.served.map(|served| served.saturating_add(weighted));
        }
    }

    /// Raises the floors to this tenant's counters, but in no class above a tenant that waits.
    fn raise_floor(&mut self, payer: &Payer) {
        let Some(tenant) = self.known.get(payer) else { return };
        for (class, floor) in self.floor.iter_mut().enumerate() {
            let waiting = self.known.values().filter(|other| !other.waiting[class].is_empty());
            let least = waiting.map(|other| other.served[class]).min();
            *floor = (*floor).max(tenant.served[class].min(least.unwrap_or(u64::MAX)));
        }
    }

    fn note_idle(&mut self, payer: &Payer, now: Monotonic) {
        let Some(tenant) = self.known.get_mut(payer).filter(|tenant| !tenant.is_active()) else { return };
        tenant.active_at = now;
        self.raise_floor(payer);
    }

    /// Forgets idle tenants until there is room for one more. Active ones are bounded by slots and queues, and stay.
    fn make_room(&mut self) {
        while self.known.len() >= TENANTS_MAX {
            let idle = self.known.iter().filter(|(_, tenant)| !tenant.is_active());
            let Some((oldest, _)) = idle.min_by_key(|(_, tenant)| tenant.active_at) else { return };
            let oldest = oldest.clone();
            self.known.remove(&oldest);
        }
    }
}

impl Shares {
    /// How many slots a tenant with this counter must leave free for tenants that were served less; at most `max`.
    pub(super) fn reserved_from(&self, class: Priority, served: u64, max: u32) -> u32 {
        let has_less = |reserve: &&Reserve| reserve.is_below_share || reserve.served[index(class)] < served;
        let less = self.reserves.iter().filter(has_less);
        less.map(|reserve| reserve.slots).fold(0, u32::saturating_add).min(max)
    }
}

impl Tenant {
    fn is_waiting(&self) -> bool {
        self.resumes_waiting > 0 || self.waiting.iter().any(|queue| !queue.is_empty())
    }

    fn is_active(&self) -> bool {
        self.is_waiting() || self.running > 0
    }
}

/// What a whole request costs its tenant.
pub(super) fn charge(prompt_tokens: u64, output_tokens: u64) -> u64 {
    prompt_tokens.saturating_mul(PROMPT_WEIGHT).saturating_add(output_tokens.saturating_mul(OUTPUT_WEIGHT))
}

/// How many of its requests a tenant that was idle may start before others. Without a head start, a tenant with few
/// requests would be level with the greediest as soon as its first one has started, and its second would wait. In
/// simulations, 8 are too few for a tenant with 30 % of the node, and 32 are no better.
const HEAD_START_REQUESTS: u64 = 16;

/// The position of a class in [`CLASSES`].
pub(super) fn index(class: Priority) -> usize {
    match class {
        Priority::Interactive => 0,
        Priority::Standard => 1,
        Priority::Batch => 2,
    }
}

/// A response's token takes a step that reads all weights and caches, while the tokens of a prompt are computed
/// together. These are the weights of the paper.
const PROMPT_WEIGHT: u64 = 1;
const OUTPUT_WEIGHT: u64 = 2;
/// A tenant that used no slot for this long is not expected back.
const RECENT: Duration = Duration::from_secs(60);
/// More than are active on one node at a time. A forgotten tenant loses its counter and starts at the floor.
const TENANTS_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    fn payer(name: &str) -> Payer {
        Some(name.parse().unwrap())
    }

    fn at(ms: u64) -> Monotonic {
        Monotonic::from_micros(ms * 1000)
    }

    fn served(tenants: &Tenants, name: &str) -> u64 {
        tenants.known[&payer(name)].served[index(Priority::Standard)]
    }

    #[test]
    fn idle_time_saves_nothing_up() {
        let mut tenants = Tenants::default();
        for name in ["busy", "busier"] {
            tenants.arrive(&payer(name), 0, at(0));
            tenants.start(&payer(name), Priority::Standard, 1000, at(0));
        }
        tenants.charge_output(&payer("busier"), 500);
        tenants.arrive(&payer("rested"), 0, at(1));
        assert_eq!(served(&tenants, "rested"), 1000, "the least of the active tenants");
        for name in ["busy", "busier"] {
            tenants.end(&payer(name), at(2));
        }
        tenants.arrive(&payer("late"), 0, at(3));
        assert_eq!(served(&tenants, "late"), 3000, "no tenant is active, so all start from the floor");
        tenants.arrive(&payer("busy"), 0, at(3));
        assert_eq!(served(&tenants, "busy"), 3000);
    }

    #[test]
    fn waiting_in_one_class_saves_nothing_up_in_others() {
        let mut tenants = Tenants::default();
        tenants.arrive(&payer("nightly"), 0, at(0));
        tenants.enqueue(&payer("nightly"), Ticket(0), Some(Priority::Batch));
        for _ in 0..2 {
            tenants.arrive(&payer("busy"), 0, at(0));
            tenants.start(&payer("busy"), Priority::Standard, 1000, at(0));
        }
        for name in ["nightly", "new"] {
            tenants.arrive(&payer(name), 0, at(1));
            assert_eq!(tenants.known[&payer(name)].served, [1000, 1000, 0], "{name}");
        }
    }

    #[test]
    fn a_refund_does_not_fall_below_the_head_start() {
        let mut tenants = Tenants::default();
        for _ in 0..2 {
            tenants.arrive(&payer("a"), 10, at(0));
            tenants.start(&payer("a"), Priority::Standard, 1000, at(0));
        }
        tenants.refund_prompt(&payer("a"), 1990);
        assert_eq!(served(&tenants, "a"), 1000 - 10 * HEAD_START_REQUESTS);
    }

    #[test]
    fn the_time_between_two_bursts_does_not_count_as_start_interval() {
        let mut tenants = Tenants::default();
        let (a, class) = (payer("a"), Priority::Standard);
        tenants.arrive(&a, 0, at(0));
        let mut burst = |begins: u64, starts: u64| {
            (0..=starts).for_each(|number| tenants.enqueue(&a, Ticket(number), Some(class)));
            for number in 0..starts {
                tenants.dequeue(&a, Ticket(number), Some(class), at(begins + number));
                tenants.note_start(&a, class, at(begins + number));
            }
            let interval = tenants.start_interval(&a, class);
            tenants.dequeue(&a, Ticket(starts), Some(class), at(begins + starts));
            interval
        };
        burst(0, SAMPLES_MIN);
        assert_eq!(burst(3_600_000, SAMPLES_MIN + 1), Some(Duration::from_millis(1)));
    }

    #[test]
    fn prompts_and_output_are_charged_and_refunded() {
        let mut tenants = Tenants::default();
        tenants.arrive(&payer("a"), 0, at(0));
        tenants.start(&payer("a"), Priority::Standard, 100, at(0));
        tenants.refund_prompt(&payer("a"), 40);
        assert_eq!(served(&tenants, "a"), 60);
        tenants.charge_prompt(&payer("a"), 5);
        tenants.charge_output(&payer("a"), 3);
        assert_eq!(served(&tenants, "a"), 65 + 6);
    }

    #[test]
    fn idle_tenants_are_forgotten_first() {
        let mut tenants = Tenants::default();
        tenants.arrive(&payer("active"), 0, at(0));
        tenants.start(&payer("active"), Priority::Standard, 7, at(0));
        for number in 0..2 * TENANTS_MAX as u64 {
            let tenant = payer(&format!("t{number}"));
            tenants.arrive(&tenant, 0, at(number));
            tenants.start(&tenant, Priority::Standard, 1, at(number));
            tenants.end(&tenant, at(number));
        }
        assert_eq!(tenants.known.len(), TENANTS_MAX);
        assert!(tenants.known.contains_key(&payer("active")));
        assert!(!tenants.known.contains_key(&payer("t0")), "it was idle longest");
    }
}
