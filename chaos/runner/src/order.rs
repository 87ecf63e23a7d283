//! One occurrence of a fault, as the runner hands it to the process that makes it.

use scenario::target::Victim;
use scenario::{Fault, Time};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Order {
    pub fault: Fault,
    pub victims: Vec<Victim>,
    pub lasts: Time,
    /// For what the fault leaves open.
    pub seed: u64,
}

pub fn names(victims: &[Victim]) -> String {
    let mut names = Vec::from_iter(victims.iter().take(NAMED_MAX).map(ToString::to_string));
    names.extend((victims.len() > NAMED_MAX).then(|| format!("and {} more", victims.len() - NAMED_MAX)));
    names.join(", ")
}

const NAMED_MAX: usize = 6;
