//! Computes when bytes arrive, for one direction of a link.
//!
//! This is pure: the time is an argument, and random numbers come from a seed. A waiting segment stores only what is
//! fixed (when it was sent, how long it was lost), so that a change of faults changes its arrival too.

use crate::network::faults::Faults;
use bytes::Bytes;
use fastrand::Rng;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use types::Monotonic;

/// One direction of one connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FlowId(pub(super) u64);

/// What is sent over a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Segment {
    /// Opens a connection, or accepts one.
    Syn,
    Data(Bytes),
    Fin,
    Reset,
}

/// The state of the first segment of a flow.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Head {
    Arrived(Segment),
    /// It arrives at this time, if nothing changes.
    At(Monotonic),
    /// Nothing arrives until something is sent or a cut ends.
    Nothing,
}

pub(super) struct Link {
    /// One way.
    pub(super) distance: Duration,
    pub(super) faults: Faults,
    rng: Rng,
    flows: BTreeMap<FlowId, Flow>,
    /// Numbers the segments in the order in which all flows share a link with limited bandwidth.
    entered: u64,
    /// When the last segment has been sent completely.
    sent_by: Monotonic,
    /// The memory that all waiting segments use.
    pub(super) weight: usize,
    pub(super) totals: Totals,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) connections: u64,
    pub(super) connections_total: u64,
    pub(super) bytes: u64,
    pub(super) segments: u64,
    pub(super) lost: u64,
    pub(super) in_flight: u64,
}

impl Link {
    pub(super) fn new(distance: Duration, rng: Rng) -> Self {
        Self {
            distance,
            faults: Faults::default(),
            rng,
            flows: BTreeMap::new(),
            entered: 0,
            sent_by: Monotonic::default(),
            weight: 0,
            totals: Totals::default(),
        }
    }

    /// `dialled` is true for the direction in which the connection was opened.
    pub(super) fn open(&mut self, flow: FlowId, dialled: bool) {
        self.flows.insert(flow, Flow { waiting: VecDeque::new(), weight: 0, in_flight: 0, dialled });
        self.totals.connections += u64::from(dialled);
        self.totals.connections_total += u64::from(dialled);
    }

    /// Removes a flow with everything that waits on it.
    pub(super) fn close(&mut self, flow: FlowId) {
        let Some(flow) = self.flows.remove(&flow) else { return };
        self.weight -= flow.weight;
        self.totals.in_flight -= flow.in_flight;
        self.totals.connections -= u64::from(flow.dialled);
    }

    /// The size that the next segment of a flow may have; 0 if some bytes have to arrive first. `crowded` means that
    /// the network as a whole has reached its limit.
    pub(super) fn room(&self, flow: FlowId, crowded: bool) -> usize {
        let most = if crowded { FLOW_WEIGHT_WHEN_CROWDED } else { FLOW_WEIGHT_MAX };
        match self.flows.get(&flow) {
            Some(flow) if flow.weight < most.min(self.flow_weight_max()) => self.segment_max(),
            _ => 0,
        }
    }

    /// Sends a segment.
    pub(super) fn enter(&mut self, now: Monotonic, flow: FlowId, segment: Segment) {
        let left = self.leave(now, segment.bytes());
        let lost_for = self.lose(&segment);
        let Some(flow) = self.flows.get_mut(&flow) else { return };
        self.totals.lost += u64::from(!lost_for.is_zero());
        self.totals.in_flight += segment.bytes() as u64;
        self.weight += segment.weight();
        flow.in_flight += segment.bytes() as u64;
        flow.weight += segment.weight();
        flow.waiting.push_back(Waiting { order: self.entered, left, lost_for, segment });
        self.entered += 1;
    }

    /// The next segment of a flow, if it has arrived. Data counts as in flight until [`Self::carried`] is called.
    pub(super) fn take(&mut self, now: Monotonic, flow: FlowId) -> Head {
        let Some(first) = self.flows.get(&flow).and_then(|flow| flow.waiting.front()) else {
            return Head::Nothing;
        };
        match self.arrival(first) {
            None => Head::Nothing,
            Some(at) if at > now => Head::At(at),
            Some(_) => {
                let flow = self.flows.get_mut(&flow).expect("it was just found");
                let first = flow.waiting.pop_front().expect("it was just found");
                if first.segment.bytes() == 0 {
                    flow.weight -= first.segment.weight();
                    self.weight -= first.segment.weight();
                }
                Head::Arrived(first.segment)
            }
        }
    }

