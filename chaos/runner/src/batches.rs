//! Runs the batches, background responses and searches of a drill's tenants through the public API, and fetches their
//! output.

mod searches;

use crate::running::Running;
use crate::tool::Tool;
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use load::send::Content;
use scenario::drill::Tenant;
use scenario::observation::{Batch, BatchLine, IfObserved};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Returns when each has completed, or can no longer do so in time.
pub async fn run_all(running: &Running<'_>) -> Vec<Batch> {
    let run = async |(tenant, settings): (usize, &Tenant)| {
        let owner = Owner { running, tenant };
        let work = async {
            match settings.batch_lines {
                Some(lines) => owner.run_batch(lines).await,
                None if let Some(count) = settings.searches => owner.run_searches(count).await,
                None => {
                    try_join_all((0..settings.tool_responses.unwrap_or(0)).map(|at| owner.run_response(at)))
                        .await
                }
            }
        };
        let output = running.abort.run_until_cancelled(work).await;
        let output = output.unwrap_or_else(|| Err("the drill was aborted".to_owned()));
        let what = match (settings.batch_lines, settings.searches) {
            (Some(_), _) => "a batch",
            (None, Some(_)) => "a series of searches",
            (None, None) => "a set of background responses",
        };
        running.tell(&if output.is_ok() {
            format!("{what} has completed")
        } else {
            format!("giving up on {what}")
        });
        Batch { tenant, ended: running.now(), output }
    };
    let tenants = running.drill.tenants.iter().enumerate();
    join_all(
        tenants.filter(|(_, it)| it.batch_lines.or(it.tool_responses).or(it.searches).is_some()).map(run),
    )
    .await
}

struct Owner<'a> {
    running: &'a Running<'a>,
    tenant: usize,
}

