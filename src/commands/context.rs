//! Which cluster a command talks to, and with which identity.

use anyhow::Context;
use clap::Args;
use client::VoterAddress;
use disk::files::give_to;
use identity::Identity;
use identity::refusal::utc;
use nix::unistd::{User, geteuid};
use operator::Cluster;
use operator::context::write;
pub use operator::context::{File, dial, read};
use sandbox::DATA_DEFAULT;
use sandbox::paths::Paths;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use terminal::failure::Problems;
use terminal::options::Output;
use terminal::say;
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

impl ClusterOptions {
    pub async fn connect(&self) -> anyhow::Result<Cluster> {
        connect(&self.context.file()?).await
    }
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

pub fn named_for_saving(given: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    Ok(std::path::absolute(
        given.or_else(saved).context("you have no home directory; name a file with --context")?,
    )?)
}

/// The file for new credentials. Fails if those of another cluster are there, before anything is used up.
pub fn for_saving(given: Option<PathBuf>, cluster: Option<&str>) -> anyhow::Result<PathBuf> {
    let path = named_for_saving(given)?;
    let kept = read(&path).ok().and_then(|file| Identity::load(&file.identity).ok());
    if let Some(kept) = kept.filter(|kept| Some(kept.name().cluster.as_str()) != cluster) {
        let problem = format!("{} has your credentials for cluster {}", path.display(), kept.name().cluster);
        return Err(Problems::one(problem, "name another file with --context, or delete that one"));
    }
    Ok(path)
}

/// The same for `rhumb init`. Credentials for the cluster that this host has left, or has failed to found, are moved into
/// a directory with its name.
pub fn for_founding(given: Option<PathBuf>, former: Option<&str>) -> anyhow::Result<PathBuf> {
    let path = for_saving(given, former)?;
    let identity = path.with_extension("identity");
    if let Some(former) = former.filter(|_| path.exists()) {
        let aside = path.with_file_name(former);
        for from in [&path, &identity].into_iter().filter(|from| from.exists()) {
            let to = aside.join(from.file_name().unwrap_or_default());
            let _ = std::fs::remove_dir_all(&to);
            let moved = std::fs::create_dir_all(&aside).and_then(|()| std::fs::rename(from, to));
            moved.with_context(|| format!("cannot move {} away", from.display()))?;
        }
        say!("note: your credentials for cluster {former} are now in {}", aside.display());
    }
    Ok(path)
}

/// Creates a private directory. Under sudo, it belongs to the user who called, as do the new ones above it.
pub fn make_dir(dir: &Path) -> anyhow::Result<()> {
    let new = dir.ancestors().take_while(|dir| !dir.exists()).last();
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.with_context(|| format!("cannot create {}", dir.display()))?;
    Ok(new
        .zip(sudo_user())
        .map_or(Ok(()), |(new, user)| give_to(new, user.uid.as_raw(), user.gid.as_raw()))?)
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
        make_dir(&dir)?;
        // What an earlier cluster of this name has revoked.
        let _ = std::fs::remove_file(dir.join("trust.json"));
        identity.create(&dir, authority)?;
        write(path, &File { identity: dir.file_name().unwrap_or_default().into(), control_plane: voters })?;
        if let Some(user) = sudo_user() {
            [&dir, path]
                .into_iter()
                .try_for_each(|path| give_to(path, user.uid.as_raw(), user.gid.as_raw()))?;
        }
        anyhow::Ok(())
    };
    saved().with_context(|| format!("cannot save your credentials in {}", path.display()))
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

/// Connects, and tells the operator in time if the certificate could not be renewed.
pub async fn connect(path: &Path) -> anyhow::Result<Cluster> {
    let cluster = operator::context::connect(path).await?;
    let identity = cluster.operator().dialer().identity().current();
    let (begin, end) = (identity.not_before(), identity.not_after());
    if identity::ends_soon(begin, end, OffsetDateTime::now_utc()) {
        say!(
            "note: your certificate expires on {}, and cannot be renewed; a voter must respond, and its directory be writable",
            utc(end)
        );
    }
    Ok(cluster)
}

const VARIABLE: &str = "RHUMB_CONTEXT";
