//! Admits a request: finds its model version, reserves what it may use of its tenant's limits, and opens its usage
//! record.

pub(crate) mod plan;

use crate::Edge;
use crate::base::losses::Losses;
use crate::base::origin::BATCH_LIMITS;
use crate::base::origin::hosted::ChosenVersion;
use crate::base::quota::charge::{ExpectedUse, Used};
use crate::base::quota::estimate::{Expected, Size, Tokens};
use crate::base::quota::headers::RateLimits;
use crate::base::quota::reserve::Reservation;
use crate::base::random;
use crate::base::refusal::Refusal;
use crate::base::tenant_table::Caller;
use crate::steps::admitted::{Admitted, Plan, price};
use crate::steps::authorize::Authorized;
use crate::steps::recipient::Recipient;
use crate::steps::record::Record;
use crate::steps::request::prefix;
use bytes::Bytes;
use daemon::sabotage;
use openai::Endpoint;
use openai::outline::Field;
use openai::service_tier::ServiceTier;
use openai::view::{Demand, Shape};
use routing::{Model, Prefix, RoutingTable};
use std::mem::take;
use std::sync::{Arc, OnceLock};
use types::intent::{Limit, NearAction, Resume};
use types::{ModelName, ModelVersion, Priority, UserId};

/// The parameters of a request that the edge needs to know.
pub(crate) struct Parameters {
    pub(crate) endpoint: Endpoint,
    pub(crate) model: String,
    pub(crate) stream: bool,
    pub(crate) include_usage: bool,
    /// The number of responses that the client wants.
    pub(crate) choices: u64,
    /// The most tokens that a response may have, if the client set a limit.
    pub(crate) max_tokens: Option<u64>,
    /// False if the body has no limit, or that of its model.
    pub(crate) has_own_limit: bool,
    pub(crate) size: Size,
    pub(crate) shape: Shape,
    pub(crate) fields: Option<Arc<Vec<Field>>>,
    /// Whether the edge has written the body for a client of another API.
    pub(crate) is_translated: bool,
    /// Whether the body may have `priority` or `cache_salt`.
    pub(crate) has_policy_fields: bool,
    pub(crate) prefix: Prefix,
    /// Empty if it belongs to no conversation.
    pub(crate) first_turn: Bytes,
    /// Whether the edge passes the request and its response through without parsing them.
    pub(crate) is_passed_through: bool,
    pub(crate) is_for_vectors: bool,
    /// The client's own header, for servers that trace requests.
    pub(crate) traceparent: Option<String>,
    pub(crate) user: Option<UserId>,
    /// `None` unless its tenant may choose one.
    pub(crate) tier: Option<ServiceTier>,
}

/// A request whose version is chosen, and that is yet to be admitted.
pub(crate) struct Chosen {
    pub(crate) admitted: Admitted,
    /// The size of what an engine gets, and the tokens of the rest, which the cache has.
    pub(crate) size: Size,
    pub(crate) saved_tokens: Option<u64>,
    max_tokens: Option<u64>,
    user: Option<UserId>,
    /// The table that it was chosen by, until it is admitted. A long response must not keep that alive.
    table: Option<Arc<RoutingTable>>,
}

impl Parameters {
    /// For a request of which the edge knows only the model and the amount of work.
    pub(crate) fn passed_through(
        model: String,
        size: Size,
        output: u64,
        traceparent: Option<String>,
    ) -> Self {
        Self {
            // Has no effect, because the response is not parsed.
            endpoint: Endpoint::Chat,
            model,
            stream: false,
            include_usage: false,
            choices: 1,
            max_tokens: Some(output),
            has_own_limit: true,
            size,
            shape: Shape::default(),
            fields: None,
            is_translated: false,
            has_policy_fields: true,
            prefix: Prefix::default(),
            first_turn: Bytes::new(),
            is_passed_through: true,
            is_for_vectors: false,
            traceparent,
            user: None,
            tier: None,
        }
    }
}

