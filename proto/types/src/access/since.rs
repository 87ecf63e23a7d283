//! The oldest cluster version that can hold each change of access. As in [`crate::intent::since`], never add `_ =>`.

#![deny(clippy::wildcard_enum_match_arm)]

use super::{
    Action, ApiToken, Digest, Enrolment, Grant, Holder, Host, Idempotency, Invitation, Order, Permissions,
    Record, Role, Standing, Trust,
};
use crate::ClusterVersion;
use std::sync::Arc;

impl Action {
    pub fn since(&self) -> ClusterVersion {
        match self {
            Self::Order(order) => order.since(),
            Self::Enrol(Enrolment { public_address: Some(_), .. })
            | Self::Move { host: _, address: _ }
            | Self::Endorse(_)
            | Self::Recall(_) => ClusterVersion::RUNS_UNATTENDED,
            Self::Enrol(Enrolment { invitation: _, claim: _, address: _, from: _, public_address: None })
            | Self::RequestApproval { digest: _, what: _, level: _ }
            | Self::Approve { id: _, level: _ }
            | Self::Trust(_)
            | Self::Note(_) => ClusterVersion::CONTROLS_ACCESS,
            Self::Once(Idempotency { id: _, request: _ }) => ClusterVersion::ISSUES_API_TOKENS,
            Self::SignOut(_) => ClusterVersion::ENDS_SESSIONS,
        }
    }
}

impl Order {
    pub fn since(&self) -> ClusterVersion {
        match self {
            Self::RequireApproval(kinds) => kinds
                .iter()
                .flatten()
                .map(|kind| kind.since())
                .fold(ClusterVersion::CONTROLS_ACCESS, Ord::max),
            Self::Invite { grant: Grant::Host { roles, .. }, .. } if roles.contains(&Role::Dns) => {
                ClusterVersion::SERVES_DNS
            }
            Self::Revoke(Holder::Process(Role::Dns, _)) => ClusterVersion::SERVES_DNS,
            Self::Invite { standing: Some(Standing { silent_seconds: _ }), .. } => {
                ClusterVersion::RUNS_UNATTENDED
            }
            Self::Invite { digest: _, grant: _, seconds: _, uses: _, standing: None }
            | Self::Withdraw(_)
            | Self::RemoveHost(_)
            | Self::Readmit(_)
            | Self::Revoke(_)
            | Self::SetLevel(_, _) => ClusterVersion::CONTROLS_ACCESS,
            Self::CreateApiToken {
                name: _,
                digest: _,
                salt: _,
                permissions: Permissions { level: _, scope, tenants: _ },
                seconds: _,
            } => scope.since(),
            Self::RevokeApiToken(_) => ClusterVersion::ISSUES_API_TOKENS,
        }
    }
}

impl Record {
    /// What a client that supports this version can read of it. One record that it cannot parse fails its whole list.
    pub fn as_of(self, client: ClusterVersion) -> Option<Self> {
        let (since, record) =
            match if client < ClusterVersion::SERVES_DNS { self.without_name_servers()? } else { self } {
                Self::ApprovalPolicy(mut kinds) => {
                    kinds.retain(|kind| kind.since() <= client);
                    (ClusterVersion::CONTROLS_ACCESS, Self::ApprovalPolicy(kinds))
                }
                record @ (Self::Invitation(_)
                | Self::Host(_)
                | Self::Operator(_)
                | Self::Readmission { host: _, until_unix_ms: _ }
                | Self::ApprovalRequest(_)
                | Self::Trust(_)
                | Self::Audit(_)) => (ClusterVersion::CONTROLS_ACCESS, record),
                // Only voters may know the salt.
                Self::ApiToken(token) => (
                    token.permissions.scope.since(),
                    Self::ApiToken(ApiToken { salt: Digest::default(), ..token }),
                ),
                Self::Receipt(_) | Self::KeyOrigin(_) | Self::SignOuts(_) => return None,
            };
        (since <= client).then_some(record)
    }

    fn without_name_servers(mut self) -> Option<Self> {
        if let Self::Host(Host { roles, .. })
        | Self::Invitation(Invitation { grant: Grant::Host { roles, .. }, .. }) = &mut self
        {
            roles.remove(&Role::Dns);
        }
        if let Self::Trust(trust) = &mut self {
            let Trust { revoked, .. } = Arc::make_mut(trust);
            revoked.retain(|holder, _| !matches!(holder, Holder::Process(Role::Dns, _)));
        }
        let is_theirs =
            matches!(&self, Self::Audit(entry) if matches!(entry.by, Holder::Process(Role::Dns, _)));
        (!is_theirs).then_some(self)
    }
}
