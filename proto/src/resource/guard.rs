//! Converts guards.

use super::{choice, choice_wire, optional, text};
use crate::bad::{BadMessage, parse};
use crate::v1;
use types::intent::{Guard, GuardRule, Threshold};

impl From<&Guard> for v1::Guard {
    fn from(guard: &Guard) -> Self {
        Self {
            name: guard.name.to_string(),
            patterns: guard.patterns.clone(),
            model: text(&guard.model),
            speaks: choice_wire(guard.speaks),
            input: choice_wire(guard.input),
            output: choice_wire(guard.output),
            categories: guard.categories.clone(),
            labels: guard.labels.clone(),
            threshold_thousandths: guard.threshold.map(Threshold::thousandths),
            on_failure: choice_wire(guard.on_failure),
            timeout_ms: guard.timeout_ms,
            piece_bytes: guard.piece_bytes,
            wait: guard.wait,
            allow_unreadable: guard.allow_unreadable,
            rules: guard.rules.iter().map(Into::into).collect(),
            allow_unreadable_kinds: guard.allow_unreadable_kinds.iter().map(ToString::to_string).collect(),
            canary: guard.canary.clone(),
        }
    }
}

impl TryFrom<v1::Guard> for Guard {
    type Error = BadMessage;

    fn try_from(wire: v1::Guard) -> Result<Self, BadMessage> {
        let threshold = wire.threshold_thousandths.map(Threshold::from_thousandths).transpose();
        let kinds = wire.allow_unreadable_kinds.iter().map(|kind| parse("allow_unreadable_kinds", kind));
        Ok(Self {
            name: parse("name", &wire.name)?,
            patterns: wire.patterns,
            model: optional("model", wire.model)?,
            speaks: choice("speaks", wire.speaks)?,
            input: choice("input", wire.input)?,
            output: choice("output", wire.output)?,
            categories: wire.categories,
            labels: wire.labels,
            threshold: threshold.map_err(|error| BadMessage::malformed("threshold", error))?,
            on_failure: choice("on_failure", wire.on_failure)?,
            timeout_ms: wire.timeout_ms,
            piece_bytes: wire.piece_bytes,
            wait: wire.wait,
            allow_unreadable: wire.allow_unreadable,
            rules: wire.rules.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            allow_unreadable_kinds: kinds.collect::<Result<_, _>>()?,
            canary: wire.canary,
        })
    }
}

impl From<&GuardRule> for v1::GuardRule {
    fn from(rule: &GuardRule) -> Self {
        Self {
            name: rule.name.to_string(),
            pattern: rule.pattern.clone(),
            action: choice_wire(rule.action),
            roles: rule.roles.iter().map(ToString::to_string).collect(),
        }
    }
}

impl TryFrom<v1::GuardRule> for GuardRule {
    type Error = BadMessage;

    fn try_from(wire: v1::GuardRule) -> Result<Self, BadMessage> {
        Ok(Self {
            name: parse("rules.name", &wire.name)?,
            pattern: wire.pattern,
            action: choice("rules.action", wire.action)?,
            roles: wire.roles.iter().map(|role| parse("rules.roles", role)).collect::<Result<_, _>>()?,
        })
    }
}