    /// The reset at the end of a flow. It does not wait for a receiver that reads nothing.
    pub(super) fn reset(&self, now: Monotonic, flow: FlowId) -> Head {
        let last = self.flows.get(&flow).and_then(|flow| flow.waiting.back());
        match last.filter(|last| last.segment == Segment::Reset).and_then(|last| self.arrival(last)) {
            None => Head::Nothing,
            Some(at) if at > now => Head::At(at),
            Some(_) => Head::Arrived(Segment::Reset),
        }
    }

    /// Records that a segment of data has reached its receiver.
    pub(super) fn carried(&mut self, flow: FlowId, bytes: usize) {
        let Some(flow) = self.flows.get_mut(&flow) else { return };
        flow.weight -= bytes + SEGMENT_WEIGHT;
        flow.in_flight -= bytes as u64;
        self.weight -= bytes + SEGMENT_WEIGHT;
        self.totals.in_flight -= bytes as u64;
        self.totals.bytes += bytes as u64;
        self.totals.segments += 1;
    }

    /// Sets the faults, also for segments that are already waiting.
    pub(super) fn set(&mut self, now: Monotonic, faults: Faults) {
        let healed = self.faults.is_cut && !faults.is_cut;
        let other_rate = self.faults.bytes_per_second != faults.bytes_per_second;
        self.faults = faults;
        if !healed && !other_rate {
            return;
        }
        // After a cut, senders transmit everything again. After a change of bandwidth, they continue with what is not
        // sent yet.
        let mut again: Vec<&mut Waiting> = self
            .flows
            .values_mut()
            .flat_map(|flow| &mut flow.waiting)
            .filter(|waiting| healed || waiting.left > now)
            .collect();
        again.sort_unstable_by_key(|waiting| waiting.order);
        self.sent_by = now;
        for waiting in again {
            waiting.left = leave(&mut self.sent_by, faults, now, waiting.segment.bytes());
            if healed {
                waiting.lost_for = Duration::ZERO;
            }
        }
    }

    /// `None` while a cut holds it.
    fn arrival(&self, waiting: &Waiting) -> Option<Monotonic> {
        (!self.faults.is_cut).then(|| waiting.left + self.travel().saturating_add(waiting.lost_for))
    }

    fn travel(&self) -> Duration {
        self.distance + Duration::from_millis(self.faults.delay_ms)
    }

    fn leave(&mut self, now: Monotonic, bytes: usize) -> Monotonic {
        leave(&mut self.sent_by, self.faults, now, bytes)
    }

    /// The delay of a segment by losses.
    fn lose(&mut self, segment: &Segment) -> Duration {
        let mut lost_for = Duration::ZERO;
        if self.faults.loss_per_million == 0 {
            return lost_for;
        }
        let mut time_out = match segment {
            Segment::Syn => HANDSHAKE_TIME_OUT,
            _ => {
                let delay = Duration::from_millis(self.faults.delay_ms);
                (self.distance * 2).saturating_add(delay).saturating_add(TIME_OUT_LEAST).min(TIME_OUT_MAX)
            }
        };
        for _ in 0..RETRANSMISSIONS_MAX {
            if self.rng.u32(..MILLION) >= self.faults.loss_per_million {
                break;
            }
            lost_for += time_out;
            time_out = (time_out * 2).min(TIME_OUT_MAX);
        }
        lost_for
    }

    /// A link with limited bandwidth uses small segments, so that no flow waits long behind a large one.
    fn segment_max(&self) -> usize {
        let Some(rate) = self.faults.bytes_per_second else { return SEGMENT_MAX };
        let share = usize::try_from(rate.get() / SEGMENTS_PER_SECOND).unwrap_or(SEGMENT_MAX);
        share.clamp(SEGMENT_LEAST, SEGMENT_MAX)
    }

    /// With limited bandwidth, a flow may only hold what its rate and distance need and a little more, because all
    /// other flows wait behind it.
    fn flow_weight_max(&self) -> usize {
        let Some(rate) = self.faults.bytes_per_second else { return FLOW_WEIGHT_MAX };
        let time = self.travel().saturating_mul(2).saturating_add(QUEUE_MAX);
        let bytes = u128::from(rate.get()).saturating_mul(time.as_micros()) / 1_000_000;
        usize::try_from(bytes).unwrap_or(FLOW_WEIGHT_MAX).clamp(2 * self.segment_max(), FLOW_WEIGHT_MAX)
    }
}

