//! What the runner finds out beside the clients' view: health, the ledger, where the work goes, and whether to abort.

use crate::running::Running;
use futures_util::future::join_all;
use operator::usage::{self, Query};
use scenario::checks::{UNWRITTEN, billable};
use scenario::drill::Expectation;
use scenario::observation::{Applied, Batch, Billed, IfObserved, Lookups};
use scenario::report::{Check, Counts};
use scenario::target::{Role, Victim};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};
use types::RegionName;

/// Updates the live view, and aborts the drill if its conditions say so.
pub async fn guard(running: &Running<'_>) {
    let conditions = &running.drill.abort;
    let failed_max = conditions.failed.or(running.stage.failed_max());
    let (mut counts, mut counted) = (Counts::default(), 0);
    while running.over.run_until_cancelled(sleep(LOOK_EVERY)).await.is_some() {
        let now = running.now();
        // A fault that is recorded a moment later can still excuse a request.
        for request in running.requests.borrow()[counted..].iter().take_while(|it| it.ended + UNWRITTEN < now)
        {
            counts.add(running.class(request));
            counted += 1;
        }
        running.live.update(now, &counts, &running.requests.borrow());
        if running.stage.is_gone() {
            running.give_up("the sandbox was stopped".to_owned());
        }
        if let Some(most) = failed_max.filter(|most| counts.failed > *most) {
            running.give_up(format!("more than {most} requests have failed"));
        }
        let served = running.requests.borrow().iter().rfind(|it| it.first_token.is_some()).map(|it| it.ended);
        if let Some(most) = conditions.unserved.filter(|most| now > served.unwrap_or_default() + most.0) {
            running.give_up(format!("no request was served for {most}"));
        }
    }
}

/// Waits until all is healthy and requests have been served for a while. Returns when it was first healthy.
pub async fn recovery(running: &Running<'_>) -> Option<Duration> {
    let (drill, mut healthy_at) = (running.drill, None);
    let ended = running.faults.borrow().iter().map(|it| it.ended).max().unwrap_or_default();
    let deadline = ended + drill.objectives.recovery.0;
    loop {
        if healthy_at.is_none() && running.stage.is_healthy().await {
            healthy_at = Some(running.now());
        }
        let failed = running.requests.borrow().iter().rfind(|it| it.end.cause().is_some()).map(|it| it.ended);
        let calm_from = failed.unwrap_or_default().max(ended) + drill.load.then.0;
        if healthy_at.is_some() && running.now() >= calm_from || running.now() > deadline + drill.load.then.0
        {
            return healthy_at;
        }
        sleep(LOOK_EVERY).await;
    }
}

pub async fn expect(running: &Running<'_>, Expectation { run, shows, from, until }: &Expectation) -> Check {
    let (command, words) = (running.clients.fill(run), running.clients.fill_text(shows));
    let name = format!("`{run}` shows \"{shows}\"");
    let tried = async {
        sleep_until(running.began + from.0).await;
        loop {
            let is_last = running.now() >= until.0;
            let printed =
                running.stage.site.run(&command, None).await.map_or(String::new(), |it| it.out + &it.err);
            if Vec::from_iter(printed.split_whitespace()).join(" ").contains(&words) {
                return (true, format!("at {:.1} s", running.now().as_secs_f64()));
            } else if is_last {
                return (false, format!("not until {until}; it ends with: {}", tail(&printed)));
            }
            sleep(LOOK_EVERY).await;
        }
    };
    match running.abort.run_until_cancelled(tried).await {
        Some((holds, detail)) => Check::new(name, holds, detail),
        None => Check::not_applicable(name, "the drill was aborted"),
    }
}

fn tail(text: &str) -> &str {
    text[text.ceil_char_boundary(text.len().saturating_sub(200))..].trim()
}

/// For each second, the requests that each region's agents have finished.
pub async fn work(running: &Running<'_>) -> Vec<BTreeMap<RegionName, u64>> {
    let (mut seconds, mut before) = (Vec::new(), running.stage.work().await);
    let mut ticks = interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks.tick().await;
    while running.over.run_until_cancelled(ticks.tick()).await.is_some() {
        seconds.resize(running.now().as_secs().max(1) as usize, BTreeMap::new());
        let second: &mut BTreeMap<RegionName, u64> = seconds.last_mut().expect("it has at least one");
        for (agent, total) in running.stage.work().await {
            // An agent that has restarted counts from 0.
            let known = before.insert(agent.clone(), total).filter(|known| *known <= total);
            *second.entry(agent.region).or_default() += total - known.unwrap_or(0);
        }
    }
    seconds
}

