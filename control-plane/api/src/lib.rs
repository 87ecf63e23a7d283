//! The admin API: JSON over HTTPS, for programs with an API token.
//!
//! A request passes [`server`], then [`caller`] checks its token and [`input`] reads it. Handlers have one file per noun:
//! [`tenants`], [`keys`], [`usage`], [`resources`], [`drains`], [`join_tokens`], [`hosts`], [`diagnosis`], [`history`]. They page
//! through this voter's state, and make changes with the package `operator`, as the command line does. [`once`] makes
//! creates safe to repeat.
//!
//! The OpenAPI [`description`] is generated from [`routes`] and the signatures of the handlers. The same port serves the
//! [`console`].

mod caller;
mod certificate;
mod console;
mod description;
mod diagnosis;
mod drains;
mod error;
mod history;
mod hosts;
mod input;
mod jobs;
mod join_tokens;
mod keys;
mod once;
mod output;
mod resources;
mod server;
mod stores;
mod suspensions;
mod tenants;
mod transcripts;
mod usage;

pub use ::console::link;

use aide::axum::ApiRouter;
use aide::axum::routing::{delete_with, get_with, patch_with, post_with, put_with};
use axum::middleware::map_response;
use axum::response::Response;
use certificate::ClusterCertificate;
use client::operator::{Connections, Delegation, Principal};
use client::{Dialer, Operator, VoterAddress, VoterList};
use configuration::console::ConsoleFile;
use configuration::control_plane::ApiFile;
use error::Code;
use futures_util::future::BoxFuture;
use http::HeaderValue;
use http::header::CACHE_CONTROL;
use identity::public::PublicCertificate;
use identity::{Authority, Name};
use prometheus::IntCounterVec;
use raft::Raft;
use rustls::ServerConfig;
use rustls::server::ResolvesServerCert;
use state::State;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use types::access::{Idempotency, Level};
use types::{HostPort, UnixMs};

struct Api {
    raft: Raft<State>,
    access_control: Box<dyn AccessControl>,
    /// The name of the cluster.
    cluster: String,
    dialer: Dialer,
    /// This voter, which is asked first.
    own: VoterAddress,
    others: VoterList,
    connections: Connections,
}

impl Api {
    fn cluster_for(&self, principal: Principal, idempotency: Option<Idempotency>) -> operator::Cluster {
        let voters: Vec<_> = [&self.own].into_iter().chain(self.others.now().iter()).cloned().collect();
        let delegation = Delegation { principal, idempotency, connections: self.connections.clone() };
        operator::Cluster::new(Operator::new(self.dialer.clone(), voters).delegated(delegation))
    }
}

/// The settings of the API, and the parts of the voter in whose process it runs.
pub struct Setup {
    pub settings: ApiFile,
    pub console: ConsoleFile,
    pub drills: ::console::Drills,
    /// `None` for one from the cluster's CA.
    pub certificate: Option<Arc<PublicCertificate>>,
    /// Where the voter listens for gRPC.
    pub listen: SocketAddr,
    /// The voter's own address in `members`.
    pub listed: Option<HostPort>,
    pub raft: Raft<State>,
    pub access_control: Box<dyn AccessControl>,
    pub dialer: Dialer,
    pub others: VoterList,
    /// The CA, while the voter has it.
    pub authority: CurrentAuthority,
    /// Counts responses by their status.
    pub responses: IntCounterVec,
}

/// The voter's control of access, and its audit log.
pub trait AccessControl: Send + Sync {
    /// What an operator may do now, or why nothing. `None` for a process.
    fn level(&self, caller: &Name) -> Result<Option<Level>, String>;
    /// Logs and records a rejected call.
    fn refused(&self, caller: &Name, why: &str);
    /// Adds to the audit log, in a task of its own.
    fn record(&self, caller: Name, what: String) -> JoinHandle<()>;
    /// Ends a session of the console at every voter, or says why not.
    fn sign_out(&self, person: Name, session: UnixMs) -> BoxFuture<'_, Result<(), String>>;
}

type CurrentAuthority = watch::Receiver<Option<Arc<Authority>>>;

/// Serves until `stop`.
pub fn run(setup: Setup, stop: CancellationToken) -> BoxFuture<'static, ()> {
    Box::pin(serve(setup, stop))
}

