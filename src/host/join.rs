//! `rhumb join`: joins this host to a cluster.

use super::install::{self, OwnVoter, Setup};
use super::layout::{self, Layout};
use super::{step, units};
use crate::token::{self, TokenOptions, random_secret};
use anyhow::{Context, bail};
use clap::Args;
use client::{Dialer, Operator};
use disk::{Readers, write_atomically};
use identity::{Identity, Live, Name, Renewal, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use terminal::failure::Problems;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use types::access::join::{Applicant, Credentials, DIALLED, Member, port};
use types::access::{Grant, Secret, Token};
use types::{HostPort, NodeKey, NodeName};

#[derive(Debug, Args)]
pub struct Join {
    /// A voter of the cluster: an IP address or a host name, with the port unless it is 7001
    #[arg(value_parser = token::voter_address)]
    voter: HostPort,
    #[command(flatten)]
    token: TokenOptions,
    #[command(flatten)]
    own: OwnOptions,
    /// Fail unless the token is for exactly these roles
    #[arg(long, value_name = "ROLES", value_delimiter = ',')]
    roles: Option<Vec<Role>>,
    #[command(flatten)]
    layout: Layout,
}

#[derive(Debug, Clone, Args)]
pub struct OwnOptions {
    /// Name of this host in its region [default: from its host name]
    #[arg(long)]
    pub name: Option<NodeName>,
    /// IP address or host name at which other hosts reach this one [default: that of its route to the cluster]
    #[arg(long, value_name = "HOST", value_parser = host_only)]
    pub address: Option<String>,
}

/// A host that asks to be let in.
pub struct Joiner<'a> {
    pub voter: &'a HostPort,
    pub token: Token,
    pub claim: Secret,
    pub own: &'a OwnOptions,
    /// The roles that are set up here, which may hold their ports.
    pub present: Vec<Role>,
    /// The cluster and id of the voter whose data is here.
    pub voter_data: Option<(String, u64)>,
}

impl Join {
    #[tokio::main(flavor = "current_thread")]
    pub async fn run(self) -> anyhow::Result<()> {
        let (layout, token) = (&self.layout, self.token.read()?);
        layout.require_rights()?;
        let is_resumed = layout.staging().join(CLAIM).exists();
        let joiner = Joiner {
            voter: &self.voter,
            token,
            claim: claim(layout)?,
            own: &self.own,
            present: layout.roles(),
            voter_data: control_plane::owner(&layout.data(Role::ControlPlane)).ok().flatten(),
        };
        let offered = async {
            let offer = token::look(&self.voter, &token, joiner.claim).await?;
            self.check(&offer, is_resumed)?;
            anyhow::Ok(offer)
        };
        let offer = offered.await.inspect_err(|_| {
            // The token was not used with this claim.
            let _ = (!is_resumed).then(|| std::fs::remove_dir_all(layout.staging()));
        })?;
        step("cluster", format!("{}: {} has the CA that the token names", offer.cluster, self.voter));
        let setup = joiner.apply(offer).await?;
        let (roles, ports) = (setup.roles(), setup.roles().into_iter().filter(|role| DIALLED.contains(role)));
        let ports: Vec<String> = ports.map(|role| port(role).to_string()).collect();
        if !ports.is_empty() {
            step(
                "reached",
                format!("the voter reaches this host at {}, port {}", setup.address, ports.join(" and ")),
            );
        }
        setup.install(layout)?;
        step("joined", format!("{}: {}", setup.host, Role::list(&roles)));
        if units::start(layout, &roles).await? && setup.voter.is_some() {
            step("voters", votes(&setup).await);
        }
        Ok(())
    }

