//! Faults of the emulated links between regions.

use super::firewall;
use super::making::{Bite, Making, counted};
use crate::site::Site;
use chaos::network::{Faults, LinkReport};
use sandbox::control::{Question, Reply};
use scenario::Fault;
use scenario::target::Victim;
use scenario::time::millis;
use std::time::Duration;

pub async fn disturb(it: &Making<'_>) -> Bite {
    if let Site::Host { fault, peers } = it.site {
        return firewall::disturb(it, *fault, peers).await;
    }
    let (site, before) = (it.site, links(it)?);
    let resets = Faults { resets: true, ..Faults::default() };
    let faults = match it.order.fault {
        Fault::Reset {} => resets,
        Fault::Delay { by } => Faults { delay_ms: millis(by.0), ..Faults::default() },
        Fault::Loss { percent } => {
            Faults { loss_per_million: u32::from(percent) * 10_000, ..Faults::default() }
        }
        _ => Faults::CUT,
    };
    let restored = before.clone();
    it.undo(async move { restored.chunks(1).try_for_each(|link| set(site, link, link[0].faults)) });
    set(site, &before, faults)?;
    it.hold().await;
    if it.order.fault == (Fault::BlackHole {}) {
        set(site, &before, Faults { is_cut: true, ..resets })?;
        tokio::time::sleep(RESET_WITHIN).await;
    }
    // A connection is counted in the direction in which it was opened, and uses both.
    let after = links(it)?;
    let bytes = before
        .iter()
        .zip(&after)
        .map(|(before, after)| after.bytes_total - before.bytes_total + after.bytes_in_flight);
    match it.order.fault {
        Fault::Reset {} => counted(
            "reset",
            before.iter().map(|it| it.connections).sum::<u64>(),
            ("connection", "connections"),
        ),
        Fault::BlackHole {} => counted(
            "lost",
            before.iter().map(|it| it.connections).sum::<u64>(),
            ("connection", "connections"),
        ),
        Fault::Loss { .. } => {
            let lost = before.iter().zip(&after).map(|(before, after)| after.lost_total - before.lost_total);
            counted("lost", lost.sum::<u64>(), ("packet", "packets"))
        }
        _ => counted("held up", bytes.sum::<u64>(), ("byte", "bytes")),
    }
}

pub fn heal(it: &Making<'_>) -> anyhow::Result<()> {
    set(it.site, &links(it)?, Faults::default())
}

/// The links that the fault hits.
fn links(it: &Making<'_>) -> anyhow::Result<Vec<LinkReport>> {
    let Reply::Links { mut links } = it.site.ask(&Question::Links)? else {
        anyhow::bail!("unexpected response from the sandbox");
    };
    links.retain(|link| {
        it.order.victims.contains(&Victim::Link { from: link.from.clone(), to: link.to.clone() })
    });
    Ok(links)
}

fn set(site: &Site, links: &[LinkReport], faults: Faults) -> anyhow::Result<()> {
    let links = links.iter().map(|link| (link.from.clone(), link.to.clone())).collect();
    site.ask(&Question::Fault { links, faults }).map(drop)
}

/// The network's thread gets to run.
const RESET_WITHIN: Duration = Duration::from_millis(100);
