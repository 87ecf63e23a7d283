//! Checks limits, prices and actions near a limit: values out of range, and values that contradict each other.
//!
//! A limit contradicts another one if it could never apply, because the other one always applies first. It is probably
//! a mistake, such as the wrong field or an extra zero. Zero is refused too, because it could mean "no limit" as well
//! as "nothing at all". Equal limits are allowed. Limits of different kinds are not compared, because it depends on the
//! requests how many tokens they use.

use super::{After, Faults, after_write};
use crate::state::State;
use std::collections::BTreeMap;
use types::intent::{
    Issuer, Key, Kind, Limit, Limits, NearAction, NearLimit, Policy, Reason, Resource, ResourceId, Tenant,
};
use types::{Money, PerMillion, Price, Priority};

/// Checks one set of limits by itself.
pub(super) fn fields(faults: &mut Faults, subject: &str, path: &str, limits: &Limits) {
    for limit in Limit::ALL {
        let Some(amount) = limits.get(limit) else { continue };
        let field = format!("{path}.{}", limit.field());
        if amount == 0 {
            faults.add(subject, &field, Reason::Zero);
        } else if amount > limit.most() && limit == Limit::BudgetPerMonth {
            faults.add(subject, &field, above(limit.shown(amount), limit.shown(limit.most())));
        } else {
            faults.range(subject, &field, amount, 1, limit.most());
        }
    }
    let Limits { requests_per_minute, tokens_per_minute, tokens_per_day, burst_seconds, .. } = *limits;
    if let Some(seconds) = burst_seconds {
        let field = format!("{path}.burst_seconds");
        faults.range(subject, &field, seconds.into(), 1, Limits::BURST_SECONDS_MAX.into());
        if requests_per_minute.is_none() && tokens_per_minute.is_none() {
            let other = format!("{path}.requests_per_minute and {path}.tokens_per_minute");
            let why = "a burst needs a limit per minute, and none is set; set one, or remove the burst";
            faults.add(subject, &field, Reason::Contradicts { other, why: why.to_owned() });
        }
    }
    // No log from before this rule has the field.
    if let Some(extra) = limits.extra_budget {
        let field = format!("{path}.extra_budget");
        let total = limits.budget_per_month.map(|budget| budget.saturating_add(extra.amount));
        if extra.amount.0 == 0 {
            let text = "is 0; to remove it, leave the field out, or use --no-limit extra-budget".to_owned();
            faults.add(subject, &field, Reason::Malformed { text });
        } else if let Some(total) = total.filter(|total| *total > Money::BUDGET_MAX) {
            faults.add(subject, &field, above(total.to_string(), Money::BUDGET_MAX.to_string()));
        } else if total.is_none() {
            let why = "an extra budget is added to a budget per month, and none is set".to_owned();
            faults.add(
                subject,
                &field,
                Reason::Contradicts { other: format!("{path}.budget_per_month"), why },
            );
        }
    }
    if let (Some(minute), Some(day)) = (tokens_per_minute, tokens_per_day) {
        let at_once = limits.at_once(minute);
        // Zero was already reported above.
        if at_once > day && minute > 0 && day > 0 {
            let why = format!(
                "{at_once} tokens may be used at once but only {day} in a day, so this limit would never apply; lower it \
                 or remove it"
            );
            let other = format!("{path}.tokens_per_day");
            faults.add(subject, &format!("{path}.tokens_per_minute"), Reason::Contradicts { other, why });
        }
    }
}

pub(super) fn tenant_fields(faults: &mut Faults, subject: &str, tenant: &Tenant) {
    fields(faults, subject, "limits", &tenant.limits);
    if tenant.model_limits.len() > MODEL_LIMITS_MAX {
        faults.add(subject, "model_limits", Reason::TooMany { most: MODEL_LIMITS_MAX as u64 });
        return;
    }
    for (model, limits) in tenant.model_limits.iter() {
        let path = format!("model_limits.{model}");
        if limits.is_empty() {
            let text = "sets no limit; remove the model".to_owned();
            faults.add(subject, &path, Reason::Malformed { text });
        }
        fields(faults, subject, &path, limits);
        for (limit, part, whole) in exceeding(limits, &tenant.limits) {
            let other = format!("limits.{}", limit.field());
            let why = format!(
                "{part} for one model is more than {whole} for all models, so this limit would never apply; lower it, \
                 or raise the tenant's"
            );
            faults.add(subject, &format!("{path}.{}", limit.field()), Reason::Contradicts { other, why });
        }
    }
}

pub(super) fn issuer_fields(faults: &mut Faults, subject: &str, issuer: &Issuer) {
    for (at, rule) in issuer.rules.iter().enumerate() {
        fields(faults, subject, &format!("rules[{at}].subject_limits"), &rule.subject_limits);
    }
}

