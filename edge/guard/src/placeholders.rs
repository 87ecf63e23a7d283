//! Numbers the values that are masked in one conversation.
//!
//! A new value gets the lowest number that no placeholder before it has. So a longer conversation begins with the same
//! masked text, which prompt caches need, and no number says anything about its value.

use std::collections::{BTreeMap, BTreeSet};

/// The placeholders of one request, or of one response. It ends with that.
#[derive(Clone, Default)]
pub struct Placeholders(BTreeMap<String, Numbers>);

/// Those of one rule.
#[derive(Clone, Default)]
struct Numbers {
    /// This one and all below are taken.
    last: u32,
    taken: BTreeSet<u32>,
    of_values: BTreeMap<String, u32>,
}

impl Placeholders {
    pub(crate) fn for_value(&mut self, rule: &str, value: String) -> String {
        let label = label(rule);
        let Numbers { last, taken, of_values } = self.0.entry(label.clone()).or_default();
        let number = of_values.entry(value).or_insert_with(|| {
            *last += 1;
            while taken.contains(last) {
                *last += 1;
            }
            *last
        });
        format!("[{label}_{number}]")
    }

    /// Notes a placeholder that the conversation has already, so that no later value gets it.
    pub(crate) fn reserve(&mut self, placeholder: &str) {
        if let Some((label, number)) = placeholder.trim_matches(['[', ']']).rsplit_once('_')
            && let Ok(number) = number.parse()
        {
            self.0.entry(label.to_owned()).or_default().taken.insert(number);
        }
    }
}

/// The regular expression for the placeholders of these rules.
pub(crate) fn pattern<'a>(rules: impl Iterator<Item = &'a str>) -> String {
    format!(r"\[(?:{})_[1-9][0-9]{{0,4}}\]", Vec::from_iter(rules.map(label)).join("|"))
}

fn label(rule: &str) -> String {
    rule.to_ascii_uppercase().replace('-', "_")
}
