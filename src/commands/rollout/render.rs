//! The text of `rhumb rollout`.

use operator::moment;
use operator::rollout::Row;
use terminal::table::{printable, table};
use types::intent::{Finding, Milestone, RolloutState};

pub(super) fn headline(Row { rollout, from_name, to_name, .. }: &Row) -> String {
    let state =
        if rollout.state == RolloutState::RolledBack { "rolled back" } else { rollout.state.as_str() };
    format!("{}: from {from_name} to {to_name}: {state}", rollout.model)
}

pub(super) fn status(row: &Row) -> String {
    let rollout = &row.rollout;
    let mut text = headline(row) + "\n";
    if rollout.is_active() {
        let what = row.waits_for.as_deref().unwrap_or("the leader's next round");
        text += &format!(
            "  step:        {}\n  traffic:     {}\n  waiting for: {}\n",
            step(row),
            traffic(row),
            printable(what)
        );
    }
    let milestone = |Milestone { unix_ms, text }: &Milestone| {
        let seconds = unix_ms.0.saturating_sub(rollout.started_unix_ms.0) / 1000;
        [format!("+{}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60), printable(text)]
    };
    let since = format!("SINCE {}", moment::shown(rollout.started_unix_ms));
    text +=
        &format!("\n{}", table(["TIME", &format!("EVENT {since}")], rollout.timeline.iter().map(milestone)));
    if !rollout.evidence.is_empty() {
        let finding = |it: &Finding| {
            let (new, old) = (rate(it.new_bad, it.new_attempts), rate(it.old_bad, it.old_attempts));
            [printable(&it.measure), new, old, printable(&it.verdict)]
        };
        text += &format!(
            "\n{}",
            table(["MEASURE", "NEW", "OLD", "VERDICT"], rollout.evidence.iter().map(finding))
        );
    }
    text
}

pub(super) fn list(rows: &[Row]) -> String {
    let cells = |row: &Row| {
        let rollout = &row.rollout;
        let traffic = if rollout.is_active() { traffic(row) } else { "-".to_owned() };
        let started = moment::shown(rollout.started_unix_ms);
        [
            rollout.model.to_string(),
            row.from_name.clone(),
            row.to_name.clone(),
            rollout.state.to_string(),
            started,
            traffic,
        ]
    };
    table(["MODEL", "FROM", "TO", "STATE", "STARTED", "TRAFFIC"], rows.iter().map(cells))
}

fn step(Row { rollout, .. }: &Row) -> String {
    match rollout.step() {
        Some((region, percent)) => {
            format!("{} of {}: {percent} % in {region}", rollout.stage + 1, rollout.stages())
        }
        None => "the last: promotion".to_owned(),
    }
}

fn traffic(Row { rollout, .. }: &Row) -> String {
    Vec::from_iter(rollout.regions.iter().map(|region| format!("{region} {} %", rollout.percent(region))))
        .join(", ")
}

fn rate(bad: u64, attempts: u64) -> String {
    match bad {
        0 => format!("0 of {attempts}"),
        _ => format!("{bad} of {attempts} ({:.1} %)", 100.0 * bad as f64 / attempts.max(1) as f64),
    }
}