impl Owner<'_> {
    async fn run_batch(&self, lines: u32) -> IfObserved<Vec<BatchLine>> {
        let file = self.post("files", FORM, self.form(lines)).await?;
        let order = json!({"input_file_id": file["id"], "endpoint": ENDPOINT, "completion_window": "24h"});
        let mut batch = self.post("batches", "application/json", order.to_string()).await?;
        let path = format!("batches/{}", text(&batch["id"]));
        while batch["status"] != "completed" {
            let (status, done) = (text(&batch["status"]), &batch["request_counts"]["completed"]);
            let state = format!("it is {status} with {done} of {lines} lines");
            if self.is_late() || !["validating", "in_progress", "finalizing"].contains(&status) {
                return Err(state);
            }
            sleep(POLL_EVERY).await;
            batch = parse(&self.get(&path).await.map_err(|why| format!("{state}, and {why}"))?)?;
        }
        let Some(file) = batch["output_file_id"].as_str() else { return Ok(Vec::new()) };
        let output = self.get(&format!("files/{file}/content")).await?;
        let result = |line| {
            let line = parse(line)?;
            let usage = |name: &str| line["response"]["body"]["usage"][name].as_u64().unwrap_or(0);
            let custom_id = text(&line["custom_id"]).to_owned();
            Ok(BatchLine {
                custom_id,
                requests: 1,
                prompt_tokens: usage("prompt_tokens"),
                tokens: usage("completion_tokens"),
            })
        };
        output.split_inclusive(|byte| *byte == b'\n').map(result).collect()
    }

    /// The call is forced, so that any model makes it.
    async fn run_response(&self, number: u32) -> IfObserved<BatchLine> {
        let Running { stage, clients, .. } = self.running;
        let order = json!({
            "model": stage.model, "input": clients.chats[number as usize % clients.chats.len()].prompt,
            "background": true, "max_output_tokens": RESPONSE_TOKENS, "max_tool_calls": 1, "tool_choice": "required",
            "parallel_tool_calls": false, "temperature": 0,
            "tools": [{"type": "mcp", "server_label": Tool::NAME, "require_approval": "never"}],
        });
        let mut response = self.post("responses", "application/json", order.to_string()).await?;
        let path = format!("responses/{}", text(&response["id"]));
        // A response that reaches its limit of tokens is incomplete.
        while !["completed", "incomplete"].contains(&text(&response["status"])) {
            let status = text(&response["status"]);
            if self.is_late() || !["queued", "in_progress"].contains(&status) {
                return Err(format!("a response is {status}"));
            }
            sleep(POLL_EVERY).await;
            response = parse(&self.get(&path).await?)?;
        }
        let mut items = response["output"].as_array().into_iter().flatten();
        let call = items.find(|item| item["type"] == "mcp_call").ok_or("a response has made no call")?;
        let usage = |name: &str| response["usage"][name].as_u64().unwrap_or(0);
        Ok(BatchLine {
            custom_id: number.to_string(),
            // Two rounds and the call, which costs one input token if it has succeeded.
            requests: 3,
            prompt_tokens: usage("input_tokens") + u64::from(call["error"].is_null()),
            tokens: usage("output_tokens"),
        })
    }

    /// The lines have the prompts of the load, so logs are searched for them too.
    fn form(&self, lines: u32) -> String {
        let Running { drill, stage, clients, .. } = self.running;
        let lines = String::from_iter((0..lines).zip(clients.chats.iter().cycle()).map(|(number, chat)| {
            let body = json!({
                "model": stage.model, "messages": [{"role": "user", "content": chat.prompt}],
                "max_tokens": drill.load.tokens, "ignore_eos": true,
            });
            format!(
                "{}\n",
                json!({"custom_id": number.to_string(), "method": "POST", "url": ENDPOINT, "body": body})
            )
        }));
        form("batch", "drill.jsonl", &lines)
    }

    /// It goes to the edge of the first region, and only once, because a second batch would be billed too.
    async fn post(&self, path: &str, content_type: &str, body: String) -> IfObserved<Value> {
        let (edges, first) =
            (&self.running.clients.client(self.tenant).targets, &self.running.stage.regions[0]);
        let edge = edges.iter().position(|it| it.region.as_deref() == Some(first.as_str())).unwrap_or(0);
        match self.call(edge, path, Some(content_type), body.into()).await {
            Ok((200, body)) => parse(&body),
            other => Err(failure(path, other)),
        }
    }

    /// Asks the edges in turn. A fault excuses silence or a 5xx, but not the claim that there is no such batch.
    async fn get(&self, path: &str) -> IfObserved<Bytes> {
        let (edges, mut edge) = (self.running.clients.client(self.tenant).targets.len(), 0);
        loop {
            match self.call(edge, path, None, Bytes::new()).await {
                Ok((200, body)) => return Ok(body),
                Ok((500.., _)) | Err(_) if !self.is_late() => sleep(POLL_EVERY).await,
                other => return Err(failure(path, other)),
            }
            edge = (edge + 1) % edges;
        }
    }

    async fn call(&self, edge: usize, path: &str, content_type: Option<&str>, body: Bytes) -> Reply {
        let clients = self.running.clients;
        let content = Content { body, authorization: clients.token(self.tenant) };
        let call = clients.client(self.tenant).call(edge, path, content_type, content);
        timeout(CALL_WITHIN, call).await.unwrap_or(Err("timeout"))
    }

    fn is_late(&self) -> bool {
        self.running.now() > self.running.drill.faults_end() + self.running.drill.objectives.recovery.0
    }
}

type Reply = Result<(u16, Bytes), &'static str>;

fn form(purpose: &str, filename: &str, content: &str) -> String {
    let part = "--drill\r\ncontent-disposition: form-data; name=";
    format!(
        "{part}\"purpose\"\r\n\r\n{purpose}\r\n{part}\"file\"; filename=\"{filename}\"\r\n\r\n{content}\r\n--drill--\r\n"
    )
}

fn failure(path: &str, reply: Reply) -> String {
    let cause = reply.map_or_else(str::to_owned, |(status, body)| {
        format!("{status} {}", text(&parse(&body).unwrap_or_default()["error"]["code"]))
    });
    format!("a call of {path} fails with {cause}")
}

fn parse(json: &[u8]) -> IfObserved<Value> {
    serde_json::from_slice(json).map_err(|error| format!("an edge has sent invalid JSON: {error}"))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

const ENDPOINT: &str = "/v1/chat/completions";
const FORM: &str = "multipart/form-data; boundary=drill";
/// Enough for a call and a few words.
const RESPONSE_TOKENS: u32 = 160;
const POLL_EVERY: Duration = Duration::from_millis(500);
/// Longer than an edge waits for its store.
const CALL_WITHIN: Duration = Duration::from_secs(15);
