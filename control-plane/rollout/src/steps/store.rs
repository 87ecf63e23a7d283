//! Turns the next step of a rollout into changes of the intent, with a line for its timeline.

use super::Next;
use crate::Subject;
use types::UnixMs;
use types::intent::{Change, Deployment, Expect, Finding, Operation, Resource, ResourceId, RolloutState};

pub(super) fn changes(subject: &Subject, next: Next, evidence: &[Finding], wall: UnixMs) -> Vec<Change> {
    let (mut rollout, label, mut changes) = (subject.rollout.clone(), subject.version.label(), Vec::new());
    let text = match (next, subject.rollout.step()) {
        (Next::Open(region, percent), _) => {
            let text = format!("{region}: {percent} % on {label}");
            rollout.percents.insert(region, percent);
            text
        }
        (Next::Pass(why), Some((region, _))) => {
            rollout.stage += 1;
            format!("{region}: passed at {} %: {why}", rollout.percent(region))
        }
        (Next::SkipRegion(why), Some((region, _))) => {
            rollout.stage = (rollout.stage + 1).next_multiple_of(rollout.settings.steps.len() as u32);
            rollout.percents.remove(region);
            format!("{region}: skipped, because {why}")
        }
        (Next::Defer, Some((region, _))) => {
            let place = rollout.stage as usize / rollout.settings.steps.len();
            rollout.regions.rotate_left(place + 1);
            rollout.percents.remove(region);
            rollout.stage = 0;
            format!("{region}: goes last, because only other regions have traffic")
        }
        (Next::Evaluate(edge), _) => {
            let text = format!("evaluation: edge {edge} asks both versions");
            rollout.evaluation.iter_mut().for_each(|evaluation| evaluation.edge = Some(edge.clone()));
            text
        }
        (Next::Evaluated(result), _) => {
            rollout.evaluation = None;
            format!("evaluation: passed: {result}")
        }
        (Next::RollBack(why), _) => {
            (rollout.state, rollout.evidence) = (RolloutState::RolledBack, evidence.to_vec());
            format!("rolled back: {}", why.chars().take(REASON_CHARS_MAX).collect::<String>())
        }
        (Next::Promote, _) => {
            (rollout.state, rollout.evidence) = (RolloutState::Promoted, evidence.to_vec());
            changes.push(promotion(subject));
            format!("promoted: {label} is the deployed version")
        }
        (Next::Wait(_), _) | (_, None) => return changes,
    };
    rollout.note(wall, text);
    let operation = Operation::Put(Resource::Rollout(Box::new(rollout)));
    changes.push(Change { expect: Expect::Revision(subject.revision), operation });
    changes
}

/// A model that only the servers of operators run gets a deployment without placements, which names its version.
fn promotion(Subject { version, deployment, .. }: &Subject) -> Change {
    let (expect, deployment) = match deployment {
        Some((deployment, revision)) => (Expect::Revision(*revision), deployment.with_version(version)),
        None => (Expect::Absent, Deployment::new(version.model.clone(), version.version, Vec::new())),
    };
    // An undo to servers that stated no version leaves it nothing to name.
    let operation = if deployment.version.is_none() && deployment.placements.is_empty() {
        Operation::Delete(ResourceId::Deployment(deployment.model))
    } else {
        Operation::Put(Resource::Deployment(Box::new(deployment)))
    };
    Change { expect, operation }
}

/// It may quote an engine.
const REASON_CHARS_MAX: usize = 1_000;