/// The streams that all edges have resumed meanwhile. `None` if no edge tells.
pub async fn resumes(running: &Running<'_>) -> Option<u64> {
    let (mut resumed, mut before, mut is_last) = (0, running.stage.resumes().await, false);
    // Again and again, because an edge that is killed takes its count with it.
    while !is_last {
        is_last = running.over.run_until_cancelled(sleep(Duration::from_secs(1))).await.is_none();
        for (edge, total) in running.stage.resumes().await {
            resumed +=
                before.insert(edge, total).map_or(0, |known| total.checked_sub(known).unwrap_or(total));
        }
    }
    (!before.is_empty()).then_some(resumed)
}

/// Asks for the global name, as a resolver would.
pub async fn lookups(running: &Running<'_>) -> IfObserved<Lookups> {
    let (name, server) = running.stage.name_server()?;
    let mut lookups = Lookups::default();
    while running.over.run_until_cancelled(sleep(LOOK_EVERY)).await.is_some() {
        let asked = running.now();
        let excuses = |it: &Applied| {
            let is_hit = it.victims.iter().filter_map(Victim::process).any(|it| it.role == Role::Dns);
            is_hit && it.fault.interrupts() && it.ended >= asked
        };
        match delegation::look_up(name, server).await {
            Some(addresses) => {
                lookups.answered += 1;
                lookups.empty += u64::from(addresses.is_empty());
            }
            None => lookups.lost += u64::from(!running.faults.borrow().iter().any(excuses)),
        }
    }
    Ok(lookups)
}

/// Waits until the ledger has all that it must have, and then until it stays the same, which a record that is sent twice
/// would change.
pub async fn ledger(running: &Running<'_>, batches: &[Batch]) -> IfObserved<Vec<Billed>> {
    let tenants = 0..running.drill.tenants.len();
    let least =
        |tenant| billable(tenant, &running.requests.borrow(), batches, &running.faults.borrow())[0].clone();
    let least = Vec::from_iter(tenants.clone().map(least));
    let (deadline, mut before) = (Instant::now() + LEDGER_WITHIN, None);
    loop {
        let read: IfObserved<Vec<Billed>> =
            join_all(tenants.clone().map(|at| billed(running, at))).await.into_iter().collect();
        let has_all =
            |(it, least): (&Billed, &Billed)| it.requests >= least.requests && it.tokens >= least.tokens;
        let is_complete = read.as_ref().is_ok_and(|read| read.iter().zip(&least).all(has_all));
        if is_complete && before.as_ref() == Some(&read) || running.abort.is_cancelled() {
            return read;
        } else if Instant::now() > deadline {
            // A ledger that cannot be read has lost everything.
            return Ok(read.unwrap_or_else(|_| vec![Billed::default(); least.len()]));
        }
        before = Some(read);
        sleep(SHIPPED_EVERY).await;
    }
}

async fn billed(running: &Running<'_>, tenant: usize) -> IfObserved<Billed> {
    let ever = json_query(running.clients.name(tenant).as_str());
    let report = usage::report(&running.stage.cluster, &ever).await.map_err(|error| error.to_string())?;
    let served = report.by.iter().filter(|row| row.amounts.completion_tokens > 0);
    Ok(Billed {
        requests: report.totals.requests,
        prompt_tokens: report.totals.prompt_tokens,
        tokens: report.totals.completion_tokens,
        regions: served.filter_map(|row| row.group.first()?.1.parse().ok()).collect(),
    })
}

/// A query over all time, since a fault may have moved the clock of an edge.
fn json_query(tenant: &str) -> Query {
    let query =
        serde_json::json!({"tenant": tenant, "by": "region", "from": "2000-01-01", "to": "2200-01-01"});
    serde_json::from_value(query).expect("the fields are those of a query")
}

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A little longer than edges wait.
const SHIPPED_EVERY: Duration = Duration::from_millis(1_200);
/// After an outage, edges try again within half a minute.
const LEDGER_WITHIN: Duration = Duration::from_secs(45);
