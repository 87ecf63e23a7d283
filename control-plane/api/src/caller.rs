//! Who calls: authenticates the token, and checks its permissions.
//!
//! A handler reaches the cluster only through a [`Caller`], whose type parameter says what the token needs. So no
//! handler can forget the check.

use super::Api;
use super::error::{Code, Error, Result};
use super::input::reject_query_of_write;
use aide::OperationInput;
use aide::generate::GenContext;
use aide::openapi::Operation;
use axum::extract::FromRequestParts;
use client::operator::Principal;
use http::HeaderValue;
use http::header::AUTHORIZATION;
use http::request::Parts;
use identity::Name;
use operator::resources::Fields;
use operator::{Applied, Cluster, Plan, Resources};
use state::State;
use state::access::NotAuthenticated;
use std::marker::PhantomData;
use std::sync::Arc;
use types::TenantName;
use types::access::api_token::BadBearer;
use types::access::{ApiToken, Bearer, Idempotency, Level, Scope};
use types::error::chain;
use types::intent::{Fault, Reason, ResourceId, Tenant};

pub(super) struct Caller<P> {
    api: Arc<Api>,
    pub(super) bearer: Bearer,
    pub(super) token: ApiToken,
    needs: PhantomData<fn() -> P>,
}

pub(super) trait Permission {
    const LEVEL: Level;
    const SCOPE: Scope;
    /// If not, a voter that is cut off accepts a token that was revoked since.
    const NEEDS_MAJORITY: bool;
}

macro_rules! permissions {
    ($($name:ident: $level:ident, $scope:ident, $needs_majority:literal;)*) => {$(
        pub(super) struct $name;

        impl Permission for $name {
            const LEVEL: Level = Level::$level;
            const SCOPE: Scope = Scope::$scope;
            const NEEDS_MAJORITY: bool = $needs_majority;
        }
    )*};
}

permissions! {
    ReadTenants: Viewer, Keys, true;
    ChangeKeys: Operator, Keys, true;
    ChangeTenants: Operator, Tenants, true;
    EraseUsage: Admin, Tenants, true;
    ReadCluster: Viewer, Cluster, true;
    ChangeCluster: Operator, Cluster, true;
    Diagnose: Viewer, Cluster, false;
    Administer: Admin, Cluster, true;
    Survey: Admin, Cluster, false;
    ExportTranscripts: Admin, Transcripts, true;
}

impl<P> Caller<P> {
    pub(super) fn cluster(&self) -> Cluster {
        self.cluster_with(None)
    }

    pub(super) fn cluster_with(&self, idempotency: Option<Idempotency>) -> Cluster {
        self.api.cluster_for(Principal::Token(self.bearer.clone()), idempotency)
    }

