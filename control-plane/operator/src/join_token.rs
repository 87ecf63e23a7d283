//! Tokens for hosts that come and go, whose secret the caller has made: the cluster only ever gets its digest.

use crate::error::{Conflict, Error, Invalid, Result, Unknown};
use crate::{Cluster, invitation, patch, region};
use identity::Role;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::access::{Digest, Grant, Invitation, Order, Standing};
use types::intent::Region;
use types::{NodeName, RegionName, UnixMs, ZoneName, places};

/// A token with which hosts join, without its secret.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "JoinToken")]
pub struct Row {
    /// The first 12 digits of its digest.
    pub id: String,
    pub region: RegionName,
    pub zone: ZoneName,
    /// Null if each host chooses its name.
    pub host: Option<NodeName>,
    pub roles: BTreeSet<Role>,
    /// Whether a use comes back when its host is gone.
    pub reusable: bool,
    pub uses: u32,
    /// Its hosts are removed after this much silence; null if they stay.
    pub expire_after_seconds: Option<u64>,
    pub expires_unix_ms: UnixMs,
}

/// A reusable token: for one host if it names one, and otherwise for a group.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewJoinToken")]
pub struct New {
    /// BLAKE3 of the 16 bytes of its secret.
    #[schemars(with = "String", pattern("^[0-9a-f]{64}$"))]
    pub digest: Digest,
    pub region: RegionName,
    pub zone: ZoneName,
    pub host: Option<NodeName>,
    pub roles: BTreeSet<Role>,
    pub terms: Terms,
}

/// What can change about a token.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "JoinTokenTerms")]
pub struct Terms {
    /// From now on, up to 366 days.
    pub valid_seconds: u64,
    /// How many hosts it may have at a time.
    pub uses: u32,
    /// Hosts of a group are removed after this much silence, at least 20 s. Null: never. Absent: an hour.
    #[serde(default, deserialize_with = "patch::given", skip_serializing_if = "Option::is_none")]
    pub expire_after_seconds: Option<Option<u64>>,
}

impl Row {
    /// `None` for the token of an operator.
    pub fn from_invitation(invitation: &Invitation) -> Option<Self> {
        let Grant::Host { region, zone, name, roles } = invitation.grant.clone() else { return None };
        Some(Self {
            id: invitation.digest.short(),
            region,
            zone,
            host: name,
            roles,
            reusable: invitation.standing.is_some(),
            uses: invitation.uses,
            expire_after_seconds: invitation.standing.and_then(|it| it.silent_seconds),
            expires_unix_ms: invitation.expires_unix_ms,
        })
    }
}

impl New {
    pub fn order(&self) -> Result<Order> {
        self.terms.order(self.digest, self.grant())
    }

    fn grant(&self) -> Grant {
        let Self { region, zone, host, roles, .. } = self.clone();
        Grant::Host { region, zone, name: host, roles }
    }
}

impl Terms {
    pub fn silent_seconds(&self) -> Option<u64> {
        self.expire_after_seconds.unwrap_or((self.uses > 1).then_some(SILENT_SECONDS))
    }

    fn order(&self, digest: Digest, grant: Grant) -> Result<Order> {
        let silent_seconds = self.silent_seconds();
        if silent_seconds.is_some_and(|seconds| seconds < SILENT_SECONDS_MIN) {
            let why = format!("expire_after_seconds: must be at least {SILENT_SECONDS_MIN}, or null");
            return Err(Invalid::Request(why).into());
        }
        let (seconds, uses, standing) = (self.valid_seconds, self.uses, Some(Standing { silent_seconds }));
        Ok(Order::Invite { digest, grant, seconds, uses, standing })
    }
}

/// Also adds its region and zone. A token that exists keeps its terms.
pub async fn create(cluster: &Cluster, new: &New) -> Result<Row> {
    let id = new.digest.short();
    match invitation::list(cluster).await?.into_iter().find(|it| it.digest.short() == id) {
        None => cluster.order(&new.order()?).await?,
        Some(known) if known.digest == new.digest && known.grant == new.grant() => {}
        Some(other) => return Err(Conflict::State(format!("token {id} is for {}", other.grant)).into()),
    }
    let locate = |name: &RegionName| Region::at(name.clone(), places::locate(name));
    let add_zone = || async {
        cluster.commit(&region::plan_zone(cluster, &new.region, &new.zone, locate).await?).await.map(drop)
    };
    // Terraform creates tokens concurrently, so another one may add the region first, and a third the zone.
    let mut added = add_zone().await;
    for _ in 0..2 {
        if matches!(added, Err(Error::Rejected(_))) {
            added = add_zone().await;
        }
    }
    added?;
    Ok(find(cluster, &id).await?.1)
}

/// Replaces the terms of a token. Its hosts stay.
///
/// Voters never change a token that they have, so it is withdrawn and registered again.
pub async fn renew(cluster: &Cluster, id: &str, terms: Terms) -> Result<Row> {
    let (known, row) = find(cluster, id).await?;
    if !row.reusable {
        return Err(Conflict::State(format!("token {id} is not reusable, so it cannot be renewed")).into());
    }
    let order = terms.order(known.digest, known.grant)?;
    // This changes nothing. But if the terms are wrong or need approval, it fails while the token still exists.
    cluster.order(&order).await?;
    cluster.order(&Order::Withdraw(id.to_owned())).await?;
    cluster.order(&order).await?;
    Ok(find(cluster, id).await?.1)
}

/// Returns what the token was.
pub async fn withdraw(cluster: &Cluster, id: &str) -> Result<Row> {
    let (_, row) = find(cluster, id).await?;
    cluster.order(&Order::Withdraw(id.to_owned())).await.map(|()| row)
}

async fn find(cluster: &Cluster, id: &str) -> Result<(Invitation, Row)> {
    let found = invitation::list(cluster).await?.into_iter().find(|it| it.digest.short() == id);
    let found = found.and_then(|invitation| Row::from_invitation(&invitation).map(|row| (invitation, row)));
    Ok(found.ok_or_else(|| Unknown::JoinToken(id.to_owned()))?)
}

/// Longer than a reboot with a new driver.
pub const SILENT_SECONDS: u64 = 3_600;
/// A process needs about this long to turn from a lost voter to another.
pub const SILENT_SECONDS_MIN: u64 = 20;
