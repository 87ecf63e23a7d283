//! Advises a drain only where that cure is not worse than the fault. Pure.

use super::{Finding, State, Status};
use crate::Resources;
use crate::places::Places;
use types::admin::fleet::Headroom;
use types::intent::{DrainScope, Kind};

/// What [`add`] needs to know.
pub const KINDS: [Kind; 9] = [
    Kind::Node,
    Kind::Deployment,
    Kind::Drain,
    Kind::Policy,
    Kind::Tenant,
    Kind::Model,
    Kind::Region,
    Kind::Guard,
    Kind::Version,
];

pub fn is_needed(findings: &[Finding]) -> bool {
    findings.iter().any(|finding| finding.drain.is_some())
}

/// Adds to each finding that a drain would help either the command, or the reason against it.
pub fn add(findings: &mut [Finding], status: &Status, known: &Resources, headroom: &[Headroom]) {
    let places_now = status.places(known);
    let places_when_up = Places::from_known(known);
    let drained = Vec::from_iter(status.drains.iter().flatten().map(|drain| &drain.scope));
    let advised = findings.iter_mut().filter_map(|finding| Some((finding.drain.take()?, &mut finding.next)));
    for (scope, next) in advised.filter(|(scope, _)| !drained.contains(&scope)).take(ADVISED_MAX) {
        let (drain, region, is_all) = match &scope {
            DrainScope::Region(region) => (format!("`rhumb region drain {region}`"), region, true),
            DrainScope::Node(node) => {
                let mut others = status
                    .nodes
                    .iter()
                    .flatten()
                    .filter(|it| it.name.region == node.region && it.name != *node);
                (
                    format!("`rhumb node drain {node}`"),
                    &node.region,
                    !others.any(|it| it.state == State::Serving),
                )
            }
        };
        // A drain outlasts the fault, so it must hurt nobody even when its nodes are back.
        let stranded = [&places_now, &places_when_up].map(|it| it.stranded_by_drain(&scope));
        let short = headroom.iter().find(|it| is_all && it.without == *region && it.is_enough == Some(false));
        let overload = short.map(|it| format!("the other regions have too few replicas of {}", it.model));
        *next += &match stranded.iter().flat_map(crate::places::Stranded::warnings).next().or(overload) {
            Some(harm) => format!("; a drain would make it worse: {harm}"),
            None => format!("; {drain} keeps requests away until it is fixed"),
        };
    }
}

/// Each takes a pass over all tenants.
const ADVISED_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::tests::known;

    #[test]
    fn advice_reads_all_that_a_review_does() {
        assert_eq!(KINDS[..], [Places::LAYOUT, Places::CUSTOMERS, Places::DEPENDENT].concat());
    }

    #[test]
    fn a_drain_is_only_advised_if_it_hurts_nobody() {
        let server = |node| {
            format!(
                "[[node]]\nnode = '{node}'\nzone = 'a'\nkind = 'openai'\nbase_url = 'http://10.0.0.1/v1'\nmodels = ['m']\n"
            )
        };
        let resident =
            "[[policy]]\nname = 'p'\nregions = ['eu']\n[[tenant]]\nname = 'globex'\npolicy = 'p'\n";
        let known = known(&(server("us/s") + &server("eu/s") + resident));
        let advice = |scope: &str, headroom: &[Headroom]| {
            let mut findings = [Finding::warning("", "look").helped_by(scope.parse().unwrap())];
            add(&mut findings, &Status::default(), &known, headroom);
            findings[0].next.clone()
        };
        assert!(advice("us/s", &[]).starts_with("look; `rhumb node drain us/s`"));
        assert!(
            advice("eu", &[]).starts_with("look; a drain would make it worse: tenant globex may only use eu")
        );
        let (model, without) = ("m".parse().unwrap(), "us".parse().unwrap());
        let short = Headroom {
            model,
            regions: Vec::new(),
            without,
            load: Some(9.0),
            replicas: 1,
            is_enough: Some(false),
        };
        assert!(advice("us/s", &[short]).ends_with("the other regions have too few replicas of m"));
    }
}
