//! Puts into words the budgets that will run out, and those that limit nothing. Pure.

use super::Finding;
use crate::moment::shown;
use crate::names::a_few;
use telemetry::budget::{LowBudget, Warnings};
use telemetry::{EntityKind, FindingKind};
use types::ToolName;
use types::{LimitId, Subject};

pub(super) fn findings(Warnings { low, more_low, unpriced }: &Warnings) -> Vec<Finding> {
    let mut found = Vec::from_iter(low.iter().map(low_budget));
    if *more_low > 0 {
        let problem = format!("{more_low} smaller budgets run out soon too");
        found.push(
            Finding::warning(problem, "`rhumb usage --by tenant` shows what each has spent")
                .about(FindingKind::Budget, ""),
        );
    }
    for (model, tenants) in unpriced {
        let (what, command) = match ToolName::from_model(model) {
            Some(tool) => (format!("tool {tool}"), "`rhumb tool set --help`"),
            None => (format!("model {model}"), "`rhumb model price --help`"),
        };
        let problem =
            format!("{what} has no price, so its use counts against no budget of {}", a_few(tenants, false));
        let next = format!("{command} shows how to set one; a price of 0 says that it is meant to be free");
        let tenants = tenants.iter().map(|tenant| EntityKind::Tenant.named(tenant));
        found.push(Finding::warning(problem, next).about(FindingKind::Unpriced, model).involving(tenants));
    }
    found
}

fn low_budget(LowBudget { limit, budget, spent, runs_out_unix_ms }: &LowBudget) -> Finding {
    let LimitId { tenant, subject, .. } = limit;
    let (part, command) = match subject {
        Subject::Tenant => (String::new(), format!("`rhumb tenant set {tenant} --budget-per-month AMOUNT`")),
        Subject::Model(model) => (
            format!(" for model {model}"),
            format!("`rhumb tenant set {tenant} --model {model} --budget-per-month AMOUNT`"),
        ),
        Subject::Key(key) => {
            (format!(" for key {key}"), format!("`rhumb key set {key} --budget-per-month AMOUNT`"))
        }
    };
    let percent = u128::from(spent.0) * 100 / u128::from(budget.0.max(1));
    let end = match runs_out_unix_ms {
        Some(at) if spent < budget => format!("; at the pace of the last day, it runs out on {}", shown(*at)),
        Some(_) | None => String::new(),
    };
    Finding::warning(
        format!("tenant {tenant} has spent {percent} % of its monthly budget of {budget}{part}{end}"),
        format!("to allow more, run {command}"),
    )
    .about(FindingKind::Budget, format!("{tenant}{part}"))
}