    /// Reads this voter's state, which has every write that was acknowledged before the request. It is locked meanwhile.
    pub(super) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.api.raft.state())
    }

    /// The same with every write that was acknowledged by now.
    pub(super) async fn read_again<T>(&self, read: impl FnOnce(&State) -> T) -> Option<T> {
        self.api.raft.catch_up().await.ok().map(|()| self.read(read))
    }

    /// Plans a change of some resources, and makes it. Plans again if another write changes them in between; the plan
    /// itself fails if the caller has asked for a revision. Returns the resources afterwards.
    pub(super) async fn change(
        &self,
        read: impl Fn(&State) -> Resources,
        plan: impl Fn(&Resources) -> Result<Plan>,
    ) -> Result<(Resources, Applied)> {
        let is_stale = |fault: &Fault| matches!(fault.reason, Reason::Stale { .. });
        let mut known = self.read(&read);
        for _ in 0..ATTEMPTS_MAX {
            let plan = plan(&known)?;
            match operator::review::apply(&self.cluster(), &plan).await {
                Ok(applied) => {
                    let revision = applied.revision.unwrap_or_default();
                    return Ok((plan.applied_to(known, revision, raft::now()), applied));
                }
                Err(operator::Error::Rejected(faults)) if faults.iter().any(is_stale) => {}
                Err(error) => return Err(error.into()),
            }
            known = self.read_again(&read).await.unwrap_or(known);
        }
        Err(Code::Conflict.because("other writes keep changing this; try again"))
    }

    pub(super) fn may_see(&self, tenant: &TenantName) -> bool {
        self.token.permissions.includes(tenant)
    }

    pub(super) fn check_tenant(&self, tenant: &TenantName) -> Result<()> {
        if self.may_see(tenant) {
            Ok(())
        } else {
            Err(self.deny(&format!("this token is limited to other tenants than tenant/{tenant}")))
        }
    }

    /// Whether the token is limited to some tenants, and so may be in their hands.
    pub(super) fn is_tenants(&self) -> bool {
        self.token.permissions.tenants.is_some()
    }

    /// Like [`Self::check_tenant`], for a change. A suspended tenant can only read, and revoke its keys.
    pub(super) fn check_change(&self, tenant: &TenantName) -> Result<()> {
        self.check_tenant(tenant)?;
        let id = ResourceId::Tenant(tenant.clone());
        let is_suspended = |state: &State| {
            state.get(&id).and_then(|it| Tenant::from_resource(&it.resource)).is_some_and(|it| it.suspended)
        };
        if self.is_tenants() && self.read(is_suspended) {
            Err(self.deny(&format!("{id} is suspended; its tokens can only read, and revoke keys")))
        } else {
            Ok(())
        }
    }

    pub(super) fn deny(&self, why: &str) -> Error {
        let name = Name::invited(&self.api.cluster, self.token.name.operator().clone());
        self.api.access_control.refused(&name, why);
        Code::PermissionDenied.because(why)
    }
}

impl<P: Permission> FromRequestParts<Arc<Api>> for Caller<P> {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self> {
        let missing =
            || Code::MissingToken.because("send an API token in the header `Authorization: Bearer TOKEN`");
        let header = parts.headers.get(AUTHORIZATION).ok_or_else(missing)?;
        let bearer = bearer(header).map_err(|_| {
            Code::InvalidToken
                .because("expected `Bearer rha1_…`, with a whole token from `rhumb access api-token create`")
        })?;
        let caught_up = api.raft.catch_up().await;
        let token = api.raft.state().access().authenticate(&bearer, raft::now()).cloned();
        if let Some(error) = caught_up.err().filter(|_| P::NEEDS_MAJORITY || token.is_err()) {
            let why = format!("this voter cannot reach a majority ({}); try another one", chain(&error));
            return Err(Code::Unavailable.because(why));
        }
        let token = token.map_err(|error| match error {
            NotAuthenticated::Unknown => Code::InvalidToken.because(error),
            NotAuthenticated::Expired => Code::ExpiredToken.because(error),
        })?;
        let (level, scope) = (token.permissions.level, token.permissions.scope);
        let caller = Self { api: api.clone(), bearer, token, needs: PhantomData };
        if level < P::LEVEL {
            return Err(caller.deny(&format!("this needs a token of level {}, not {level}", P::LEVEL)));
        }
        if scope < P::SCOPE {
            return Err(caller.deny(&format!("this needs a token of scope {}, not {scope}", P::SCOPE)));
        }
        reject_query_of_write(parts)?;
        Ok(caller)
    }
}

impl<P: Permission> OperationInput for Caller<P> {
    fn operation_input(_: &mut GenContext, operation: &mut Operation) {
        operation.description =
            Some(format!("Needs level `{}` and scope `{}`, or more.", P::LEVEL, P::SCOPE));
        operation.security = vec![[(super::description::SECURITY_SCHEME.to_owned(), Vec::new())].into()];
    }
}

/// The token in a header `authorization`.
fn bearer(header: &HeaderValue) -> std::result::Result<Bearer, BadBearer> {
    let (scheme, token) = header.to_str().ok().and_then(|text| text.split_once(' ')).ok_or(BadBearer)?;
    if scheme.eq_ignore_ascii_case("bearer") { token.trim().parse() } else { Err(BadBearer) }
}

/// Each round has a winner, so this many concurrent changes of one resource all succeed.
const ATTEMPTS_MAX: usize = 16;
