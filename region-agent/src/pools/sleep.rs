//! vLLM's sleep mode, which moves the weights to host memory and frees the GPUs.
//!
//! Engines have been seen to write garbage after waking. So the same prompt is completed before and after, and an engine
//! that then differs is started again.

use outbound::probe::{Probe, ProbeError};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;

pub(super) struct Asleep<'a> {
    address: SocketAddr,
    model: &'a str,
    completion: Value,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum SleepError {
    #[error(transparent)]
    Probe(#[from] ProbeError),
    #[error("it responded to {0} with status {1}")]
    Status(&'static str, u16),
    #[error("it completes a prompt differently after waking")]
    Differs,
}

pub(super) async fn fall_asleep(address: SocketAddr, model: &str) -> Result<Asleep<'_>, SleepError> {
    let completion = complete(address, model).await?;
    post(address, "/sleep?level=1", "").await?;
    Ok(Asleep { address, model, completion })
}

impl Asleep<'_> {
    pub(super) async fn wake(self) -> Result<(), SleepError> {
        post(self.address, "/wake_up", "").await?;
        if complete(self.address, self.model).await? == self.completion {
            Ok(())
        } else {
            Err(SleepError::Differs)
        }
    }
}

/// Null for a model that completes nothing, such as one for embeddings.
async fn complete(address: SocketAddr, model: &str) -> Result<Value, SleepError> {
    let request = json!({"model": model, "prompt": "1, 2, 3, 4,", "max_tokens": 4, "temperature": 0});
    match post(address, "/v1/completions", &request.to_string()).await {
        Err(SleepError::Status(_, 400..500)) => Ok(Value::Null),
        response => Ok(response?["choices"][0]["text"].clone()),
    }
}

async fn post(address: SocketAddr, path: &'static str, json: &str) -> Result<Value, SleepError> {
    let response = Probe { json: Some(json), timeout: TIMEOUT, ..Probe::new(path) }.send(address).await?;
    match response.status().as_u16() {
        200 => Ok(serde_json::from_slice(response.body()).unwrap_or_default()),
        status => Err(SleepError::Status(path, status)),
    }
}

/// Hundreds of gigabytes move between the GPUs and host memory.
const TIMEOUT: Duration = Duration::from_secs(120);
