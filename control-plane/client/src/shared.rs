//! One connection to a voter for all the streams and small calls of a process, because a voter has thousands of them.

use crate::addresses::VoterAddress;
use parking_lot::Mutex;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;
use tonic::transport::Channel;

/// The channel to each voter. All clones of a dialer share it.
#[derive(Default)]
pub(crate) struct SharedChannels(Mutex<Vec<(VoterAddress, Channel, Arc<Link>)>>);

/// What is known of the connections that one channel makes.
#[derive(Default)]
pub(crate) struct Link {
    /// It ends with the connection.
    heard: Mutex<Weak<Heard>>,
    /// When the last attempt to connect failed, and why.
    failure: Mutex<Option<(Instant, String)>>,
}

/// When a connection last received something.
pub(crate) type Heard = Mutex<Instant>;

impl SharedChannels {
    /// A silent connection may be dead, which takes ten seconds to prove. Those who use it keep it, but a caller that
    /// tries again gets a new one.
    pub(crate) fn get(&self, voter: &VoterAddress, new: impl FnOnce(Arc<Link>) -> Channel) -> Channel {
        let mut channels = self.0.lock();
        channels.retain(|(.., link)| !link.is_silent());
        if let Some((_, channel, _)) = channels.iter().find(|(to, ..)| to == voter) {
            return channel.clone();
        }
        let link = Arc::<Link>::default();
        let channel = new(link.clone());
        channels.truncate(CHANNELS_MAX - 1);
        channels.insert(0, (voter.clone(), channel.clone(), link));
        channel
    }
}

impl Link {
    /// A channel makes one attempt after another for the calls that wait. They share the failure of the first instead,
    /// or a lost voter would hold up each of them a second longer than the one before.
    pub(crate) async fn connect<C>(
        &self,
        attempt: impl Future<Output = io::Result<C>>,
    ) -> io::Result<(C, Arc<Heard>)> {
        let failure = self.failure.lock().clone();
        if let Some((_, why)) = failure.filter(|(at, _)| at.elapsed() < FAILURE_SHARED_FOR) {
            return Err(io::Error::other(why));
        }
        let remember = |error: &io::Error| *self.failure.lock() = Some((Instant::now(), error.to_string()));
        let connection = attempt.await.inspect_err(remember)?;
        let heard = Arc::new(Mutex::new(Instant::now()));
        *self.heard.lock() = Arc::downgrade(&heard);
        Ok((connection, heard))
    }

    fn is_silent(&self) -> bool {
        self.heard.lock().upgrade().is_some_and(|heard| heard.lock().elapsed() > SILENCE_MAX)
    }
}

/// Voters answer edges and agents at least once a second.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// Less than any caller waits before it tries again.
const FAILURE_SHARED_FOR: Duration = Duration::from_millis(50);
/// More than there are voters. Those that were removed are the oldest.
const CHANNELS_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::ready;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn waiting_calls_share_a_failure_and_only_an_open_connection_is_silent() {
        let link = Link::default();
        assert!(link.connect(ready(Err::<(), _>(io::ErrorKind::TimedOut.into()))).await.is_err());
        assert!(link.connect(ready(Ok(()))).await.is_err());
        advance(FAILURE_SHARED_FOR).await;
        let connection = link.connect(ready(Ok(()))).await.unwrap();
        assert!(!link.is_silent());
        advance(2 * SILENCE_MAX).await;
        assert!(link.is_silent());
        drop(connection);
        assert!(!link.is_silent(), "its channel connects again");
    }
}
