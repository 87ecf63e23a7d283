//! Starts each fault at its time, and records its result.

use crate::floods;
use crate::history::History;
use crate::order::{Order, names};
use crate::running::Running;
use anyhow::Context;
use fastrand::Rng;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use scenario::observation::{Applied, Outcome};
use scenario::target::Regions;
use scenario::{Fault, Step};
use std::cell::RefCell;
use std::time::Duration;
use terminal::failure;
use tokio::time::sleep_until;

/// Returns when all faults are reverted. If a process takes long to come back, the rest of the timeline waits for it,
/// so that faults overlap only where the file says so.
pub async fn play(running: &Running<'_>) {
    let mut planned =
        Vec::from_iter(running.drill.steps.iter().flat_map(|step| step.begins().map(move |at| (at, step))));
    planned.sort_by_key(|(at, _)| *at);
    let (mut rng, mut late) = (Rng::with_seed(running.seed), Duration::ZERO);
    let planned_ends = RefCell::new(Vec::new());
    let mut active = FuturesUnordered::new();
    for (at, step) in planned {
        while planned_ends.borrow().iter().any(|end| *end <= at) {
            active.next().await;
            late = late.max(running.now().saturating_sub(at));
        }
        let due = running.abort.run_until_cancelled(sleep_until(running.began + at + late));
        tokio::select! {
            _ = due => {}
            _ = async { while active.next().await.is_some() {}; std::future::pending::<()>().await } => {}
        }
        if running.abort.is_cancelled() || running.history.is_some_and(History::has_stalled) {
            break;
        }
        let (end, ends, seed) = (at + step.lasts.0, &planned_ends, rng.u64(..));
        ends.borrow_mut().push(end);
        active.push(async move {
            if let Err(error) = apply(running, step, seed).await {
                running.give_up(format!(
                    "cannot make {}: {}",
                    step.fault.describe(),
                    failure::chain(&error).join(": ")
                ));
            }
            if let Some(history) = running.history.filter(|_| end == step.end() && ends.borrow().len() == 1) {
                running.abort.run_until_cancelled(history.recover_from(&step.fault)).await;
            }
            let place = ends.borrow().iter().position(|it| *it == end);
            place.map(|place| ends.borrow_mut().swap_remove(place));
        });
    }
    while active.next().await.is_some() {}
}

async fn apply(running: &Running<'_>, step: &Step, seed: u64) -> anyhow::Result<()> {
    let needs_leader = step.targets.iter().flat_map(|it| it.regions()).any(|it| *it == Regions::Leader);
    let inventory = running.stage.inventory(needs_leader, seed).await.context("cannot find its targets")?;
    let victims = step.victims(&inventory)?;
    let permit = running.abort.run_until_cancelled(running.stage.permit(step, &victims)).await;
    let Some(permit) = permit.transpose()? else { return Ok(()) };
    let fault = filled(running, &step.fault);
    let order = Order { fault, victims: victims.clone(), lasts: step.lasts, seed };
    let began = |began| {
        let what = [step.fault.describe(), names(&victims)].join("  ");
        running.tell(&what);
        running.history.inspect(|history| history.fault_begins());
        let (fault, victims, outcome) = (step.fault.clone(), victims.clone(), Outcome::default());
        running.faults.borrow_mut().push(Applied { fault, victims, began, ended: NOT_YET, outcome });
        running.faults.borrow().len() - 1
    };
    let (number, outcome) = match step.fault {
        Fault::Flood { .. } => (began(running.now()), floods::flood(running, &order).await?),
        Fault::IssuerOutage {} | Fault::IssuerRotation {} => {
            let issuer = running.clients.issuer.as_ref().context("no tenant has `jwt`")?;
            (began(running.now()), issuer.carry_out(&order, &running.abort).await?)
        }
        Fault::ToolHangs {} => {
            let tool = running.clients.tool.as_ref().context("no tenant has `tool_responses`")?;
            (began(running.now()), tool.hang(&order, &running.abort).await)
        }
        _ => {
            let injector = running.stage.injector(&order, permit.as_ref()).await?;
            let number = began(running.now());
            (number, injector.carry_out(order, &running.abort).await?)
        }
    };
    let said = outcome.not_reverted.as_ref().map(|left| format!("NOT REVERTED: {left}"));
    let said = said.or_else(|| outcome.bite.clone()).unwrap_or_else(|| "no effect".to_owned());
    running.tell(&format!("end of {}: {said}", step.fault.kind()));
    let applied = &mut running.faults.borrow_mut()[number];
    (applied.ended, applied.outcome) = (running.now(), outcome);
    Ok(())
}

fn filled(running: &Running<'_>, fault: &Fault) -> Fault {
    let (mut fault, clients) = (fault.clone(), running.clients);
    if let Fault::Command { run, input, undo, .. } = &mut fault {
        undo.iter_mut().chain([run]).for_each(|command| *command = clients.fill(command));
        input.iter_mut().for_each(|input| *input = clients.fill_text(input));
    }
    fault
}

const NOT_YET: Duration = Duration::from_secs(1 << 24);