    /// What can be wrong with this host and this token together.
    fn check(&self, offer: &token::Offer, is_resumed: bool) -> anyhow::Result<()> {
        let Grant::Host { region, name, roles, .. } = &offer.grant else {
            return Err(Problems::one(
                format!("the token is for {}", offer.grant),
                "use it with `rhumb login`",
            ));
        };
        if self.roles.as_ref().is_some_and(|wanted| wanted.iter().copied().collect::<BTreeSet<_>>() != *roles)
        {
            let next = "ask an admin for a token with other roles: `rhumb invite --help` shows how";
            return Err(Problems::one(format!("the token is for {}", offer.grant), next));
        }
        for role in self.layout.roles() {
            let configured = self.layout.configured(role)?;
            let is_same_host =
                configured.host.region == *region && name.as_ref() == Some(&configured.host.node);
            let cluster =
                Identity::load(&configured.identity).map(|identity| identity.name().cluster.clone());
            let other = cluster.ok().filter(|cluster| *cluster != offer.cluster);
            if other.is_some() || !(is_same_host || is_resumed) {
                let of = other.map(|cluster| format!(" of cluster {cluster}")).unwrap_or_default();
                return Err(Problems {
                    problems: vec![format!("this host is set up as {}{of} already", configured.host)],
                    next: vec![
                        format!("to give it new certificates or another address, use a token from `rhumb invite --host {}`", configured.host),
                        "if it is a copy of that host, or has left its cluster, run `rhumb leave --local` first".to_owned(),
                    ],
                }
                .into());
            }
        }
        Ok(())
    }
}

impl Joiner<'_> {
    /// Uses the token up, and returns what to install.
    pub async fn apply(&self, offer: token::Offer) -> anyhow::Result<Setup> {
        let Grant::Host { region, zone, name, roles } = offer.grant else {
            bail!("the token is for an operator")
        };
        if let Some((given, name)) =
            self.own.name.as_ref().zip(name.as_ref()).filter(|(given, name)| given != name)
        {
            bail!("the token is for host {region}/{name}, not {given}; leave out --name");
        }
        // Hosts of a group come and go, and their host names come again.
        let suffix = offer.is_for_group.then(|| self.claim.digest().short()[..4].to_owned());
        let name = name.or_else(|| self.own.name.clone()).map_or_else(|| own_name(suffix.as_deref()), Ok)?;
        let host = NodeKey { region, node: name.clone() };
        let address = self.own.address.clone().unwrap_or_else(|| offer.own_address.to_string());
        let (proofs, mut answering) = self.open_ports(&roles, &address).await?;
        let public = roles.contains(&Role::Edge).then(Renewal::begin).transpose()?;
        let applicant = Applicant {
            name,
            address: address.clone(),
            proofs,
            voter: self
                .voter_data
                .as_ref()
                .filter(|(cluster, _)| *cluster == offer.cluster)
                .map(|(_, id)| *id),
            public_request: public.as_ref().map(|public| public.request().to_owned()),
        };
        let names = roles.iter().map(|role| Name::on_host(&offer.cluster, *role, &host)).collect();
        let credentials = Credentials { token: self.token.secret, claim: self.claim };
        let (identities, welcome) =
            token::redeem(self.voter, &self.token, credentials, names, Some(applicant)).await?;
        // The roles need the ports.
        answering.shutdown().await;
        // A voter that this one replaces is a member until this one has caught up, with its name and maybe its address.
        let own = HostPort::of(&address, port(Role::ControlPlane));
        let is_other =
            |it: &Member| welcome.voter.is_none() || (it.name != host && Some(&it.address) != own.as_ref());
        let others = welcome.members.into_iter().filter(is_other).map(|it| (it.id, it.into())).collect();
        Ok(Setup {
            host,
            zone,
            address,
            identities,
            authority: welcome.authority,
            public: welcome.public_certificate.zip(public.map(Renewal::into_key)),
            others,
            voter: welcome.voter.map(|id| OwnVoter { id, founded: None }),
        })
    }

    /// Checks that all ports are free, and responds on those that the voter dials, as long as the tasks are kept.
    async fn open_ports(
        &self,
        roles: &BTreeSet<Role>,
        address: &str,
    ) -> anyhow::Result<(BTreeMap<Role, Secret>, JoinSet<()>)> {
        let (mut proofs, mut answering) = (BTreeMap::new(), JoinSet::new());
        for role in roles {
            let (listener, admin) = (
                bind(layout::listen(*role, address), *role).await,
                bind(layout::admin(*role, address), *role).await,
            );
            let listener = match listener.and_then(|listener| admin.map(|_| listener)) {
                Err(_) if self.present.contains(role) && is_taken(layout::listen(*role, address)).await => {
                    continue;
                }
                bound => bound?,
            };
            let proof = random_secret()?;
            proofs.insert(*role, proof);
            answering.spawn(async move {
                while let Ok((mut stream, _)) = listener.accept().await {
                    // If this fails, the voter says so.
                    let _ = stream.write_all(&proof.0).await;
                }
            });
        }
        Ok((proofs, answering))
    }
}

