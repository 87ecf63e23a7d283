//! What operators do, on purpose or by mistake.

use super::making::{Bite, Making, counted};
use sandbox::view::metrics;
use scenario::drill::Command;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use types::RegionName;
use types::access::Role;
use types::intent::{DrainScope, Kind, ResourceId};

pub async fn command<'a>(
    it: &Making<'a>,
    run: &Command,
    input: Option<&str>,
    undo: Option<&Command>,
    rejected: Option<&str>,
) -> Bite {
    // Only its result tells whether there is something to undo, so it gets a moment after an abort.
    let given_up = async {
        it.end.cancelled().await;
        sleep(ENDS_WITHIN).await;
    };
    let printed = tokio::select! {
        printed = it.site.run(run, input) => printed?,
        () = given_up => {
            undo.into_iter().for_each(|undo| run_at_end(it, undo.clone()));
            anyhow::bail!("`{run}` does not end");
        }
    };
    if printed.succeeded {
        undo.into_iter().for_each(|undo| run_at_end(it, undo.clone()));
    }
    let error = printed.err.lines().find(|line| line.starts_with("error")).unwrap_or(printed.err.trim());
    *it.violation.borrow_mut() = match (printed.succeeded, rejected) {
        (true, None) => None,
        (false, None) => anyhow::bail!("`{run}` failed: {}", printed.err.trim()),
        (true, Some(_)) => Some(format!("`{run}` was accepted")),
        (false, Some(words)) => {
            (!printed.err.contains(words)).then(|| format!("`{run}` failed otherwise: {error}"))
        }
    };
    it.hold().await;
    Ok(Some(if printed.succeeded { "accepted".to_owned() } else { error.to_owned() }))
}

/// Once no request runs there, the agents' counts must stand still.
pub async fn drain(it: &Making<'_>) -> Bite {
    let regions = BTreeSet::from_iter(it.processes().map(|agent| &agent.region));
    let drains = operator::context::open(&it.site.context())?.read(&[Kind::Drain]).await?;
    for region in &regions {
        let id = ResourceId::Drain(DrainScope::Region((*region).clone()));
        anyhow::ensure!(
            !drains.contains_key(&id),
            "{region} is already drained, and the drill would end that"
        );
    }
    // It expires by itself, should even this process die.
    let lasts = (it.order.lasts.0 + UNDONE_WITHIN).as_secs();
    for region in &regions {
        run_at_end(it, Command(format!("region undrain {region}")));
        let drain = Command(format!("region drain {region} --for {lasts}s --reason drill --wait"));
        let drained = timeout(Duration::from_secs(lasts), it.site.succeed(&drain, None));
        let Ok(drained) = it.end.run_until_cancelled(drained).await.transpose() else {
            *it.violation.borrow_mut() = Some(format!("{region} still had requests after {lasts} s"));
            return counted("drained", regions.len(), ("region", "regions"));
        };
        drained.transpose()?;
    }
    let before = served(it, &regions).await?;
    it.hold().await;
    let more = served(it, &regions).await?.saturating_sub(before);
    *it.violation.borrow_mut() =
        (more > 0).then(|| format!("{more} requests were served there during the drain"));
    counted("drained", regions.len(), ("region", "regions"))
}

async fn served(it: &Making<'_>, regions: &BTreeSet<&RegionName>) -> anyhow::Result<u64> {
    let (cluster, mut served) = (operator::context::open(&it.site.context())?, 0);
    for agent in cluster.operator().processes().await {
        if agent.role == Role::RegionAgent && regions.contains(&agent.host.region) {
            let page = agent.page("/metrics").await.map(|page| page.body).unwrap_or_default();
            served +=
                metrics::total(&String::from_utf8_lossy(&page), "rhumb_agent_requests_total").unwrap_or(0);
        }
    }
    Ok(served)
}

/// Another fault may have taken the control plane away for a while.
fn run_at_end(it: &Making<'_>, command: Command) {
    let site = it.site;
    it.undo(async move {
        let deadline = Instant::now() + UNDONE_WITHIN;
        loop {
            match site.succeed(&command, None).await {
                Err(_) if Instant::now() < deadline => sleep(Duration::from_secs(1)).await,
                result => return result.map(drop),
            }
        }
    });
}

/// Longer than a command waits for the voters.
const ENDS_WITHIN: Duration = Duration::from_secs(10);
const UNDONE_WITHIN: Duration = Duration::from_secs(30);
