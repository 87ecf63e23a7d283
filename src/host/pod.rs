//! `rhumb pod`: what the pods of the Helm chart run.
//!
//! A pod is a host with one role. Unlike other hosts, it gets its token and its settings from outside at each start, and
//! both may have changed. So it joins only if it has to, and its settings never enter the file that the join has written.

mod secret;

use super::install::Setup;
use super::join::Join;
use super::layout::Layout;
use super::leave::{Leave, Membership, membership};
use super::options::{OwnOptions, merge};
use super::receipt::Receipt;
use crate::runtime::block_on;
use crate::{role, token};
use anyhow::Context;
use clap::{Args, Subcommand};
use disk::{Readers, write_atomically};
use identity::{Identity, Role};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;
use terminal::failure::{TryLater, WrongUsage};
use toml::Table;
use tracing::warn;

#[derive(Debug, Subcommand)]
pub enum Pod {
    /// Join unless this pod has, and run its role
    Run(Box<Run>),
    /// Create the Secret of a new cluster, with its CA and tokens, unless it exists
    CreateSecret(secret::Create),
}

#[derive(Debug, Args)]
pub struct Run {
    /// JSON with settings for the file of the role
    #[arg(long, value_name = "FILE")]
    settings: PathBuf,
    /// Replace the tokens in this Secret before they expire. It must be mounted at --authority
    #[arg(long, value_name = "NAME", requires = "authority")]
    renew_secret: Option<String>,
    #[command(flatten)]
    join: Join,
}

impl Pod {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Run(run) => run.run(),
            Self::CreateSecret(create) => block_on(create.run()),
        }
    }
}

impl Run {
    fn run(self) -> anyhow::Result<()> {
        let (join, layout) = (&self.join, &self.join.layout);
        let Some(&[role @ (Role::ControlPlane | Role::Edge | Role::RegionAgent)]) = join.roles.as_deref()
        else {
            return Err(WrongUsage("--roles: give control-plane, edge or region-agent".to_owned()).into());
        };
        // First, so that pods with wrong settings leave no hosts behind.
        let settings = read_settings(&self.settings, layout, role)
            .with_context(|| format!("cannot use the settings in {}", self.settings.display()))?;
        join_unless_member(join, role)?;
        let (mut file, running) =
            (fs::read_to_string(layout.config(role))?.parse()?, layout.etc().join(RUNNING));
        merge(&mut file, &settings);
        // The pod that has joined had another address.
        file.insert("admin".to_owned(), join.own.admin(role, "", None).to_string().into());
        write_atomically(&running, file.to_string(), Readers::Owner)?;

        if let Some((name, dir)) = self.renew_secret.zip(join.authority.clone()) {
            let layout = layout.clone();
            thread::spawn(move || secret::keep_valid(&name, &dir, &layout));
        }
        let identity = layout.identity(role);
        thread::spawn(move || stop_when_revoked(&identity));
        match role {
            Role::ControlPlane => role::control_plane(&running)?,
            Role::Edge => role::edge(&running)?,
            _ => role::region_agent(&running)?,
        }
        if join.leave_at_shutdown { block_on(Leave::unasked(layout.clone()).run()) } else { Ok(()) }
    }
}

fn read_settings(path: &Path, layout: &Layout, role: Role) -> anyhow::Result<Table> {
    let settings: Table = serde_json::from_str(&fs::read_to_string(path)?)?;
    let own = OwnOptions { set: vec![(role, settings.clone())], ..OwnOptions::default() };
    Setup::draft("any/pod".parse()?, "a".parse()?, "localhost".to_owned(), own)
        .configuration(layout, role)?;
    Ok(settings)
}

/// A member needs no voter for this, or voters that restart together would wait for each other.
#[tokio::main]
async fn join_unless_member(join: &Join, role: Role) -> anyhow::Result<()> {
    let layout = &join.layout;
    let has_joined = Receipt::read(layout).is_some() && !layout.staging().exists();
    if has_joined && !matches!(membership(&layout.configured(role)?).await, Membership::Revoked) {
        return Ok(());
    }
    // The options of an earlier pod do not bind this one.
    let _ = fs::remove_file(layout.receipt());
    // Here every failure may pass: DNS learns the name of a new pod late, and a Secret can be corrected.
    let attempt = async || {
        let joined = join.set_up(layout.config(role).exists()).await;
        joined.map_err(|error| if error.is::<TryLater>() { error } else { TryLater(error).into() })
    };
    token::retry_for(join.wait, attempt).await.map(drop)
}

/// A host that was removed, as after an hour without contact, is alive but never ready. Its next container joins again.
fn stop_when_revoked(identity: &Path) {
    while !Identity::load(identity).is_ok_and(|it| it.is_revoked()) {
        thread::sleep(CHECK_EVERY);
    }
    warn!("the certificate of this pod is revoked; stopping to join again");
    let _ = kill(Pid::this(), Signal::SIGTERM);
}

/// The file with which the role runs, next to that of the join.
const RUNNING: &str = "running.toml";
const CHECK_EVERY: Duration = Duration::from_secs(5);
