//! What LiteLLM sets for the whole proxy and Rhumb for a tenant: limits, aliases and the cache.

use crate::Sections;
use crate::models::{self, ImportedModel};
use crate::omission::Reason;
use crate::secrecy::{has_key_prefix, shown_name};
use crate::setting::Setting;
use crate::variables::Variables;
use std::collections::BTreeMap;
use types::intent::{Limit, Limits};
use types::{ModelName, Money};

pub(crate) struct ImportedTenant {
    pub(crate) budget_per_month: Option<Money>,
    pub(crate) concurrent_requests: Option<u64>,
    pub(crate) model_limits: Vec<(ModelName, Limits)>,
    pub(crate) aliases: BTreeMap<ModelName, ModelName>,
    pub(crate) cache_seconds: Option<u32>,
}

pub(crate) fn read<'a>(
    models: &[ImportedModel<'a>],
    sections: &Sections<'a>,
    variables: &Variables<'a>,
) -> ImportedTenant {
    let concurrent_requests = sections.general("global_max_parallel_requests").and_then(|setting| {
        variables.count(setting, Limit::ConcurrentRequests.most()).inspect(|_| setting.carry())
    });
    ImportedTenant {
        budget_per_month: budget(sections, variables),
        concurrent_requests,
        model_limits: model_limits(models, variables),
        aliases: aliases(models, sections),
        cache_seconds: cache_seconds(sections, variables),
    }
}

fn budget<'a>(sections: &Sections<'a>, variables: &Variables<'a>) -> Option<Money> {
    let setting = sections.library("max_budget")?;
    let duration = sections.library("budget_duration").inspect(|it| it.carry());
    let amount = Money((variables.number(setting)? * Money::UNIT.0 as f64).round() as u64);
    if amount > Money::BUDGET_MAX {
        return None;
    }
    setting.carry();
    // To LiteLLM, 0 is no budget.
    if amount == Money(0) {
        return None;
    }
    // LiteLLM resets each of these on the first of the month.
    if !matches!(duration.map(|it| variables.text(it)), Some(Ok("30d" | "1mo" | "monthly"))) {
        setting.leave_out(Reason::BudgetPeriod);
        return None;
    }
    Some(amount)
}

fn model_limits<'a>(models: &[ImportedModel<'a>], variables: &Variables<'a>) -> Vec<(ModelName, Limits)> {
    let mut all = Vec::new();
    for model in models {
        let has_room = all.len() < MODEL_LIMITS_MAX;
        let limits = Limits {
            requests_per_minute: sum(model, "rpm", Limit::RequestsPerMinute, has_room, variables),
            tokens_per_minute: sum(model, "tpm", Limit::TokensPerMinute, has_room, variables),
            ..Limits::default()
        };
        if !limits.is_empty() {
            all.push((model.name.clone(), limits));
        }
    }
    all
}

/// The sum of a limit over the deployments of a model, if all of them have it.
fn sum<'a>(
    model: &ImportedModel<'a>,
    key: &str,
    limit: Limit,
    has_room: bool,
    variables: &Variables<'a>,
) -> Option<u64> {
    let settings = model.deployments.iter().filter_map(|deployment| deployment.anywhere(key));
    let parts = Vec::from_iter(settings.filter_map(|it| Some((it, variables.count(it, limit.most())?))));
    let obstacle = if parts.len() < model.deployments.len() {
        Reason::PartialLimit
    } else if !has_room {
        Reason::TooMany { most: MODEL_LIMITS_MAX, what: "models with limits for a tenant" }
    } else {
        parts.iter().for_each(|(setting, _)| setting.change(Reason::TenantLimit));
        return Some(parts.iter().map(|(_, part)| *part).fold(0, u64::saturating_add).min(limit.most()));
    };
    parts.iter().for_each(|(setting, _)| setting.leave_out(obstacle.clone()));
    None
}

fn aliases(models: &[ImportedModel<'_>], sections: &Sections<'_>) -> BTreeMap<ModelName, ModelName> {
    let names = models::names(models);
    let maps = [sections.library("model_alias_map"), sections.router("model_group_alias")];
    let mut aliases = BTreeMap::new();
    for (alias, setting) in maps.into_iter().flatten().flat_map(Setting::entries) {
        // It may also be `{model: MODEL, hidden: true}`.
        let target = setting.get("model").unwrap_or(setting);
        let Some(group) = target.text() else { continue };
        match (alias.parse::<ModelName>(), names.get(group)) {
            _ if has_key_prefix(alias) || alias.contains("://") => setting.leave_out(Reason::LooksLikeKey),
            (Err(_), _) => setting.leave_out(Reason::BadAlias),
            (_, None) => setting.leave_out(Reason::NotImported { model: shown_name(group) }),
            (Ok(alias), _) if aliases.contains_key(&alias) => setting.leave_out(Reason::Overridden),
            _ if aliases.len() == ALIASES_MAX => {
                setting.leave_out(Reason::TooMany { most: ALIASES_MAX, what: "aliases" });
            }
            (Ok(alias), Some(name)) => {
                target.carry();
                aliases.insert(alias, name.clone());
            }
        }
    }
    aliases
}

fn cache_seconds<'a>(sections: &Sections<'a>, variables: &Variables<'a>) -> Option<u32> {
    let cache = sections.library("cache")?;
    let is_on = match variables.text(cache).map(str::to_ascii_lowercase).as_deref() {
        Ok("true" | "yes" | "on") => true,
        Ok("false" | "no" | "off") => false,
        _ => return None,
    };
    let parameters = sections.library("cache_params");
    cache.carry();
    if !is_on {
        parameters.inspect(|it| it.leave_out(Reason::NoCounterpart { advice: "the cache is off" }));
        return None;
    }
    let entries = parameters.map(Setting::unread_entries).unwrap_or_default();
    let has = |key, word| {
        entries.iter().any(|(name, it)| *name == key && it.text().is_some_and(|it| it.contains(word)))
    };
    if has("type", "semantic") || has("mode", "default_off") {
        let advice = "Rhumb has no semantic cache, and none that each request must ask for";
        parameters.inspect(|it| it.leave_out(Reason::NoCounterpart { advice }));
        return None;
    }
    let ttl = parameters.and_then(|it| it.get("ttl"));
    let seconds = ttl.and_then(|ttl| variables.count(ttl, u32::MAX.into()).inspect(|_| ttl.carry()));
    let seconds = seconds.map_or(CACHE_SECONDS_DEFAULT, |it| it as u32).min(CACHE_SECONDS_MAX);
    cache.change(Reason::Cache { seconds });
    Some(seconds)
}

/// LiteLLM's default for Redis.
const CACHE_SECONDS_DEFAULT: u32 = 60;
// The most that voters accept.
const CACHE_SECONDS_MAX: u32 = 7 * 24 * 3600;
const MODEL_LIMITS_MAX: usize = 64;
const ALIASES_MAX: usize = 256;
