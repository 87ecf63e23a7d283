//! Converts guards.

use super::{choice, choice_wire, optional, text};
use crate::bad::{BadMessage, parse};
use crate::v1;
use types::intent::{Guard, Threshold};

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
        }
    }
}

impl TryFrom<v1::Guard> for Guard {
    type Error = BadMessage;

    fn try_from(wire: v1::Guard) -> Result<Self, BadMessage> {
        let threshold = wire.threshold_thousandths.map(Threshold::from_thousandths).transpose();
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
        })
    }
}
