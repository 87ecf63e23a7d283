//! Chooses the version of a request whose model has several, and what else may respond if that does not.
//!
//! A request changes its version or its model only while its client has received nothing. It keeps its id, and has one
//! usage record, for what has responded.

use crate::Edge;
use crate::base::decision_log::Event;
use crate::base::quota::charge::ExpectedUse;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::base::tenant_table::Caller;
use crate::steps::admit;
use crate::steps::admitted::{Admitted, Plan};
use crate::steps::record::Record;
use openai::ErrorObject;
use rollout::tally::Draw;
use routing::traffic::{DrawInput, Drawn};
use routing::{NoRoute, RoutingTable};
use types::evidence::Arm;
use types::{ModelName, ModelVersion};

impl Plan {
    /// Draws the version of `admitted`, which has the deployed one so far.
    pub(crate) fn draw(
        mut self: Box<Self>,
        edge: &Edge,
        table: &RoutingTable,
        caller: &Caller,
        admitted: &mut Admitted,
    ) {
        (self.trial, self.shadow, self.stand_in, self.is_tentative) = Default::default();
        if let Some(traffic) = table.traffic.get(&admitted.model) {
            let regions = table.regions_for(admitted.model.as_str(), &caller.tenant, caller.regions());
            let (conversation, deployed) = (self.conversation, admitted.version);
            let request = DrawInput {
                tenant: &caller.tenant,
                conversation,
                regions: regions.as_deref(),
                here: &edge.region,
            };
            let now = edge.clock.now();
            let drawn = traffic.draw(&mut edge.health(), request, now);
            let is_barred = |rollout| self.is_for_vectors && !edge.tally.lock().may_mix_vectors(rollout);
            let rollout = traffic.rollout.as_ref().filter(|rollout| !is_barred(rollout));
            (admitted.version, self.stand_in) = match (drawn, rollout) {
                (Drawn::Pinned(version), _) => (version, None),
                (Drawn::Share(version), _) if version != deployed && !self.is_for_vector_store => {
                    (version, Some(deployed))
                }
                (Drawn::Rollout { region, percent, is_new }, Some(rollout)) => {
                    let arm = if is_new { Arm::New } else { Arm::Old };
                    let planned = Draw { region, percent, arm, conversation, is_trial: false };
                    let draw = edge.tally.lock().draw(rollout, planned, now, fastrand::u64(..));
                    let is_new = draw.as_ref().is_some_and(|draw| draw.arm == Arm::New);
                    self.trial = draw.map(|draw| (rollout.clone(), draw));
                    if is_new { (rollout.to, Some(deployed)) } else { (deployed, Some(rollout.to)) }
                }
                _ => (deployed, None),
            };
            self.is_tentative = self.stand_in == Some(deployed);
            self.shadow = traffic.shadow(request).filter(|version| *version != admitted.version);
        }
        admitted.set_price(table);
        admitted.plan = Some(self);
    }

    /// Notes the other models that the tenant may get for this one.
    pub(crate) fn allow_fallbacks(&mut self, table: &RoutingTable, caller: &Caller, model: &ModelName) {
        let Some(traffic) = table.traffic.get(model).filter(|_| caller.takes_fallbacks()) else { return };
        let is_usable = |name: &&ModelName| admit::model_named(table, caller, name.as_str()).is_some();
        self.fallbacks = traffic.fallbacks.iter().filter(is_usable).cloned().collect();
        self.long_context = traffic.long_context.as_ref().filter(is_usable).cloned();
        // It waits for a replica of its own model only if no other has capacity either.
        if !self.fallbacks.is_empty() && table.scaled.contains_key(model) {
            self.fallbacks.push_back(model.clone());
        }
    }
}

/// While a deployment changes its version without a rollout: the one that the request has not got, if that serves.
pub(crate) fn other_version(edge: &Edge, table: &RoutingTable, admitted: &Admitted) -> Option<ModelVersion> {
    let model = table.models.get(&admitted.model)?;
    let other = [model.former?, model.version].into_iter().find(|version| *version != admitted.version)?;
    edge.health().is_served(other, None, edge.clock.now()).then_some(other)
}

