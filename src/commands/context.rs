//! Which cluster a command talks to, and with which identity.

use crate::failure::Problems;
use crate::files::{self, Readers, give_to, write_whole};
use crate::options::{DATA_DEFAULT, Output};
use crate::sandbox;
use crate::sandbox::paths::Paths;
use crate::say::say;
use anyhow::{Context, bail};
use clap::Args;
use client::{Dialer, Operator, VoterAddress, VoterList};
use identity::refusal::{Fault, utc};
use identity::{Identity, Live};
use nix::unistd::{User, geteuid};
use serde::{Deserialize, Serialize};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use time::OffsetDateTime;

/// The cluster of a context file, or a sandbox.
#[derive(Debug, Default, Args)]
pub struct ContextOptions {
    /// Context file of the cluster [env: RHUMB_CONTEXT] [default: the sandbox in .rhumb if there is one, else
    /// ~/.config/rhumb/context.toml]
    #[arg(long, value_name = "FILE", conflicts_with = "data")]
    context: Option<PathBuf>,
    /// Data directory of the sandbox [default: .rhumb]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// The cluster that a command concerns, and the form of its output.
#[derive(Debug, Args)]
pub struct ClusterOptions {
    #[command(flatten)]
    pub context: ContextOptions,
    #[command(flatten)]
    pub output: Output,
}

/// A context file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct File {
    /// Directory with the operator's `cert.pem`, `key.pem` and `ca.pem`, relative to this file.
    pub identity: PathBuf,
    /// The voters of the control plane, nearest first.
    pub control_plane: Vec<VoterAddress>,
}

impl ContextOptions {
    pub fn file(&self) -> anyhow::Result<PathBuf> {
        match self.named() {
            Some(context) => Ok(context),
            None => Ok(self.sandbox()?.context()),
        }
    }

    /// The context file of a cluster: from an option, from the environment, or the saved one if no sandbox is here.
    pub fn named(&self) -> Option<PathBuf> {
        self.context.clone().or_else(|| {
            let named = std::env::var_os(VARIABLE).filter(|name| !name.is_empty()).map(PathBuf::from);
            let saved = || saved().filter(|saved| saved.exists() && !Path::new(DATA_DEFAULT).exists());
            named.or_else(saved).filter(|_| self.data.is_none())
        })
    }

    pub fn is_given(&self) -> bool {
        self.context.is_some() || self.data.is_some()
    }

    /// The sandbox, which is meant if no context file is named.
    pub fn sandbox(&self) -> anyhow::Result<Paths> {
        sandbox::existing(self.data.as_deref().unwrap_or(Path::new(DATA_DEFAULT)))
    }
}

/// Where `rhumb init` and `rhumb login` save credentials. Under sudo, it is in the home of the user who called.
fn saved() -> Option<PathBuf> {
    let config = match sudo_user() {
        Some(user) => user.dir.join(".config"),
        None => std::env::var_os("XDG_CONFIG_HOME")
            .filter(|dir| !dir.is_empty())
            .map(PathBuf::from)
            .or_else(|| Some(std::env::home_dir()?.join(".config")))?,
    };
    Some(config.join("rhumb/context.toml"))
}

pub fn sudo_user() -> Option<User> {
    User::from_name(&std::env::var("SUDO_USER").ok().filter(|_| geteuid().is_root())?).ok()?
}

/// The file for new credentials. Fails if those of another cluster are there, before anything is used up.
pub fn for_saving(given: Option<PathBuf>, cluster: Option<&str>) -> anyhow::Result<PathBuf> {
    let path = given.or_else(saved).context("you have no home directory; name a file with --context")?;
    let kept = read(&path).ok().and_then(|file| Identity::load(&file.identity).ok());
    if let Some(kept) = kept.filter(|kept| Some(kept.name().cluster.as_str()) != cluster) {
        let problem = format!("{} has your credentials for cluster {}", path.display(), kept.name().cluster);
        return Err(Problems::one(problem, "name another file with --context, or delete that one"));
    }
    Ok(std::path::absolute(path)?)
}

/// Writes a context file, and its identity beside it.
pub fn save(
    path: &Path,
    identity: &Identity,
    authority: &str,
    voters: Vec<VoterAddress>,
) -> anyhow::Result<()> {
    let dir = path.with_extension("identity");
    let saved = || {
        // The topmost directory that is new.
        let new = dir.ancestors().take_while(|dir| !dir.exists()).last().unwrap_or(&dir).to_owned();
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        // What an earlier cluster of this name has revoked.
        let _ = std::fs::remove_file(dir.join("trust.json"));
        identity.create(&dir, authority)?;
        write(path, &File { identity: dir.file_name().unwrap_or_default().into(), control_plane: voters })?;
        if let Some(user) = sudo_user() {
            [&new, path]
                .into_iter()
                .try_for_each(|path| give_to(path, user.uid.as_raw(), user.gid.as_raw()))?;
        }
        anyhow::Ok(())
    };
    saved().with_context(|| format!("cannot save your credentials in {}", path.display()))
}

