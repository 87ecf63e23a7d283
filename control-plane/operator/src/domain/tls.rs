//! The certificates that edges show to clients.

use crate::error::{Conflict, Invalid};
use crate::resources::{Resources, all, find};
use crate::{Plan, Result, moment};
use serde::Serialize;
use std::time::Duration;
use telemetry::Finding;
use telemetry::FindingKind;
use types::intent::{AcmeState, Certificate, Domain, Resource, ResourceId};
use types::{DomainName, ServerKey, UnixMs};

/// A certificate, or a domain that waits for its first.
#[derive(Debug, Clone, Serialize)]
pub struct Row {
    pub name: DomainName,
    pub names: Vec<String>,
    /// Null until it is issued.
    pub ends_unix_ms: Option<UnixMs>,
    /// The ACME directory that renews it; null if an operator does.
    pub renewed_by: Option<String>,
    /// Why its last order failed.
    pub problem: Option<String>,
    /// Null unless an order has failed.
    pub next_order_unix_ms: Option<UnixMs>,
}

/// `chain` and `key` are in PEM. It replaces the certificate of the same name, unless that is valid for more.
pub fn plan_add(
    known: &Resources,
    chain: &str,
    key: &str,
    name: Option<DomainName>,
) -> Result<(DomainName, Plan)> {
    let certificate =
        identity::named::inspect(chain, key, name, moment::now()).map_err(Invalid::Certificate)?;
    let name = certificate.name.clone();
    if ordering(known, &name).is_some() {
        return Err(Conflict::Ordered(name).into());
    }
    let old = find::<Certificate>(known, &ResourceId::Certificate(name.clone()))
        .filter(|it| it.ends_unix_ms > moment::now());
    if let Some(lost) = old.iter().flat_map(|old| &old.names).find(|name| !certificate.covers(name)) {
        return Err(Conflict::LosesName { certificate: name, lost: lost.clone() }.into());
    }
    let shown = Certificate { private_key: ServerKey::Hidden, ..certificate.clone() };
    let is_new = find(known, &ResourceId::Certificate(name.clone())) != Some(&shown);
    Ok((name, Plan::put(known, is_new.then(|| Resource::Certificate(certificate.into())))))
}

pub fn list(known: &Resources) -> Vec<Row> {
    let row = |name: &DomainName, names, ends_unix_ms| {
        let state =
            find::<AcmeState>(known, &ResourceId::Acme(name.clone())).filter(|it| !it.problem.is_empty());
        Row {
            name: name.clone(),
            names,
            ends_unix_ms,
            renewed_by: ordering(known, name).map(str::to_owned),
            problem: state.map(|it| it.problem.clone()),
            next_order_unix_ms: state.map(|it| it.not_before_unix_ms),
        }
    };
    let issued =
        all::<Certificate>(known).map(|(it, _)| row(&it.name, it.names.clone(), Some(it.ends_unix_ms)));
    let waits =
        |it: &&Domain| it.acme.is_some() && !known.contains_key(&ResourceId::Certificate(it.name.clone()));
    let waiting = all::<Domain>(known).map(|(domain, _)| domain).filter(waits);
    issued
        .chain(waiting.map(|it| row(&it.name, it.names().map(|(name, _)| name.into()).collect(), None)))
        .collect()
}

pub(crate) fn findings(known: &Resources, now: UnixMs) -> Vec<Finding> {
    let mut found = Vec::new();
    for Row { name, ends_unix_ms, renewed_by, problem, next_order_unix_ms, .. } in list(known) {
        let is_expired = ends_unix_ms.is_some_and(|end| end <= now);
        if let Some((problem, next)) = problem.zip(next_order_unix_ms) {
            let next = format!(
                "fix the cause; the next order is on {}, or after `rhumb domain tls retry {name}`",
                moment::shown(next)
            );
            let problem = format!("the order of a certificate for {name} has failed: {problem}");
            found.push(Finding {
                is_fault: is_expired || ends_unix_ms.is_none(),
                ..Finding::warning(problem, next).about(FindingKind::Order, &name)
            });
        }
        let Some(certificate) = find::<Certificate>(known, &ResourceId::Certificate(name.clone())) else {
            continue;
        };
        let end = certificate.ends_unix_ms;
        if (renewed_by.is_none() || now >= certificate.after_sixths(5)) && now + AHEAD_MAX >= end {
            let problem = format!(
                "the certificate for {name} {} on {}",
                if is_expired { "expired" } else { "expires" },
                moment::shown(end)
            );
            let next = match renewed_by {
                Some(_) => "`rhumb domain tls list` shows why it was not renewed",
                None => "replace it with `rhumb domain tls add`, or remove it with `rhumb domain tls remove`",
            };
            found.push(Finding {
                is_fault: is_expired,
                ..Finding::warning(problem, next).about(FindingKind::PublicCertificate, &name)
            });
        }
    }
    found
}

/// The directory from which the leader orders the certificate of this name.
fn ordering<'a>(known: &'a Resources, name: &DomainName) -> Option<&'a str> {
    Some(&find::<Domain>(known, &ResourceId::Domain(name.clone()))?.acme.as_ref()?.directory)
}

const AHEAD_MAX: Duration = Duration::from_secs(21 * 86_400);
