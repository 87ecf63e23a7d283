//! Gives the web console this voter's view of the cluster and of its operators.

use super::Api;
use crate::authorise::{caller, peer};
use crate::cluster::Cluster;
use crate::config::Config;
use crate::renew::Renew;
use async_trait::async_trait;
use axum::Router;
use client::operator::Principal;
use configuration::console::ConsoleFile;
use console::{Accounts, Endpoint, Login, Person, Site};
use identity::{Name, Role};
use operator::explain::{self, Response};
use operator::hosts::Hosts;
use proto::v1;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Request, Status};
use types::access::Level;
use types::{ClusterVersion, HostPort, NodeKey};

/// Where browsers reach this voter's console.
#[derive(Clone)]
pub(crate) enum Address {
    Url(String),
    Port(u16),
}

struct Voter {
    api: Arc<Api>,
    renew: Renew,
    endpoint: Option<String>,
}

pub(super) fn routes(api: Arc<Api>, renew: Renew, settings: ConsoleFile) -> Router {
    let voter = Arc::new(Voter { api, renew, endpoint: settings.endpoint.clone() });
    console::routes(voter.clone(), Some(Login::new(voter, settings)))
}

impl Address {
    /// `None` if it has none.
    pub(crate) fn of(Config { api, console, .. }: &Config) -> Option<Self> {
        api.as_ref().map(|api| console.url.clone().map_or(Self::Port(api.listen.port()), Self::Url))
    }
}

impl Cluster {
    /// A link that signs the caller in.
    pub(crate) fn console_link(&self, request: &Request<v1::LinkRequest>) -> Result<String, Status> {
        let (name, peer) = (caller(request)?, peer(request)?);
        // Otherwise a session could prolong itself.
        let level = self.guard.level(&name)?.filter(|_| peer.subject.name.role == Role::Operator);
        let level =
            level.ok_or_else(|| Status::permission_denied("only an operator's certificate gets a link"))?;
        self.guard.require(ClusterVersion::ISSUES_API_TOKENS)?;
        let url = match self.console.as_ref().ok_or_else(|| Status::failed_precondition(NOT_SERVED))? {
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
        Ok(console::link(&url, &self.renew.signer()?.key(), &person))
    }
}

impl Voter {
    fn name_of(&self, person: &Person) -> Name {
        Name::invited(&self.api.cluster, person.name.clone())
    }
}

#[async_trait]
impl Site for Voter {
    fn cluster(&self, person: Option<&Person>) -> operator::Cluster {
        let shared = || ("console".parse().expect("it is a label"), Level::Viewer);
        let (name, level) = person.map_or_else(shared, |person| (person.name.clone(), person.level));
        self.api.cluster_for(Principal::Person(name, level), None)
    }

    async fn ask_edges(&self, path: &str) -> Vec<(NodeKey, Response)> {
        explain::ask_edges(&self.cluster(None), path, None).await
    }

    /// An edge of this region if there is one, so that a prompt travels no further than it has to.
    fn endpoint(&self, hosts: &Hosts) -> Option<Endpoint> {
        let own = self.api.dialer.identity().current();
        let nearest = || hosts.edge_urls().min_by_key(|(host, _)| host.region != own.name().region);
        let url = self.endpoint.clone().or_else(|| Some(nearest()?.1))?;
        let authority = self.renew.authority().map(|authority| authority.certificate().to_owned());
        Some(Endpoint { url, key: None, authority })
    }
}

#[async_trait]
impl Accounts for Voter {
    /// The key of the CA, from which the console derives its own. So a change of the CA ends all sessions.
    fn secret(&self) -> Result<String, String> {
        // Older voters do not accept calls in another's name.
        self.api
            .guard
            .require(ClusterVersion::ISSUES_API_TOKENS)
            .map_err(|status| status.message().to_owned())?;
        let authority =
            self.renew.authority().ok_or("this voter has no CA to sign sessions with; use another")?;
        Ok(authority.key())
    }

    fn level(&self, person: &Person) -> Result<Level, String> {
        let name = self.name_of(person);
        if self
            .api
            .raft
            .state()
            .access()
            .trust()
            .is_some_and(|it| it.has_revoked(&name.holder(), person.enrolled))
        {
            return Err(format!("the access of operator {} was revoked", person.name));
        }
        if !person.is_invited {
            return Ok(person.level);
        }
        self.api
            .guard
            .level(&name)
            .map(|level| level.unwrap_or(Level::Viewer))
            .map_err(|it| it.message().to_owned())
    }

    async fn record(&self, person: &Person, what: String) {
        let (guard, name) = (self.api.guard.clone(), self.name_of(person));
        let _ = timeout(RECORD_MAX, tokio::spawn(async move { guard.record_done(&name, what).await })).await;
    }
}

const NOT_SERVED: &str = "this voter serves no console; add `[api]` to the configuration of each voter";
/// People must get in when the majority is lost.
const RECORD_MAX: Duration = Duration::from_secs(2);