fn write(path: &Path, file: &File) -> anyhow::Result<()> {
    Ok(write_whole(path, format!("{KEPT_CURRENT}\n{}", toml::to_string(file)?).as_bytes(), Readers::Owner)?)
}

/// Renews the certificate if it is time, and the list of voters in a file that Rhumb has written. A command also works
/// without either, so failures only show when the certificate is about to end.
pub async fn keep_current(path: &Path, dialer: &Dialer, voters: &VoterList) {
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
    let has_new_voters = is_due
        && Operator::new(dialer.clone(), voters.clone()).members().await.is_ok()
        && *voters.now() != *file.control_plane;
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

/// The file with the authority that has signed the first certificates for clients. They outlast a change of it.
pub fn clients_authority(path: &Path) -> anyhow::Result<PathBuf> {
    let on_this_host = Some(PathBuf::from("/etc/rhumb/ca.pem"))
        .filter(|file| file.exists() && saved().as_deref() == Some(path));
    Ok(on_this_host.unwrap_or(identity::files::Paths::in_dir(&read(path)?.identity).authority))
}

/// Saves what a change of the authority has done to the operator's own identity.
pub fn store(path: &Path, identity: &Identity) -> anyhow::Result<()> {
    let dir = read(path)?.identity;
    let owner = dir.metadata()?;
    identity.store(&dir).with_context(|| format!("cannot write to {}", dir.display()))?;
    Ok(give_to(&dir, owner.uid(), owner.gid())?)
}

/// Reads a context file and resolves the path of its identity.
fn read(path: &Path) -> anyhow::Result<File> {
    let text = match files::read_text(path, BYTES_MAX) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => bail!(
            "{} not found; start a sandbox with `rhumb up`, get credentials for a cluster with `rhumb login`, or give \
             a context file with `--context`",
            path.display()
        ),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    };
    let file: File =
        toml::from_str(&text).with_context(|| format!("{} is not a valid context file", path.display()))?;
    if file.control_plane.is_empty() {
        bail!("{}: control_plane: must list at least one voter", path.display());
    }
    let dir = path.parent().unwrap_or(Path::new("."));
    Ok(File { identity: dir.join(file.identity), ..file })
}

/// A dialer with the identity of a context file, and the voters it lists.
pub fn dial(path: &Path) -> anyhow::Result<(Dialer, Vec<VoterAddress>)> {
    let File { identity: dir, control_plane } = read(path)?;
    let identity = Identity::load(&dir).context("cannot load the operator's identity")?;
    check(&identity, OffsetDateTime::now_utc())?;
    Ok((Dialer::new(Live::new(identity)), control_plane))
}

/// Voters refuse a bad certificate without a word, so it is checked here.
fn check(identity: &Identity, now: OffsetDateTime) -> anyhow::Result<()> {
    let Err(fault) = identity.check(now) else { return Ok(()) };
    let next = match fault {
        Fault::NotYetValid(_) => "check the clock of this host".to_owned(),
        _ => format!(
            "ask an admin to run `rhumb operator invite {}`; on the host of a voter, `rhumb login` with sudo needs no token",
            identity.name().name
        ),
    };
    Err(Problems { problems: vec![format!("your certificate {fault}")], next: vec![next] }.into())
}

/// Tells the operator in time that the certificate ends, because it could not be renewed.
pub fn note_expiry(identity: &Identity) {
    let (begin, end) = (identity.not_before(), identity.not_after());
    if identity::ends_soon(begin, end, OffsetDateTime::now_utc()) {
        say!(
            "note: your certificate expires on {}, and cannot be renewed; a voter must answer, and its directory be writable",
            utc(end)
        );
    }
}

const VARIABLE: &str = "RHUMB_CONTEXT";
const KEPT_CURRENT: &str = "# Commands keep the list of voters current, as long as this line is here.";
const VOTERS_USUAL: usize = 3;
const BYTES_MAX: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use identity::Authority;
    use time::Duration;

    #[test]
    fn a_context_is_read_and_its_identity_lies_beside_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("operator.toml");
        assert!(read(&path).unwrap_err().to_string().contains("`rhumb up`"));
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
        assert_eq!(problem(now), "your certificate was not signed by the certificate authority in `ca.pem`");
    }
}
