//! Starts a stock engine so that none of its processes outlives it or the agent. A worker that was left behind would
//! keep its accelerator's memory, and the next start would fail.

use crate::processes::{Process, Processes, Purpose};
use crate::replicas::launch::{self, LOG_MAX};
use std::io;
use std::net::{IpAddr, TcpListener};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use tokio::process::Command;
use types::NodeName;
use types::access::Digest;
use types::intent::Launch;

/// `command` is the program and its first arguments.
pub(super) fn start(
    processes: &Arc<Processes>,
    name: &NodeName,
    command: &[String],
    launch: &Launch,
    ip: IpAddr,
    log: &Path,
) -> io::Result<Process> {
    let settings = Digest::of(proto::json::text(&(command, &launch.args, &launch.env)).as_bytes());
    let purpose = Purpose::Server { name: name.clone(), settings };
    if let Some(adopted) = processes.adopt(&purpose) {
        return Ok(adopted);
    }
    let (program, first) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    // It leads the engine's process group, and kills the group when its standard input closes. So that also happens if
    // this agent is killed.
    let guard = Command::new("/bin/sh")
        // Some engines signal their whole group when they stop.
        .args(["-c", "trap '' HUP INT QUIT TERM; read _; kill -KILL 0"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()?;
    let group = guard.id().and_then(|id| id.try_into().ok()).ok_or(io::ErrorKind::NotFound)?;
    let address = TcpListener::bind((ip, 0))?.local_addr()?;
    let is_inherited = |name: &str| INHERITED.iter().any(|start| name.to_uppercase().starts_with(start));
    let engine = launch::command(program, log, name)
        .args(first)
        .args(&launch.args)
        .args(["--host", &ip.to_string(), "--port", &address.port().to_string()])
        .args(metrics_flag(launch))
        .envs(std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_inherited)))
        .envs(&launch.env)
        .stdin(Stdio::null())
        .process_group(group)
        .spawn()?;
    Ok(processes.add(purpose, address, engine, Some(guard)))
}

/// Without metrics, neither load nor a hang could be seen.
fn metrics_flag(launch: &Launch) -> Option<&'static str> {
    let flag = match launch.engine {
        types::Engine::Vllm => return None,
        types::Engine::LlamaCpp => "--metrics",
        types::Engine::Sglang => "--enable-metrics",
    };
    launch.args.iter().all(|arg| arg != flag).then_some(flag)
}

/// Stock engines log each request, probes included. The engine appends, so it goes on at the new end.
pub(super) async fn bound_log(log: &Path) -> io::Result<()> {
    if tokio::fs::metadata(log).await?.len() > LOG_MAX {
        // If the disk is full, making room matters more than the copy.
        let _ = tokio::fs::copy(log, log.with_extension("log.1")).await;
        tokio::fs::File::options().write(true).open(log).await?.set_len(0).await?;
    }
    Ok(())
}

/// Variables of the agent that begin like this are meant for engines: accelerators, downloads and caches.
const INHERITED: &[&str] = &[
    "CUDA_",
    "NVIDIA_",
    "NCCL_",
    "ROCR_",
    "HIP_",
    "HSA_",
    "OMP_",
    "TORCH",
    "PYTORCH_",
    "TRITON_",
    "VLLM_",
    "SGLANG_",
    "LLAMA_",
    "GGML_",
    "HF_",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "SSL_CERT_",
    "REQUESTS_CA_BUNDLE",
    "XDG_CACHE_HOME",
];