async fn serve(setup: Setup, stop: CancellationToken) {
    let Setup { settings, certificate, raft, access_control, dialer, others, authority, responses, .. } =
        setup;
    let identity = dialer.identity().clone();
    let cluster = identity.current().name().cluster.clone();
    let own = VoterAddress {
        address: local(setup.listen).into(),
        server_name: identity.current().name().host_name(),
    };
    let certificate: Arc<dyn ResolvesServerCert> = match certificate {
        Some(files) => {
            tokio::spawn(stop.clone().run_until_cancelled_owned(files.clone().follow_files()));
            files
        }
        None => {
            let names = names(&settings, setup.listed, &own);
            Arc::new(ClusterCertificate {
                names,
                authority: authority.clone(),
                identity,
                issued: Default::default(),
            })
        }
    };
    let mut tls = ServerConfig::builder_with_provider(identity::tls::provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_no_client_auth()
        .with_cert_resolver(certificate);
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    let api = Arc::new(Api {
        raft,
        access_control,
        cluster,
        dialer,
        own,
        others,
        connections: Connections::default(),
    });
    let finish = move |mut response: Response| {
        responses.with_label_values(&[response.status().as_str()]).inc();
        // Some responses contain a key.
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        std::future::ready(response)
    };
    let router = description::add(routes())
        .fallback(async || Code::NotFound.because("no such path; /v1/openapi.json lists all"))
        .method_not_allowed_fallback(async || {
            Code::MethodNotAllowed.because("the header `Allow` lists this path's methods")
        })
        .layer(map_response(finish))
        .with_state(api.clone())
        .merge(console::routes(api, authority, setup.console, setup.drills));
    server::serve(settings.listen, tls, router, stop).await;
}

/// Each line is one operation: method, path, handler, the id for generated clients, and a summary.
macro_rules! operations {
    ($($tag:literal { $($method:ident $path:literal $handler:path, $id:literal, $summary:literal;)* })*) => {
        ApiRouter::new()$($(.api_route($path, $method($handler, |it| it.tag($tag).id($id).summary($summary))))*)*
    };
}

fn routes() -> ApiRouter<Arc<Api>> {
    operations! {
        "tenants" {
            get_with "/v1/tenants" tenants::list, "listTenants", "List tenants";
            post_with "/v1/tenants" tenants::create, "createTenant", "Create a tenant";
            get_with "/v1/tenants/{name}" tenants::get, "getTenant", "Get a tenant";
            patch_with "/v1/tenants/{name}" tenants::change, "changeTenant", "Change a tenant's limits, models, guards and policy, or suspend it";
            delete_with "/v1/tenants/{name}" tenants::delete, "deleteTenant", "Delete a tenant that has no keys, and end its tokens";
        }
        "keys" {
            get_with "/v1/keys" keys::list, "listKeys", "List keys, without their secrets";
            post_with "/v1/keys" keys::create, "createKey", "Create a key";
            get_with "/v1/keys/{id}" keys::get, "getKey", "Get a key, without its secret";
            patch_with "/v1/keys/{id}" keys::change, "changeKey", "Change a key's name, expiry, models, limits and networks, or suspend it";
            post_with "/v1/keys/{id}/secrets" keys::rotate, "rotateKey", "Give a key a new secret; its id, limits, spending, files and jobs stay";
            delete_with "/v1/keys/{id}" keys::revoke, "revokeKey", "Revoke a key";
        }
        "usage" {
            get_with "/v1/usage" usage::get, "getUsage", "Get requests, tokens and cost";
            get_with "/v1/usage.csv" usage::export, "exportUsage", "Get the same as CSV, for a spreadsheet";
            get_with "/v1/costs" usage::costs, "getCosts", "Get what models cost the operator, with revenue and margin";
            get_with "/v1/costs.csv" usage::export_costs, "exportCosts", "Get the same as CSV, for a spreadsheet";
            delete_with "/v1/tenants/{name}/usage" usage::erase, "eraseUsage", "Erase a tenant's usage permanently";
        }
        "resources" {
            get_with "/v1/resources" resources::list, "listResources", "List resources";
            post_with "/v1/resources" resources::create, "createResource", "Create a resource of any kind";
            get_with "/v1/resources/{*id}" resources::get, "getResource", "Get a resource";
            put_with "/v1/resources/{*id}" resources::replace, "replaceResource", "Replace a resource; needs If-Match";
            delete_with "/v1/resources/{*id}" resources::delete, "deleteResource", "Delete a resource";
            post_with "/v1/writes" resources::write, "write", "Change several resources atomically";
            post_with "/v1/writes/check" resources::check, "checkWrite", "Fail as a write would, and change nothing";
            post_with "/v1/writes/review" resources::review, "reviewWrite", "Get who would lose the last place or stored data by a write";
        }
        "stores" {
            get_with "/v1/stores" stores::list, "listStores", "Get the stores of regions, their hidden data, and the erasures of the last week";
            post_with "/v1/stores/erase" stores::erase, "eraseHiddenData", "Erase hidden data at once";
            post_with "/v1/stores/adopt" stores::adopt, "adoptData", "Give a tenant what an earlier one of its name has stored";
        }
        "transcripts" {
            get_with "/v1/tenants/{name}/transcripts" transcripts::list, "listTranscripts", "Get how many transcripts a tenant has, and its exports";
            post_with "/v1/tenants/{name}/transcripts/erase" transcripts::erase, "eraseTranscripts", "Erase the transcripts of a tenant or of one person, with what was made of them";
            post_with "/v1/exports" transcripts::export, "createExport", "Begin an export of a tenant's transcripts to its store";
            get_with "/v1/exports/{owner}/{id}" transcripts::get_export, "getExport", "Get an export, or why it has failed";
            delete_with "/v1/exports/{owner}/{id}" transcripts::delete_export, "deleteExport", "Delete an export";
        }
        "jobs" {
            get_with "/v1/jobs" jobs::list, "listJobs", "List the jobs on idle GPUs";
            post_with "/v1/jobs" jobs::run, "runJob", "Run a program on idle GPUs";
            get_with "/v1/jobs/{name}" jobs::get, "getJob", "Get a job, and what it waits for";
            get_with "/v1/jobs/{name}/log" jobs::log, "getJobLog", "Get the end of a job's output";
            post_with "/v1/jobs/{name}/cancel" jobs::cancel, "cancelJob", "Cancel a job";
            delete_with "/v1/jobs/{name}" jobs::delete, "deleteJob", "Delete a job that has ended, with its files";
        }
        "drains" {
            get_with "/v1/drains" drains::list, "listDrains", "List drains";
            get_with "/v1/drains/{*scope}" drains::get, "getDrain", "Get a drain, and the requests that still run";
            put_with "/v1/drains/{*scope}" drains::begin, "drain", "Stop new requests to a region or node";
            delete_with "/v1/drains/{*scope}" drains::end, "undrain", "End a drain";
        }
        "suspensions" {
            get_with "/v1/suspensions" suspensions::list, "listSuspensions", "List what is suspended because engines have crashed";
            post_with "/v1/suspensions/lift" suspensions::lift, "liftSuspensions", "End such suspensions";
        }
        "join-tokens" {
            get_with "/v1/join-tokens" join_tokens::list, "listJoinTokens", "List the tokens with which hosts join";
            post_with "/v1/join-tokens" join_tokens::create, "createJoinToken", "Register a token by its digest, unless it exists";
            get_with "/v1/join-tokens/{id}" join_tokens::get, "getJoinToken", "Get a token, without its secret";
            put_with "/v1/join-tokens/{id}" join_tokens::renew, "renewJoinToken", "Replace the terms of a token";
            delete_with "/v1/join-tokens/{id}" join_tokens::withdraw, "withdrawJoinToken", "Withdraw a token; its hosts stay";
        }
        "hosts" {
            get_with "/v1/hosts" hosts::list, "listHosts", "Get all hosts, with the versions of their processes";
            get_with "/v1/voters" hosts::voters, "listVoters", "Get the voters with their health, and the cluster version";
            get_with "/v1/upgrades" hosts::plan_upgrade, "planUpgrade", "Get the hosts that run another version, in order";
            post_with "/v1/upgrades" hosts::start_upgrade, "startUpgrade", "Ask one host to install a version";
            post_with "/v1/upgrades/check" hosts::check_upgrade, "checkUpgrade", "Get how far a host's upgrade is";
            post_with "/v1/cluster-version/raise" hosts::raise_version, "raiseVersion", "Raise the cluster version, irreversibly";
        }
        "diagnosis" {
            get_with "/v1/status" diagnosis::status, "getStatus", "Get the health of the cluster";
            post_with "/v1/preflight" diagnosis::preflight, "runPreflight", "Try the paths, permissions and secrets that processes rely on";
            get_with "/v1/explain/routes/{region}" diagnosis::route, "explainRoute", "Explain where a request would go now";
            get_with "/v1/explain/requests/{id}" diagnosis::request, "explainRequest", "Explain where a request went";
            get_with "/v1/requests" diagnosis::requests, "listRequests", "Get the latest requests that match a filter";
            get_with "/v1/tenants/{name}/requests" diagnosis::requests_of_tenant, "listRequestsOfTenant", "Get the latest requests of one tenant, without their nodes and steps";
            get_with "/v1/batches" diagnosis::batches, "listBatches", "Get the batches that have not ended, or the latest of a tenant";
            get_with "/v1/capacity" diagnosis::capacity, "getCapacity", "Get the used and free GPUs of each region";
            get_with "/v1/headroom" diagnosis::headroom, "getHeadroom", "Get whether the loss of a region would be survived";
            get_with "/v1/rollouts" diagnosis::rollouts, "listRollouts", "Get the latest rollout of each model, with its evidence";
            get_with "/v1/explain/plan" diagnosis::plan, "explainPlan", "Explain the number of replicas of each scaled model";
            get_with "/v1/history/series" history::series, "getSeries", "Get requests, latency, queues and replicas over time";
            get_with "/v1/history/events" history::events, "getEvents", "Get past findings, changes, rollouts and drills";
            get_with "/v1/token" diagnosis::token, "getToken", "Get the permissions and expiry of the token in use";
        }
    }
}

/// Where a process reaches its own listener. One on all IPv6 addresses takes IPv4 too, and containers often lack `::1`.
fn local(listen: SocketAddr) -> SocketAddr {
    if listen.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, listen.port()).into() } else { listen }
}

/// The names by which clients may know this voter.
fn names(settings: &ApiFile, listed: Option<HostPort>, own: &VoterAddress) -> Vec<String> {
    let listed = listed.map(|address| match address {
        HostPort::Address(address) => address.ip().to_string(),
        HostPort::Name { host, .. } => host.to_string(),
    });
    let local =
        [local(settings.listen).ip().to_string(), Ipv6Addr::LOCALHOST.to_string(), "localhost".to_owned()];
    [own.server_name.clone()].into_iter().chain(listed).chain(settings.names.clone()).chain(local).collect()
}