pub(crate) fn choose(
    edge: &Edge,
    caller: &Authorized,
    mut parameters: Parameters,
    record: &mut Record<'_>,
) -> Result<Chosen, Refusal> {
    let Parameters { max_tokens, size, is_for_vectors, user, .. } = parameters;
    let table = edge.routing_table()?;
    let first_turn = take(&mut parameters.first_turn);
    let name = &take(&mut parameters.model);
    let prepared = prepare(edge, &table, caller, name, parameters, record);
    let mut admitted = prepared.inspect_err(|refusal| {
        record.found_no_model(refusal, &table, caller, caller.resolve(name, &table));
    })?;
    admitted.set_price(&table);
    if let Some(head) = caller.origin.continues() {
        let unknown = || Refusal::UnknownModel { model: head.model.to_string() };
        let (name, model) = model_named(&table, caller, head.model.as_str()).ok_or_else(unknown)?;
        admitted.is_aliased |= name != *admitted.name();
        admitted.aim_at(edge, &table, caller, name, model);
        (admitted.version, admitted.seed) = (head.version, head.seed);
        admitted.set_price(&table);
        admitted.plan = Some(Box::default());
    } else if let Some(kept) = record.hosted.as_ref().and_then(|hosted| hosted.kept_version())
        && keep_version(edge, &table, caller, &mut admitted, kept)
    {
        // Results make a prompt longer, so a later round needs the model for long contexts most.
        let mut plan = Box::new(Plan { size, max_tokens, ..Plan::default() });
        if admitted.adapter.is_none() {
            plan.allow_fallbacks(&table, caller, &admitted.model);
        }
        admitted.plan = Some(plan);
    } else if table.traffic.contains_key(&admitted.model) {
        let conversation = prefix::conversation(&caller.tenant, &admitted.prefix, &first_turn);
        let is_for_vector_store = record.is_for_vector_store();
        let mut plan = Box::new(Plan {
            conversation,
            size,
            is_for_vectors,
            is_for_vector_store,
            max_tokens,
            ..Plan::default()
        });
        // The fallbacks of its base know nothing of what an adapter has learned.
        if admitted.adapter.is_none() && !is_for_vector_store {
            plan.allow_fallbacks(&table, caller, &admitted.model);
        }
        plan.draw(edge, &table, caller, &mut admitted);
    } else if let Some(other) =
        (!is_for_vectors).then(|| plan::other_version(edge, &table, &admitted)).flatten()
    {
        admitted.plan = Some(Box::new(Plan { stand_in: Some(other), ..Plan::default() }));
    } else if table.names.contains_key(&admitted.version) {
        // Only so that the client is told the name.
        admitted.plan = Some(Box::default());
    }
    record.version_chosen(&admitted, table.names.get(&admitted.version));
    Ok(Chosen { admitted, size, saved_tokens: None, max_tokens, user, table: Some(table) })
}

/// Gives a round the version of the one before it. Returns false if no node serves that any longer.
fn keep_version(
    edge: &Edge,
    table: &RoutingTable,
    caller: &Caller,
    admitted: &mut Admitted,
    (name, version): ChosenVersion,
) -> bool {
    let Some((name, model)) = model_named(table, caller, name.as_str()) else { return false };
    let base = table.adapters.get(&name).map_or(&name, |adapter| &adapter.base);
    let regions = table.regions_for(base.as_str(), &caller.tenant, caller.regions());
    if !edge.health().is_served(version, regions.as_deref(), edge.clock.now()) {
        return false;
    }
    admitted.is_aliased |= name != *admitted.name();
    admitted.aim_at(edge, table, caller, name, model);
    admitted.version = version;
    admitted.set_price(table);
    true
}

impl Chosen {
    /// Admits the request, or says why it is refused. The client learns what is left of its limits.
    pub(crate) async fn admit(
        &mut self,
        edge: &Edge,
        recipient: &mut Recipient<'_>,
        caller: &Authorized,
        record: &mut Record<'_>,
    ) -> Result<(), Refusal> {
        let Self { admitted, size, max_tokens, table, .. } = self;
        let mut tokens =
            edge.estimates.expected((admitted.version, &caller.tenant), *size, *max_tokens, admitted.choices);
        let before = caller.origin.used_before();
        before.iter().for_each(|before| tokens.continue_after(before.completion_tokens));
        admitted.usual_prompt = tokens.usual_prompt;
        let expected =
            ExpectedUse { model: admitted.name().as_str(), requests: 1, tokens, price: admitted.price };
        let reservation = edge.reserve(caller, expected).await?;
        recipient.tell_limits(degrade(edge, caller, admitted, &reservation));
        admitted.count(edge, &*table.take().map_or_else(|| edge.routing_table(), Ok)?, caller.regions());
        // With several choices, their lengths are known only as a sum.
        let is_unbounded = max_tokens.is_none() && admitted.choices <= 1;
        record.reserved(reservation, admitted.price, *size, is_unbounded);
        if let Some(&usage::Record { prompt_tokens, cached_tokens, completion_tokens, .. }) = before {
            let cost =
                admitted.price.map(|price| price.cost(prompt_tokens, cached_tokens, completion_tokens));
            record.paid(Used {
                requests: 0,
                tokens: prompt_tokens + completion_tokens,
                cost: cost.unwrap_or_default(),
            });
        }
        let is_final = !admitted.has_alternatives();
        record.admitted(self.opened(caller, record), is_final).await
    }

