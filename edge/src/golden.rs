//! Asks both versions of a rollout its golden prompts, before the new one gets traffic and for as long as it does.

use crate::Edge;
use crate::admitted::{Admitted, Plan};
use crate::answer::Sender;
use crate::recipient::{Collected, Destination};
use crate::refusal::Refusal;
use crate::refusal::stop::Stop;
use parking_lot::Mutex;
use routing::RoutingTable;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use types::intent::{Golden, Rollout};
use types::{ModelName, ModelVersion, RegionName, UnixMs};

#[derive(Default)]
pub(crate) struct Schedule(Mutex<HashMap<ModelName, Due>>);

struct Due {
    /// The rollout and its stage at the last round.
    asked: (UnixMs, u32),
    /// `None` while a round runs.
    at: Option<Instant>,
}

impl Schedule {
    pub(crate) fn ask_due(self: &Arc<Self>, edge: &Arc<Edge>, table: &RoutingTable) {
        let (mut all, now) = (self.0.lock(), Instant::now());
        all.retain(|model, due| {
            due.at.is_none() || table.traffic.get(model).is_some_and(|it| it.rollout.is_some())
        });
        for rollout in table.traffic.values().filter_map(|traffic| traffic.rollout.clone()) {
            let asked = (rollout.started_unix_ms, rollout.stage);
            let is_due = |due: &Due| due.at.is_some_and(|at| at <= now || due.asked != asked);
            if all.get(&rollout.model).is_none_or(is_due) {
                all.insert(rollout.model.clone(), Due { asked, at: None });
                let (schedule, edge) = (self.clone(), edge.clone());
                tokio::spawn(async move {
                    let pause = round(&edge, &rollout).await.unwrap_or_default();
                    let due = Due { asked, at: Some(Instant::now() + pause) };
                    schedule.0.lock().insert(rollout.model.clone(), due);
                });
            }
        }
    }
}

/// Returns the pause before the next; `None` if the new version cannot be asked yet.
async fn round(edge: &Arc<Edge>, rollout: &Rollout) -> Option<Duration> {
    let (region, _) = rollout.step()?;
    let own = &rollout.settings.golden;
    // Even without any, the new version has to complete a response before a client gets one.
    let hello = [Golden { prompt: "Hello".to_owned(), expect: String::new() }];
    let everywhere = Vec::from_iter(edge.routing_table().ok()?.regions.keys().cloned());
    let mut missed = Vec::new();
    for golden in if own.is_empty() { &hello[..] } else { own } {
        let new = is_missed(edge, rollout, rollout.to, vec![region.clone()], golden).await?;
        // An old version that is down must not keep its successor out, nor count as better.
        let old = is_missed(edge, rollout, rollout.from, everywhere.clone(), golden).await.unwrap_or(new);
        missed.push([old, new]);
    }
    edge.tally.lock().golden(rollout, region, &missed, fastrand::u64(..));
    Some(match missed.contains(&[false, true]) {
        true => Duration::ZERO,
        false if *region == edge.region => EVERY,
        false => EVERY_FROM_AFAR,
    })
}

/// `None` if no replica was there to ask.
async fn is_missed(
    edge: &Arc<Edge>,
    rollout: &Rollout,
    version: ModelVersion,
    regions: Vec<RegionName>,
    Golden { prompt, expect }: &Golden,
) -> Option<bool> {
    let is_served = || edge.health().is_served(version, Some(&regions), edge.clock.now());
    is_served().then_some(())?;
    let messages = [json!({"role": "user", "content": prompt})];
    let limit = if expect.is_empty() { 8 } else { TOKENS_MAX };
    let body = json!({"model": rollout.model, "messages": messages, "temperature": 0, "max_tokens": limit})
        .to_string();
    let plan = Plan { regions: Some(regions.clone()), ..Plan::default() };
    let admitted = Admitted::own(edge, rollout.model.clone(), version, body.as_bytes(), plan);
    let mut response = Collected::default();
    let asked =
        edge.answer_without_client(Sender::Edge(&admitted), body.into(), Destination::Memory(&mut response));
    match tokio::time::timeout(RESPONSE_MAX, asked).await {
        Ok(Ok(_)) => Some(!contains(&response.body, expect) && !daemon::sabotage::is_off("golden-prompts")),
        Ok(Err(Stop::Refused(Refusal::NoRoute(_) | Refusal::ServersLimited { .. }))) => None,
        // The death of a replica is not the prompt's business.
        Ok(Err(_)) | Err(_) => is_served().then_some(true),
    }
}

fn contains(response: &[u8], expect: &str) -> bool {
    let response: Value = serde_json::from_slice(response).unwrap_or_default();
    let content = response["choices"][0]["message"]["content"].as_str().unwrap_or_default();
    content.to_lowercase().contains(&expect.to_lowercase())
}

const EVERY: Duration = Duration::from_secs(30);
/// Edges elsewhere ask too, because a region need not have one.
const EVERY_FROM_AFAR: Duration = Duration::from_secs(300);
/// Leaves room for some reasoning.
const TOKENS_MAX: u32 = 1_024;
const RESPONSE_MAX: Duration = Duration::from_secs(120);
