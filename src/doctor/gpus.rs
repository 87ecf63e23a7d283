//! Finds faults of this host's GPUs, as its agent sees them and as a self-test from here does.
//!
//! Both are needed: the agent's unit can lack what a shell has, and the agent tests a GPU only before it is used.

use futures_util::future::join_all;
use gpu::{Fault, Gpu, Gpus, Reading};
use operator::status::Finding;
use outbound::probe;
use std::net::SocketAddr;

pub(super) async fn findings(agent: SocketAddr) -> Vec<Finding> {
    let page = probe::get(agent, "/gpus").await.ok();
    let seen: Reading = page.and_then(|(_, body)| serde_json::from_slice(&body).ok()).unwrap_or_default();
    let mut found = Vec::from_iter(faults(&seen));
    let Ok(program) = std::env::current_exe() else { return found };
    let gpus = Gpus::watch(program).await;
    let idle =
        Vec::from_iter(gpus.reading().gpus.into_iter().filter(|gpu| gpu.fault.is_none() && gpu.is_idle()));
    // A failure becomes a fault of the reading.
    join_all(idle.iter().map(|gpu| gpus.test(&gpu.uuid))).await;
    let own = Vec::from_iter(faults(&gpus.reading()).filter(|fault| !found.contains(fault)));
    found.extend(own);
    found
}

fn faults(Reading { gpus, problem }: &Reading) -> impl Iterator<Item = Finding> {
    let gpu_findings = gpus.iter().filter_map(|Gpu { index, name, fault, .. }| {
        let Fault { detail, advice, .. } = fault.as_ref()?;
        Some(Finding::fault(format!("GPU {index} ({name}): {detail}"), advice))
    });
    let unread = problem
        .iter()
        .map(|why| Finding::fault(format!("cannot read the GPUs: {why}"), "check `nvidia-smi`"));
    unread.chain(gpu_findings)
}
