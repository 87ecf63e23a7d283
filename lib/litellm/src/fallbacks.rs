//! `fallbacks`, `default_fallbacks` and `context_window_fallbacks`.

use crate::Sections;
use crate::models::{self, ImportedModel, ModelNames};
use crate::omission::Reason;
use crate::secrecy::shown_name;
use crate::setting::{Setting, strongest};
use std::collections::BTreeMap;
use types::ModelName;

pub(crate) fn add<'a>(models: &mut [ImportedModel<'a>], sections: &Sections<'a>) {
    let names = models::names(models);
    let setting = |key| strongest([sections.router(key), sections.library(key)]);

    let limit = ChainLimit { most: FALLBACKS_MAX, what: "fallbacks for a model" };
    let mut fallbacks = Chains::read(setting("fallbacks"), &names, limit);
    if let Some(default) = setting("default_fallbacks") {
        // LiteLLM appends it to `fallbacks`, where the last `*` wins.
        fallbacks.set_default(default, &names, limit);
    }
    let limit = ChainLimit { most: 1, what: "model for long prompts" };
    let long_context = Chains::read(setting("context_window_fallbacks"), &names, limit);

    for model in models {
        let chain = fallbacks.chain(&model.name);
        for (target, setting) in &chain {
            let is_tried = |name: &ModelName| *name == model.name || chain.iter().any(|(it, _)| it == name);
            if !fallbacks.chain(target).iter().all(|(next, _)| is_tried(next)) {
                setting.change(Reason::NestedFallbacks { model: target.clone() });
            }
        }
        model.fallbacks = chain.into_iter().map(|(name, _)| name).collect();
        model.long_context = long_context.chain(&model.name).pop().map(|(name, _)| name);
    }
}

/// The models to try in turn, each with the setting that names it.
type Chain<'a> = Vec<(ModelName, &'a Setting)>;

#[derive(Clone, Copy)]
struct ChainLimit {
    most: usize,
    what: &'static str,
}

#[derive(Default)]
struct Chains<'a> {
    by_model: BTreeMap<ModelName, Chain<'a>>,
    /// For all other models.
    default: Option<(&'a Setting, Chain<'a>)>,
}

impl<'a> Chains<'a> {
    /// Reads `[{MODEL: [MODEL, …]}, …]`.
    fn read(list: Option<&'a Setting>, names: &ModelNames<'_>, limit: ChainLimit) -> Self {
        let mut chains = Self::default();
        for (group, targets) in list.into_iter().flat_map(Setting::items).flat_map(Setting::entries) {
            match names.get(group) {
                _ if group == "*" => chains.set_default(targets, names, limit),
                None => targets.leave_out(Reason::NotImported { model: shown_name(group) }),
                Some(name) if chains.by_model.contains_key(name) => targets.leave_out(Reason::Overridden),
                Some(name) => {
                    chains.by_model.insert(name.clone(), read_chain(targets, Some(name), names, limit));
                }
            }
        }
        chains
    }

    fn set_default(&mut self, targets: &'a Setting, names: &ModelNames<'_>, limit: ChainLimit) {
        if let Some((earlier, _)) = self.default.replace((targets, read_chain(targets, None, names, limit))) {
            earlier.leave_out(Reason::Overridden);
        }
    }

    fn chain(&self, model: &ModelName) -> Chain<'a> {
        let chain = self.by_model.get(model).or(self.default.as_ref().map(|(_, chain)| chain));
        chain.into_iter().flatten().filter(|(name, _)| name != model).cloned().collect()
    }
}

fn read_chain<'a>(
    targets: &'a Setting,
    owner: Option<&ModelName>,
    names: &ModelNames<'_>,
    ChainLimit { most, what }: ChainLimit,
) -> Chain<'a> {
    let mut chain = Chain::new();
    for target in targets.items() {
        // It may also be `{model: MODEL}`, with parameters for the request.
        let target = target.get("model").unwrap_or(target);
        let Some(group) = target.text() else { continue };
        match names.get(group) {
            None => target.leave_out(Reason::NotImported { model: shown_name(group) }),
            Some(name) if owner == Some(name) || chain.iter().any(|(it, _)| it == name) => {
                target.leave_out(Reason::RepeatedFallback);
            }
            Some(_) if chain.len() == most => target.leave_out(Reason::TooMany { most, what }),
            Some(name) => {
                target.carry();
                chain.push((name.clone(), target));
            }
        }
    }
    chain
}

/// The most that voters accept.
const FALLBACKS_MAX: usize = 8;
