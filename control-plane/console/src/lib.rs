//! The web console. Voters serve it next to the admin API, and `rhumb up` on loopback; each is a [`Site`].
//!
//! Pages are rendered here and work without scripts. `assets/console.js` fetches the open page again and updates what
//! has changed, so the console does nothing while nobody looks.
//!
//! In reading order:
//! - [`protect`]: what every request and response must satisfy; [`login`]: who is looking
//! - [`cluster_cache`]: the [`latest`] state of the cluster, shared by all visitors
//! - [`rates`], [`map`], [`plot`]: what pages make of it. Pure
//! - [`pages`] and [`render`] show it; [`change`] drains, aborts and revokes; [`chat`] tries a model
//! - [`edit`] creates and changes tenants and keys

mod change;
mod chat;
mod cluster_cache;
mod edit;
mod latest;
mod login;
mod map;
mod pages;
mod plot;
mod protect;
mod rates;
mod render;
mod site;

pub use login::{Accounts, Login, link};
pub use site::{Drill, Drills, Endpoint, Site};
pub use types::access::Person;

use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::response::Redirect;
use axum::routing::{get, post};
use cluster_cache::ClusterCache;
use render::Templates;
use std::sync::Arc;
use tokio::sync::Semaphore;

struct Console {
    site: Arc<dyn Site>,
    login: Option<Login>,
    drills: Drills,
    cluster_cache: ClusterCache,
    templates: Templates,
    chats: Arc<Semaphore>,
}

/// `/`, and all below `/console`. Without a `login`, it serves anybody who asks for it by a loopback address.
pub fn routes(site: Arc<dyn Site>, login: Option<Login>, drills: Drills) -> Router {
    let (cluster_cache, templates) = (ClusterCache::new(site.clone()), Templates::new(site.options()));
    let chats = Arc::new(Semaphore::new(chat::CONCURRENT_MAX));
    let console = Arc::new(Console { site, login, drills, cluster_cache, templates, chats });
    let home = get(async || Redirect::to(HOME));
    Router::new()
        .route("/", home.clone())
        .route("/console", home)
        .route(HOME, get(pages::overview::show))
        .route("/console/regions/{name}", get(pages::region::show))
        .route("/console/models", get(pages::models::list))
        .route("/console/models/{*name}", get(pages::models::show))
        .route("/console/history", get(pages::past::show))
        .route("/console/edges", get(pages::edges::show))
        .route("/console/nodes", get(pages::dependencies::nodes))
        .route("/console/nodes/{*name}", get(pages::dependencies::node))
        .route("/console/guards", get(pages::dependencies::guards))
        .route("/console/guards/{name}", get(pages::dependencies::guard))
        .route("/console/issuers", get(pages::dependencies::issuers))
        .route("/console/issuers/{name}", get(pages::dependencies::issuer))
        .route("/console/tools", get(pages::dependencies::tools))
        .route("/console/tools/{name}", get(pages::dependencies::tool))
        .route("/console/jobs", get(pages::jobs::show))
        .route("/console/batches", get(pages::batches::show))
        .route("/console/rollouts", get(pages::rollouts::show))
        .route("/console/tenants", get(pages::tenants::list))
        .route("/console/tenants/{name}", get(pages::tenants::show))
        .route("/console/usage.csv", get(pages::tenants::export))
        .route("/console/costs", get(pages::costs::show))
        .route("/console/costs.csv", get(pages::costs::export))
        .route("/console/edit", get(edit::open).post(edit::submit))
        .route("/console/requests", get(pages::requests::show))
        .route("/console/drills", get(pages::history::drills))
        .route("/console/audit", get(pages::history::audit))
        .route("/console/change", get(change::review).post(change::make))
        .route("/console/try", get(chat::show).post(chat::send))
        .route("/console/login", get(login::offer).post(login::by_ticket))
        .route("/console/login/oidc", get(login::to_issuer))
        .route(login::CALLBACK, get(login::from_issuer))
        .route("/console/logout", post(login::end))
        .route("/console/assets/{name}", get(render::asset))
        .route("/console/{*other}", get(pages::not_found))
        .route_layer(from_fn_with_state(console.clone(), protect::protect))
        .with_state(console)
}

pub const HOME: &str = "/console/";
