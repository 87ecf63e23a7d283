//! Switches that turn a safeguard off, to show that the drills which test it can fail. Release builds have none.

use std::sync::LazyLock;

/// It names safeguards, separated by commas, as `fails_without` of a drill does.
pub const VARIABLE: &str = "RHUMB_SABOTAGE";

#[inline]
pub fn is_off(safeguard: &str) -> bool {
    static OFF: LazyLock<Option<String>> = LazyLock::new(|| std::env::var(VARIABLE).ok());
    cfg!(debug_assertions) && OFF.as_ref().is_some_and(|off| off.split(',').any(|it| it == safeguard))
}
