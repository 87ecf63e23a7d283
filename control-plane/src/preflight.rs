//! What a voter relies on, for `rhumb doctor`. Each tries what the leader does, because each may become the leader.

use crate::config::Config;
use client::Dialer;
use client::preflight::{self, Job};
use outbound::preflight::{fetch, reach};
use outbound::webhook;
use state::State;
use std::collections::BTreeSet;
use steering::Fleet;
use types::admin::preflight::{Check, sample};
use types::error::chain;
use types::intent::{Domain, Kind, NodeKind, Resource, Scaler};

pub(crate) fn jobs(state: &State, dialer: &Dialer, config: &Config) -> Vec<Job> {
    let mut jobs = Vec::new();
    #[cfg(feature = "backup")]
    if let Some(to) = config.backup.as_ref().map(|plan| plan.to.clone()) {
        let voter = format!("{}-{}", config.region, config.name);
        jobs.push(Job::new(to.to_string(), async move { outbound::preflight::backups(&to, &voter).await }));
    }
    if let Some(oidc) = &config.console.oidc {
        let discovery = format!("{}/.well-known/openid-configuration", oidc.issuer.trim_end_matches('/'));
        jobs.push(document("the OIDC provider", &discovery));
        jobs.push(Job::done([Check::left_out("the OIDC client and its secret", "only a login tries them")]));
    }
    let domains = crate::domains::all(state);
    jobs.extend(domains.iter().flat_map(domain));
    if domains.iter().any(|domain| domain.route53_zone.is_some() || domain.webhook.is_some()) {
        let resources = Fleet::KINDS.into_iter().flat_map(|kind| state.by_kind(kind));
        let edges = Fleet::from_resources(resources.map(|stored| &stored.resource)).edges;
        jobs.extend(preflight::public_edges(dialer, edges.iter().map(|(at, edge)| (*at, &edge.hosts[..]))));
    }
    jobs.extend(scalers(state));
    jobs
}

fn domain(domain: &Domain) -> Vec<Job> {
    let (mut jobs, name) = (Vec::new(), domain.name.to_string());
    if let Some(zone) = domain.route53_zone.clone() {
        let name = name.clone();
        jobs.push(Job::new("Route 53", async move {
            let tried = async { publish::Route53::new()?.try_permissions(&zone, &name).await };
            tried.await.unwrap_or_else(|error| {
                let check = Check::permission("Route 53", format!("hosted zone {zone}"));
                vec![check.fails(chain(&error), "correct that in the environment of the voter")]
            })
        }));
    }
    if let Some(webhook) = &domain.webhook {
        jobs.push(receiver(format!("the webhook of {name}"), webhook));
    }
    if let Some(acme) = &domain.acme {
        let ca = format!("the ACME directory of {name}");
        jobs.push(match acme.directory_ca {
            Some(_) => Job::done([Check::left_out(
                &ca,
                "it has a private CA; `rhumb domain show` has the last order",
            )]),
            None => document(&ca, &acme.directory),
        });
        jobs.push(Job::done(
            acme.eab_secret.iter().map(|secret| {
                Check::secret(secret, &ca, std::env::var(secret.as_str()).err().map(|_| UNSET))
            }),
        ));
    }
    jobs
}

fn scalers(state: &State) -> Vec<Job> {
    let (mut scalers, mut staffed) = (Vec::new(), BTreeSet::new());
    for stored in [Kind::Deployment, Kind::Pool, Kind::Node].into_iter().flat_map(|kind| state.by_kind(kind))
    {
        match &stored.resource {
            Resource::Deployment(deployment) => scalers.extend(
                deployment.placements.iter().filter_map(|it| Some((&it.region, it.scaler.as_ref()?))),
            ),
            // The version of a rollout may have another target than its deployment.
            Resource::Pool(pool) => {
                scalers.extend(pool.scaler.iter().map(|scaler| (&pool.key.region, scaler)));
            }
            Resource::Node(node) if matches!(node.kind, NodeKind::Agent(_)) => {
                staffed.insert(&node.key.region);
            }
            _ => {}
        }
    }
    let mut seen = BTreeSet::new();
    scalers.retain(|scaler| seen.insert(format!("{scaler:?}")));
    let has_hosts = |scaler: &Scaler| !matches!(scaler, Scaler::Kubernetes(_) | Scaler::Keda(_));
    let empty = scalers.iter().filter(|(region, scaler)| has_hosts(scaler) && !staffed.contains(region));
    let mut left_out =
        Vec::from_iter(BTreeSet::from_iter(empty.map(|(region, _)| *region)).into_iter().map(|region| {
            Check::left_out(format!("what agents in {region} need"), "none runs; start one replica there")
        }));
    let (chosen, others) = sample(scalers, SCALERS_MAX, |(region, _)| *region);
    let why = format!("each voter tries {SCALERS_MAX} of a region");
    left_out.extend((others > 0).then(|| Check::left_out("further scalers", why)));
    let job = |(region, scaler): (_, &Scaler)| match scaler.clone() {
        Scaler::Webhook(webhook) => receiver(format!("the scaler's webhook of {region}"), &webhook),
        scaler => Job::new(scaler.to_string(), async move { scalers::try_permissions(&scaler).await }),
    };
    chosen.into_iter().map(job).chain([Job::done(left_out)]).collect()
}

fn document(name: &str, url: &str) -> Job {
    let (name, url) = (name.to_owned(), url.to_owned());
    Job::new(name.clone(), async move { [fetch(&name, &url).await] })
}

fn receiver(name: String, settings: &types::intent::scaler::Webhook) -> Job {
    let problem = match std::env::var(settings.secret.as_str()) {
        Ok(secret) => {
            matches!(webhook::Webhook::new(&settings.url, &secret), Err(webhook::SetupError::Secret))
                .then_some("it is not `whsec_` and at least 24 bytes in base64")
        }
        Err(_) => Some(UNSET),
    };
    let secret = Check::secret(&settings.secret, &name, problem);
    let signature =
        Check::left_out(format!("whether {name} accepts the signature"), "it would act on a message");
    let url = settings.url.clone();
    Job::new(name.clone(), async move { [secret, reach(&name, &url).await, signature] })
}

const UNSET: &str = "it is not set";
/// Each takes about five calls, and all groups of an account and region share a rate limit.
const SCALERS_MAX: usize = 8;
