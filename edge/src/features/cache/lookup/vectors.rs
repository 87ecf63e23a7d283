//! Embeddings in the response cache. An engine gets only the inputs that have no entry.

use super::{Looked, MISS, Miss, PARTIAL, Visit, bypass, is_as_asked, send_end, tell};
use crate::Edge;
use crate::base::memory::{CountedBytes, counted_copy};
use crate::base::parse;
use crate::base::quota::estimate::Size;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::cache::memory::{Cached, Content};
use crate::steps::admit::Chosen;
use crate::steps::admitted::Admitted;
use crate::steps::authorize::Authorized;
use crate::steps::recipient::tap::Tap;
use crate::steps::recipient::{COLLECTED_BYTES_MAX, Collected, Recipient};
use crate::steps::record::Record;
use crate::steps::relay::keep_alive::KeepAlive;
use batch::names::Item;
use bytes::Bytes;
use cache::ENTRY_BYTES_MAX;
use cache::embeddings::{self, Inputs, Vector};
use futures_util::future::join_all;
use rollout::vectors::PATH;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use types::{ModelVersion, TenantName};

/// A request for which the cache has not all vectors.
pub(crate) struct VectorsMiss<'a> {
    visit: Visit<'a>,
    inputs: Arc<Inputs>,
    found: Vec<Option<Arc<Cached>>>,
    version: ModelVersion,
    /// The request for all inputs.
    pub(super) whole: Bytes,
    /// The size of that request, if a server gets only a part of it.
    pub(super) whole_size: Option<Size>,
    /// Counts the response that is put together.
    held: CountedBytes,
}

pub(super) async fn look<'a>(
    edge: &'a Edge,
    caller: &'a Authorized,
    body: &mut Bytes,
    chosen: &mut Chosen,
    recipient: &mut Recipient<'_>,
    record: &mut Record<'_>,
) -> Result<Looked<'a>, Stop> {
    let visit = Visit::begin(edge, caller, recipient);
    let scope = visit.as_ref().and_then(|visit| visit.scope(&chosen.admitted, PATH));
    let Some((mut visit, inputs)) =
        visit.zip(parse::read(&caller.tenant, body, |body| Inputs::read(scope?, body)).await)
    else {
        return bypass(edge, recipient).await;
    };
    let mut found = find(&visit, &inputs).await;
    if found.iter().any(Option::is_none) {
        visit.take_turn(inputs.key, recipient, KeepAlive::for_whole()).await?;
        found = find(&visit, &inputs).await;
    }
    // A response that is put together must fit into memory.
    if response_bytes(&found) > COLLECTED_BYTES_MAX / 4 * 3 || !are_of_one_length(&found) {
        found.fill(None);
    }
    // A short request can ask for one vector many times, and its client may read slowly.
    let mut held = CountedBytes::none(caller.entry.clone());
    held.grow(response_bytes(&found))?;
    let missing = missing(&found);
    if missing.is_empty() {
        visit.admit_hit(chosen, saved(&visit, &found), recipient, record).await?;
        let response = response(&caller.tenant, found).await;
        recipient.write_json(200, record.request_id(), &[], response).await?;
        record.complete();
        return Ok(Looked::Hit);
    }
    let is_partial = missing.len() < found.len();
    let whole = body.clone();
    let whole_size = is_partial.then_some(chosen.size);
    let inputs = Arc::new(inputs);
    if is_partial {
        let inputs = inputs.clone();
        let shorter =
            parse::read(&caller.tenant, &whole, move |whole| inputs.request_for(whole, &missing)).await;
        *body = counted_copy(&edge.tenants, &caller.tenant, shorter)?;
        chosen.admitted.is_partly_cached = true;
        chosen.size = Size::measure(body, 0);
        chosen.saved_tokens = Some(saved(&visit, &found).0);
    }
    tell(edge, recipient, if is_partial { PARTIAL } else { MISS }).await?;
    recipient.tap = Some(Box::new(Tap::Bytes { response: Collected::default(), is_held: is_partial }));
    Ok(Looked::Miss(Miss::Vectors(Box::new(VectorsMiss {
        visit,
        inputs,
        found,
        version: chosen.admitted.version,
        whole,
        whole_size,
        held,
    }))))
}

