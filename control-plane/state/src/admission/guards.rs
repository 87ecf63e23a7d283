//! Rules for guards, and for the lists that name them.

use crate::check::{Faults, duplicates};
use regex::RegexSetBuilder;
use types::intent::{Guard, GuardRule, ReadyRule, Reason, Resource, Speaks};

pub(super) fn check(faults: &mut Faults, resource: &Resource) {
    if let Resource::Guard(guard) = resource {
        fields(faults, &resource.id().to_string(), guard);
    }
    let names = resource.guards();
    if names.is_empty() {
        return;
    }
    let subject = resource.id().to_string();
    if names.len() > NAMED_MAX {
        faults.add(&subject, "guards", Reason::TooMany { most: NAMED_MAX as u64 });
    }
    duplicates(faults, &subject, "guards", names.iter());
}

fn fields(faults: &mut Faults, subject: &str, guard: &Guard) {
    if let Some(timeout_ms) = guard.timeout_ms {
        faults.range(subject, "timeout_ms", timeout_ms.into(), 10, 60_000);
    }
    if let Some(piece_bytes) = guard.piece_bytes {
        faults.range(subject, "piece_bytes", piece_bytes.into(), 256, 1 << 20);
    }
    let lists = [("patterns", &guard.patterns), ("categories", &guard.categories), ("labels", &guard.labels)];
    if let Some((field, _)) = lists.iter().find(|(_, list)| list.len() > LIST_MAX) {
        return faults.add(subject, field, Reason::TooMany { most: LIST_MAX as u64 });
    }
    duplicates(faults, subject, "labels", guard.labels.iter());
    if guard.rules.len() > RULES_MAX {
        return faults.add(subject, "rules", Reason::TooMany { most: RULES_MAX as u64 });
    }
    duplicates(faults, subject, "rules", guard.rules.iter().map(|rule| &rule.name));
    for (at, rule) in guard.rules.iter().enumerate() {
        duplicates(faults, subject, &format!("rules[{at}].roles"), rule.roles.iter());
    }
    duplicates(faults, subject, "allow_unreadable_kinds", guard.allow_unreadable_kinds.iter());
    let problems =
        [model(guard), categories(guard), canary(guard), kinds(guard), rule_names(guard), patterns(guard)];
    for (field, text) in problems.into_iter().flatten() {
        faults.add(subject, &field, Reason::Malformed { text });
    }
}

fn model(guard: &Guard) -> Option<(String, String)> {
    let is_about_model =
        !guard.categories.is_empty() || guard.threshold.is_some() || guard.speaks != Speaks::default();
    let text = match guard.model {
        None if guard.patterns.is_empty() && guard.rules.is_empty() => {
            "is missing; a guard needs a model, rules or patterns"
        }
        None if is_about_model => "is missing, so speaks, categories and threshold would have no effect",
        _ => return None,
    };
    Some(("model".to_owned(), text.to_owned()))
}

/// A category that is misspelled would let everything pass.
fn categories(guard: &Guard) -> Option<(String, String)> {
    let is_name = |name: &String| {
        (1..=64).contains(&name.len()) && name.bytes().all(|byte| matches!(byte, b' '..=b'~'))
    };
    for (field, names) in [("categories", &guard.categories), ("labels", &guard.labels)] {
        if !names.iter().all(is_name) {
            return Some((
                field.to_owned(),
                "must have names of 1 to 64 printable ASCII characters".to_owned(),
            ));
        }
    }
    let known: Vec<&str> = match guard.speaks {
        Speaks::Classify => guard.labels.iter().map(String::as_str).collect(),
        _ if !guard.labels.is_empty() => {
            return Some(("labels".to_owned(), "are only for a classifier".to_owned()));
        }
        other => other.categories()?.to_vec(),
    };
    let unknown = guard.categories.iter().find(|name| !known.contains(&name.as_str()))?;
    let text = if known.is_empty() {
        "need `labels`: all labels of the classifier, in the order of its `id2label`".to_owned()
    } else {
        format!("has {unknown:?}, which is none of: {}", known.join(", "))
    };
    Some(("categories".to_owned(), text))
}

fn canary(guard: &Guard) -> Option<(String, String)> {
    let text = match guard.canary.as_deref()? {
        _ if guard.model.is_none() => "tests a model, and this guard has none".to_owned(),
        canary if canary.trim().is_empty() => "is empty".to_owned(),
        canary if canary.len() > guard.piece_bytes().min(CANARY_BYTES_MAX) => {
            format!("is longer than {} bytes", guard.piece_bytes().min(CANARY_BYTES_MAX))
        }
        _ => return None,
    };
    Some(("canary".to_owned(), text))
}

/// The list would look like a restriction, and be none.
fn kinds(guard: &Guard) -> Option<(String, String)> {
    let text = "has no effect, because allow_unreadable admits all kinds";
    (guard.allow_unreadable && !guard.allow_unreadable_kinds.is_empty())
        .then(|| ("allow_unreadable_kinds".to_owned(), text.to_owned()))
}

fn rule_names(guard: &Guard) -> Option<(String, String)> {
    guard.rules.iter().enumerate().find_map(|(at, rule)| {
        let name = rule.name.as_str();
        let text = if name == GuardRule::MODEL || name.starts_with(GuardRule::UNNAMED) {
            format!("{name:?} is reserved for the findings of models and of `patterns`")
        } else if rule.pattern.is_none() && ReadyRule::named(name).next().is_none() {
            let ready = ReadyRule::ALL.map(ReadyRule::as_str).join(", ");
            format!("{name:?} has no pattern, and is no ready rule: secrets, personal-data, {ready}")
        } else {
            return None;
        };
        Some((format!("rules[{at}].name"), text))
    })
}

fn patterns(guard: &Guard) -> Option<(String, String)> {
    let unnamed = guard.patterns.iter().enumerate().map(|(at, it)| (format!("patterns[{at}]"), it));
    let of_rules = guard.rules.iter().enumerate();
    let of_rules =
        of_rules.filter_map(|(at, it)| Some((format!("rules[{at}].pattern"), it.pattern.as_ref()?)));
    let (fields, patterns): (Vec<_>, Vec<_>) = unnamed.chain(of_rules).unzip();
    let all = if guard.patterns.is_empty() { "rules" } else { "patterns" };
    if patterns.iter().map(|it| it.len()).sum::<usize>() > PATTERN_BYTES_MAX {
        return Some((all.to_owned(), "are longer than 16 KiB together".to_owned()));
    }
    for (field, pattern) in fields.into_iter().zip(&patterns) {
        let text = match regex_syntax::parse(pattern) {
            Ok(parsed) if parsed.properties().minimum_len() != Some(0) => continue,
            Ok(_) => "matches an empty text, and so every text".to_owned(),
            // The lines before the last one draw the pattern.
            Err(error) => {
                let cause = error.to_string().lines().last().unwrap_or_default().replace("error: ", "");
                format!("is not a regular expression: {cause}")
            }
        };
        return Some((field, text));
    }
    RegexSetBuilder::new(patterns).size_limit(Guard::COMPILED_BYTES_MAX).build().err()?;
    let text = r"are too large when compiled; repeat less, or write [A-Za-z0-9_] for \w";
    Some((all.to_owned(), text.to_owned()))
}

/// Each adds calls to every request.
const NAMED_MAX: usize = 8;
const LIST_MAX: usize = 256;
const PATTERN_BYTES_MAX: usize = 16 << 10;
const RULES_MAX: usize = 64;
const CANARY_BYTES_MAX: usize = 4 << 10;
