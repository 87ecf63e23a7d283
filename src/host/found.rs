//! Founds a cluster, with this host as its first.
//!
//! The first voter runs inside the command, on a staging directory and on loopback, until the cluster is complete. This
//! host joins it with a token, like all later ones. So no other host has met a cluster whose founding has failed.

use super::enrol::Joiner;
use super::install::{self, OwnVoter, Setup};
use super::layout::Layout;
use super::options::OwnOptions;
use super::receipt::Receipt;
use super::step;
use crate::commands::invite;
use crate::commands::prepared::Prepared;
use crate::token::{self, Voters};
use anyhow::{Context, bail};
use client::own_address::towards;
use client::{Dialer, Operator};
use configuration::Site;
use configuration::voter::Voter;
use control_plane::Listeners;
use disk::{Readers, write_atomically};
use identity::{Authority, CERTIFICATE_LIFE, Identity, Live, Name, Role};
use operator::invitation::{self, NewInvitation, Terms};
use operator::seed::Seed;
use operator::{Cluster, Plan, Resources};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::time::Duration;
use time::OffsetDateTime;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use types::access::{Grant, Token};
use types::intent::{Resource, Zone};
use types::{DialMap, NodeKey, NodeName, RegionName, ZoneName};

pub struct Founding<'a> {
    pub layout: &'a Layout,
    pub own: &'a OwnOptions,
    pub host: NodeKey,
    pub zone: ZoneName,
    pub roles: BTreeSet<Role>,
    /// Besides those of the host and of the prepared tokens.
    pub regions: &'a [RegionName],
    pub cluster: Option<&'a NodeName>,
    pub authority: Option<&'a Path>,
    pub prepared: Prepared,
    /// One of those, for this host.
    pub token: Option<Token>,
}

impl<'a> Founding<'a> {
    /// For the host of the first prepared voter.
    pub async fn unattended(
        layout: &'a Layout,
        own: &'a OwnOptions,
        authority: Option<&'a Path>,
        prepared: Prepared,
        token: Token,
    ) -> anyhow::Result<Setup> {
        let first = prepared.voters().next().map(|(_, grant)| grant.clone());
        let Some(Grant::Host { region, zone, name: Some(node), roles }) = first else {
            bail!("the first voter's token names no host")
        };
        let (host, token) = (NodeKey { region, node }, Some(token));
        let founding =
            Self { layout, own, host, zone, roles, regions: &[], cluster: None, authority, prepared, token };
        let (setup, ()) = founding.run(async |_, _| Ok(())).await?;
        step("founded", "all voters wait, so there is no cluster yet, and this host is its first");
        Ok(setup)
    }

    /// Deletes what a founding has left that was interrupted. No role has ever run with it.
    pub fn clear_unfinished(layout: &Layout) -> anyhow::Result<()> {
        let is_unfinished = layout.staging().join(UNFINISHED).exists() && Receipt::read(layout).is_none();
        if is_unfinished { layout.delete_files().map(drop) } else { Ok(()) }
    }

    /// `fill` gets the new cluster, and where its voter is.
    pub async fn run<T>(
        &self,
        fill: impl AsyncFnOnce(&Cluster, &Voters) -> anyhow::Result<T>,
    ) -> anyhow::Result<(Setup, T)> {
        let clear = || std::fs::remove_dir_all(self.layout.staging());
        let _ = clear();
        self.stage(fill).await.inspect_err(|_| drop(clear()))
    }

    async fn stage<T>(
        &self,
        fill: impl AsyncFnOnce(&Cluster, &Voters) -> anyhow::Result<T>,
    ) -> anyhow::Result<(Setup, T)> {
        let (staging, now, host) = (install::stage(self.layout)?, OffsetDateTime::now_utc(), &self.host);
        let address = self.own.address.clone().map_or_else(own_address, Ok)?;
        step("address", format!("{address}; --address sets another one"));
        let random = format!("cluster-{}", &token::random_secret()?.digest().short()[..6]);
        let cluster = self.cluster.map_or(random, ToString::to_string);
        write_atomically(&staging.join(UNFINISHED), "", Readers::Owner)?;
        self.layout.set_last_cluster(&cluster)?;
        let authority = self.authority.map_or_else(|| Ok(Authority::create(&cluster, now)?), external)?;
        let listeners = Listeners {
            listen: TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?,
            admin: TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?,
        };
        let listen = listeners.listen.local_addr()?;
        let admin = listeners.admin.local_addr()?;
        let voter = Voter { region: host.region.clone(), name: host.node.clone(), address: listen.into() };
        let (identity, data, founder) =
            (staging.join("voter"), staging.join("data"), staging.join("founder"));
        let site = Site {
            region: host.region.clone(),
            admin,
            identity,
            data: data.clone(),
            dial_map: DialMap::default(),
        };
        let mut file = configuration::control_plane::file(
            site,
            host.node.clone(),
            FIRST_ID,
            listen,
            vec![(FIRST_ID, voter.clone())],
        );
        file.authority = Some(staging.join("authority"));
        authority.store(&staging.join("authority"))?;
        authority.issue(
            &Name::on_host(&cluster, Role::ControlPlane, host),
            &file.identity,
            CERTIFICATE_LIFE,
            now,
        )?;
        let name = Name { name: FOUNDER.parse()?, ..Name::on_host(&cluster, Role::Operator, host) };
        authority.issue(&name, &founder, time::Duration::HOUR, now)?;
        control_plane::create(&data, &cluster, FIRST_ID)?;
        let prepared =
            control_plane::prepare(file.try_into()?).map_err(|mut problems| problems.swap_remove(0))?;

        let stop = CancellationToken::new();
        let running =
            tokio::spawn(control_plane::run(prepared.with_listeners(listeners), None, stop.clone()));
        let operator = Operator::new(Dialer::new(Live::new(Identity::load(&founder)?)), vec![voter.listed()]);
        let (founded, at) = (Cluster::new(operator), Voters(vec![voter.address]));
        let filled = async {
            self.begin(&founded).await?;
            let filled = fill(&founded, &at).await?;
            // Last, because it revokes the certificate with which the voter runs now.
            anyhow::Ok((self.join(&founded, &at, cluster, address).await?, filled))
        };
        let filled = filled.await;
        stop.cancel();
        running.await??;
        let (setup, filled) = filled?;
        Ok((
            Setup { voter: Some(OwnVoter { id: FIRST_ID, founded: Some((data, authority)) }), ..setup },
            filled,
        ))
    }

