//! What a guard thinks of some text.

use std::collections::BTreeMap;

/// The highest score in each category.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Verdict(pub BTreeMap<String, Score>);

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Score {
    pub value: f64,
    /// It is high enough, and its category counts for the guard.
    pub is_flagged: bool,
}

impl Verdict {
    /// For a text that is certainly in this category.
    pub fn flagging(category: &str) -> Self {
        Self([(category.to_owned(), Score { value: 1.0, is_flagged: true })].into())
    }

    /// The flagged category with the highest score.
    pub fn flagged(&self) -> Option<&str> {
        let flagged = self.0.iter().filter(|(_, score)| score.is_flagged);
        flagged.max_by(|(_, a), (_, b)| a.value.total_cmp(&b.value)).map(|(category, _)| category.as_str())
    }

    /// Adds the verdict on more text, or that of another guard.
    pub fn add(&mut self, more: Self) {
        for (category, Score { value, is_flagged }) in more.0 {
            let own = self.0.entry(category).or_default();
            *own = Score { value: own.value.max(value), is_flagged: own.is_flagged || is_flagged };
        }
    }
}

/// The category of a match of any pattern.
pub const PATTERN: &str = "pattern";
