//! Decides whether the host has starved a drill, from the kernel's accounting alone.
//!
//! Only a thread that could run waits for a core, so a process that a fault pauses or throttles adds nothing. A role
//! that spins makes the others wait too, but the time that it takes is the drill's own, and the host is not to blame.

use std::time::Duration;

/// What the threads of the sandbox and the runner got together, in about a second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CpuSample {
    pub began: Duration,
    pub ended: Duration,
    pub ran: Duration,
    /// The time in run queues, and what the hypervisor has stolen from the host.
    pub waited: Duration,
    /// The CPU time of the host that went to anything else.
    pub others: Duration,
}

/// Says how the host has starved the drill, if it has.
pub fn find(samples: &[CpuSample]) -> Option<String> {
    let rates = samples.windows(samples.len().clamp(1, WINDOW_SAMPLES)).map(|window| {
        let lasted: Duration = window.iter().map(|it| it.ended - it.began).sum();
        let mean = |time: fn(&CpuSample) -> Duration| {
            window.iter().map(time).sum::<Duration>().div_duration_f64(lasted)
        };
        (window[0].began.as_secs(), [mean(|it| it.waited), mean(|it| it.ran), mean(|it| it.others)])
    });
    let (at, [waiting, own, others]) = rates
        .filter(|&(_, [waiting, own, others])| {
            waiting >= WAITING_THREADS && own < AMPLE_CORES && others >= OTHERS_CORES
        })
        .max_by(|(_, [a, ..]), (_, [b, ..])| a.total_cmp(b))?;
    Some(format!(
        "the host was starved: from {at} s, {waiting:.0} threads waited while the drill got {own:.1} cores and others {others:.1}"
    ))
}

/// Single seconds say little: drills pass with 30 threads waiting in one.
const WINDOW_SAMPLES: usize = 5;
/// Drills that missed an objective for lack of CPU time had 12 to 100. With the cores that they need, they have 1 to 4.
const WAITING_THREADS: f64 = 8.0;
/// Three quarters of the two cores that drills are written for. One that gets this much has no excuse.
const AMPLE_CORES: f64 = 1.5;
/// More than the kernel takes, and the commands of a drill that end between two samples.
const OTHERS_CORES: f64 = 0.5;
