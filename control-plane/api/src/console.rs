//! Gives the web console this voter's view of the cluster and of its operators.

use super::{Api, CurrentAuthority};
use async_trait::async_trait;
use axum::Router;
use client::operator::Principal;
use configuration::console::ConsoleFile;
use console::{Accounts, Drills, Endpoint, Login, Person, Site};
use identity::Name;
use operator::explain::{self, Response};
use operator::hosts::Hosts;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use types::access::Level;
use types::{ClusterVersion, NodeKey, UnixMs};

struct Voter {
    api: Arc<Api>,
    authority: CurrentAuthority,
    endpoint: Option<String>,
}

pub(super) fn routes(
    api: Arc<Api>,
    authority: CurrentAuthority,
    settings: ConsoleFile,
    drills: Drills,
) -> Router {
    let voter = Arc::new(Voter { api, authority, endpoint: settings.endpoint.clone() });
    console::routes(voter.clone(), Some(Login::new(voter, settings)), drills)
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
        let authority = self.authority.borrow().as_ref().map(|authority| authority.certificate().to_owned());
        Some(Endpoint { url, key: None, authority })
    }
}

#[async_trait]
impl Accounts for Voter {
    /// The key of the CA, from which the console derives its own. So a change of the CA ends all sessions.
    fn secret(&self) -> Result<String, String> {
        // Older voters do not accept calls in another's name.
        let required = self.api.raft.state().version().require(ClusterVersion::ISSUES_API_TOKENS);
        required.map_err(|needs| format!("this {needs}"))?;
        let authority = self
            .authority
            .borrow()
            .clone()
            .ok_or("this voter has no CA to sign sessions with; use another")?;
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
        self.api.access_control.level(&name).map(|level| level.unwrap_or(Level::Viewer))
    }

    fn has_signed_out(&self, person: &Person, session: UnixMs) -> bool {
        self.api.raft.state().access().sign_outs(&person.name).is_some_and(|ended| ended.includes(session))
    }

    async fn sign_out(&self, person: &Person, session: UnixMs) -> Result<(), String> {
        self.api.access_control.sign_out(self.name_of(person), session).await
    }

    async fn record(&self, person: &Person, what: String) {
        let _ = timeout(RECORD_MAX, self.api.access_control.record(self.name_of(person), what)).await;
    }
}

/// People must get in when the majority is lost.
const RECORD_MAX: Duration = Duration::from_secs(2);
