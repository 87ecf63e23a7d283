//! Ends sessions early.
//!
//! Voters replicate which sessions have ended. That needs a majority, so this voter also remembers them itself, and
//! keeps trying to tell the others.

use super::Accounts;
use operator::moment;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use types::access::{Person, SignOuts};
use types::{NodeName, UnixMs};

/// A session is known by its person, and by when it would expire.
pub(super) struct Ended {
    accounts: Arc<dyn Accounts>,
    /// Sign-outs that the other voters may not know of.
    here: Mutex<BTreeMap<NodeName, SignOuts>>,
    retries: Arc<Semaphore>,
}

impl Ended {
    pub(super) fn new(accounts: Arc<dyn Accounts>) -> Self {
        Self { accounts, here: Mutex::default(), retries: Semaphore::new(RETRIES_MAX).into() }
    }

    pub(super) fn includes(&self, person: &Person, session: UnixMs) -> bool {
        let is_known_here = self.here.lock().get(&person.name).is_some_and(|ended| ended.includes(session));
        is_known_here || self.accounts.has_signed_out(person, session)
    }

    /// Fails with the reason if the other voters do not know it yet.
    pub(super) async fn add(self: &Arc<Self>, person: Person, session: UnixMs) -> Result<(), String> {
        self.remember(&person.name, session);
        let ended = self.clone();
        // In a task of its own, so that it also happens if the browser does not wait.
        let first = tokio::spawn(async move {
            let told = ended.tell(&person, session).await;
            if told.is_err() {
                tokio::spawn(ended.keep_telling(person, session));
            }
            told
        });
        first.await.map_err(|error| error.to_string())?
    }

    fn remember(&self, name: &NodeName, session: UnixMs) {
        let (mut here, now) = (self.here.lock(), moment::now());
        here.retain(|_, ended| !ended.is_over(now));
        let known = here.remove(name).unwrap_or_else(|| SignOuts::new(name.clone()));
        if here.len() < PEOPLE_MAX {
            here.insert(name.clone(), known.with(session));
        }
    }

    async fn tell(&self, person: &Person, session: UnixMs) -> Result<(), String> {
        let told = timeout(TELL_MAX, self.accounts.sign_out(person, session)).await;
        told.unwrap_or_else(|_| Err("it cannot reach a majority".to_owned()))
    }

    async fn keep_telling(self: Arc<Self>, person: Person, session: UnixMs) {
        let Ok(_permit) = self.retries.try_acquire() else { return };
        while moment::now() < session && !self.accounts.has_signed_out(&person, session) {
            sleep(RETRY_AFTER).await;
            if self.tell(&person, session).await.is_ok() {
                return;
            }
        }
    }
}

/// Long enough for an election.
const TELL_MAX: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_secs(2);
const RETRIES_MAX: usize = 256;
const PEOPLE_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;
    use types::access::Level;

    #[derive(Default)]
    struct Voters {
        has_majority: Mutex<bool>,
        ended: Mutex<Vec<UnixMs>>,
    }

    #[async_trait::async_trait]
    impl Accounts for Voters {
        fn secret(&self) -> Result<String, String> {
            Ok(String::new())
        }

        fn level(&self, person: &Person) -> Result<Level, String> {
            Ok(person.level)
        }

        fn has_signed_out(&self, _: &Person, session: UnixMs) -> bool {
            self.ended.lock().contains(&session)
        }

        async fn sign_out(&self, _: &Person, session: UnixMs) -> Result<(), String> {
            self.has_majority.lock().then(|| self.ended.lock().push(session)).ok_or("no leader".to_owned())
        }

        async fn record(&self, _: &Person, _: String) {}
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_majority_a_session_ends_here_at_once_and_elsewhere_later() {
        let voters = Arc::new(Voters::default());
        let [here, elsewhere] = [(); 2].map(|()| Arc::new(Ended::new(voters.clone())));
        let (name, title) = ("ada".parse().unwrap(), String::new());
        let ada = Person { name, title, level: Level::Viewer, is_invited: true, enrolled: UnixMs(0) };
        let [session, other] = [1, 2].map(|hours| moment::from_now(Duration::from_secs(hours * 3_600)));
        assert_eq!(here.add(ada.clone(), session).await, Err("no leader".to_owned()));
        assert!(
            here.includes(&ada, session) && !here.includes(&ada, other) && !elsewhere.includes(&ada, session)
        );
        *voters.has_majority.lock() = true;
        sleep(2 * RETRY_AFTER).await;
        assert!(elsewhere.includes(&ada, session));
    }
}