    /// The same for a request that the cache answers. It needs no tokens, and is no demand for replicas.
    pub(crate) async fn admit_hit(
        &self,
        edge: &Edge,
        recipient: &mut Recipient<'_>,
        caller: &Authorized,
        record: &mut Record<'_>,
    ) -> Result<(), Refusal> {
        let (model, tokens) =
            (self.admitted.name().as_str(), Expected::exactly(Tokens { prompt: 0, output: 0 }));
        let reservation =
            edge.reserve(caller, ExpectedUse { model, requests: 1, tokens, price: None }).await?;
        recipient.tell_limits(reservation.left());
        record.reserved(reservation, None, self.size, false);
        record.admitted(self.opened(caller, record), true).await
    }

    fn opened(&self, caller: &Caller, record: &Record<'_>) -> usage::Opened {
        usage::Opened {
            id: record.id,
            tenant: caller.tenant.clone(),
            key: caller.key_id(),
            model: self.admitted.name().clone(),
            version: self.admitted.billed_version(),
            class: self.admitted.priority,
            started_unix_ms: record.started,
            price: self.admitted.price,
            subject: caller.subject.as_ref().map(|subject| subject.id),
            user: self.user,
            saved_tokens: self.saved_tokens,
            response: record.hosted.as_ref().map(|hosted| hosted.id),
        }
    }
}

/// Reserves for all inputs of a request, after only those that the cache lacks were admitted and have failed.
pub(crate) async fn reserve_whole(
    edge: &Edge,
    caller: &Authorized,
    admitted: &mut Admitted,
    size: Size,
    record: &mut Record<'_>,
) -> Result<(), Refusal> {
    record.release();
    let tokens = edge.estimates.expected((admitted.version, &caller.tenant), size, Some(0), admitted.choices);
    admitted.usual_prompt = tokens.usual_prompt;
    let expected =
        ExpectedUse { model: admitted.name().as_str(), requests: 1, tokens, price: admitted.price };
    let (reservation, result) = match edge.reserve(caller, expected).await {
        Ok(reservation) => (reservation, Ok(())),
        // A server has got a part of it, so it still counts as a request.
        Err(over) => (edge.reserve_only(Limit::RequestsPerMinute, caller, expected).await?, Err(over.into())),
    };
    record.reserved(reservation, admitted.price, size, false);
    result
}

/// Admits a request that runs later. It may wait for its limits then, so it is rejected only where waiting cannot help.
pub(crate) async fn check_job(
    edge: &Edge,
    caller: &Authorized,
    parameters: &Parameters,
    is_batch: bool,
) -> Result<(), Refusal> {
    let table = edge.routing_table()?;
    let (name, Model { version, .. }) = model(&table, caller, &parameters.model)?;
    let adapter = table.adapters.get(&name).map(Arc::as_ref);
    let price = price(&table, adapter.map_or(&name, |adapter| &adapter.base), version, adapter, is_batch);
    let Parameters { size, max_tokens, choices, .. } = *parameters;
    let tokens = edge.estimates.expected((version, &caller.tenant), size, max_tokens, choices);
    let expected = ExpectedUse { model: name.as_str(), requests: 0, tokens, price };
    // One at a time, so that a limit that only makes it wait hides no other.
    for limit in if is_batch { BATCH_LIMITS } else { &Limit::ALL } {
        if let Err(over) = edge.reserve_only(*limit, caller, expected).await
            && over.wait.is_none()
        {
            return Err(over.into());
        }
    }
    Ok(())
}

