//! Finds out whether another process runs as the same voter, and records why this one must stop.

use crate::members::Members;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// One start of a voter's process. If two processes run as the same voter, only the one that started later may
/// continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct Boot {
    pub unix_ms: u64,
    pub random: u64,
}

impl fmt::Display for Boot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}", self.unix_ms, self.random)
    }
}

impl From<Boot> for String {
    fn from(boot: Boot) -> Self {
        boot.to_string()
    }
}

impl TryFrom<String> for Boot {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, &'static str> {
        text.parse().map_err(|()| "a start must be <unix ms>-<16 hexadecimal digits>")
    }
}

impl FromStr for Boot {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (unix_ms, random) = text.split_once('-').ok_or(())?;
        if random.len() != 16 {
            return Err(());
        }
        let random = u64::from_str_radix(random, 16).map_err(drop)?;
        Ok(Self { unix_ms: unix_ms.parse().map_err(drop)?, random })
    }
}

/// The newest known start of each voter. Only voters are in it, so it stays small.
#[derive(Debug, Default)]
pub(crate) struct Boots(Mutex<BTreeMap<u64, Boot>>);

impl Boots {
    /// Returns false if a newer start is known.
    pub(crate) fn record(&self, voter: u64, boot: Boot) -> bool {
        let mut boots = self.0.lock();
        let newest = boots.entry(voter).or_insert(boot);
        *newest = boot.max(*newest);
        *newest == boot
    }

    pub(crate) fn newest(&self, voter: u64) -> Option<Boot> {
        self.0.lock().get(&voter).copied()
    }
}

/// When this voter last heard from a leader.
#[derive(Debug, Default)]
pub(crate) struct LastContact(Mutex<Option<Instant>>);

impl LastContact {
    pub(crate) fn renew(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    /// Endless at first: after a restart, openraft names the leader that it knew before.
    pub(crate) fn elapsed(&self) -> Duration {
        self.0.lock().map_or(Duration::MAX, |heard| heard.elapsed())
    }
}

/// When each other member last answered this voter, and how far its state was behind when it last spoke.
#[derive(Debug, Default)]
pub(crate) struct Contacts(Mutex<BTreeMap<u64, Contact>>);

#[derive(Debug, Clone, Copy)]
struct Contact {
    /// If it never has answered: when this voter first knew it.
    answered: Instant,
    /// When it last spoke, and how many entries it had not applied that this voter had.
    lag: Option<(Instant, u64)>,
}

impl Contacts {
    /// Begins with new members, and forgets those that have left.
    pub(crate) fn keep(&self, members: &Members) {
        let mut contacts = self.lock();
        contacts.retain(|id, _| members.all.contains_key(id));
        for id in members.all.keys() {
            contacts.entry(*id).or_insert_with(Contact::new);
        }
    }

    /// Records that a member has answered.
    pub(crate) fn answered(&self, member: u64) {
        self.lock().entry(member).or_insert_with(Contact::new).answered = Instant::now();
    }

    /// Records that a member has spoken, and the last entries that this voter and that member have applied.
    pub(crate) fn record(&self, member: u64, ours: u64, applied: u64) {
        // A member without any data has not been reached yet. In a young group, it would seem to lack little, and would
        // get a vote.
        if applied > 0 || ours == 0 {
            let lag = ours.saturating_sub(applied);
            self.lock().entry(member).or_insert_with(Contact::new).lag = Some((Instant::now(), lag));
        }
    }

    /// Time since a member last answered.
    pub(crate) fn silent(&self, member: u64) -> Duration {
        self.lock().get(&member).map_or(Duration::ZERO, |contact| contact.answered.elapsed())
    }

    /// How many entries a member had not applied. `None` if it has been silent.
    pub(crate) fn lag(&self, member: u64) -> Option<u64> {
        let (at, lag) = self.lock().get(&member)?.lag?;
        (at.elapsed() < SILENT_MAX).then_some(lag)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Contact>> {
        self.0.lock()
    }
}

impl Contact {
    fn new() -> Self {
        Self { answered: Instant::now(), lag: None }
    }
}

/// Why this process must stop. The first reason is kept.
#[derive(Debug)]
pub(crate) struct Failure(watch::Sender<Option<String>>);

impl Failure {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    pub(crate) fn set(&self, why: String) {
        self.0.send_if_modified(|first| {
            let is_first = first.is_none();
            if is_first {
                *first = Some(why);
            }
            is_first
        });
    }

    pub(crate) async fn wait(&self) -> String {
        let mut why = self.0.subscribe();
        // This cannot fail, because `self` holds the sender.
        let first = why.wait_for(Option::is_some).await.ok().and_then(|first| first.clone());
        first.unwrap_or_default()
    }
}

pub(crate) fn superseded(voter: u64) -> String {
    format!("a newer process runs as voter {voter}; stop one of the two")
}

/// Members speak each second, or a little later while another one does not answer.
const SILENT_MAX: Duration = Duration::from_secs(4);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_without_data_has_no_lag() {
        let contacts = Contacts::default();
        contacts.record(4, 9, 0);
        assert_eq!(contacts.lag(4), None);
        contacts.record(4, 9, 7);
        assert_eq!(contacts.lag(4), Some(2));
        contacts.record(5, 0, 0);
        assert_eq!(contacts.lag(5), Some(0), "nobody has data yet");
    }

    #[test]
    fn newest_start_wins_in_any_order() {
        let (old, new) = (Boot { unix_ms: 5, random: 9 }, Boot { unix_ms: 6, random: 1 });
        assert_eq!(new.to_string().parse(), Ok(new));
        for bad in ["", "5", "5-9", "x-0000000000000009", "5-000000000000000g"] {
            assert!(bad.parse::<Boot>().is_err(), "{bad}");
        }
        let boots = Boots::default();
        assert!(boots.record(1, old));
        assert!(boots.record(1, old), "the same process calls again");
        assert!(boots.record(1, new));
        assert!(!boots.record(1, old));
        assert!(boots.record(2, old), "starts are recorded for each voter");
        assert_eq!(boots.newest(1), Some(new));
    }
}
