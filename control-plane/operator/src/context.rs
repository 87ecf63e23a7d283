//! Context files, which say where a cluster is and who the operator is.

use crate::Cluster;
use client::{Dialer, Operator, VoterAddress};
use disk::files::{self, give_to};
use disk::{Readers, write_atomically};
use identity::refusal::Fault;
use identity::{Identity, Live, LoadError};
use nix::unistd::geteuid;
use serde::{Deserialize, Serialize};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use time::OffsetDateTime;
use types::NodeName;

/// A context file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct File {
    /// Directory with the operator's `cert.pem`, `key.pem` and `ca.pem`, relative to this file.
    pub identity: PathBuf,
    /// The voters of the control plane, nearest first.
    pub control_plane: Vec<VoterAddress>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{} not found", .0.display())]
    NotFound(PathBuf),
    #[error("cannot read {}", .0.display())]
    Unreadable(PathBuf, #[source] io::Error),
    #[error("{} is not a valid context file", .0.display())]
    Malformed(PathBuf, #[source] Box<toml::de::Error>),
    #[error("{}: control_plane: must list at least one voter", .0.display())]
    NoVoters(PathBuf),
    #[error("cannot load the operator's identity")]
    Identity(#[source] Box<LoadError>),
    #[error("your certificate {fault}")]
    Certificate { operator: NodeName, fault: Fault },
}

/// The cluster of a context file. Changes no files.
pub fn open(path: &Path) -> Result<Cluster, Error> {
    let (dialer, voters) = dial(path)?;
    Ok(Cluster::new(Operator::new(dialer, voters)))
}

/// The same, after renewing the certificate and the list of voters if they are due.
pub async fn connect(path: &Path) -> Result<Cluster, Error> {
    let cluster = match open(path) {
        Err(early @ Error::Certificate { fault: Fault::NotYetValid(_), .. }) => {
            // It may have been signed while a clock was ahead.
            let File { identity, control_plane } = read(path)?;
            let Ok(identity) = Identity::load(&identity) else { return Err(early) };
            let operator = Operator::new(Dialer::new(Live::new(identity)), control_plane);
            let _ = tokio::time::timeout(2 * UPKEEP_TIMEOUT, keep_current(path, &operator)).await;
            open(path)?
        }
        opened => opened?,
    };
    let _ = tokio::time::timeout(UPKEEP_TIMEOUT, keep_current(path, cluster.operator())).await;
    Ok(cluster)
}

/// A dialer with the identity of a context file, and the voters it lists.
pub fn dial(path: &Path) -> Result<(Dialer, Vec<VoterAddress>), Error> {
    let File { identity: dir, control_plane } = read(path)?;
    let identity = Identity::load(&dir).map_err(|error| Error::Identity(error.into()))?;
    check(&identity, OffsetDateTime::now_utc())?;
    Ok((Dialer::new(Live::new(identity)), control_plane))
}

/// Reads a context file and resolves the path of its identity.
pub fn read(path: &Path) -> Result<File, Error> {
    let text = files::read_text(path, BYTES_MAX).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Error::NotFound(path.to_owned()),
        _ => Error::Unreadable(path.to_owned(), error),
    })?;
    let file: File =
        toml::from_str(&text).map_err(|error| Error::Malformed(path.to_owned(), error.into()))?;
    if file.control_plane.is_empty() {
        return Err(Error::NoVoters(path.to_owned()));
    }
    let dir = path.parent().unwrap_or(Path::new("."));
    Ok(File { identity: dir.join(file.identity), ..file })
}

/// Writes a context file whose list of voters [`connect`] keeps current.
pub fn write(path: &Path, file: &File) -> io::Result<()> {
    let text = toml::to_string(file).map_err(io::Error::other)?;
    write_atomically(path, format!("{KEPT_CURRENT}\n{text}"), Readers::Owner)
}

