//! Faults of what edges use beside the cluster: Redis, and the stores for usage records and for files.

use super::making::{Bite, Making, counted};
use super::processes;
use crate::site::{REDIS, equipment_of};
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use nix::unistd::Pid;
use sandbox::layout::{Instance, Role};
use sandbox::view::metrics;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

pub async fn stop_redis(it: &Making<'_>) -> Bite {
    let before = failures(it).await?;
    processes::pause_all(it, redis_servers(it)?.iter().map(|(pid, _)| Pid::from_raw(*pid)).collect()).await?;
    counted("failed", failures(it).await?.saturating_sub(before), ("call of an edge", "calls of edges"))
}

async fn failures(it: &Making<'_>) -> anyhow::Result<u64> {
    let mut failures = 0;
    for host in sandbox::kept_layout(&it.site.paths())?.hosts() {
        let page = outbound::probe::get(host.edge_admin(), "/metrics")
            .await
            .map(|(_, page)| page)
            .unwrap_or_default();
        failures += metrics::total(&String::from_utf8_lossy(&page), "rhumb_edge_quota_store_failures_total")
            .unwrap_or(0);
    }
    Ok(failures)
}

pub async fn wipe_redis(it: &Making<'_>) -> Bite {
    let mut wiped = 0;
    loop {
        for (_, address) in redis_servers(it)? {
            let mut server = BufReader::new(TcpStream::connect(address).await?);
            server.write_all(b"DBSIZE\r\nFLUSHALL\r\nSCRIPT FLUSH\r\n").await?;
            let mut replies = server.lines();
            wiped += replies
                .next_line()
                .await?
                .and_then(|size| size.trim_start_matches(':').parse().ok())
                .unwrap_or(0_u64);
            replies.next_line().await?;
        }
        if !it.lasts_after(Duration::from_secs(1)).await {
            return counted("deleted", wiped, ("key", "keys"));
        }
    }
}

fn redis_servers(it: &Making<'_>) -> anyhow::Result<Vec<(i32, SocketAddr)>> {
    let file = |edge: Instance| equipment_of(&it.site.paths(), &edge).join(REDIS);
    edges(it)?.into_iter().map(|edge| Ok(serde_json::from_slice(&fs::read(file(edge))?)?)).collect()
}

/// A sandbox exports to a directory. With a file in its place, no write succeeds.
pub async fn block_object_store(it: &Making<'_>) -> Bite {
    const COMPLAINT: &str = "cannot export raw usage records";
    let (store, before) = (it.site.paths().raw_usage(), complaints(it, COMPLAINT)?);
    let aside = store.with_extension("aside");
    fs::create_dir_all(&store)?;
    fs::rename(&store, &aside)?;
    let blocked = store.clone();
    it.undo(async move {
        let _ = fs::remove_file(&blocked);
        Ok(fs::rename(aside, blocked)?)
    });
    fs::write(store, "")?;
    it.hold().await;
    counted("failed", complaints(it, COMPLAINT)? - before, ("export", "exports"))
}

/// These are directories too. A file takes their place in one step, because a missing directory is an empty store.
pub async fn block_file_stores(it: &Making<'_>) -> Bite {
    const COMPLAINT: &str = "cannot use a store";
    let (stores, before) = (it.site.paths().stores(), complaints(it, COMPLAINT)?);
    let aside = stores.with_extension("aside");
    fs::create_dir_all(&stores)?;
    fs::write(&aside, "")?;
    let exchange = move || renameat2(AT_FDCWD, &stores, AT_FDCWD, &aside, RenameFlags::RENAME_EXCHANGE);
    exchange()?;
    it.undo(async move { Ok(exchange()?) });
    it.hold().await;
    counted("caused", complaints(it, COMPLAINT)? - before, ("warning of an edge", "warnings of edges"))
}

/// Logs outlast their edge, which exports when it stops. Its metrics would be gone.
fn complaints(it: &Making<'_>, words: &str) -> anyhow::Result<usize> {
    let log = |edge: &Instance| fs::read_to_string(it.site.paths().log(edge)).unwrap_or_default();
    Ok(edges(it)?.iter().map(|edge| log(edge).matches(words).count()).sum())
}

fn edges(it: &Making<'_>) -> anyhow::Result<Vec<Instance>> {
    Ok(sandbox::kept_layout(&it.site.paths())?.instances().filter(|it| it.role == Role::Edge).collect())
}
