//! What a voter gives to the admin API and the console, and needs from them.
//!
//! They run in the voter's process, but are in the package `admin-api`, which the caller of [`run`](crate::run) passes
//! in. Neither package uses the other, so they compile side by side, and an edit to one does not recompile the other.

use crate::access_control::AccessControl;
use crate::authorise::{caller, peer};
use crate::cluster::Cluster;
use crate::config::{ApiFile, Config};
use client::{Dialer, VoterList};
use futures_util::future::BoxFuture;
use identity::public::PublicCertificate;
use identity::{Authority, Role};
use prometheus::IntCounterVec;
use proto::v1;
use raft::Raft;
use state::State;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};
use types::access::Person;
use types::{ClusterVersion, HostPort};

/// The admin API, the console, and the findings that they show.
#[derive(Clone, Copy)]
pub struct Api {
    /// Serves until the token is cancelled.
    pub serve: fn(ApiHost, CancellationToken) -> BoxFuture<'static, ()>,
    /// Returns a link that signs a person in.
    pub link: fn(url: &str, secret: &str, &Person) -> String,
    /// Returns the findings that `rhumb status` would have.
    pub observe: Observe,
}

pub type Observe = fn(client::Operator) -> BoxFuture<'static, Vec<telemetry::Finding>>;

/// The parts of a running voter that its [`Api`] uses.
pub struct ApiHost {
    pub settings: ApiFile,
    pub config: Config,
    pub certificate: Option<Arc<PublicCertificate>>,
    pub raft: Raft<State>,
    pub access_control: AccessControl,
    pub dialer: Dialer,
    pub others: VoterList,
    pub authority: watch::Receiver<Option<Arc<Authority>>>,
    pub responses: IntCounterVec,
}

/// Where browsers reach this voter's console.
#[derive(Clone)]
pub(crate) enum Address {
    Url(String),
    Port(u16),
}

impl Address {
    /// `None` if it has none.
    pub(crate) fn from_config(Config { api, console, .. }: &Config) -> Option<Self> {
        api.as_ref().map(|api| console.url.clone().map_or(Self::Port(api.listen.port()), Self::Url))
    }
}

impl Cluster {
    /// A link that signs the caller in.
    pub(crate) fn console_link(&self, request: &Request<v1::LinkRequest>) -> Result<String, Status> {
        let (name, peer) = (caller(request)?, peer(request)?);
        // Otherwise a session could prolong itself.
        let level = self.access_control.level(&name)?.filter(|_| peer.subject.name.role == Role::Operator);
        let level =
            level.ok_or_else(|| Status::permission_denied("only an operator's certificate gets a link"))?;
        self.access_control.require(ClusterVersion::ISSUES_API_TOKENS)?;
        let (address, api) = self.console.as_ref().ok_or_else(|| Status::failed_precondition(NOT_SERVED))?;
        let url = match address {
            Address::Url(url) => url.clone(),
            Address::Port(port) => {
                let own =
                    self.members_for_operator(peer.from).members.into_iter().find(|it| it.id == self.id);
                let own = own.filter(|it| it.address.parse::<HostPort>().is_ok());
                let own =
                    own.ok_or_else(|| Status::unavailable("this voter does not know its address yet"))?;
                format!("https://{}:{port}", own.address.rsplit_once(':').unwrap_or_default().0)
            }
        };
        let (title, is_invited) = (name.name.to_string(), name.is_invited());
        let person = Person { name: name.name, title, level, is_invited, enrolled: peer.subject.enrolled };
        Ok((api.link)(&url, &self.renew.signer()?.key(), &person))
    }
}

const NOT_SERVED: &str = "this voter serves no console; add `[api]` to the configuration of each voter";
