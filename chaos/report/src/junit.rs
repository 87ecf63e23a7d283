//! A test suite for each drill, with a test case for its verdict and one for each check.

use crate::render::render;
use minijinja::context;
use minijinja::value::Serde;
use scenario::report::CheckResult;
use scenario::{Report, Verdict};
use serde::Serialize;

pub fn junit(reports: &[Report]) -> String {
    let suites = Vec::from_iter(reports.iter().map(|report| (report, cases(report))));
    let all_cases = Vec::from_iter(suites.iter().flat_map(|(_, cases)| cases));
    render("junit.xml", context! { suites => Serde(&suites), all_cases => Serde(&all_cases) })
}

#[derive(Serialize)]
struct Case<'a> {
    name: &'a str,
    /// What marks it, unless it passed.
    element: Option<&'static str>,
    message: String,
}

/// CI systems only look at cases, and a drill can be invalid with all checks passed, or have no checks at all.
fn cases(report: &Report) -> Vec<Case<'_>> {
    let element = match report.verdict {
        Verdict::Passed => None,
        Verdict::Skipped => Some("skipped"),
        Verdict::Failed => Some("failure"),
        Verdict::Invalid | Verdict::Aborted | Verdict::NotReverted => Some("error"),
    };
    let message = match &report.reason {
        Some(reason) => format!("{}: {reason}", report.verdict),
        None => report.verdict.to_string(),
    };
    let checks = report.checks.iter().map(|check| {
        let element = match check.result {
            CheckResult::Passed => None,
            CheckResult::Failed => Some("failure"),
            CheckResult::Invalid => Some("error"),
            CheckResult::NotApplicable => Some("skipped"),
        };
        Case { name: &check.name, element, message: check.detail.clone() }
    });
    [Case { name: "verdict", element, message }].into_iter().chain(checks).collect()
}
