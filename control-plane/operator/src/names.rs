//! Lists names in a sentence.

use std::fmt::Display;

pub(crate) fn listed(names: &[impl Display]) -> String {
    let named = Vec::from_iter(names.iter().take(NAMED_MAX).map(ToString::to_string)).join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// `a`, `a and b`, or `a, b, c and others`.
pub(crate) fn a_few(names: impl IntoIterator<Item: Display>, has_others: bool) -> String {
    let mut names = Vec::from_iter(names.into_iter().map(|name| name.to_string()));
    if has_others || names.len() > FEW {
        names.truncate(FEW);
        names.push("others".to_owned());
    }
    match names.split_last() {
        Some((last, rest)) if !rest.is_empty() => format!("{} and {last}", rest.join(", ")),
        _ => names.concat(),
    }
}

pub(crate) const FEW: usize = 3;
/// As many as a person reads before a confirmation.
pub(crate) const NAMED_MAX: usize = 10;