impl VectorsMiss<'_> {
    /// Stores the new vectors, and then ends the response. If all of it was held, the client gets it now, with those from the cache.
    pub(super) async fn finish(
        self,
        admitted: &Admitted,
        recipient: &mut Recipient<'_>,
        record: &mut Record<'_>,
    ) -> Result<(), Stop> {
        let Self { mut visit, inputs, mut found, version, held: _held, .. } = self;
        let Some(Tap::Bytes { response: Collected { status, body }, is_held }) =
            recipient.tap.take().map(|tap| *tap)
        else {
            return Ok(());
        };
        let (body, missing, (saved_tokens, age)) =
            (Bytes::from(body), missing(&found), saved(&visit, &found));
        if status == 200 && is_as_asked(version, admitted, record) {
            let (sent, places, tokens) = (inputs.clone(), missing.clone(), record.so_far().prompt_tokens);
            let new =
                parse::read(&visit.caller.tenant, &body, move |body| sent.split(&places, body, tokens)).await;
            for (at, vector) in missing.into_iter().zip(new.into_iter().flatten()) {
                let (fits, content) = (vector.bytes() <= ENTRY_BYTES_MAX, Content::Vector(vector));
                found[at] =
                    Some(if fits { visit.put(inputs.keys[at], content) } else { visit.entry(content) });
            }
        }
        visit.wake_waiting();
        let (status, body) = match status {
            _ if !is_held => return send_end(recipient, record).await,
            400.. => (status, body),
            // The client's next try finds both lengths in the cache, so a server gets all of its inputs.
            _ if !are_of_one_length(&found) => {
                let said = Some(
                    "the server's embeddings no longer have the length of those in the cache".to_owned(),
                );
                return Err(Refusal::AttemptsFailed { attempts: 1, retry_after: None, said }.into());
            }
            _ if found.iter().all(Option::is_some) => {
                visit.count_saved(saved_tokens, age);
                (200, response(&visit.caller.tenant, found).await)
            }
            _ => {
                let said = Some("the server has not sent one embedding for each input".to_owned());
                return Err(Refusal::AttemptsFailed { attempts: 1, retry_after: None, said }.into());
            }
        };
        Ok(recipient.write_json(status, record.request_id(), &[], body).await?)
    }
}

async fn find(visit: &Visit<'_>, inputs: &Inputs) -> Vec<Option<Arc<Cached>>> {
    let mut found = Vec::from_iter(inputs.keys.iter().map(|key| visit.get(key)));
    let jobs = BTreeSet::from_iter(found.iter().flatten().filter_map(|cached| cached.job.clone()));
    let check = |job: Arc<Item>| async move { visit.may_use_results_of(&job).await.then_some(job) };
    let usable =
        Vec::from_iter(join_all(jobs.into_iter().take(JOBS_MAX).map(check)).await.into_iter().flatten());
    for cached in &mut found {
        cached.take_if(|cached| cached.job.as_ref().is_some_and(|job| !usable.contains(job)));
    }
    found
}

fn vectors(found: &[Option<Arc<Cached>>]) -> impl Iterator<Item = &Vector> {
    found.iter().flatten().filter_map(|cached| match &cached.content {
        Content::Vector(vector) => Some(vector),
        Content::Chat { .. } => None,
    })
}

/// False if a server has got other weights, in a way that the key of an entry does not show.
fn are_of_one_length(found: &[Option<Arc<Cached>>]) -> bool {
    let mut lengths = vectors(found).map(|vector| vector.length);
    let first = lengths.next();
    lengths.all(|length| Some(length) == first)
}

fn missing(found: &[Option<Arc<Cached>>]) -> Vec<usize> {
    (0..found.len()).filter(|at| found[*at].is_none()).collect()
}

/// Their tokens, and the age of the oldest.
fn saved(visit: &Visit<'_>, found: &[Option<Arc<Cached>>]) -> (u64, Duration) {
    let oldest = found.iter().flatten().min_by_key(|cached| cached.stored);
    (
        vectors(found).map(|vector| vector.tokens).fold(0, u64::saturating_add),
        oldest.map_or(Duration::ZERO, |it| visit.age(it)),
    )
}

/// The most that the response can take, if each vector is as long as the longest in the cache.
fn response_bytes(found: &[Option<Arc<Cached>>]) -> usize {
    vectors(found).map(Vector::bytes).max().unwrap_or(0) * found.len()
}

async fn response(tenant: &TenantName, found: Vec<Option<Arc<Cached>>>) -> Bytes {
    let bytes = response_bytes(&found);
    let join = move || embeddings::response(&Vec::from_iter(vectors(&found))).into();
    parse::work(tenant, bytes, join).await
}

/// Each takes requests to a store. The vectors of further ones are computed again.
const JOBS_MAX: usize = 8;
