//! Rules for the names of models.

use super::after::After;
use crate::check::{Faults, duplicates};
use types::intent::{Model, Reason, ResourceId};

/// Each name that clients can request stands for one model.
pub(super) fn check(faults: &mut Faults, subject: &str, model: &Model, after: &After<'_>) {
    if model.aliases.len() > ALIASES_MAX {
        faults.add(subject, "aliases", Reason::TooMany { most: ALIASES_MAX as u64 });
        return;
    }
    duplicates(faults, subject, "aliases", model.aliases.iter());
    let mut add = |field, text| faults.add(subject, field, Reason::Malformed { text });
    for alias in model.aliases.iter() {
        if after.get(&ResourceId::Model(alias.clone())).is_some() {
            add("aliases", format!("{alias} is the name of a model"));
        }
    }
    for other in after.models_with_aliases().filter(|other| other.name != model.name) {
        if other.aliases.contains(&model.name) {
            add("name", format!("is an alias of model {}", other.name));
        }
        if let Some(alias) = model.aliases.iter().find(|alias| other.aliases.contains(alias)) {
            add("aliases", format!("{alias} is an alias of model {}", other.name));
        }
    }
}

/// `/v1/models` lists each.
const ALIASES_MAX: usize = 32;
