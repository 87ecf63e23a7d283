//! Tells processes which certificates to accept. The list of revoked ones may have a megabyte, so it is encoded once for
//! all processes, and each gets only what it lacks. A process adds that to what it has.

use identity::{CERTIFICATE_LIFE, Trusted};
use parking_lot::Mutex;
use std::sync::Arc;
use types::ClusterVersion;
use types::access::{Digest, Trust};

/// Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Announcer(Arc<Mutex<Option<Announcement>>>);

struct Announcement {
    trusted: Arc<Trusted>,
    digest: Digest,
    whole: String,
    /// The digest of the announcement before, and what was added since.
    added: Option<(Digest, String)>,
}

impl Announcer {
    /// What to send to a process whose trust has the digest `known`, if anything. Updates that digest.
    pub(super) fn news(
        &self,
        trusted: &Arc<Trusted>,
        known: &mut Digest,
        version: ClusterVersion,
    ) -> Option<String> {
        let mut current = self.0.lock();
        let before = current.take_if(|current| !Arc::ptr_eq(&current.trusted, trusted));
        let Announcement { digest, whole, added, .. } = current.get_or_insert_with(|| {
            warn_if_full(trusted.trust(), version);
            Announcement::new(trusted.clone(), before)
        });
        let had = std::mem::replace(known, *digest);
        let added = added.as_ref().filter(|(before, _)| *before == had).map(|(_, added)| added);
        (had != *digest).then(|| added.unwrap_or(whole).clone())
    }
}

impl Announcement {
    fn new(trusted: Arc<Trusted>, before: Option<Self>) -> Self {
        let added = before.map(|before| {
            let (mut added, known) = (trusted.trust().clone(), &before.trusted.trust().revoked);
            added.revoked.retain(|holder, time| known.get(holder) != Some(time));
            (before.digest, proto::json::text(&added))
        });
        Self { digest: trusted.trust().digest(), whole: proto::json::text(trusted.trust()), added, trusted }
    }
}

fn warn_if_full(trust: &Trust, version: ClusterVersion) {
    let most = Trust::revoked_max(version);
    let may_be_valid =
        trust.revoked.values().filter(|at| **at + CERTIFICATE_LIFE.unsigned_abs() > raft::now());
    if may_be_valid.count() >= most {
        tracing::warn!(
            most,
            "too many revocations; the oldest are forgotten before their certificates expire"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kit::ca::{Ca, name};
    use types::UnixMs;

    #[test]
    fn a_process_gets_only_the_revocations_that_it_lacks() {
        let voter = identity::Live::new(Ca::default().issue(&name("us-east/control-plane/m1")));
        let announcer = Announcer::default();
        let revoke = |holder: &str| {
            let mut trust = Trust::default();
            trust.revoke(holder.parse().unwrap(), UnixMs(1));
            voter.learn(&trust).unwrap();
        };
        let sent = |known: &mut Digest| {
            let news = announcer.news(voter.current().trusted(), known, ClusterVersion::NEWEST)?;
            Some(proto::json::parse::<Trust>("trust", news.as_bytes()).unwrap().revoked.len())
        };
        let (mut attending, mut away) = (Trust::default().digest(), Trust::default().digest());
        assert_eq!(sent(&mut attending), None);
        for holder in ["edge/us-east/e1", "edge/us-east/e2"] {
            revoke(holder);
            assert_eq!([sent(&mut attending), sent(&mut attending)], [Some(1), None]);
        }
        assert_eq!(sent(&mut away), Some(2));
        assert_eq!(sent(&mut voter.current().trusted().trust().digest()), None, "it has only reconnected");
    }
}
