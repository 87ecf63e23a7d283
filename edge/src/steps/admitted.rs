//! What admission has decided for a request. Its attempts and its record go by that.

use crate::Edge;
use crate::base::demand::Counted;
use crate::base::losses::Losses;
use crate::base::origin::Origin;
use crate::base::quota::estimate::Size;
use crate::base::random;
use crate::base::refusal::Refusal;
use crate::base::reservations::ReservedSlot;
use crate::base::tenant_table::{Caller, Residency};
use daemon::sabotage;
use openai::Endpoint;
use openai::outline::Field;
use openai::service_tier::ServiceTier;
use openai::view::Shape;
use rollout::tally::Draw;
use routing::{Adapter, Model, Prefix, ReservedAccess, RoutingTable, Waits};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use types::crashes::RequestSource;
use types::intent::{EnginePriority, NearAction, PromptCache, Resume, Rollout};
use types::{ModelName, ModelVersion, NodeKey, Price, Priority, RegionName, RequestId, TenantName, UnixMs};

/// An admitted request: what all its attempts have in common.
pub(crate) struct Admitted {
    pub(crate) endpoint: Endpoint,
    /// The model whose replicas serve it. Its client knows it by [`Self::name`].
    pub(crate) model: ModelName,
    pub(crate) adapter: Option<Arc<Adapter>>,
    /// Whether the body names the model by an alias.
    pub(crate) is_aliased: bool,
    pub(crate) version: ModelVersion,
    /// The price of the version at admission. Later changes do not apply to this request.
    pub(crate) price: Option<Price>,
    pub(crate) waits: Waits,
    pub(crate) priority: Priority,
    /// What it has asked for. `None` unless its tenant may choose.
    pub(crate) tier: Option<ServiceTier>,
    pub(crate) resume: Resume,
    /// Its tenant wants the arguments of tool calls at once, even if the stream can then not be resumed.
    pub(crate) has_live_calls: bool,
    pub(crate) engine_priority: EnginePriority,
    pub(crate) prompt_cache: PromptCache,
    /// Whether the body may have `priority` or `cache_salt`.
    pub(crate) has_policy_fields: bool,
    pub(crate) shape: Shape,
    /// Where the body has its fields, for edits.
    pub(crate) fields: Option<Arc<Vec<Field>>>,
    /// Whether the edge has written the body for a client of another API.
    pub(crate) is_translated: bool,
    /// False if the body has no limit of tokens, or that of its model.
    pub(crate) has_own_limit: bool,
    /// Estimated from the length of the body.
    pub(crate) prompt_tokens: u64,
    /// What a server usually counts for such a prompt. It is billed if the server does not report it.
    pub(crate) usual_prompt: u64,
    pub(crate) prefix: Prefix,
    /// Whether the client wants a stream. Agents always send one.
    pub(crate) stream: bool,
    pub(crate) include_usage: bool,
    /// The number of responses that the client wants.
    pub(crate) choices: u64,
    /// Whether the edge passes the request and its response through without parsing them.
    pub(crate) is_passed_through: bool,
    /// The cache has some of its inputs, and servers get only the others.
    pub(crate) is_partly_cached: bool,
    /// The same for all attempts, so that they all sample the same tokens.
    pub(crate) seed: u64,
    /// Its [`RequestId`], as headers have it.
    pub(crate) id: String,
    /// The client's own header, for servers that trace requests.
    pub(crate) traceparent: Option<String>,
    pub(crate) created: UnixMs,
    pub(crate) tenant: TenantName,
    /// The most tokens that the tenant's policy allows near a limit. Servers without an agent do not get it.
    pub(crate) max_tokens: Option<u32>,
    /// How long it may wait for a replica; `None` unless its model is scaled.
    pub(crate) hold: Option<Duration>,
    pub(crate) origin: Origin,
    /// Set once it is within its tenant's limits.
    pub(crate) counted: Option<Counted>,
    /// Set at the same time if it is within its tenant's reservation, or later while it waits.
    pub(crate) reserved: OnceLock<ReservedSlot>,
    /// It is of the class `batch`, except at the model that its tenant has reserved.
    pub(crate) is_raised: bool,
    /// An engine has its prompt, and has neither rejected nor failed it.
    pub(crate) is_at_engine: AtomicBool,
    /// A guard has blocked its input, or has failed. Its attempt then says nothing about its version.
    pub(crate) is_stopped_by_guard: AtomicBool,
    /// At all versions and models that it has tried.
    pub(crate) losses: Losses,
    /// `None` unless its model has fallbacks, or versions that are named or several.
    pub(crate) plan: Option<Box<Plan>>,
}