    async fn begin(&self, founded: &Cluster) -> anyhow::Result<()> {
        // On a busy host, the voter may take longer to start than one call waits.
        let mut raised = operator::cluster_version::raise(founded).await;
        for _ in 1..STARTS_MAX {
            if raised.is_err() {
                raised = operator::cluster_version::raise(founded).await;
            }
        }
        raised.context("the first voter does not start")?;
        let mut zones = BTreeSet::from_iter(
            self.regions.iter().chain([&self.host.region]).map(|region| (region, &self.zone)),
        );
        zones.extend(self.prepared.grants().filter_map(|(_, grant)| match grant {
            Grant::Host { region, zone, .. } => Some((region, zone)),
            Grant::Operator { .. } => None,
        }));
        let regions = BTreeSet::from_iter(zones.iter().map(|(region, _)| *region));
        let zones = zones
            .iter()
            .map(|(region, name)| Resource::Zone(Zone { region: (*region).clone(), name: (*name).clone() }));
        let places = regions.into_iter().map(invite::locate).map(Resource::Region).chain(zones);
        founded.commit(&Plan::put(&Resources::new(), places)).await?;
        for order in &self.prepared.0 {
            founded.order(order).await.with_context(|| format!("cannot {order}"))?;
        }
        Ok(())
    }

    async fn join(
        &self,
        founded: &Cluster,
        at: &Voters,
        cluster: String,
        address: String,
    ) -> anyhow::Result<Setup> {
        let (NodeKey { region, node }, zone, roles) =
            (self.host.clone(), self.zone.clone(), self.roles.clone());
        let token = match self.token {
            Some(token) => token,
            None => invite(founded, Grant::Host { region, zone, name: Some(node), roles }).await?,
        };
        let joiner = Joiner {
            token,
            claim: token::random_secret()?,
            own: &OwnOptions { address: Some(address), ..self.own.clone() },
            layout: self.layout,
            present: Vec::new(),
            voter_data: Some((cluster, FIRST_ID)),
        };
        joiner.apply(&token::look(at, &token, joiner.claim, false).await?).await
    }
}

/// A token that works once, for [`TOKENS_LAST`].
pub async fn invite(founded: &Cluster, grant: Grant) -> anyhow::Result<Token> {
    let new = NewInvitation::new(invitation::pin(founded)?, Terms::once(grant, TOKENS_LAST), &Seed::new()?);
    founded.order(&new.order()).await?;
    Ok(new.token)
}

/// The operator's own CA, such as a company's intermediate CA.
pub fn external(dir: &Path) -> anyhow::Result<Authority> {
    let loaded = Authority::load(dir)
        .and_then(|it| Authority::from_pem(it.certificate(), &it.key(), OffsetDateTime::now_utc()));
    loaded.with_context(|| format!("cannot use the CA in {}", dir.display()))
}

/// The source address of the default route.
fn own_address() -> anyhow::Result<String> {
    let far = [Ipv4Addr::new(192, 0, 2, 1).into(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into()];
    let found = far.into_iter().find_map(towards);
    Ok(found.context("this host has no default route; give its address with --address")?.to_string())
}

const FIRST_ID: u64 = 1;
const STARTS_MAX: u32 = 3;
/// The operator that the audit log names for what this command does.
const FOUNDER: &str = "init";
/// In the staging directory.
const UNFINISHED: &str = "founding";
/// Time to set up the other hosts.
pub const TOKENS_LAST: Duration = Duration::from_secs(3_600);
