//! Lists names in a sentence.

use std::fmt::Display;

pub(crate) fn listed(names: &[impl Display]) -> String {
    let named = Vec::from_iter(names.iter().take(NAMED_MAX).map(ToString::to_string)).join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// As many as a person reads before a confirmation.
pub(crate) const NAMED_MAX: usize = 10;
