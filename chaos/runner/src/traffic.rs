//! Sends the requests of a drill's clients, and records what they get.

use crate::clients::{Chat, end, is_same};
use crate::running::Running;
use fastrand::Rng;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use load::record::{Outcome, Record};
use load::send::Content;
use scenario::checks::UNWRITTEN;
use scenario::observation::{Request, Tokens};
use std::time::Duration;
use tokio::time::sleep_until;
use tokio_util::sync::CancellationToken;

pub async fn send_load(running: &Running<'_>) {
    let weights = running.drill.tenants.iter().enumerate();
    let lots = Vec::from_iter(weights.flat_map(|(at, it)| std::iter::repeat_n(at, it.weight as usize)));
    let edges = Vec::from_iter(0..running.clients.client(0).targets.len());
    let (rate, rng) = (running.drill.load.rate, Rng::with_seed(running.seed));
    send(running, (&lots, &edges), rate, rng, &running.over).await;
}

/// Sends requests of any of these tenants to any of these edges, at random times, until `stop`.
pub async fn send(
    running: &Running<'_>,
    (tenants, edges): (&[usize], &[usize]),
    rate: u32,
    mut rng: Rng,
    stop: &CancellationToken,
) {
    let (chats, mut open, mut next) = (&running.clients.chats, FuturesUnordered::new(), running.now());
    while !stop.is_cancelled() || !open.is_empty() {
        tokio::select! {
            () = sleep_until(running.began + next), if !stop.is_cancelled() => {
                if open.len() < OPEN_MAX {
                    let (tenant, edge) = (tenants[rng.usize(..tenants.len())], edges[rng.usize(..edges.len())]);
                    open.push(request(running, tenant, edge, &chats[rng.usize(..chats.len())], next));
                }
                next += Duration::from_secs_f64(-(1.0 - rng.f64()).ln() / f64::from(rate));
            }
            Some(request) = open.next() => running.requests.borrow_mut().extend(request),
            () = stop.cancelled(), if !stop.is_cancelled() => {}
        }
    }
}

/// `None` if the drill is aborted meanwhile.
async fn request(
    running: &Running<'_>,
    tenant: usize,
    edge: usize,
    chat: &Chat,
    at: Duration,
) -> Option<Request> {
    let (client, Chat { body, undisturbed, .. }) = (running.clients.client(tenant), chat);
    // Each is a conversation of its own, to routing and to the judge of rollouts.
    let mut body = body.clone();
    body["prompt_cache_key"] = at.as_nanos().to_string().into();
    let content = Content { body: body.to_string().into(), authorization: running.clients.token(tenant) };
    let Record { seen, end: ended, outcome, .. } =
        client.post(edge, at, content, running.began, &running.abort).await;
    let gaps = || seen.gaps.iter().map(|gap| Duration::from_micros((*gap).into()));
    let times = seen.first_token.into_iter().chain(gaps()).scan(Duration::ZERO, |at, gap| {
        *at += gap;
        Some(*at)
    });
    let (pause, pause_ended) = gaps().zip(times.clone().skip(1)).max().unwrap_or_default();
    let durable = times.filter(|at| *at + UNWRITTEN <= ended).count() as u64;
    let all = undisturbed.output_tokens.max(running.drill.load.tokens.into());
    let without_text = if running.clients.is_deterministic {
        all.saturating_sub(undisturbed.gaps.len() as u64 + 1)
    } else {
        all
    };
    let most = if outcome == Outcome::Served {
        seen.output_tokens
    } else {
        all.min(seen.output_tokens + without_text)
    };
    (outcome != Outcome::Abandoned).then(|| Request {
        tenant,
        edge: client.targets[edge].region.as_ref().and_then(|region| region.parse().ok()),
        sent: at,
        first_token: seen.first_token,
        ended,
        pause,
        pause_ended,
        end: end(&outcome),
        differs: outcome == Outcome::Served
            && running.clients.is_deterministic
            && !is_same(&seen, undisturbed),
        id: seen.request_id.clone(),
        prompt_tokens: undisturbed.prompt_tokens,
        tokens: Tokens { least: seen.output_tokens, most, durable },
    })
}

/// Arrivals beyond it are left out. Each needs a file descriptor.
const OPEN_MAX: usize = 4_000;