/// How the version of a request was drawn, and what else may respond to it.
#[derive(Default)]
pub(crate) struct Plan {
    pub(crate) conversation: u64,
    pub(crate) size: Size,
    /// It asks for embeddings, which must not come from two versions that differ.
    pub(crate) is_for_vectors: bool,
    /// Its response must fit what a vector store has, so it gets no share of a split, and no fallback.
    pub(crate) is_for_vector_store: bool,
    /// The client's own limit.
    pub(crate) max_tokens: Option<u64>,
    /// Its first attempt is evidence in this rollout.
    pub(crate) trial: Option<(Arc<Rollout>, Draw)>,
    pub(crate) shadow: Option<ModelVersion>,
    /// Another version of the same model.
    pub(crate) stand_in: Option<ModelVersion>,
    /// Its version is on trial and gets one attempt. After any error, the deployed one takes over.
    pub(crate) is_tentative: bool,
    /// The models that are left to try.
    pub(crate) fallbacks: VecDeque<ModelName>,
    pub(crate) long_context: Option<ModelName>,
    /// The model that the client has asked for and why it did not respond, once a fallback is tried.
    pub(crate) asked: Option<(ModelName, Refusal)>,
    /// Another model has been tried.
    pub(crate) has_turned: bool,
    /// For a request of the edge itself, in place of a tenant's residency.
    pub(crate) regions: Option<Vec<RegionName>>,
    /// For a question of a rollout: the hardware that must respond.
    pub(crate) hardware: Option<routing::HardwareId>,
    /// For the call of a guard: a node that gets it only if no other can.
    pub(crate) avoided: Option<NodeKey>,
    /// The same for nodes that must not get it.
    pub(crate) excluded: Vec<NodeKey>,
}

impl Admitted {
    /// A chat that the edge itself asks, and that has no tenant. Its limit is only a bound, as in a translation.
    pub(crate) fn own(edge: &Edge, model: ModelName, version: ModelVersion, body: &[u8], plan: Plan) -> Self {
        let prompt_tokens = Size::measure(body, 0).tokens();
        Self {
            endpoint: Endpoint::Chat,
            model,
            adapter: None,
            is_aliased: false,
            version,
            price: None,
            waits: Waits::default(),
            priority: Priority::default(),
            tier: None,
            resume: Resume::Off,
            has_live_calls: true,
            engine_priority: EnginePriority::default(),
            prompt_cache: PromptCache::default(),
            has_policy_fields: false,
            shape: Shape::default(),
            fields: None,
            is_translated: true,
            has_own_limit: true,
            prompt_tokens,
            usual_prompt: prompt_tokens,
            prefix: Prefix::default(),
            stream: false,
            include_usage: false,
            choices: 1,
            is_passed_through: false,
            is_partly_cached: false,
            seed: 0,
            id: RequestId::from_random(random::bytes()).to_string(),
            traceparent: None,
            created: edge.clock.wall(),
            tenant: GOLDEN_TENANT.parse().expect("it is a name"),
            max_tokens: None,
            hold: None,
            origin: Origin::Edge,
            counted: None,
            reserved: OnceLock::new(),
            is_raised: false,
            is_at_engine: AtomicBool::new(false),
            is_stopped_by_guard: AtomicBool::new(false),
            losses: Losses::default(),
            plan: Some(Box::new(plan)),
        }
    }

