//! Rules for the names of models, and for the bounds of their output.

use super::after::After;
use crate::check::{Faults, duplicates};
use types::ToolName;
use types::intent::{Model, Reason, ResourceId};

pub(super) fn check(faults: &mut Faults, subject: &str, model: &Model, after: &After<'_>) {
    check_names(faults, subject, model, after);
    let most = model.largest_max_tokens.unwrap_or(MAX_TOKENS_MAX).clamp(1, MAX_TOKENS_MAX);
    if let Some(tokens) = model.default_max_tokens {
        faults.range(subject, "default_max_tokens", tokens.into(), 1, most.into());
    }
    if let Some(tokens) = model.largest_max_tokens {
        faults.range(subject, "largest_max_tokens", tokens.into(), 1, MAX_TOKENS_MAX.into());
    }
    for (field, prefix) in
        [("query_prefix", &model.query_prefix), ("document_prefix", &model.document_prefix)]
    {
        if let Some(prefix) = prefix.as_ref() {
            faults.range(subject, field, prefix.len() as u64, 1, PREFIX_BYTES_MAX);
        }
    }
}

/// Each name that clients can request stands for one model.
fn check_names(faults: &mut Faults, subject: &str, model: &Model, after: &After<'_>) {
    if model.aliases.len() > ALIASES_MAX {
        faults.add(subject, "aliases", Reason::TooMany { most: ALIASES_MAX as u64 });
        return;
    }
    duplicates(faults, subject, "aliases", model.aliases.iter());
    let mut add = |field, text| faults.add(subject, field, Reason::Malformed { text });
    if let Some(tool) = ToolName::from_model(&model.name).map(ResourceId::Tool)
        && after.get(&tool).is_some()
    {
        add("name", format!("the calls of {tool} are billed under this name"));
    }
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
/// Beyond the context of any model.
const MAX_TOKENS_MAX: u32 = 100_000_000;
/// Each chunk of a file is embedded with it.
const PREFIX_BYTES_MAX: u64 = 512;
