//! What a voter gives to the admin API and the console, and needs from them.
//!
//! They run in the voter's process, but are in the package `admin-api`, which the caller of [`run`](crate::run) passes
//! in. Neither package uses the other, so they compile side by side, and an edit to one does not recompile the other.

use crate::access_control::AccessControl;
use crate::config::{ApiFile, Config};
use client::{Dialer, VoterList};
use futures_util::future::BoxFuture;
use identity::Authority;
use identity::public::PublicCertificate;
use prometheus::IntCounterVec;
use raft::Raft;
use state::State;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use types::access::Person;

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