    /// With a new id, and without its place in the demand and its plan.
    pub(crate) fn copy(&self) -> Self {
        let (model, prefix, tenant) = (self.model.clone(), self.prefix.clone(), self.tenant.clone());
        Self {
            model,
            adapter: self.adapter.clone(),
            prefix,
            tenant,
            id: RequestId::from_random(random::bytes()).to_string(),
            fields: self.fields.clone(),
            traceparent: None,
            origin: Origin::Edge,
            counted: None,
            reserved: OnceLock::new(),
            is_raised: false,
            is_at_engine: AtomicBool::new(false),
            is_stopped_by_guard: AtomicBool::new(false),
            losses: Losses::default(),
            plan: None,
            ..*self
        }
    }

    /// The model for its client, its limits and its bill.
    pub(crate) fn name(&self) -> &ModelName {
        self.adapter.as_ref().map_or(&self.model, |adapter| &adapter.name)
    }

    /// What can be blamed if it crashes an engine. Shadow copies and the calls of guards have their tenant's text.
    pub(crate) fn source(&self) -> RequestSource {
        let has_own_text =
            self.origin.is_edge() && [GOLDEN_TENANT, CANARY_TENANT].contains(&self.tenant.as_str());
        RequestSource {
            tenant: (!has_own_text).then(|| self.tenant.clone()),
            model: self.model.clone(),
            version: self.version,
            adapter: self.adapter.as_ref().map(|adapter| adapter.name.clone()),
        }
    }

    pub(crate) fn billed_version(&self) -> ModelVersion {
        self.adapter.as_ref().map_or(self.version, |adapter| adapter.version)
    }