pub(super) fn policy_fields(faults: &mut Faults, subject: &str, policy: &Policy) {
    let Some(NearLimit { from_percent, action }) = policy.near_limit else { return };
    let (least, most) = (NearLimit::FROM_PERCENT_MIN, NearLimit::FROM_PERCENT_MAX);
    faults.range(subject, "near_limit.from_percent", from_percent.into(), least.into(), most.into());
    match action {
        NearAction::CapOutput { max_tokens } => {
            faults.range(subject, "near_limit.max_tokens", max_tokens.into(), 1, u32::MAX.into());
        }
        NearAction::LowerClass if policy.priority == Priority::Batch => {
            let other = "priority".to_owned();
            let why =
                "batch is already the lowest class; cap the output instead, or remove near_limit".to_owned();
            faults.add(subject, "near_limit.action", Reason::Contradicts { other, why });
        }
        NearAction::LowerClass => {}
    }
}

pub(super) fn price_fields(faults: &mut Faults, subject: &str, price: &Price) {
    let Price { input, cached_input, output } = *price;
    for (field, amount) in
        [("price.input", input), ("price.cached_input", cached_input), ("price.output", output)]
    {
        if amount > PerMillion::MOST {
            faults.add(subject, field, above(amount.to_string(), PerMillion::MOST.to_string()));
        }
    }
    if cached_input > input {
        let other = "price.input".to_owned();
        let why =
            format!("a cached token would cost {cached_input}, more than {input} for any other; lower it");
        faults.add(subject, "price.cached_input", Reason::Contradicts { other, why });
    }
}

/// A key must not have higher limits than its tenant, whichever of the two is changed.
pub(super) fn keys_and_tenants(faults: &mut Faults, state: &State, after: &After<'_>) {
    for (id, resource) in after {
        match resource {
            Some(Resource::Key(key)) => key_of_tenant(faults, state, after, id, key),
            Some(Resource::Tenant(tenant)) => tenant_of_keys(faults, state, after, id, tenant),
            _ => {}
        }
    }
}

fn key_of_tenant(faults: &mut Faults, state: &State, after: &After<'_>, id: &ResourceId, key: &Key) {
    let tenant = ResourceId::Tenant(key.tenant.clone());
    // A missing tenant was already reported.
    let Some(Resource::Tenant(limits)) = after_write(state, after, &tenant) else { return };
    for (limit, part, whole) in exceeding(&key.limits, &limits.limits) {
        let field = format!("limits.{}", limit.field());
        let other = format!("{field} of {tenant}");
        let why = format!(
            "the key would have {part} and its whole tenant {whole}, so this limit would never apply; lower it, or \
             raise the tenant's first"
        );
        faults.add(&id.to_string(), &field, Reason::Contradicts { other, why });
    }
}

/// Keys that the same write changes are checked in [`key_of_tenant`].
fn tenant_of_keys(faults: &mut Faults, state: &State, after: &After<'_>, id: &ResourceId, tenant: &Tenant) {
    let before = state.get(id).map(|stored| &stored.resource);
    let Some(Resource::Tenant(before)) = before else { return };
    // A tenant may have millions of keys, so they are checked only if a limit was lowered.
    let is_lowered = |limit| match (before.limits.get(limit), tenant.limits.get(limit)) {
        (_, None) => false,
        (None, Some(_)) => true,
        (Some(before), Some(now)) => now < before,
    };
    if !Limit::ALL.into_iter().any(is_lowered) {
        return;
    }
    let mut above: BTreeMap<Limit, (String, String, u64)> = BTreeMap::new();
    for by in state.referrers.get(id).filter(|by| by.kind() == Kind::Key && !after.contains_key(*by)) {
        let Some(Resource::Key(key)) = state.get(by).map(|stored| &stored.resource) else { continue };
        for (limit, part, _) in exceeding(&key.limits, &tenant.limits) {
            above
                .entry(limit)
                .and_modify(|(.., more)| *more += 1)
                .or_insert_with(|| (by.to_string(), part, 0));
        }
    }
    for (limit, (key, part, more)) in above {
        let field = format!("limits.{}", limit.field());
        let more = if more > 0 { format!(" and {more} more keys") } else { String::new() };
        let other = format!("{field} of {key}{more}");
        let why = format!(
            "the key has {part}, more than its tenant would have; lower the key's limit first, or revoke the key"
        );
        faults.add(&id.to_string(), &field, Reason::Contradicts { other, why });
    }
}

/// The limits that are higher in `part` than in `whole`, with both amounts as text.
fn exceeding<'a>(part: &'a Limits, whole: &'a Limits) -> impl Iterator<Item = (Limit, String, String)> + 'a {
    Limit::ALL.into_iter().filter_map(move |limit| {
        let (part, whole) = (part.get(limit)?, whole.get(limit)?);
        (part > whole).then(|| (limit, limit.shown(part), limit.shown(whole)))
    })
}

fn above(amount: String, most: String) -> Reason {
    Reason::Malformed { text: format!("{amount} is above the maximum of {most}") }
}

/// The same as the number of models that a key may list.
const MODEL_LIMITS_MAX: usize = 64;
