//! Compiles the rules of a guard: its own, its `patterns`, and the ready ones that it names.

use crate::patterns::{BadPatterns, Pattern, Patterns, Rule};
use crate::{placeholders, ready};
use std::sync::Arc;
use types::intent::{Guard, GuardRule, ReadyRule, RuleAction, TextRole};

/// Each set is `None` if it has no rule.
#[derive(Debug)]
pub struct CompiledRules {
    pub all: Option<Patterns>,
    /// These two have the rules for responses. Only their matches make a stream wait.
    pub blocking: Option<Patterns>,
    pub masking: Option<Patterns>,
    /// Whether a rule only counts its matches in responses.
    pub counts_in_responses: bool,
}

impl CompiledRules {
    pub fn new(guard: &Guard) -> Result<Self, BadPatterns> {
        let all = compile(guard)?;
        let for_responses = |action| {
            let is_meant = |rule: &Rule| rule.action == action && rule.applies_to(Some(TextRole::Assistant));
            Vec::from_iter(all.iter().filter(|(rule, _)| is_meant(rule)).cloned())
        };
        Ok(Self {
            blocking: Patterns::new(for_responses(RuleAction::Block))?,
            masking: Patterns::new(for_responses(RuleAction::Mask))?,
            counts_in_responses: !for_responses(RuleAction::Count).is_empty(),
            all: Patterns::new(all)?,
        })
    }
}

fn compile(guard: &Guard) -> Result<Vec<crate::patterns::Entry>, BadPatterns> {
    let rule = |name: &str, action, roles: &[TextRole]| {
        Arc::new(Rule { guard: guard.name.clone(), name: name.to_owned(), action, roles: roles.to_vec() })
    };
    let mut all = Vec::new();
    for (number, pattern) in (1..).zip(&guard.patterns) {
        let name = format!("{}{number}", GuardRule::UNNAMED);
        all.push((rule(&name, RuleAction::Block, &[]), Pattern::new(pattern, None)?));
    }
    for GuardRule { name, pattern, action, roles } in &guard.rules {
        if let Some(pattern) = pattern {
            all.push((rule(name.as_str(), *action, roles), Pattern::new(pattern, None)?));
            continue;
        }
        // A newer release may have more of them.
        ReadyRule::named(name.as_str()).next().ok_or(BadPatterns)?;
        for ready in ReadyRule::named(name.as_str()) {
            let own = guard.rules.iter().find(|it| it.name != *name && it.name.as_str() == ready.as_str());
            let has = |roles: &[TextRole], role: &TextRole| roles.is_empty() || roles.contains(role);
            let is_left = |role: &TextRole| has(roles, role) && !own.is_some_and(|own| has(&own.roles, role));
            let left = Vec::from_iter(TextRole::ALL.into_iter().filter(is_left));
            if !left.is_empty() {
                let rule = rule(ready.as_str(), *action, &left);
                all.extend(ready::patterns(ready).iter().map(|pattern| (rule.clone(), pattern.clone())));
            }
        }
    }
    let masking = all.iter().filter(|(rule, _)| rule.action == RuleAction::Mask);
    if masking.clone().next().is_some() {
        let pattern = placeholders::pattern(masking.map(|(rule, _)| rule.name.as_str()));
        all.push((rule(Rule::PLACEHOLDER, RuleAction::Mask, &[]), Pattern::new(&pattern, None)?));
    }
    Ok(all)
}

#[cfg(test)]
pub(crate) fn from_json(rules: serde_json::Value) -> CompiledRules {
    CompiledRules::new(&serde_json::from_value(serde_json::json!({"name": "g", "rules": rules})).unwrap())
        .unwrap()
}
