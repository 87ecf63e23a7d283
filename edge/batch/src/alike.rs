//! Tells whether a server has rejected a line for the line's own fault, or rejects everything at this moment.
//!
//! A line that succeeds afterwards shows the first. If none does, the edge sends a control: a line that has succeeded before.
//! While that fails too, the batch pauses. Times are since any start.

use std::time::Duration;

/// What the lines of one batch have experienced with one model, since the first has succeeded.
#[derive(Debug, Default)]
pub struct Evidence {
    /// When the latest line that has succeeded was sent. The next two are the same for controls.
    served: Duration,
    control_served: Duration,
    /// When a control last ended with an error.
    control_failed: Option<Duration>,
    /// The failures since the latest success.
    streak: u32,
    /// `Duration::MAX` while a control runs.
    next_control: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Decided(Verdict),
    SendControl,
    Wait,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Other lines succeed, or there is nothing to compare it with.
    OwnFault,
    /// Lines have failed alike, and the control has succeeded. The server may have recovered just in between.
    Unclear,
    /// The control has failed too, and the server has recovered since.
    BadMoment,
}

/// What else the batch can learn from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Others {
    Running,
    Unsent,
    None,
}

impl Evidence {
    pub fn note_success(&mut self, sent: Duration) {
        self.served = self.served.max(sent);
        self.streak = 0;
    }

    pub fn note_failure(&mut self) {
        self.streak += 1;
    }

    /// `is_served` is `None` if the control was given up.
    pub fn note_control(&mut self, sent: Duration, is_served: Option<bool>, now: Duration) {
        self.next_control = now + CONTROL_EACH;
        match is_served {
            Some(true) => {
                self.control_served = sent;
                self.streak = 0;
            }
            Some(false) => self.control_failed = Some(now),
            None => {}
        }
    }

    pub fn is_paused(&self) -> bool {
        self.control_failed.is_some_and(|failed| failed >= self.served.max(self.control_served))
    }

    /// What a line does that has `failed` at that time.
    pub fn next_step(&mut self, failed: Duration, others: Others, now: Duration) -> Step {
        if !self.is_paused() {
            if self.control_failed.is_some_and(|control| control >= failed) {
                return Step::Decided(Verdict::BadMoment);
            }
            if self.control_served >= failed {
                return Step::Decided(Verdict::Unclear);
            }
            // The last one or two lines of a batch are not worth a control.
            if self.served >= failed || self.streak < ALIKE && others == Others::None {
                return Step::Decided(Verdict::OwnFault);
            }
            if self.streak < ALIKE && (others == Others::Running || now < failed + NEXT_LINE_WITHIN) {
                return Step::Wait;
            }
        }
        if now < self.next_control {
            return Step::Wait;
        }
        self.next_control = Duration::MAX;
        Step::SendControl
    }
}

const ALIKE: u32 = 3;
/// A control is not billed, so a file of bad lines must not cause many.
const CONTROL_EACH: Duration = Duration::from_secs(2);
const NEXT_LINE_WITHIN: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(second: u64) -> Duration {
        Duration::from_secs(second)
    }

    fn after_failures(count: u32) -> Evidence {
        let mut evidence = Evidence::default();
        evidence.note_success(at(1));
        (0..count).for_each(|_| evidence.note_failure());
        evidence
    }

    #[test]
    fn a_line_is_at_fault_once_a_later_one_succeeds() {
        let mut evidence = after_failures(1);
        assert_eq!(evidence.next_step(at(5), Others::Running, at(9)), Step::Wait);
        evidence.note_success(at(4));
        assert_eq!(evidence.next_step(at(5), Others::Running, at(9)), Step::Wait, "it was sent before");
        evidence.note_success(at(6));
        assert_eq!(evidence.next_step(at(5), Others::Running, at(9)), Step::Decided(Verdict::OwnFault));
    }

    #[test]
    fn a_batch_pauses_for_as_long_as_its_control_fails() {
        let mut evidence = after_failures(3);
        let step = |evidence: &mut Evidence, now| evidence.next_step(at(5), Others::None, at(now));
        assert_eq!([step(&mut evidence, 5), step(&mut evidence, 5)], [Step::SendControl, Step::Wait]);
        evidence.note_control(at(5), Some(false), at(6));
        assert!(evidence.is_paused());
        assert_eq!([step(&mut evidence, 7), step(&mut evidence, 8)], [Step::Wait, Step::SendControl]);
        evidence.note_control(at(8), Some(true), at(9));
        assert_eq!(
            (evidence.is_paused(), step(&mut evidence, 9)),
            (false, Step::Decided(Verdict::BadMoment))
        );
    }

    #[test]
    fn a_batch_that_sends_one_line_at_a_time_asks_its_control_before_it_fails_one() {
        let mut evidence = after_failures(1);
        assert_eq!(evidence.next_step(at(5), Others::Unsent, at(7)), Step::SendControl);
        evidence.note_control(at(7), Some(true), at(8));
        assert_eq!(evidence.next_step(at(5), Others::Unsent, at(8)), Step::Decided(Verdict::Unclear));
    }
}
