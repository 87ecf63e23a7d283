//! Puts Rhumb's manual into a vector store of the sandbox's tenant, through the public API.

use crate::layout::Layout;
use anyhow::{Context, ensure};
use outbound::probe::Probe;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;
use types::ApiKey;

struct Client {
    edge: SocketAddr,
    key: String,
}

/// Returns the id of the vector store when all pages are indexed. One from an earlier start is used again.
pub async fn index(layout: &Layout, key: &ApiKey) -> anyhow::Result<String> {
    let edge = layout.hosts().next().context("the sandbox has no region")?.edge_plain();
    let client = Client { edge, key: key.reveal() };
    let listed = client.call(Probe::new("/v1/vector_stores?limit=100")).await?;
    let is_manual = |it: &&Value| it["name"] == NAME && it["file_counts"]["failed"] == 0;
    let mut store = match listed["data"].as_array().into_iter().flatten().find(is_manual) {
        Some(earlier) => earlier.clone(),
        None => client.create().await?,
    };
    let id = store["id"].as_str().context("the vector store has no id")?.to_owned();
    while store["status"] == "in_progress" {
        tokio::time::sleep(ASK_EVERY).await;
        store = client.call(Probe::new(&format!("/v1/vector_stores/{id}"))).await?;
    }
    ensure!(
        store["file_counts"]["failed"] == 0,
        "some pages have failed; /v1/vector_stores/{id}/files says why"
    );
    Ok(id)
}

impl Client {
    async fn create(&self) -> anyhow::Result<Value> {
        let mut files = Vec::new();
        for (name, text) in PAGES {
            let part = format!("--{BOUNDARY}\r\ncontent-disposition: form-data; name=");
            let form = format!(
                "{part}\"purpose\"\r\n\r\nassistants\r\n{part}\"file\"; filename=\"{name}\"\r\n\r\n{text}\r\n--{BOUNDARY}--\r\n"
            );
            let content_type = &format!("multipart/form-data; boundary={BOUNDARY}");
            files.push(
                self.call(Probe { json: Some(&form), content_type, ..Probe::new("/v1/files") }).await?["id"]
                    .take(),
            );
        }
        let order = json!({"name": NAME, "file_ids": files}).to_string();
        self.call(Probe { json: Some(&order), ..Probe::new("/v1/vector_stores") }).await
    }

    async fn call(&self, probe: Probe<'_>) -> anyhow::Result<Value> {
        let response = Probe { key: Some(&self.key), timeout: CALL_WITHIN, ..probe }.send(self.edge).await?;
        let json: Value = serde_json::from_slice(response.body())?;
        ensure!(response.status().is_success(), "{} fails: {}", probe.path, json["error"]["message"]);
        Ok(json)
    }
}

/// Its concepts and tasks, by their paths.
const PAGES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/pages.rs"));
const NAME: &str = "rhumb-manual";
const BOUNDARY: &str = "a-page-of-the-manual";
const ASK_EVERY: Duration = Duration::from_millis(250);
const CALL_WITHIN: Duration = Duration::from_secs(30);
