//! Operators, hosts and approvals. [`Cluster::order`] changes them.

use crate::cluster::{Cluster, call};
use crate::error::{Result, Unknown};
use crate::{member, moment};
use serde::Serialize;
use std::collections::BTreeSet;
use types::NodeKey;
use types::access::{ApprovalRequest, Holder, Operator, Record};
use types::intent::{Kind, ResourceId};

#[derive(Debug, Default, Serialize)]
pub struct Approvals {
    /// The kinds whose changes need approval, in addition to all that only admins may do; null if nothing does.
    pub kinds: Option<BTreeSet<Kind>>,
    /// Requests that are neither approved nor expired.
    pub waiting: Vec<ApprovalRequest>,
}

/// The operators who were invited.
pub async fn operators(cluster: &Cluster) -> Result<Vec<Operator>> {
    let operator = |record| if let Record::Operator(operator) = record { Some(operator) } else { None };
    Ok(cluster.access().await?.into_iter().filter_map(operator).collect())
}

/// Whether an operator or a role of a host got its certificate with a token.
pub async fn has_joined(cluster: &Cluster, holder: &Holder) -> Result<bool> {
    Ok(cluster.access().await?.iter().any(|record| match (record, holder) {
        (Record::Operator(operator), Holder::Operator(name)) => operator.name == *name,
        (Record::Host(host), Holder::Process(role, name)) => host.name == *name && host.roles.contains(role),
        _ => false,
    }))
}

/// Whether a host has a member of the control plane. Fails if nothing in the cluster has its name.
pub async fn has_member(cluster: &Cluster, host: &NodeKey) -> Result<bool> {
    let has_member = member::list(cluster).await?.all.iter().any(|member| member.is_on(host));
    let is_host = |record: &Record| matches!(record, Record::Host(it) if it.name == *host);
    let is_known = has_member
        || !cluster.read_ids(&[&ResourceId::Node(host.clone())]).await?.is_empty()
        || cluster.access().await.is_ok_and(|records| records.iter().any(is_host))
        || cluster.operator().processes().await.iter().any(|process| process.host == *host);
    if is_known { Ok(has_member) } else { Err(Unknown::Host(host.clone()).into()) }
}

pub async fn approvals(cluster: &Cluster) -> Result<Approvals> {
    let mut found = Approvals::default();
    for record in cluster.access().await? {
        match record {
            Record::ApprovalPolicy(kinds) => found.kinds = Some(kinds),
            Record::ApprovalRequest(it) if it.approved_by.is_none() && it.expires_unix_ms > moment::now() => {
                found.waiting.push(it);
            }
            _ => {}
        }
    }
    Ok(found)
}

/// A request that waits for approval.
pub async fn request(cluster: &Cluster, id: &str) -> Result<ApprovalRequest> {
    let request = approvals(cluster).await?.waiting.into_iter().find(|request| request.digest.short() == id);
    Ok(request.ok_or_else(|| Unknown::Request(id.to_owned()))?)
}

/// A link that signs this operator in to the console.
pub async fn console_link(cluster: &Cluster) -> Result<String> {
    call(cluster.operator().console_link()).await
}

pub async fn approve(cluster: &Cluster, id: &str) -> Result<()> {
    call(cluster.operator().approve(id)).await
}
