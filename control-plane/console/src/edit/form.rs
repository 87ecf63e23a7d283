//! The inputs of a form. Each has the name of its option on the command line. Pure.
//!
//! One call describes an input, reads what was typed, and returns that as a change if it differs from the current value.
//! So the page, the write and the command cannot disagree.

use operator::error::Invalid;
use operator::limits::LimitsChange;
use operator::patch::Patch;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;
use terminal::text::quoted;
use types::intent::{Limit, Limits};

#[derive(Default)]
pub(super) struct Form {
    typed: BTreeMap<String, String>,
    inputs: Vec<Input>,
    options: Vec<String>,
    problems: Vec<String>,
}

#[derive(Serialize)]
pub(super) struct Input {
    name: &'static str,
    label: String,
    hint: String,
    value: String,
    /// Empty if it takes any text.
    choices: Vec<String>,
}

impl Form {
    pub(super) fn new(typed: BTreeMap<String, String>) -> Self {
        Self { typed, ..Self::default() }
    }

    pub(super) fn inputs(&self) -> &[Input] {
        &self.inputs
    }

    pub(super) fn has_inputs(&self) -> bool {
        !self.inputs.is_empty()
    }

    /// `start` with an option for each input that was changed.
    pub(super) fn command(&self, start: &str) -> String {
        self.options.iter().fold(format!("rhumb {start}"), |command, option| format!("{command} {option}"))
    }

    /// Fails with all inputs that could not be read.
    pub(super) fn check(&self) -> operator::Result<()> {
        if self.problems.is_empty() { Ok(()) } else { Err(Invalid::Request(self.problems.join("; ")).into()) }
    }

    /// An input that is no option of the command.
    pub(super) fn argument<T: FromStr<Err: Display>>(
        &mut self,
        name: &'static str,
        label: &str,
        hint: &str,
        suggested: &str,
    ) -> Option<T> {
        let parsed = self.add(name, label, hint, suggested, Vec::new()).parse();
        self.valid(label, parsed)
    }

    /// `emptied` is the option that removes the value.
    pub(super) fn text<T, E: Display>(
        &mut self,
        name: &'static str,
        label: &str,
        hint: &str,
        current: &str,
        emptied: &str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Patch<T> {
        let value = self.add(name, label, hint, current, Vec::new());
        if value == current.trim() {
            return None;
        }
        if value.is_empty() {
            self.options.push(emptied.to_owned());
            return Some(None);
        }
        self.options.push(format!("--{name}={}", quoted(&value)));
        self.valid(label, parse(&value)).map(Some)
    }

    /// Names, separated by commas. `word` stands for an empty list, as on the command line.
    pub(super) fn list<T: FromStr<Err: Display> + Display>(
        &mut self,
        name: &'static str,
        label: &str,
        word: &str,
        current: Option<&[T]>,
    ) -> Patch<Vec<T>> {
        if let Some(typed) = self.typed.get_mut(name) {
            let names = Vec::from_iter(typed.split([',', ' ']).filter(|name| !name.is_empty()));
            *typed = if names == [word] { String::new() } else { names.join(",") };
        }
        let current = Vec::from_iter(current.into_iter().flatten().map(ToString::to_string)).join(",");
        let (hint, emptied) = (format!("Separated by commas. Empty: {word}."), format!("--{name}={word}"));
        self.text(name, label, &hint, &current, &emptied, |text| text.split(',').map(T::from_str).collect())
    }

    pub(super) fn choice<T: Copy + Display>(
        &mut self,
        name: &'static str,
        label: &str,
        hint: &str,
        choices: &[T],
        current: T,
    ) -> Option<T> {
        let value = self.add(
            name,
            label,
            hint,
            &current.to_string(),
            choices.iter().map(ToString::to_string).collect(),
        );
        if value == current.to_string() {
            return None;
        }
        self.options.push(format!("--{name}={}", quoted(&value)));
        self.valid(
            label,
            choices.iter().copied().find(|it| it.to_string() == value).ok_or("is none of the choices"),
        )
    }

    pub(super) fn limits(&mut self, current: Limits) -> LimitsChange {
        let mut count = |limit| self.limit(limit, current, "A whole number. Empty: no limit.");
        let mut change = LimitsChange {
            requests_per_minute: count(Limit::RequestsPerMinute),
            tokens_per_minute: count(Limit::TokensPerMinute),
            tokens_per_day: count(Limit::TokensPerDay),
            concurrent_requests: count(Limit::ConcurrentRequests),
            budget_per_month: self.limit(Limit::BudgetPerMonth, current, "Such as 250.00. Empty: no limit."),
            extra_budget: None,
            burst_seconds: None,
        };
        // The form has no input for the burst, which is invalid without a limit per minute.
        let after = change.apply_to(current);
        if after.burst_seconds.is_some() && after.requests_per_minute.or(after.tokens_per_minute).is_none() {
            change.burst_seconds = Some(None);
            self.options.push("--no-limit=burst".to_owned());
        }
        change
    }

    fn limit<T: FromStr<Err: Display>>(&mut self, limit: Limit, current: Limits, hint: &str) -> Patch<T> {
        let mut label = limit.as_str().replace('-', " ");
        label.get_mut(..1).into_iter().for_each(str::make_ascii_uppercase);
        let current = current.get(limit).map(|amount| limit.shown(amount)).unwrap_or_default();
        self.text(limit.as_str(), &label, hint, &current, &format!("--no-limit={limit}"), T::from_str)
    }

    /// Returns what was typed, or else the current value.
    fn add(
        &mut self,
        name: &'static str,
        label: &str,
        hint: &str,
        current: &str,
        choices: Vec<String>,
    ) -> String {
        let value = self.typed.get(name).map_or(current, String::as_str).trim().to_owned();
        self.inputs.push(Input {
            name,
            label: label.to_owned(),
            hint: hint.to_owned(),
            value: value.clone(),
            choices,
        });
        value
    }

    fn valid<T>(&mut self, label: &str, parsed: Result<T, impl Display>) -> Option<T> {
        parsed.map_err(|problem| self.problems.push(format!("{label}: {problem}"))).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::ModelName;

    fn form(typed: &[(&str, &str)]) -> Form {
        Form::new(typed.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
    }

    #[test]
    fn only_what_differs_is_changed_and_in_the_command() {
        let mut form = form(&[
            ("models", " a, b "),
            ("requests-per-minute", ""),
            ("tokens-per-day", "5"),
            ("budget-per-month", "2.5"),
        ]);
        let current = Limits {
            requests_per_minute: Some(9),
            burst_seconds: Some(1),
            tokens_per_day: Some(5),
            ..Limits::NONE
        };
        assert_eq!(form.list::<ModelName>("models", "Models", "all", None).unwrap().unwrap().len(), 2);
        let expected =
            Limits { tokens_per_day: Some(5), budget_per_month: "2.5".parse().ok(), ..Limits::NONE };
        assert_eq!(form.limits(current).apply_to(current), expected);
        assert_eq!(
            form.command("key set k"),
            "rhumb key set k --models='a,b' --no-limit=requests-per-minute --budget-per-month=2.5 --no-limit=burst"
        );
    }

    #[test]
    fn all_mistakes_are_named_at_once() {
        let mut form = form(&[("tokens-per-day", "-1"), ("budget-per-month", "much")]);
        form.limits(Limits::NONE);
        let problem = form.check().unwrap_err().to_string();
        assert!(
            problem.starts_with("Tokens per day: ") && problem.contains("; Budget per month: "),
            "{problem}"
        );
    }
}
