//! Faults of what the planner builds on: GPUs, and a cloud.

use super::making::{Bite, Making, counted};
use crate::site::{GPUS, cloud};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use scenario::fault::GpuProblem;
use serde_json::Value;
use std::cell::Cell;
use std::fs;
use tokio::net::TcpListener;

/// `region-agent/gpu/tests/fake/state.h` describes the files.
pub async fn break_gpu(it: &Making<'_>, problem: GpuProblem) -> Bite {
    let (file, value) = match problem {
        GpuProblem::Lost => ("xid", "79"),
        GpuProblem::Ecc => ("ecc_errors", "1"),
    };
    let mut used = 0;
    for agent in it.processes() {
        let gpu = it.site.equipment(agent).join(GPUS).join("0");
        // An agent tests each GPU at its start, and again before it gives it to a replica.
        used += usize::from(gpu.join("launches").exists());
        fs::write(gpu.join(file), value)?;
        it.undo(async move { Ok(fs::write(gpu.join(file), "0")?) });
    }
    it.hold().await;
    counted("broke", used, ("GPU", "GPUs"))
}

/// The webhook at `{cloud}` accepts requests for replicas in other regions, and starts nothing. Before and after, it
/// does not exist.
pub async fn reject_scaling(it: &Making<'_>) -> Bite {
    let (listener, rejected) = (TcpListener::bind(cloud(&it.site.paths())?).await?, &Cell::new(0));
    let respond = service_fn(|request: Request<Incoming>| async move {
        let body = Limited::new(request.into_body(), REQUEST_BYTES_MAX).collect().await.unwrap_or_default();
        let desired = &serde_json::from_slice::<Value>(&body.to_bytes()).unwrap_or_default()["data"];
        if desired["replicas"] == 0 || it.processes().all(|agent| desired["region"] != agent.region.as_str())
        {
            return Response::builder().body(String::new());
        }
        rejected.set(rejected.get() + 1);
        Response::builder()
            .status(StatusCode::SERVICE_UNAVAILABLE)
            .body("InsufficientInstanceCapacity".to_owned())
    });
    let serve = async {
        while let Ok((voter, _)) = listener.accept().await {
            // A voter that breaks off is no concern of the cloud.
            let _ =
                http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(voter), respond).await;
        }
    };
    tokio::select! {
        () = serve => {}
        () = it.hold() => {}
    }
    counted("rejected", rejected.get(), ("scaling request", "scaling requests"))
}

const REQUEST_BYTES_MAX: usize = 1 << 20;