/// Collects what all attempts of the request have in common.
fn prepare(
    edge: &Edge,
    table: &RoutingTable,
    caller: &Caller,
    asked: &str,
    parameters: Parameters,
    record: &Record<'_>,
) -> Result<Admitted, Refusal> {
    let (name, model) = model(table, caller, asked)?;
    let (is_aliased, adapter) = (name.as_str() != asked, table.adapters.get(&name).cloned());
    if adapter.is_some() && parameters.is_passed_through {
        return Err(Refusal::NotServed { path: "this endpoint", model: name.to_string() });
    }
    let name = adapter.as_ref().map_or(name, |adapter| adapter.base.clone());
    let regions = table.regions_for(name.as_str(), &caller.tenant, caller.regions());
    let version = routing::version(&mut edge.health(), model, regions.as_deref(), edge.clock.now());
    let mut shape = parameters.shape;
    if shape.demand == Demand::NoCall && record.hosted.is_some() {
        shape.demand = Demand::RatherNoCall;
    }
    Ok(Admitted {
        endpoint: parameters.endpoint,
        is_aliased,
        hold: table.scaled.get(&name).map(|scaled| scaled.hold),
        origin: caller.origin.clone(),
        counted: None,
        reserved: OnceLock::new(),
        is_raised: false,
        is_at_engine: false.into(),
        is_stopped_by_guard: false.into(),
        losses: Losses::default(),
        plan: None,
        model: name,
        version,
        price: None,
        waits: model.waits,
        priority: match parameters.tier {
            _ if sabotage::is_off("classes") => Priority::Standard,
            Some(ServiceTier::Flex) => Priority::Batch,
            _ => caller.priority(),
        },
        tier: parameters.tier,
        resume: if sabotage::is_off("resumes") { Resume::Off } else { caller.resume() },
        has_live_calls: caller.has_live_calls(),
        engine_priority: caller.engine_priority(),
        prompt_cache: caller.prompt_cache(),
        has_policy_fields: parameters.has_policy_fields,
        shape,
        fields: parameters.fields,
        is_translated: parameters.is_translated,
        has_own_limit: parameters.has_own_limit,
        prompt_tokens: parameters.size.tokens(),
        usual_prompt: parameters.size.tokens(),
        prefix: Prefix { adapter: adapter.as_ref().map(|adapter| adapter.key()), ..parameters.prefix },
        adapter,
        stream: parameters.stream,
        include_usage: parameters.include_usage,
        choices: parameters.choices,
        is_passed_through: parameters.is_passed_through,
        is_partly_cached: false,
        seed: u64::from_le_bytes(random::bytes()),
        id: record.request_id().to_owned(),
        traceparent: parameters.traceparent,
        created: edge.clock.wall(),
        tenant: caller.tenant.clone(),
        max_tokens: None,
    })
}

/// Applies the tenant's policy for requests near a limit. Returns what is left, for the client.
fn degrade(edge: &Edge, caller: &Caller, admitted: &mut Admitted, reservation: &Reservation) -> RateLimits {
    let mut left = reservation.left();
    // An edge without a voter holds only its own small share, so it cannot know how much is left.
    let is_known = edge.quotas.contact().is_connected(edge.clock.uptime());
    if let Some(action) = left.degrade(caller.near_limit().filter(|_| is_known)) {
        admitted.degrade(action);
        let action = match action {
            NearAction::LowerClass => "lower-class",
            NearAction::CapOutput { .. } => "cap-output",
        };
        edge.metrics.degraded.with_label_values(&[action]).inc();
    }
    left
}

/// Looks up a model by name or alias, if the API key may use it. Tenants do not learn what exists outside of their
/// regions, or only for others: the response is the same as for a model that does not exist.
pub(crate) fn model(
    table: &RoutingTable,
    caller: &Caller,
    name: &str,
) -> Result<(ModelName, Model), Refusal> {
    let resolved = caller.resolve(name, table);
    if !caller.may_use(resolved) {
        return Err(Refusal::ModelNotAllowed { model: shown(name) });
    }
    placed(table, caller, resolved).ok_or_else(|| Refusal::UnknownModel { model: shown(name) })
}

/// The same by a model's own name.
pub(crate) fn model_named(table: &RoutingTable, caller: &Caller, name: &str) -> Option<(ModelName, Model)> {
    placed(table, caller, name).filter(|_| caller.may_use(name))
}

fn placed(table: &RoutingTable, caller: &Caller, name: &str) -> Option<(ModelName, Model)> {
    if let Some(adapter) = table.adapters.get(name) {
        let regions = table.regions_for(adapter.base.as_str(), &caller.tenant, caller.regions());
        let base =
            table.models.get(&adapter.base).filter(|base| table.is_placed(base, regions.as_deref()))?;
        let model = Model { created: adapter.created, ..*base };
        return (adapter.tenant == caller.tenant).then(|| (adapter.name.clone(), model));
    }
    let regions = table.regions_for(name, &caller.tenant, caller.regions());
    let model =
        table.models.get_key_value(name).filter(|(_, model)| table.is_placed(model, regions.as_deref()));
    // Only edges ask search replicas.
    let model = model.filter(|(_, model)| model.version != ModelVersion::SEARCH);
    model.filter(|_| caller.may_know(name, &table.private)).map(|(name, model)| (name.clone(), *model))
}

/// Shortens a model's name for error messages.
fn shown(model: &str) -> String {
    const MODEL_SHOWN_MAX: usize = 128;
    model.chars().take(MODEL_SHOWN_MAX).collect()
}
