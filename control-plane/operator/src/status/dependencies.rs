//! Puts into words the guards, issuers, stores and other dependencies that fail, and whom that hurts. Pure.

use super::Finding;
use crate::names::a_few;
use crate::resources::{Resources, all, find};
use std::collections::BTreeSet;
use telemetry::dependency::Service;
use telemetry::health::{Failing, Healths};
use telemetry::{Entity, EntityKind, FindingKind};
use types::intent::{Guard, GuardMode, Issuer, Kind, Model, OnFailure, Region, ResourceId};

pub(super) fn findings(healths: &Healths, known: &Resources) -> Vec<Finding> {
    let mut found = Vec::<Finding>::new();
    let mut described = Vec::from_iter(healths.failing.iter().filter_map(|failing| finding(failing, known)));
    described.sort_by_key(|finding| !finding.is_fault);
    for finding in described {
        match found.iter_mut().find(|other| other.is_same(&finding)) {
            Some(same) => *same = std::mem::take(same).involving(finding.entities),
            None => found.push(finding),
        }
    }
    let has_any = known.keys().any(|id| matches!(id.kind(), Kind::Guard | Kind::Issuer))
        || all::<Region>(known).any(|(region, _)| region.store.is_some())
        || all::<Model>(known).any(|(model, _)| !model.fallbacks.is_empty());
    if has_any && !healths.older_edges.is_empty() {
        let problem = format!(
            "the health of guards, issuers, stores and fallbacks is unknown at older edges: {}",
            a_few(&healths.older_edges, false)
        );
        found.push(
            Finding::warning(problem, "`rhumb host upgrade --help` shows how to upgrade them")
                .about(FindingKind::HealthUnknown, ""),
        );
    }
    found
}

/// What is known to work. Nothing is, while some edges do not tell.
pub(super) fn working(healths: &Healths) -> BTreeSet<Entity> {
    if !healths.older_edges.is_empty() {
        return BTreeSet::new();
    }
    healths.working.iter().filter_map(|it| Some(it.service.finding()?.entity()?.named(&it.name))).collect()
}

fn finding(failing: &Failing, known: &Resources) -> Option<Finding> {
    let Failing { dependency, tenants, since_unix_ms, .. } = failing;
    let finding = describe(failing, known)?.about(dependency.service.finding()?, &dependency.name);
    Some(finding.involving(tenants.iter().map(|it| EntityKind::Tenant.named(it))).since(Some(*since_unix_ms)))
}