    /// The regions that it may use now; `None` for all. Every attempt and every open session keeps to these.
    pub(crate) fn regions<'a>(
        &self,
        table: &RoutingTable,
        residency: &'a Residency,
    ) -> Option<Cow<'a, [RegionName]>> {
        match self.plan.as_ref().and_then(|plan| plan.regions.clone()) {
            Some(own) => Some(own.into()),
            None => table.regions_for(self.model.as_str(), &self.tenant, residency.regions()),
        }
    }

    pub(crate) fn has_alternatives(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| plan.has_alternatives())
    }

    /// `can_yield` if it may still be preempted.
    pub(crate) fn reserved_access(&self, can_yield: bool) -> ReservedAccess {
        if self.reserved.get().is_some() {
            ReservedAccess::Granted
        } else if self.origin.is_edge() {
            ReservedAccess::Exempt
        } else if can_yield && !self.stream && !self.is_passed_through {
            // Only its first event would tell whether a stream can be resumed.
            ReservedAccess::Borrow
        } else {
            ReservedAccess::Denied
        }
    }

    pub(crate) fn is_tentative(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| plan.is_tentative)
    }

    /// Makes it a request for the deployed version of another model.
    pub(crate) fn aim_at(
        &mut self,
        edge: &Edge,
        table: &RoutingTable,
        caller: &Caller,
        name: ModelName,
        model: Model,
    ) {
        self.adapter = table.adapters.get(&name).cloned();
        self.prefix.adapter = self.adapter.as_ref().map(|adapter| adapter.key());
        let name = self.adapter.as_ref().map_or(name, |adapter| adapter.base.clone());
        let regions = table.regions_for(name.as_str(), &caller.tenant, caller.regions());
        self.version = routing::version(&mut edge.health(), model, regions.as_deref(), edge.clock.now());
        (self.hold, self.waits, self.model) =
            (table.scaled.get(&name).map(|scaled| scaled.hold), model.waits, name);
    }

    /// Looks up the price of its version. An adapter without one costs the same as its base.
    pub(crate) fn set_price(&mut self, table: &RoutingTable) {
        self.price = price(table, &self.model, self.version, self.adapter.as_deref(), self.has_batch_price());
    }

    fn has_batch_price(&self) -> bool {
        self.origin.is_batch() || self.tier == Some(ServiceTier::Flex)
    }

    /// What its response names.
    pub(crate) fn served_tier(&self) -> Option<ServiceTier> {
        self.tier?;
        Some(match self.reserved.get() {
            _ if self.has_batch_price() => ServiceTier::Flex,
            Some(_) => ServiceTier::Reserved,
            None => ServiceTier::Default,
        })
    }

    /// Counts it as demand for its version.
    pub(crate) fn count(&mut self, edge: &Edge, table: &RoutingTable, residency: Option<&[RegionName]>) {
        let regions = table.regions_for(self.model.as_str(), &self.tenant, residency);
        let is_deployed = |model: &Model| model.version == self.version || model.former == Some(self.version);
        let is_other = self.plan.is_some() && !table.models.get(&self.model).is_some_and(is_deployed);
        let version = is_other.then_some(self.version);
        self.reserved.take();
        if std::mem::take(&mut self.is_raised) {
            self.priority = Priority::Batch;
        }
        if self.take_reserved(edge, table) && self.priority == Priority::Batch {
            self.priority = Priority::Standard;
            self.is_raised = true;
        }
        // What is no demand needs a replica in no region. The planner keeps reservations anyway.
        let regions = if self.origin.is_demand() && self.reserved.get().is_none() {
            regions.as_deref()
        } else {
            Some(&[][..])
        };
        self.counted = Some(edge.flows.count(&self.model, version, regions, self.priority));
    }

    /// Returns whether it is within its tenant's reservation now.
    pub(crate) fn take_reserved(&self, edge: &Edge, table: &RoutingTable) -> bool {
        let may = self.hold.is_some()
            && !self.origin.is_edge()
            && !self.has_batch_price()
            && self.tier != Some(ServiceTier::Default)
            && !sabotage::is_off("reservations");
        if may
            && self.reserved.get().is_none()
            && let Some(slot) = edge.reservations.take(table, &self.model, &self.tenant, edge.clock.now())
        {
            self.reserved.get_or_init(|| slot);
        }
        self.reserved.get().is_some()
    }

    /// Must come before the end of a response is written: its client may send the next request at once.
    pub(crate) fn free_reserved(&self) {
        if let Some(slot) = self.reserved.get() {
            slot.free();
        }
    }

    /// Records that it has found no free slot at a replica, if it is within its tenant's reservation.
    pub(crate) fn note_missed_reservation(&self) {
        if let Some(slot) = self.reserved.get() {
            slot.missed();
        }
    }

    /// Applies the tenant's policy for requests near a limit.
    pub(crate) fn degrade(&mut self, action: NearAction) {
        match action {
            NearAction::LowerClass => {
                self.priority = match self.priority {
                    Priority::Interactive => Priority::Standard,
                    Priority::Standard | Priority::Batch => Priority::Batch,
                };
            }
            NearAction::CapOutput { max_tokens } => self.max_tokens = Some(max_tokens),
        }
    }
}

impl Plan {
    pub(crate) fn has_alternatives(&self) -> bool {
        self.stand_in.is_some() || !self.fallbacks.is_empty() || self.long_context.is_some()
    }

    /// Whether something else is tried rather than a wait for a replica.
    pub(crate) fn is_impatient(&self) -> bool {
        self.is_tentative || !self.fallbacks.is_empty()
    }
}

/// `model` is the one whose replicas serve the request.
pub(crate) fn price(
    table: &RoutingTable,
    model: &ModelName,
    version: ModelVersion,
    adapter: Option<&Adapter>,
    is_batch: bool,
) -> Option<Price> {
    let own = adapter.and_then(|adapter| table.prices.get(&adapter.version));
    let price = *own.or(table.prices.get(&version))?;
    if !is_batch {
        return Some(price);
    }
    let own = adapter.and_then(|adapter| table.batch_percents.get(&adapter.name));
    Some(own.or(table.batch_percents.get(model)).map_or(price, |percent| price.share(*percent)))
}

/// The names under which an edge sends texts that are no tenant's.
const GOLDEN_TENANT: &str = "rhumb-golden";
pub(crate) const CANARY_TENANT: &str = "rhumb-canary";
