//! Decides how long a stream may be silent before another node is asked to continue the response.
//!
//! An engine that hangs sends nothing, but neither does one that computes a long prompt between two steps. So each
//! stream is compared to its own rhythm. The old stream stays open beside the new one, and the first to send an event
//! carries the response. A false alarm costs the computation of one prompt, and makes the next alarm of this stream
//! come later.

use std::time::Duration;

#[derive(Debug, Default)]
pub(crate) struct StallTimeout {
    /// The longest recent silence. It decays with each event, which costs least with a plain number.
    longest_us: u64,
    false_alarms: u32,
}

impl StallTimeout {
    /// Records that an event arrived after `silence`.
    pub(crate) fn event_after(&mut self, silence: Duration) {
        let decayed_us = self.longest_us - self.longest_us / DECAY_EVENTS;
        self.longest_us = decayed_us.max(silence.as_micros() as u64);
    }

    pub(crate) fn false_alarm(&mut self) {
        self.false_alarms += 1;
    }

    /// The silence after which another node is asked. `step` is the duration of one step at the node. Of `stall_max`,
    /// the longest time that the response may stand still, half is left for the other node, until there were too many
    /// false alarms.
    pub(crate) fn silence_max(&self, step: Option<Duration>, stall_max: Duration) -> Duration {
        let beyond = |usual: Duration, times: u32| usual + (times * usual).max(EXTRA_MIN);
        let longest = Duration::from_micros(self.longest_us);
        let rhythm = beyond(longest, SILENCES).max(beyond(step.unwrap_or_default(), STEPS));
        let doubled = 1 << self.false_alarms.min(DOUBLINGS_MAX);
        let within = if self.false_alarms > FALSE_ALARMS_MAX { stall_max } else { stall_max / 2 };
        (rhythm.min(SILENCE_MAX) * doubled).min(within)
    }
}

/// The least time beyond the stream's rhythm before another node is asked: thirty steps of a fast engine. Together with
/// the time to compute the prompt again, the client waits about a second longer.
const EXTRA_MIN: Duration = Duration::from_millis(700);
/// After this silence, another node is asked even if the stream was slow before. False alarms extend it.
const SILENCE_MAX: Duration = Duration::from_secs(8);
/// A stream whose silences are longer than [`EXTRA_MIN`] may be silent for twice as long.
const SILENCES: u32 = 1;
/// If steps take longer than a quarter of a second, a stream may be silent for four of them, because `step` is a mean.
const STEPS: u32 = 3;
/// The weight of an exceptional silence halves within 34 events.
const DECAY_EVENTS: u64 = 50;
/// Up to 64 times the normal silence, which nearly turns the alarm off.
const DOUBLINGS_MAX: u32 = 6;
/// After more false alarms, no time is left for another node, so the next alarm may come as late as the timeout.
/// Otherwise each regular pause of a stream would cost the computation of a prompt.
const FALSE_ALARMS_MAX: u32 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_stream_is_compared_to_its_own_rhythm() {
        let mut steady = StallTimeout::default();
        (0..100).for_each(|_| steady.event_after(ms(20)));
        assert_eq!(steady.silence_max(None, HOUR), ms(720));
        assert_eq!(steady.silence_max(Some(ms(500)), HOUR), ms(2000), "the node has long steps");
        steady.event_after(ms(900));
        assert_eq!(steady.silence_max(None, HOUR), ms(1800));
        (0..200).for_each(|_| steady.event_after(ms(20)));
        assert_eq!(steady.silence_max(None, HOUR), ms(720), "forgotten");
        steady.event_after(ms(60_000));
        assert_eq!(steady.silence_max(None, HOUR), SILENCE_MAX);
    }

    /// A resume should add at most a second to the stream's rhythm. The other node needs the rest of that second.
    #[test]
    fn the_extra_wait_is_the_same_for_fast_and_slow_streams() {
        for usual in [0, 20, 100, 175, 230, 450, 700] {
            let mut stream = StallTimeout::default();
            stream.event_after(ms(usual));
            assert_eq!(stream.silence_max(Some(ms(usual / 4)), HOUR) - ms(usual), EXTRA_MIN, "{usual} ms");
        }
    }

    #[test]
    fn false_alarms_delay_the_next_alarm_but_do_not_prevent_it() {
        let mut wrong = StallTimeout::default();
        wrong.false_alarm();
        assert_eq!(wrong.silence_max(None, HOUR), ms(1400));
        (0..100).for_each(|_| wrong.false_alarm());
        assert_eq!(wrong.silence_max(None, HOUR), EXTRA_MIN * 64);
        assert_eq!(wrong.silence_max(None, ms(2000)), ms(2000), "no other node is asked before the timeout");
        assert_eq!(StallTimeout::default().silence_max(None, ms(1000)), ms(500));
    }
}