impl Segment {
    fn bytes(&self) -> usize {
        match self {
            Self::Data(bytes) => bytes.len(),
            Self::Syn | Self::Fin | Self::Reset => 0,
        }
    }

    fn weight(&self) -> usize {
        self.bytes() + SEGMENT_WEIGHT
    }
}

/// When a segment has been sent completely, after all earlier ones.
fn leave(sent_by: &mut Monotonic, faults: Faults, now: Monotonic, bytes: usize) -> Monotonic {
    let begins = now.max(*sent_by);
    *sent_by = match faults.bytes_per_second {
        None => now,
        Some(rate) => begins + Duration::from_micros(bytes as u64 * 1_000_000 / rate),
    };
    *sent_by
}

struct Flow {
    waiting: VecDeque<Waiting>,
    weight: usize,
    in_flight: u64,
    dialled: bool,
}

struct Waiting {
    order: u64,
    left: Monotonic,
    lost_for: Duration,
    segment: Segment,
}

/// With 100 ms one way, a connection can carry 40 MB/s.
const FLOW_WEIGHT_MAX: usize = 4 << 20;
/// How long the queue of one connection may be on a link with limited bandwidth, like that of a router.
const QUEUE_MAX: Duration = Duration::from_millis(250);
/// What a connection may always hold, so that none can starve the others.
const FLOW_WEIGHT_WHEN_CROWDED: usize = 64 << 10;
/// The overhead of a segment: many have only a few bytes.
const SEGMENT_WEIGHT: usize = 128;
const SEGMENT_MAX: usize = 64 << 10;
/// One packet.
const SEGMENT_LEAST: usize = 1_460;
const SEGMENTS_PER_SECOND: u64 = 100;
/// Linux retransmits after the round trip plus this time, and doubles the wait each time, up to a limit.
const TIME_OUT_LEAST: Duration = Duration::from_millis(200);
const TIME_OUT_MAX: Duration = Duration::from_secs(120);
/// The timeout of Linux while no round trip is known.
const HANDSHAKE_TIME_OUT: Duration = Duration::from_secs(1);
/// After that the segment arrives, even if all are lost. To stop everything, cut the link.
const RETRANSMISSIONS_MAX: u32 = 6;
const MILLION: u32 = 1_000_000;

#[cfg(test)]
mod tests {
    use super::*;
    use std::num::NonZeroU64;

    const FLOW: FlowId = FlowId(1);
    const OTHER: FlowId = FlowId(2);

    fn link(one_way_ms: u64, seed: u64) -> Link {
        let mut link = Link::new(Duration::from_millis(one_way_ms), Rng::with_seed(seed));
        link.open(FLOW, true);
        link.open(OTHER, false);
        link
    }

    fn at(milliseconds: u64) -> Monotonic {
        Monotonic::from_micros(milliseconds * 1_000)
    }

    fn data(bytes: usize) -> Segment {
        static ZEROS: [u8; SEGMENT_MAX] = [0; SEGMENT_MAX];
        Segment::Data(Bytes::from_static(&ZEROS[..bytes]))
    }

    fn narrow(bytes_per_second: u64) -> Faults {
        Faults { bytes_per_second: NonZeroU64::new(bytes_per_second), ..Faults::default() }
    }

    const CUT: Faults = Faults::CUT;

    #[test]
    fn segments_arrive_in_order_after_the_distance() {
        let mut link = link(40, 1);
        assert_eq!(link.take(at(0), FLOW), Head::Nothing);
        link.enter(at(10), FLOW, data(3));
        link.enter(at(11), FLOW, Segment::Fin);
        assert_eq!(link.take(at(49), FLOW), Head::At(at(50)));
        assert_eq!(link.take(at(50), FLOW), Head::Arrived(data(3)));
        assert_eq!(link.take(at(50), FLOW), Head::At(at(51)));
        assert_eq!(link.take(at(90), FLOW), Head::Arrived(Segment::Fin));
        assert_eq!(link.take(at(90), FLOW), Head::Nothing);
        assert_eq!(link.take(at(90), OTHER), Head::Nothing);
    }