fn describe(
    Failing { dependency, count, why, tenants, regions, .. }: &Failing,
    known: &Resources,
) -> Option<Finding> {
    let name = &dependency.name;
    let whom = if tenants.is_empty() { "its tenants".to_owned() } else { a_few(tenants, false) };
    let edges =
        if regions.is_empty() { "edges".to_owned() } else { format!("edges in {}", a_few(regions, false)) };
    // A server may have chosen these words, and the console offers what stands in backticks as a command.
    let why = why.replace('`', "'");
    let of_guard = format!(
        "`rhumb guard show {name}` shows its settings, and `rhumb request list --guard {name}` examples"
    );
    let blocks = |texts| {
        let problem =
            format!("guard {name} blocks nearly all {texts} of {whom}: {count} so far, the last as {why:?}");
        Finding::warning(problem, &of_guard)
    };
    let of_keys = format!(
        "`rhumb issuer show {name}` says where they are; if that URL is right and edges may not reach it, `rhumb issuer set --help` shows how to give them the keys"
    );
    Some(match dependency.service {
        Service::GuardGivesVerdicts => {
            let effect =
                match name.parse().ok().and_then(|name| find::<Guard>(known, &ResourceId::Guard(name))) {
                    Some(guard) if guard.input.max(guard.output) < GuardMode::Block => "are not scored",
                    Some(guard) if guard.on_failure == OnFailure::Allow => "pass unchecked",
                    Some(_) | None => "fail",
                };
            Finding::fault(
                format!(
                    "guard {name} gives no verdicts, so requests of {whom} {effect}: {why} ({count} checks)"
                ),
                &of_guard,
            )
        }
        Service::GuardReads => Finding::warning(
            format!(
                "the model of guard {name} passes a text that it must flag, so texts of {whom} may go unchecked: {why}"
            ),
            format!(
                "check that server's chat template, and `rhumb guard show {name}`; if the model looks for something else, `rhumb guard set {name} --canary TEXT` gives it its own text"
            ),
        ),
        Service::GuardPassesPrompts => blocks("prompts"),
        Service::GuardPassesResponses => blocks("responses"),
        Service::IssuerFitsTokens => {
            let issuer =
                name.parse().ok().and_then(|name| find::<Issuer>(known, &ResourceId::Issuer(name)))?;
            Finding::warning(
                format!(
                    "tokens of issuer {name} are rejected, which locks out {whom}: {why} ({count} requests)"
                ),
                format!(
                    "it expects the URL {} and the audience {:?}; `rhumb issuer test {name}` compares a token with those",
                    issuer.url, issuer.audience
                ),
            )
        }
        Service::IssuerHasRules if !known.contains_key(&ResourceId::Issuer(name.parse().ok()?)) => {
            Finding::warning(
                format!(
                    "issuer {name} was removed, and clients of {whom} still send its tokens ({count} requests)"
                ),
                "unless that is meant, `rhumb issuer set --help` shows how to add it again",
            )
        }
        Service::IssuerHasRules => Finding::warning(
            format!(
                "tokens of issuer {name} that were let in as {whom} match no rule now ({count} requests)"
            ),
            "unless that is meant, `rhumb issuer allow --help` shows how to let them in again",
        ),
        Service::IssuerHasKeys => Finding::fault(
            format!("{edges} lack the keys of issuer {name}, which locks out {whom}: {why}"),
            of_keys,
        ),
        Service::IssuerRenewsKeys => Finding::warning(
            format!(
                "{edges} cannot fetch the keys of issuer {name}, so tokens of {whom} fail if it signs with a new one: {why}"
            ),
            of_keys,
        ),
        Service::StoreResponds => {
            let why = why.strip_prefix(&format!("the store of {name}: ")).unwrap_or(&why);
            let problem = format!(
                "{edges} cannot use the store of {name}, which has files and batches of {whom}: {why}"
            );
            let next = "check the store, and the credentials of edges; `rhumb store list` shows where it is";
            Finding { is_fault: !tenants.is_empty(), ..Finding::warning(problem, next) }
        }
        Service::ModelServesItself => {
            let model = name.parse().ok().and_then(|name| find::<Model>(known, &ResourceId::Model(name)));
            let others = a_few(model.filter(|it| !it.fallbacks.is_empty())?.fallbacks.iter(), false);
            Finding::warning(
                format!(
                    "model {name} leaves most requests of {whom} to its fallbacks, at the prices of {others}: {count} so far ({why})"
                ),
                format!(
                    "`rhumb request route --model {name} --from {}` says why for each node",
                    regions.first().map_or("REGION", types::RegionName::as_str)
                ),
            )
        }
        Service::PrefillHandsOver => {
            let why = if why.is_empty() { "no prefill server has room" } else { &why };
            Finding::warning(
                format!(
                    "most transfers from the prefill servers of {name} do not arrive, which delays requests of {whom}: {why} ({count} prompts)"
                ),
                format!(
                    "`rhumb request list --model {name}` has examples; `rhumb node test --help` shows how to test a transfer"
                ),
            )
        }
        Service::AdapterLoads => Finding::warning(
            format!("adapter {name} of {whom} does not load: {why} ({count} attempts)"),
            "`rhumb model adapter list` shows its base; check its files, and the log of that engine",
        ),
        Service::EnginesSurvive => Finding::warning(
            format!("engines have crashed with requests of {whom} for {name}, so {why}"),
            format!(
                "`rhumb model suspension list` says for how long; once the cause is gone, `rhumb model suspension lift --model {name}` ends it"
            ),
        ),
        Service::ToolResponds => Finding::fault(
            format!(
                "{edges} get no response from tool {name}, so calls of {whom} fail: {why} ({count} calls)"
            ),
            format!(
                "`rhumb tool test {name}` tries it from here, and `rhumb tool show {name}` says where it is"
            ),
        ),
        Service::ToolSucceeds => Finding::warning(
            format!("tool {name} answers nearly all calls of {whom} with an error: {count} so far"),
            format!("see the log of its server; `rhumb tool test {name} --help` shows how to make a call"),
        ),
        Service::SearchWorks => Finding::fault(
            format!("searches in the vector stores of {whom} in {name} fail: {why} ({count} searches)"),
            "`rhumb deployment show rhumb-search` says where it runs, and `rhumb tenant show --help` how to see a tenant's embedder",
        ),
        Service::Unknown => return None,
    })
}
