//! Fills a vector store, and searches it. No search is tried twice, so each must survive the faults.

use super::{FORM, Owner, form, parse, text};
use crate::embedder::Embedder;
use futures_util::future::try_join_all;
use scenario::observation::{BatchLine, IfObserved};
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

impl Owner<'_> {
    pub(super) async fn run_searches(&self, count: u32) -> IfObserved<Vec<BatchLine>> {
        // The pages have the prompts of the load, so logs are searched for them too.
        let prompt = &self.running.clients.chats[0].prompt;
        let mut files = Vec::new();
        for page in 0..PAGES {
            let form = form("assistants", &format!("{page}.txt"), &format!("page{page} {prompt}"));
            files.push(self.post("files", FORM, form).await?["id"].take());
        }
        let mut store = self.post("vector_stores", JSON, json!({"file_ids": files}).to_string()).await?;
        let path = format!("vector_stores/{}", text(&store["id"]));
        while store["status"] == "in_progress" && !self.is_late() {
            sleep(SEARCH_EVERY).await;
            store = parse(&self.get(&path).await?)?;
        }
        let began = Instant::now();
        let search = async |number: u32| {
            sleep_until(began + number * SEARCH_EVERY).await;
            let page = number as usize % PAGES;
            let query = json!({"query": format!("page{page}")}).to_string();
            let found = self.post(&format!("{path}/search"), JSON, query).await?;
            let is_right = found["data"][0]["file_id"] == files[page];
            is_right.then_some(()).ok_or_else(|| format!("search {number} has not found its page"))
        };
        try_join_all((0..count).map(search)).await?;
        // One embedding for each page and each search, and one input token for each search itself.
        let embeddings = PAGES as u64 + u64::from(count);
        Ok(vec![BatchLine {
            custom_id: String::new(),
            requests: embeddings + u64::from(count),
            prompt_tokens: embeddings * Embedder::TOKENS + u64::from(count),
            tokens: 0,
        }])
    }
}

const PAGES: usize = 10;
const JSON: &str = "application/json";
const SEARCH_EVERY: Duration = Duration::from_millis(100);
