//! What a server has done since it started.

use parking_lot::Mutex;

use crate::response::{Code, Outcome};

/// Threads add to it once for each batch of datagrams, so they rarely meet at the lock.
#[derive(Debug, Default)]
pub struct Counters(Mutex<Counts>);

/// Each message counts in `udp` or `tcp`, and then in one of: its response code, `limited_dropped`,
/// `limited_slipped` or `ignored`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub udp: u64,
    pub tcp: u64,
    pub no_error: u64,
    pub nxdomain: u64,
    pub refused: u64,
    pub formerr: u64,
    /// Includes unknown versions of EDNS.
    pub not_implemented: u64,
    /// Responses that were too large for UDP. They count under their code too.
    pub truncated: u64,
    pub limited_dropped: u64,
    /// Over the rate limit, and sent without records.
    pub limited_slipped: u64,
    /// Responses, and messages without a whole header.
    pub ignored: u64,
    /// Connections that were rejected or evicted at a limit.
    pub tcp_rejected: u64,
}

impl Counters {
    pub fn snapshot(&self) -> Counts {
        *self.0.lock()
    }

    pub(crate) fn add(&self, more: &Counts) {
        let mut counts = self.0.lock();
        counts.udp += more.udp;
        counts.tcp += more.tcp;
        counts.no_error += more.no_error;
        counts.nxdomain += more.nxdomain;
        counts.refused += more.refused;
        counts.formerr += more.formerr;
        counts.not_implemented += more.not_implemented;
        counts.truncated += more.truncated;
        counts.limited_dropped += more.limited_dropped;
        counts.limited_slipped += more.limited_slipped;
        counts.ignored += more.ignored;
        counts.tcp_rejected += more.tcp_rejected;
    }
}

impl Counts {
    pub(crate) fn record(&mut self, outcome: Outcome) {
        self.truncated += u64::from(outcome.is_truncated);
        match outcome.code {
            Code::NoError => self.no_error += 1,
            Code::FormErr => self.formerr += 1,
            Code::NxDomain => self.nxdomain += 1,
            Code::NotImplemented | Code::BadVersion => self.not_implemented += 1,
            Code::Refused => self.refused += 1,
        }
    }
}
