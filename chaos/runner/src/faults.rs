//! The library of faults.
//!
//! Each is a function that makes the fault, waits with [`Making::hold`], and says how it bit. Before each change it tells
//! [`Making::undo`] how to take that back, which then happens whether the function succeeds or not.

mod disks;
mod files;
mod firewall;
mod fleet;
mod links;
mod making;
mod memory;
mod operators;
mod processes;
mod services;
mod voters;

pub use firewall::EXEMPT_GROUP;
pub use memory::can_limit_memory;
pub use processes::until_gone;

use crate::order::Order;
use crate::site::Site;
use making::Making;
use scenario::Fault;
use scenario::fault::Hits;
use scenario::observation::Outcome;
use terminal::failure;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Makes a fault, and reverts it after its time or at `end`. Fails if it could not be made, and nothing is left of it.
pub async fn make(site: &Site, order: &Order, end: &CancellationToken) -> anyhow::Result<Outcome> {
    let (undo, violation) = Default::default();
    let it = &Making { site, order, deadline: Instant::now() + order.lasts.0, end, undo, violation };
    let bite = match &order.fault {
        Fault::Kill { engines, .. } => processes::kill(it, *engines).await,
        Fault::Terminate {} => processes::terminate(it).await,
        Fault::Pause {} => processes::pause(it).await,
        Fault::CrashLoop {} => processes::crash_loop(it).await,
        Fault::SlowStart {} => processes::slow_start(it).await,
        Fault::CpuLimit { percent } => processes::limit_cpu(it, *percent).await,
        Fault::MemoryLimit { mib } => memory::limit(it, *mib).await,
        Fault::Partition {}
        | Fault::BlackHole {}
        | Fault::Reset {}
        | Fault::Delay { .. }
        | Fault::Loss { .. } => links::disturb(it).await,
        Fault::ResolverOutage { hangs } => files::fail_lookups(it, *hangs).await,
        Fault::Clock { by, back } => files::move_clock(it, by.0, *back).await,
        Fault::DiskFull {} | Fault::DiskSlow { .. } | Fault::DiskFailing {} => disks::disturb(it).await,
        Fault::PowerLoss {} => disks::cut_power(it).await,
        Fault::Damage { file, how } => files::damage(it, *file, *how).await,
        Fault::Engine { does, percent, version } => {
            files::misbehave(it, *does, *percent, version.as_deref()).await
        }
        Fault::SwapData { with } => voters::swap_data(it, *with).await,
        Fault::ReplaceMember {} => voters::replace(it).await,
        Fault::MoveLead {} => voters::move_lead(it).await,
        Fault::RedisOutage {} => services::stop_redis(it).await,
        Fault::RedisWipe {} => services::wipe_redis(it).await,
        Fault::ObjectStoreOutage {} => services::block_object_store(it).await,
        Fault::FileStoreOutage {} => services::block_file_stores(it).await,
        Fault::Drain {} => operators::drain(it).await,
        Fault::Command { run, input, undo, rejected } => {
            operators::command(it, run, input.as_deref(), undo.as_ref(), rejected.as_deref()).await
        }
        Fault::Gpu { problem } => fleet::break_gpu(it, *problem).await,
        Fault::NoCapacity {} => fleet::reject_scaling(it).await,
        Fault::Flood { .. } | Fault::IssuerOutage {} | Fault::IssuerRotation {} | Fault::ToolHangs {} => {
            Err(anyhow::anyhow!("the runner makes this fault itself"))
        }
    };
    let mut left = Vec::new();
    for undo in it.undo.take().into_iter().rev() {
        left.extend(undo.await.err().map(|error| failure::chain(&error).join(": ")));
    }
    let not_reverted = (!left.is_empty()).then(|| left.join("; "));
    let bite = bite.or_else(|error| if not_reverted.is_some() { Ok(None) } else { Err(error) })?;
    Ok(Outcome { bite, violation: it.violation.take(), not_reverted })
}

/// After the process that made a fault in a sandbox has died. Returns whether nothing else can be left of it.
pub async fn rescue(site: &Site, order: &Order) -> anyhow::Result<bool> {
    let (end, undo, violation) = Default::default();
    let it = &Making { site, order, deadline: Instant::now(), end: &end, undo, violation };
    match order.fault {
        _ if !matches!(site, Site::Sandbox { .. }) => return Ok(false),
        _ if order.fault.hits() == Hits::Links => links::heal(it)?,
        Fault::Kill { .. } | Fault::Terminate {} | Fault::CrashLoop {} => processes::restore(it).await?,
        Fault::Pause {} | Fault::SlowStart {} | Fault::CpuLimit { .. } => processes::restore(it).await?,
        _ => return Ok(false),
    }
    Ok(true)
}
