//! Tokens with which hosts and operators get their certificates.

use crate::error::{Error, Failure, Result, Unknown};
use crate::member::{self, Member};
use crate::resources::find;
use crate::seed::Seed;
use crate::{Cluster, access, moment};
use identity::Role;
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;
use types::access::join::port;
use types::access::{Digest, Grant, Invitation, Level, Order, Record, Secret, Standing, Token};
use types::intent::{Node, ResourceId};
use types::{NodeKey, NodeName, UnixMs, ZoneName};

/// A token and what it is good for. It is valid once it is registered.
pub struct NewInvitation {
    pub token: Token,
    pub terms: Terms,
}

#[derive(Debug, Clone)]
pub struct Terms {
    pub grant: Grant,
    pub lasts: Duration,
    pub uses: u32,
    pub standing: Option<Standing>,
}

#[derive(Debug, Serialize)]
pub struct Invited {
    /// Names the token in lists.
    pub id: String,
    /// The secret, which cannot be read again.
    pub token: String,
    /// The address of a voter that accepts it.
    pub voter: String,
    pub expires_unix_ms: UnixMs,
}

impl Terms {
    pub fn once(grant: Grant, lasts: Duration) -> Self {
        Self { grant, lasts, uses: 1, standing: None }
    }
}

impl NewInvitation {
    pub fn new(pin: Digest, terms: Terms, seed: &Seed) -> Self {
        Self { token: Token { secret: Secret(seed.bytes("secret")), pin }, terms }
    }

    /// The order that makes it valid.
    pub fn order(&self) -> Order {
        let Self { token, terms: Terms { grant, lasts, uses, standing } } = self;
        Order::Invite {
            digest: token.secret.digest(),
            grant: grant.clone(),
            seconds: lasts.as_secs(),
            uses: *uses,
            standing: *standing,
        }
    }

    pub async fn register(&self, cluster: &Cluster) -> Result<Invited> {
        let members = member::list(cluster).await?.all;
        let is_replaced = |member: &Member| {
            let Grant::Host { region, name: Some(node), .. } = self.terms.grant.clone() else { return false };
            member.is_on(&NodeKey { region, node })
        };
        let responding =
            members.into_iter().filter(|member| member.lag.is_some() && member.address.is_some());
        let voter = responding.max_by_key(|member| (!is_replaced(member), member.votes, member.leads_intent));
        let voter = voter.and_then(|voter| voter.address);
        let voter = voter.ok_or_else(|| Error::unavailable("no voter knows its address yet; try again"))?;
        let voter = voter.strip_suffix(&format!(":{}", port(Role::ControlPlane))).unwrap_or(&voter);
        cluster.order(&self.order()).await?;
        Ok(Invited {
            id: self.token.secret.digest().short(),
            token: self.token.reveal(),
            voter: voter.trim_matches(['[', ']']).to_owned(),
            expires_unix_ms: moment::from_now(self.terms.lasts),
        })
    }
}

/// The pin of the CA that signs.
pub fn pin(cluster: &Cluster) -> Result<Digest> {
    let pin = cluster.operator().dialer().identity().current().trusted().pins().first().copied();
    Ok(pin.ok_or_else(|| Failure::Other("the CA certificate is malformed".to_owned()))?)
}

/// In the order in which they expire.
pub async fn list(cluster: &Cluster) -> Result<Vec<Invitation>> {
    let invitation =
        |record| if let Record::Invitation(invitation) = record { Some(invitation) } else { None };
    let mut all: Vec<_> = cluster.access().await?.into_iter().filter_map(invitation).collect();
    all.sort_by_key(|invitation| invitation.expires_unix_ms);
    Ok(all)
}

/// The roles that a host had. A new one is an edge and an agent, and also a voter while there are fewer than three,
/// unless its token is for a group.
pub async fn default_roles(cluster: &Cluster, host: Option<&NodeKey>, uses: u32) -> Result<BTreeSet<Role>> {
    if let Some(name) = host {
        let roles = cluster.access().await?.into_iter().find_map(|record| match record {
            Record::Host(host) if host.name == *name => Some(host.roles),
            _ => None,
        });
        return Ok(roles.ok_or_else(|| Unknown::Joined(name.clone()))?);
    }
    let wants_voter = uses == 1 && member::list(cluster).await?.all.len() < 3;
    Ok(Role::USUAL.into_iter().filter(|role| wants_voter || *role != Role::ControlPlane).collect())
}

/// The zone that a host had, or [`ZONE`].
pub async fn default_zone(cluster: &Cluster, host: Option<&NodeKey>) -> Result<ZoneName> {
    if let Some(id) = host.cloned().map(ResourceId::Node)
        && let Some(node) = find::<Node>(&cluster.read_ids(&[&id]).await?, &id)
    {
        return Ok(node.zone.clone());
    }
    Ok(ZONE.parse().expect("it is a name"))
}

/// The level that an operator has, or the lowest.
pub async fn default_level(cluster: &Cluster, name: &NodeName) -> Result<Level> {
    let known = access::operators(cluster).await?.into_iter().find(|operator| operator.name == *name);
    Ok(known.map_or(Level::Viewer, |known| known.level))
}

pub const ZONE: &str = "a";
