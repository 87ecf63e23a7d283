//! Exchanges the token of a host for all that it needs. Whatever would keep the host from working fails before the token
//! is used up.

use super::install::{OwnVoter, Setup};
use super::layout::Layout;
use super::options::{OwnOptions, own_name};
use crate::token::{self, Offer, random_secret};
use anyhow::bail;
use client::join::{JoinError, ask_once};
use futures_util::future::join_all;
use identity::{Name, Renewal, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use terminal::failure::{Problems, TryLater, WrongUsage};
use terminal::say;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use types::access::join::{Applicant, Credentials, Member, Question, port};
use types::access::{Grant, Secret, Token};
use types::{ClusterVersion, DialMap, HostPort, NodeKey};

/// A host that asks to be let in.
pub struct Joiner<'a> {
    pub token: Token,
    pub claim: Secret,
    pub own: &'a OwnOptions,
    pub layout: &'a Layout,
    /// The roles that are set up here, which may hold their ports.
    pub present: Vec<Role>,
    /// The cluster and id of the voter whose data is here.
    pub voter_data: Option<(String, u64)>,
}

impl Joiner<'_> {
    /// Uses the token up, and returns what to install.
    pub async fn apply(&self, offer: &Offer) -> anyhow::Result<Setup> {
        let Grant::Host { region, zone, name, roles } = offer.grant.clone() else {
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
        let address = self.own.address.clone().unwrap_or_else(|| offer.own_address.to_string());
        let draft =
            Setup::draft(NodeKey { region, node: name.clone() }, zone, address.clone(), self.own.clone());
        self.check_options(offer, &draft, &roles)?;
        let detour = self.check_voters(offer, &draft.host, &roles).await?;
        self.check_edges(offer).await?;

        let (proofs, mut answering) = self.open_ports(&roles, &address).await?;
        let public = roles.contains(&Role::Edge).then(Renewal::begin).transpose()?;
        let applicant = Applicant {
            name,
            address,
            proofs,
            voter: self
                .voter_data
                .as_ref()
                .filter(|(cluster, _)| *cluster == offer.cluster)
                .map(|(_, id)| *id),
            public_request: public.as_ref().map(|public| public.request().to_owned()),
            public_address: self.own.public_address,
            dials_out: self.own.dial_out,
        };
        let names = roles.iter().map(|role| Name::on_host(&offer.cluster, *role, &draft.host)).collect();
        let credentials = Credentials { token: self.token.secret, claim: self.claim };
        let (identities, welcome) =
            token::redeem(&offer.voter.0, &self.token, credentials, names, Some(applicant)).await?;
        // The roles need the ports.
        answering.shutdown().await;
        // A voter that this one replaces is a member until this one has caught up, with its name and maybe its address.
        let own =
            [HostPort::from_parts(&draft.address, port(Role::ControlPlane)), draft.voter_address().ok()];
        let is_other = |it: &Member| {
            welcome.voter.is_none() || (it.name != draft.host && !own.contains(&Some(it.address.clone())))
        };
        let listed = |mut member: Member| {
            if detour == Some(member.id) {
                member.address = offer.voter.0.clone();
            }
            (member.id, member.into())
        };
        Ok(Setup {
            identities,
            others: welcome.members.into_iter().filter(is_other).map(listed).collect(),
            authority: welcome.authority,
            public: welcome.public_certificate.zip(public.map(Renewal::into_key)),
            voter: welcome.voter.map(|id| OwnVoter { id, founded: None }),
            ..draft
        })
    }

    fn check_options(&self, offer: &Offer, draft: &Setup, roles: &BTreeSet<Role>) -> anyhow::Result<()> {
        let OwnOptions { public_address, dial_out, set, .. } = self.own;
        let (wrong, needed) =
            (|words: String| Err(WrongUsage(words).into()), ClusterVersion::RUNS_UNATTENDED);
        if public_address.is_some() || *dial_out {
            if offer.surroundings.cluster_version < needed.number() {
                bail!(
                    "--public-address and --dial-out need cluster version {needed}; upgrade all hosts, then run `rhumb cluster raise-version`"
                );
            }
            if draft.address.parse::<IpAddr>().is_err() {
                return wrong(
                    "--address: must be an IP address with --public-address or --dial-out".to_owned(),
                );
            }
        }
        if *dial_out && *roles != BTreeSet::from([Role::RegionAgent]) {
            return wrong(format!(
                "--dial-out: is for hosts with only an agent, and the token is for {}",
                offer.grant
            ));
        }
        if let Some((role, _)) = set.iter().find(|(role, _)| !roles.contains(role)) {
            return wrong(format!("--set: this host gets no {role}"));
        }
        roles.iter().try_for_each(|role| draft.configuration(self.layout, *role).map(drop))
    }

    /// Tries the voters where this host is going to dial them. Returns the id of the one that it has asked if that is only
    /// reached at the address which was given.
    async fn check_voters(
        &self,
        offer: &Offer,
        host: &NodeKey,
        roles: &BTreeSet<Role>,
    ) -> anyhow::Result<Option<u64>> {
        let members = offer.surroundings.members.iter().filter(|member| member.name != *host);
        // Only with the token does this host accept a CA that has replaced the one which the token names.
        let question = Question::Look(Credentials { token: self.token.secret, claim: self.claim });
        let tried = members.map(async |member| {
            let error = ask_once(&member.address, self.token.pin, &question).await.err()?;
            (!matches!(error, JoinError::Refused(_) | JoinError::Unavailable(_))).then_some((member, error))
        });
        let mut detour = None;
        for (Member { id, name, .. }, error) in join_all(tried).await.into_iter().flatten() {
            let next = format!(
                "open its port 7001; if it is behind NAT, let it join again with --public-address and a token from `rhumb host invite --host {name}`"
            );
            if *name == offer.voter.1 {
                detour = Some(*id);
            } else if roles.contains(&Role::ControlPlane) {
                return Err(TryLater(Problems::one(
                    format!("voters must reach each other, but this host does not reach {name}: {error}"),
                    next,
                ))
                .into());
            } else {
                say!("note: this host does not reach voter {name}, so it depends on the others; {next}");
            }
        }
        Ok(detour)
    }

    async fn check_edges(&self, offer: &Offer) -> anyhow::Result<()> {
        let edges = if self.own.dial_out { &offer.surroundings.edges[..] } else { &[] };
        let tried = edges.iter().map(async |edge| {
            Some(format!("{edge}: {}", client::dial::open(edge, &DialMap::default()).await.err()?))
        });
        let missed = Vec::from_iter(join_all(tried).await.into_iter().flatten());
        if !missed.is_empty() && missed.len() == edges.len() {
            let next = "an agent that dials out must reach port 8443 of each edge, at the address or --public-address of its host";
            return Err(TryLater(Problems::one(
                format!("this host reaches no edge; {}", missed.join("; ")),
                next,
            ))
            .into());
        }
        missed.iter().for_each(|missed| say!("note: this host does not reach the edge at {missed}"));
        Ok(())
    }

    /// Checks that all ports are free, and responds on those that the voter dials, as long as the tasks are kept.
    async fn open_ports(
        &self,
        roles: &BTreeSet<Role>,
        address: &str,
    ) -> anyhow::Result<(BTreeMap<Role, Secret>, JoinSet<()>)> {
        let (mut proofs, mut answering) = (BTreeMap::new(), JoinSet::new());
        for role in roles {
            let listen = self.own.listen(*role, address);
            let (listener, admin) =
                (bind(listen, *role).await, bind(self.own.admin(*role, address, None), *role).await);
            let listener = match listener.and_then(|listener| admin.map(|_| listener)) {
                Err(_) if self.present.contains(role) && is_taken(listen).await => {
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

async fn bind(address: std::net::SocketAddr, role: Role) -> anyhow::Result<TcpListener> {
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