pub async fn bind(address: std::net::SocketAddr, role: Role) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address).await.map_err(|error| {
        let next = format!(
            "`ss -ltnp sport = :{}` shows what uses the port; stop that, and run this command again",
            address.port()
        );
        Problems::one(format!("the {role} cannot listen on {address}: {error}"), next)
    })
}

async fn is_taken(address: std::net::SocketAddr) -> bool {
    TcpListener::bind(address).await.is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse)
}

/// Stays on disk until the host is set up, so that the same command can complete a join that was interrupted.
fn claim(layout: &Layout) -> anyhow::Result<Secret> {
    let path = install::stage(layout)?.join(CLAIM);
    if let Some(kept) = std::fs::read(&path).ok().and_then(|bytes| bytes.try_into().ok()) {
        return Ok(Secret(kept));
    }
    let claim = random_secret()?;
    write_atomically(&path, claim.0, Readers::Owner)
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(claim)
}

/// Waits until the new member has a vote, if it gets one now, and says what the control plane survives.
async fn votes(setup: &Setup) -> String {
    let voters: Vec<_> = setup.others.iter().map(|(_, voter)| voter.listed()).collect();
    let operator = Operator::new(Dialer::new(Live::new(setup.identities[0].clone())), voters);
    let own = setup.voter.as_ref().map(|voter| voter.id);
    for _ in 0..VOTE_CHECKS {
        let Ok(reply) = operator.members().await else { break };
        let learners: Vec<_> = reply.members.iter().filter(|member| !member.votes).collect();
        let voters = reply.members.len() - learners.len();
        match learners[..] {
            _ if voters % 2 == 1 && voters > 1 && learners.iter().all(|it| Some(it.id) != own) => {
                return format!("{voters}, which survive the loss of {}", voters / 2);
            }
            [only] if voters % 2 == 1 && only.replaces == 0 => {
                return format!("{voters}; this host has all data, and votes as soon as one more has joined");
            }
            _ => tokio::time::sleep(VOTE_PAUSE).await,
        }
    }
    "`rhumb member list` shows when this host votes".to_owned()
}

/// The first label of the host name, made to fit.
pub fn own_name(suffix: Option<&str>) -> anyhow::Result<NodeName> {
    let host_name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    as_name(host_name.trim(), suffix).with_context(|| {
        format!("the host name {:?} is not usable as a name; give one with --name", host_name.trim())
    })
}

pub fn as_name(text: &str, suffix: Option<&str>) -> Option<NodeName> {
    let label =
        text.split('.').next()?.to_ascii_lowercase().replace(|it: char| !it.is_ascii_alphanumeric(), "-");
    let prefix = if label.starts_with(|first: char| first.is_ascii_digit()) { "h" } else { "" };
    let suffix = suffix.map(|suffix| format!("-{suffix}")).unwrap_or_default();
    let start: String = prefix.chars().chain(label.chars()).take(NAME_CHARS_MAX - suffix.len()).collect();
    format!("{}{suffix}", start.trim_end_matches('-')).parse().ok()
}

fn host_only(text: &str) -> Result<String, &'static str> {
    let host = text.trim_matches(['[', ']']).to_ascii_lowercase();
    let is_usable = HostPort::of(&host, 1).is_some_and(|address| address.is_dialable());
    is_usable
        .then_some(host)
        .ok_or("must be an IP address or a host name at which other hosts reach this one, without a port")
}

const CLAIM: &str = "claim";
const NAME_CHARS_MAX: usize = 32;
const VOTE_CHECKS: u32 = 100;
const VOTE_PAUSE: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names_of_clouds_become_names() {
        let name = |text, suffix| as_name(text, suffix).map(String::from);
        assert_eq!(name("GPU_07.eu.example.net", None).unwrap(), "gpu-07");
        assert_eq!(name("3f2a9c", None).unwrap(), "h3f2a9c");
        assert_eq!(
            name("gke-production-cluster-gpu-pool-1a2b3c4d-x7k2", Some("9f3e")).unwrap(),
            "gke-production-cluster-gpu-9f3e"
        );
        assert_eq!(name("", None), None);
    }
}