/// Turns the request to its next alternative after `stop`, or returns that.
pub(crate) async fn change(
    edge: &Edge,
    caller: &Caller,
    admitted: &mut Admitted,
    stop: Stop,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    if let Some(counted) = admitted.counted.as_ref().filter(|_| stop.is_engines_error()) {
        counted.invalid();
    }
    let plan = admitted.plan.take().filter(|_| record.may_turn() && !stop.is_guards());
    let (Some(mut plan), Ok(table)) = (plan, edge.routing_table()) else { return Err(stop) };
    let (lacks_capacity, is_too_long) = match &stop {
        Stop::Refused(refusal) => (is_lack_of_capacity(refusal), false),
        Stop::Engine { body, .. } => (false, ErrorObject::from_engine(body).is_context_exceeded()),
        Stop::ClientGone => return Err(stop),
    };
    let (stand_in, was_tentative) = (plan.stand_in.take(), std::mem::take(&mut plan.is_tentative));
    let is_fatal = matches!(stop, Stop::Refused(Refusal::CrashesEngines));
    if let Some(version) = stand_in.filter(|_| lacks_capacity || was_tentative && !is_fatal) {
        // The new version stands in only if it can right now; the old one may just need a moment.
        (plan.trial, plan.is_tentative) = (None, !was_tentative);
        admitted.version = version;
        admitted.set_price(&table);
        admitted.plan = Some(plan);
        changed(edge, &table, caller, admitted, "other-version", record);
        return Ok(());
    }
    // A fallback may lack what the request needs, so its rejection is not the client's fault.
    let is_fallback = plan.asked.as_ref().is_some_and(|(model, _)| model != admitted.name());
    if let (Stop::Refused(refusal), None) = (&stop, &plan.asked) {
        plan.asked = Some((admitted.name().clone(), refusal.clone()));
    }
    let why = if is_too_long && !is_fallback { "long-context" } else { "fallback" };
    loop {
        let next = match is_too_long {
            _ if lacks_capacity || is_fallback => plan.fallbacks.pop_front(),
            true => plan.long_context.take().inspect(|_| plan.fallbacks.clear()),
            false => None,
        };
        let Some(next) = next else {
            let first = plan.asked.filter(|_| is_fallback && is_too_long);
            return Err(first.map_or(stop, |(_, refusal)| refusal.into()));
        };
        let is_usable = |_: &_| !(admitted.is_passed_through && table.adapters.contains_key(&next));
        let Some((name, model)) = admit::model_named(&table, caller, next.as_str()).filter(is_usable) else {
            continue;
        };
        admitted.aim_at(edge, &table, caller, name, model);
        (admitted.is_aliased, plan.has_turned) = (true, true);
        let (size, max_tokens) = (plan.size, plan.max_tokens);
        plan.draw(edge, &table, caller, admitted);
        // The other model has its own limits and its own price.
        record.release();
        let tokens =
            edge.estimates.expected((admitted.version, &caller.tenant), size, max_tokens, admitted.choices);
        let expected =
            ExpectedUse { model: admitted.name().as_str(), requests: 1, tokens, price: admitted.price };
        if let Ok(reservation) = edge.reserve(caller, expected).await {
            admitted.usual_prompt = tokens.usual_prompt;
            record.reserved(reservation, admitted.price, size, max_tokens.is_none() && admitted.choices <= 1);
            changed(edge, &table, caller, admitted, why, record);
            return Ok(());
        }
        plan = admitted.plan.take().unwrap_or_default();
    }
}

fn changed(
    edge: &Edge,
    table: &RoutingTable,
    caller: &Caller,
    admitted: &mut Admitted,
    why: &'static str,
    record: &mut Record<'_>,
) {
    edge.metrics.fallbacks.with_label_values(&[why]).inc();
    admitted.count(edge, table, caller.regions());
    let (model, version) = (admitted.name().clone(), table.label(admitted.version));
    record.turned_to(
        admitted,
        table.names.get(&admitted.version),
        Event::Turned { model, version, why: why.into() },
    );
}

fn is_lack_of_capacity(refusal: &Refusal) -> bool {
    use Refusal::{AttemptsFailed, ServersLimited, Starting};
    match refusal {
        Refusal::NoRoute(refused) => *refused != NoRoute::Residency,
        refusal => matches!(refusal, Starting { .. } | ServersLimited { .. } | AttemptsFailed { .. }),
    }
}