    #[test]
    fn a_change_of_delay_affects_segments_in_flight() {
        let mut link = link(40, 1);
        link.enter(at(0), FLOW, data(1));
        link.set(at(10), Faults { delay_ms: 100, ..Faults::default() });
        assert_eq!(link.take(at(10), FLOW), Head::At(at(140)));
        link.enter(at(20), FLOW, data(2));
        link.set(at(100), Faults::default());
        assert_eq!(link.take(at(100), FLOW), Head::Arrived(data(1)));
        assert_eq!(link.take(at(100), FLOW), Head::Arrived(data(2)));
    }

    #[test]
    fn segments_are_sent_again_after_a_cut() {
        let mut link = link(40, 1);
        link.set(at(0), Faults { loss_per_million: 1_000_000, ..Faults::default() });
        link.enter(at(0), FLOW, data(1));
        link.set(at(39), CUT);
        link.enter(at(100), FLOW, Segment::Reset);
        assert_eq!(link.take(at(9_000), FLOW), Head::Nothing);
        assert_eq!(link.reset(at(9_000), FLOW), Head::Nothing);
        link.set(at(10_000), Faults::default());
        assert_eq!(link.take(at(10_000), FLOW), Head::At(at(10_040)));
        assert_eq!(link.reset(at(10_000), FLOW), Head::At(at(10_040)));
        assert_eq!(link.take(at(10_040), FLOW), Head::Arrived(data(1)));
        assert_eq!(link.reset(at(10_040), FLOW), Head::Arrived(Segment::Reset));
        assert_eq!(link.take(at(10_040), FLOW), Head::Arrived(Segment::Reset));
    }

    #[test]
    fn bandwidth_is_shared() {
        let mut link = link(40, 1);
        link.set(at(0), narrow(1_000_000));
        // This is a thousand bytes per millisecond.
        link.enter(at(0), FLOW, data(10_000));
        link.enter(at(0), OTHER, data(5_000));
        link.enter(at(1), FLOW, data(1_000));
        assert_eq!(link.take(at(0), FLOW), Head::At(at(50)));
        assert_eq!(link.take(at(0), OTHER), Head::At(at(55)));
        assert_eq!(link.take(at(50), FLOW), Head::Arrived(data(10_000)));
        assert_eq!(link.take(at(50), FLOW), Head::At(at(56)));
        // Idle time does not accumulate.
        link.enter(at(1_000), OTHER, data(1_000));
        assert_eq!(link.take(at(55), OTHER), Head::Arrived(data(5_000)));
        assert_eq!(link.take(at(55), OTHER), Head::At(at(1_041)));
    }

    #[test]
    fn a_change_of_bandwidth_affects_unsent_segments() {
        let mut link = link(40, 1);
        link.set(at(0), narrow(1_000));
        link.enter(at(0), FLOW, data(10));
        for _ in 0..1_000 {
            link.enter(at(0), FLOW, data(1_000));
        }
        link.set(at(50), Faults::default());
        assert_eq!(link.take(at(50), FLOW), Head::Arrived(data(10)), "it was sent at 10 ms");
        for _ in 0..1_000 {
            assert_eq!(link.take(at(90), FLOW), Head::Arrived(data(1_000)));
        }
        link.set(at(100), narrow(1_000_000));
        link.enter(at(100), FLOW, data(1_000));
        assert_eq!(link.take(at(100), FLOW), Head::At(at(141)), "earlier segments cause no delay");
    }

    #[test]
    fn a_loss_only_delays_its_own_flow() {
        let mut link = link(40, 1);
        link.set(at(0), Faults { loss_per_million: 1_000_000, ..Faults::default() });
        link.enter(at(0), FLOW, data(1));
        link.enter(at(0), FLOW, Segment::Syn);
        link.set(at(0), Faults::default());
        link.enter(at(0), FLOW, data(2));
        link.enter(at(0), OTHER, data(3));
        assert_eq!(link.take(at(40), OTHER), Head::Arrived(data(3)));
        // 280 ms, doubled five times.
        let last = 40 + 280 * 63;
        assert_eq!(link.take(at(40), FLOW), Head::At(at(last)));
        assert_eq!(link.take(at(last), FLOW), Head::Arrived(data(1)));
        assert_eq!(link.take(at(last), FLOW), Head::At(at(40 + 1_000 * 63)), "a handshake waits longer");
        assert_eq!(link.take(at(100_000), FLOW), Head::Arrived(Segment::Syn));
        assert_eq!(link.take(at(100_000), FLOW), Head::Arrived(data(2)));
        assert_eq!(link.totals.lost, 2);
    }

