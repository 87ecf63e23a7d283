//! Rules for guards, and for the lists that name them.

use crate::check::{Faults, duplicates};
use regex::RegexSetBuilder;
use types::intent::{Guard, Reason, Resource, Speaks};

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
    let problems = [model(guard), categories(guard), patterns(&guard.patterns)];
    for (field, text) in problems.into_iter().flatten() {
        faults.add(subject, &field, Reason::Malformed { text });
    }
}

fn model(guard: &Guard) -> Option<(String, String)> {
    let is_about_model =
        !guard.categories.is_empty() || guard.threshold.is_some() || guard.speaks != Speaks::default();
    let text = match guard.model {
        None if guard.patterns.is_empty() => "is missing; a guard needs a model, patterns or both",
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

fn patterns(patterns: &[String]) -> Option<(String, String)> {
    if patterns.iter().map(String::len).sum::<usize>() > PATTERN_BYTES_MAX {
        return Some(("patterns".to_owned(), "are longer than 16 KiB together".to_owned()));
    }
    for (at, pattern) in patterns.iter().enumerate() {
        let text = match regex_syntax::parse(pattern) {
            Ok(parsed) if parsed.properties().minimum_len() != Some(0) => continue,
            Ok(_) => "matches an empty text, and so every text".to_owned(),
            // The lines before the last one draw the pattern.
            Err(error) => {
                let cause = error.to_string().lines().last().unwrap_or_default().replace("error: ", "");
                format!("is not a regular expression: {cause}")
            }
        };
        return Some((format!("patterns[{at}]"), text));
    }
    RegexSetBuilder::new(patterns).size_limit(Guard::COMPILED_BYTES_MAX).build().err()?;
    let text = r"are too large when compiled; repeat less, or write [A-Za-z0-9_] for \w";
    Some(("patterns".to_owned(), text.to_owned()))
}

/// Each adds calls to every request.
const NAMED_MAX: usize = 8;
const LIST_MAX: usize = 256;
const PATTERN_BYTES_MAX: usize = 16 << 10;