/// Renews the certificate if it is time, and the list of voters in a file that Rhumb has written. A command also works
/// without either, so failures only show when the certificate is about to expire.
async fn keep_current(path: &Path, operator: &Operator) {
    let (dialer, voters) = (operator.dialer(), operator.voters());
    let (Ok(text), Ok(file)) = (files::read_text(path, BYTES_MAX), read(path)) else { return };
    // Other commands may run at the same time.
    let Some(lock) = std::fs::File::open(&file.identity).ok().filter(|dir| dir.try_lock().is_ok()) else {
        return;
    };
    let renewed = client::renew::renew_by_use(dialer, &voters.now()).await;
    let is_renewed = renewed.is_some_and(|renewed| {
        dialer.identity().replace(renewed);
        dialer.identity().current().store(&file.identity).is_ok()
    });
    let is_due = text.starts_with(KEPT_CURRENT) && (is_renewed || file.control_plane.len() < VOTERS_USUAL);
    let has_new_voters = is_due && operator.members().await.is_ok() && *voters.now() != *file.control_plane;
    if has_new_voters && let Ok(written) = toml::from_str::<File>(&text) {
        let _ = write(path, &File { control_plane: voters.now().to_vec(), ..written });
    }
    // Under sudo, the new files would belong to root.
    if let Some(owner) =
        lock.metadata().ok().filter(|_| (is_renewed || has_new_voters) && geteuid().is_root())
    {
        let _ =
            [&file.identity, path].into_iter().try_for_each(|path| give_to(path, owner.uid(), owner.gid()));
    }
}

/// Voters reject a bad certificate silently, so it is checked here.
fn check(identity: &Identity, now: OffsetDateTime) -> Result<(), Error> {
    identity.check(now).map_err(|fault| Error::Certificate { operator: identity.name().name.clone(), fault })
}

const KEPT_CURRENT: &str = "# Commands keep the list of voters current, as long as this line is here.";
const VOTERS_USUAL: usize = 3;
const BYTES_MAX: u64 = 1 << 20;
const UPKEEP_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;
    use identity::Authority;
    use identity::refusal::utc;
    use time::Duration;

    #[test]
    fn a_context_is_read_and_its_identity_lies_beside_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("operator.toml");
        assert!(read(&path).unwrap_err().to_string().contains("not found"));
        std::fs::write(
            &path,
            "identity = 'operator'\n[[control_plane]]\naddress = '127.0.1.1:7001'\nserver_name = 'c1'\n",
        )
        .unwrap();
        assert_eq!(read(&path).unwrap().identity, dir.path().join("operator"));
        std::fs::write(&path, "identity = 'operator'\ncontrol_plane = []\n").unwrap();
        assert!(read(&path).unwrap_err().to_string().contains("control_plane"));
    }

    #[test]
    fn a_certificate_that_voters_would_refuse_is_named() {
        let (dir, now) = (tempfile::tempdir().unwrap(), OffsetDateTime::now_utc());
        let issue = |authority: &Authority| {
            let name = "spiffe://c1/us-east/operator/ops".parse().unwrap();
            authority.issue(&name, dir.path(), Duration::days(30), now).unwrap();
        };
        let problem = |now| match check(&Identity::load(dir.path()).unwrap(), now) {
            Ok(()) => String::new(),
            Err(error) => error.to_string(),
        };
        issue(&Authority::create("c1", now).unwrap());
        assert_eq!(problem(now), "");
        let end = utc(Identity::load(dir.path()).unwrap().not_after());
        assert_eq!(problem(now + Duration::days(31)), format!("your certificate expired on {end}"));
        assert!(problem(now - Duration::days(1)).contains("is not valid before"));
        let ours = std::fs::read(dir.path().join("ca.pem")).unwrap();
        issue(&Authority::create("c1", now).unwrap());
        std::fs::write(dir.path().join("ca.pem"), ours).unwrap();
        assert_eq!(problem(now), "your certificate was not signed by the CA in `ca.pem`");
    }
}