    #[test]
    fn losses_have_the_requested_rate_and_repeat_with_the_seed() {
        let lost = |seed| {
            let mut link = link(40, seed);
            link.set(at(0), Faults { loss_per_million: 20_000, ..Faults::default() });
            let before = (0..10_000).map(|_| {
                link.enter(at(0), FLOW, data(1));
                link.totals.lost
            });
            before.collect::<Vec<_>>()
        };
        assert_eq!(lost(7), lost(7));
        assert_ne!(lost(7), lost(8));
        assert!((150..250).contains(&lost(7)[9_999]), "{:?}", lost(7)[9_999]);
    }

    #[test]
    fn waiting_segments_are_bounded_including_their_overhead() {
        let mut link = link(40, 1);
        let fill = |link: &mut Link, flow, bytes, crowded| {
            let mut segments = 0;
            while link.room(flow, crowded) > 0 && segments < FLOW_WEIGHT_MAX {
                link.enter(at(0), flow, data(bytes));
                segments += 1;
            }
            segments
        };
        assert_eq!(fill(&mut link, FLOW, SEGMENT_MAX, false), FLOW_WEIGHT_MAX / SEGMENT_MAX);
        assert_eq!(fill(&mut link, FLOW, 1, false), 0);
        assert_eq!(fill(&mut link, OTHER, 1, true), FLOW_WEIGHT_WHEN_CROWDED.div_ceil(1 + SEGMENT_WEIGHT));
        // There is space again when bytes have reached their receiver, not before.
        link.take(at(40), FLOW);
        assert_eq!(link.room(FLOW, false), 0);
        link.carried(FLOW, SEGMENT_MAX);
        assert_eq!(link.room(FLOW, false), SEGMENT_MAX);
    }

    #[test]
    fn a_busy_flow_does_not_delay_others_for_long() {
        let mut link = link(40, 1);
        link.set(at(0), narrow(12_500));
        while link.room(FLOW, false) > 0 {
            link.enter(at(0), FLOW, data(link.room(FLOW, false)));
        }
        link.enter(at(0), OTHER, data(link.room(OTHER, false)));
        assert_eq!(link.take(at(1_000), OTHER), Head::Arrived(data(SEGMENT_LEAST)));
        // The limit has to cover the distance, or the flow could not use its rate.
        link.set(at(1_000), Faults { delay_ms: 2_000, ..narrow(12_500) });
        while link.room(FLOW, false) > 0 {
            link.enter(at(1_000), FLOW, data(link.room(FLOW, false)));
        }
        assert!(link.totals.in_flight > 2 * 12_500, "{} bytes", link.totals.in_flight);
    }

    #[test]
    fn counters_always_add_up() {
        let seed = fastrand::u64(..);
        eprintln!("seed {seed}");
        let mut rng = Rng::with_seed(seed);
        let mut link = link(3, seed);
        let (mut sent, mut carried, mut taken) = ([0; 2], 0, [0; 2]);
        for now in 0..20_000 {
            let (number, flow) = [(0, FLOW), (1, OTHER)][rng.usize(..2)];
            match rng.u8(..12) {
                0 => link.set(
                    at(now),
                    Faults {
                        is_cut: rng.bool(),
                        resets: false,
                        delay_ms: rng.u64(..9),
                        loss_per_million: rng.u32(..50_000),
                        bytes_per_second: NonZeroU64::new(rng.u64(..3) * 100_000),
                    },
                ),
                1..6 if link.room(flow, false) > 0 => {
                    // The length of each segment is its number, so that its order can be checked.
                    sent[number] += 1;
                    link.enter(at(now), flow, data(sent[number]));
                }
                _ => {
                    while let Head::Arrived(Segment::Data(bytes)) = link.take(at(now), flow) {
                        taken[number] += 1;
                        assert_eq!(bytes.len(), taken[number], "out of order");
                        carried += bytes.len() as u64;
                        link.carried(flow, bytes.len());
                    }
                }
            }
        }
        let all: u64 = sent.iter().map(|last| (last * (last + 1) / 2) as u64).sum();
        let totals = link.totals;
        assert_eq!((totals.bytes, totals.bytes + totals.in_flight), (carried, all));
        assert_eq!(totals.segments, (taken[0] + taken[1]) as u64);
        assert_eq!((totals.connections, totals.connections_total), (1, 1));
        link.close(FLOW);
        link.close(OTHER);
        assert_eq!((link.totals.in_flight, link.totals.connections, link.weight), (0, 0, 0));
    }
}
