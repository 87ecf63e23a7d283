//! Asks the voters what becomes of a fault, and tells them how far it is. It has a role's user and certificate, but not
//! its unit, so it lives on when the fault has hit every role of its host.
//!
//! It reads the id of the fault, a [`Contact`], and then each [`Progress`]; it writes what it is [`Told`].

use crate::injector::{line, read};
use client::Dialer;
use client::drill::{Contact, LEASE, Order, Phase, Progress, Voter};
use identity::{Identity, Live};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Told {
    Prepare(Order),
    Make,
    Revert,
    Lapsed,
}

/// From which voter, whether it was sent the outcome, and its order.
type Response = (usize, bool, Option<Order>);

#[tokio::main(flavor = "current_thread")]
pub async fn serve() -> anyhow::Result<()> {
    let (id, Contact { identity, voters }): (u64, _) = (read()?, read()?);
    let dialer = Dialer::new(Live::new(Identity::load(&identity)?));
    let ((report, progress), (respond, mut responses)) = (watch::channel(Progress::Asking), mpsc::channel(1));
    std::thread::spawn(move || {
        while let Ok(progress) = read() {
            report.send_replace(progress);
        }
    });
    for (number, voter) in voters.iter().enumerate() {
        tokio::spawn(ask((number, Voter::new(&dialer, voter)), id, progress.clone(), respond.clone()));
    }
    let (mut knowing, mut is_wide) = (BTreeSet::new(), false);
    let (mut phase, mut renewed, mut responded) = (None, Instant::now(), Instant::now());
    while !progress.borrow().is_final() && renewed.elapsed() < LEASE {
        // The fault may have taken all voters away. Then only its time ends it.
        if is_wide && phase == Some(Phase::Make) && responded.elapsed() > SILENT_AFTER {
            renewed = Instant::now();
        }
        let Ok(Some((voter, _, order))) = timeout(ASK_EVERY, responses.recv()).await else { continue };
        responded = Instant::now();
        let Some(order) = order else { continue };
        renewed = responded;
        knowing.insert(voter);
        let told = match (phase, order.phase) {
            (None, Phase::Prepare) if 2 * knowing.len() > voters.len() => Told::Prepare(order.clone()),
            (Some(Phase::Prepare), Phase::Make) => {
                sleep(if is_wide { OTHERS_LEARN_WITHIN } else { Duration::ZERO }).await;
                Told::Make
            }
            (None | Some(Phase::Prepare | Phase::Make), Phase::Revert) => Told::Revert,
            _ => continue,
        };
        (phase, is_wide) = (Some(order.phase), order.is_wide);
        std::io::stdout().write_all(&line(&told))?;
    }
    std::io::stdout().write_all(&line(&Told::Lapsed))?;
    progress.clone().wait_for(Progress::is_final).await?;
    // The runner drops the fault when it has the outcome. A voter that has just started has no lease yet.
    let mut deadline = Instant::now() + if is_wide { REPORTS_FOR } else { LEASE };
    while let Ok(Some(response)) = tokio::time::timeout_at(deadline, responses.recv()).await {
        if matches!(response, (_, true, Some(_))) {
            deadline = Instant::now() + SILENT_AFTER;
        }
    }
    Ok(())
}

async fn ask(
    (number, voter): (usize, Voter),
    id: u64,
    progress: watch::Receiver<Progress>,
    to: mpsc::Sender<Response>,
) {
    loop {
        let progress = progress.borrow().clone();
        if let Ok(order) = voter.follow(id, &progress).await {
            // It is only closed at the end of this process.
            let _ = to.send((number, progress.is_final(), order)).await;
        }
        sleep(ASK_EVERY).await;
    }
}

pub const REPORTS_FOR: Duration = Duration::from_secs(30);
/// The hosts of one fault begin this far apart.
const ASK_EVERY: Duration = Duration::from_millis(100);
const OTHERS_LEARN_WITHIN: Duration = Duration::from_millis(700);
const SILENT_AFTER: Duration = Duration::from_secs(1);
