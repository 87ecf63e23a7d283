//! What rollouts, splits and a freeze add to a status. Pure.

use super::Finding;
use crate::resources::{Resources, all, find};
use crate::{moment, version};
use telemetry::FindingKind;
use types::UnixMs;
use types::intent::{Freeze, Node, ResourceId, Rollout, RolloutState, Traffic, Version};

/// None is a fault: requests are served all the same.
pub(super) fn findings(known: &Resources, now: UnixMs) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut warn = |kind, subject: String, problem: String, next: String| {
        findings.push(Finding::warning(problem, next).about(kind, subject));
    };
    for (Freeze { reason, until_unix_ms }, _) in all(known) {
        let (until, colon) = (moment::shown(*until_unix_ms), if reason.is_empty() { "" } else { ": " });
        warn(
            FindingKind::Freeze,
            String::new(),
            format!("rollouts and scale-down are frozen until {until}{colon}{reason}"),
            "`rhumb rollout unfreeze` ends that".to_owned(),
        );
    }
    for (rollout @ Rollout { model, state, .. }, _) in all(known) {
        let is_recent =
            rollout.timeline.last().is_some_and(|last| now.0.saturating_sub(last.unix_ms.0) < NEWS_MS);
        let what = match state {
            RolloutState::Paused => "is paused",
            RolloutState::RolledBack if is_recent => "was rolled back",
            _ => continue,
        };
        let problem = format!("the rollout of {model} to {} {what}", version::label(known, rollout.to));
        warn(
            FindingKind::Rollout,
            model.to_string(),
            problem,
            format!("`rhumb rollout show {model}` says more"),
        );
    }
    for (node, _) in all::<Node>(known) {
        let stated = node.server().and_then(|it| find::<Version>(known, &ResourceId::Version(it.version?)));
        let Some(stated @ Version { model, .. }) = stated else { continue };
        let (rollout, split) = (ResourceId::Rollout(model.clone()), ResourceId::Split(model.clone()));
        let (traffic, deployed) = (
            Traffic { rollout: find(known, &rollout), split: find(known, &split) },
            version::current(known, model),
        );
        if stated.version != deployed && !traffic.others(deployed).contains(&stated.version) {
            let (key, label) = (&node.key, stated.label());
            let next = format!(
                "`rhumb rollout start {model} {label}` rolls it out; `rhumb node remove {key}` removes it"
            );
            warn(
                FindingKind::UnusedServer,
                key.to_string(),
                format!("{key} serves version {label} of {model}, which gets no requests"),
                next,
            );
        }
    }
    findings
}

/// A rollback in the night is still shown the next morning.
const NEWS_MS: u64 = 24 * 3_600_000;
