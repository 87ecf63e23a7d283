//! Calls a guard's model. The call is routed as its tenant's, so it keeps to residency, fails over and wakes a model that
//! is scaled to zero. It never falls back to another model, is not billed, and is not guarded itself.
//!
//! Each call has a task of its own, and once it is sent it runs to its end. So the queue knows what the model has, also
//! if the client stalls or leaves.

use crate::Edge;
use crate::base::decision_log::Decision;
use crate::base::demand::Counted;
use crate::base::entrance::Entrance;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::guards::queues::{ModelQueue, Ticket};
use crate::features::guards::table::{CompiledGuard, Failure};
use crate::steps::admitted::{Admitted, Plan};
use crate::steps::recipient::{Collected, Destination};
use crate::steps::relay::own::OwnRequest;
use bytes::Bytes;
use daemon::sabotage;
use futures_util::future::{BoxFuture, Either, select};
use guard::dialect::{self, Side};
use guard::queue::{Call, CallEnd, Purpose, WAIT_MAX};
use routing::NoRoute;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use types::intent::OnFailure;
use types::{ModelVersion, NodeKey, Priority, RegionName, TenantName};

/// What the calls of one check have in common.
#[derive(Clone)]
pub(super) struct ModelCaller {
    pub(super) edge: Arc<Edge>,
    pub(super) known: Arc<CompiledGuard>,
    pub(super) version: ModelVersion,
    pub(super) side: Side,
    pub(super) tenant: TenantName,
    pub(super) class: Priority,
    /// Whether it wakes the model, and counts as demand for its replicas.
    pub(super) is_demand: bool,
    /// In place of the tenant's residency.
    pub(super) regions: Option<Vec<RegionName>>,
    pub(super) excluded: Vec<NodeKey>,
}

pub(super) struct StartedCall {
    /// It is sent at once, to a model that answers quickly.
    pub(super) is_quick: bool,
    reply: oneshot::Receiver<Result<Reply, Failure>>,
}

pub(super) struct Reply {
    pub(super) body: Vec<u8>,
    pub(super) node: Option<NodeKey>,
    is_second: bool,
}

struct Task {
    caller: ModelCaller,
    queue: Arc<ModelQueue>,
    call: Call,
    body: Bytes,
    /// Each attempt is a copy of this, which is its place in the demand.
    admitted: Admitted,
}

/// The reply to a call, and the request to another server that has lost against it and still runs.
type Hedged<'a> = (Result<Reply, Failure>, Option<Request<'a>>);
/// What one server is asked.
type Request<'a> = BoxFuture<'a, Result<Reply, Failure>>;
type ReplyTo = oneshot::Sender<Result<Reply, Failure>>;

impl ModelCaller {
    pub(super) fn start(&self, texts: &[&str]) -> Result<StartedCall, Failure> {
        let Self { edge, known, version, tenant, .. } = self;
        let guard = &known.guard;
        let (model, table) = guard.model.as_ref().zip(edge.routing_table().ok()).ok_or(Failure::NoModel)?;
        let body = Bytes::from(dialect::request(guard, self.side, texts));
        let plan = Plan { regions: self.regions.clone(), ..Plan::default() };
        let mut admitted = Admitted {
            tenant: tenant.clone(),
            // It has yielded in the queue. At a server it would do so for longer than its timeout.
            priority: self.class.max(Priority::Standard),
            is_passed_through: known.is_classifier(),
            ..Admitted::own(edge, model.clone(), *version, &body, plan)
        };
        let residency = edge.tenants.residency(tenant);
        let regions = admitted.regions(&table, &residency);
        if self.is_demand {
            admitted.hold = table.scaled.get(model).map(|scaled| scaled.hold);
            admitted.count(edge, &table, regions.as_deref());
        }
        let shared = edge.tenants.guards().and_then(|guards| guards.model(model));
        let call = Call {
            tenant: tenant.clone(),
            class: self.class,
            purpose: if self.side == Side::Input { Purpose::Input } else { Purpose::Output },
            bytes: texts.iter().map(|text| text.len()).sum(),
            timeout: guard.timeout(),
            may_pass: guard.on_failure == OnFailure::Allow,
            model_timeout: shared.filter(|it| it.may_pass).map(|it| it.timeout),
        };
        let queue = edge.guard_queues.get(&table, (model, *version), regions.as_deref(), edge.clock);
        let ticket = queue.join(call.clone());
        let (mut reply_to, reply) = oneshot::channel();
        let started = StartedCall { is_quick: ticket.is_quick(), reply };
        let task = Task { caller: self.clone(), queue, call, body, admitted };
        tokio::spawn(async move {
            let mut loser = None;
            let replied = task.run(ticket, &mut reply_to, &mut loser).await;
            // Its request may have ended.
            let _ = reply_to.send(replied);
            if let Some(loser) = loser {
                task.wait_for_loser(loser).await;
            }
        });
        Ok(started)
    }
}

impl StartedCall {
    pub(super) async fn reply(self) -> Result<Reply, Failure> {
        self.reply.await.unwrap_or(Err(Failure::Busy))
    }
}

impl Task {
    /// Servers have many ways to say that they are full. So a call that fails among others queues again, behind a smaller
    /// window. `loser` gets the request that still runs at another server.
    async fn run<'a>(
        &'a self,
        mut ticket: Ticket,
        reply_to: &mut ReplyTo,
        loser: &mut Option<Request<'a>>,
    ) -> Result<Reply, Failure> {
        let mut pauses = PAUSES_MS.into_iter().map(Duration::from_millis);
        let mut answers_before = None;
        loop {
            self.wait_for_turn(&mut ticket, reply_to).await?;
            let answers = self.queue.answers();
            let replied;
            (replied, *loser) = self.send(&ticket).await;
            let (end, may_be_load) = match &replied {
                Ok(Reply { is_second: true, .. }) => (CallEnd::AnsweredElsewhere, false),
                Ok(_) | Err(Failure::Rejected(_) | Failure::Unreadable(_)) => (CallEnd::Answered, false),
                Err(Failure::Late) => (CallEnd::Late, false),
                Err(Failure::Overloaded) => (CallEnd::Failed, true),
                Err(Failure::Overtaken) => (CallEnd::Abandoned, true),
                Err(Failure::Unreachable(_)) => (CallEnd::Failed, ticket.is_crowded()),
                // The others may be full. A canary just finds that it has tried them all.
                Err(Failure::OnlyExcluded) => {
                    (CallEnd::Withdrawn, self.caller.is_demand && ticket.is_crowded())
                }
                Err(
                    Failure::NoModel
                    | Failure::Blind
                    | Failure::Busy
                    | Failure::TooLong
                    | Failure::OnlyThisText,
                ) => (CallEnd::Withdrawn, false),
            };
            ticket.end(end);
            if !may_be_load || sabotage::is_off("retries") {
                return replied;
            }
            let Some(pause) = pauses.next() else {
                let serves_others = answers_before.is_some_and(|before| self.queue.answers() > before);
                return if serves_others { Err(Failure::Overloaded) } else { replied };
            };
            answers_before.get_or_insert(answers);
            sleep(pause).await;
            ticket = self.queue.join(self.call.clone());
        }
    }

    /// A server may work on after its caller has left, and the calls behind would take that for a hang. So where a hang lets
    /// texts pass, the queue is told when the server is done.
    async fn wait_for_loser(&self, loser: Request<'_>) {
        if self.call.model_timeout.is_some()
            && let Ok(Ok(_) | Err(Failure::Rejected(_) | Failure::Unreadable(_))) =
                timeout(WAIT_MAX, loser).await
        {
            self.queue.note_answer();
        }
    }

    async fn wait_for_turn(&self, ticket: &mut Ticket, reply_to: &mut ReplyTo) -> Result<(), Failure> {
        let counted = self.admitted.counted.as_ref();
        let _waiting = (counted.map(Counted::waiting), self.caller.edge.metrics.guard_queued_calls.guard());
        tokio::select! {
            biased;
            () = reply_to.closed() => {
                counted.inspect(|counted| counted.invalid());
                Err(Failure::Busy)
            }
            has_turn = ticket.wait_for_turn() => if has_turn { Ok(()) } else { Err(Failure::Late) },
        }
    }

    async fn send(&self, ticket: &Ticket) -> Hedged<'_> {
        let ModelCaller { edge, known, .. } = &self.caller;
        let began = Instant::now();
        let decision = Arc::new(Decision::unlisted(self.call.tenant.clone()));
        // It is kept while the cause is looked for, so that it still counts as this edge's own.
        let mut call = pin!(self.hedged(ticket, &decision));
        let (replied, loser) = tokio::select! {
            biased;
            hedged = &mut call => hedged,
            () = ticket.until_late() => (Err(Failure::Late), None),
        };
        let is_from_load = |end| {
            self.call.may_pass
                && (ticket.is_from_load(end)
                    || self.serves_others(&decision)
                    || self.is_beside_direct_calls()
                    || end == CallEnd::Late && edge.guard_queues.may_miss_direct_calls(edge.clock.now()))
        };
        let replied = match replied {
            Err(Failure::Late) if is_from_load(CallEnd::Late) => Err(Failure::Overtaken),
            Err(Failure::Unreachable(_)) if is_from_load(CallEnd::Failed) => Err(Failure::Overloaded),
            replied => replied,
        };
        match (&replied, &self.admitted.counted) {
            (Err(Failure::OnlyExcluded), _) => return (replied, None),
            (Ok(_), Some(counted)) => counted.served(),
            (Err(Failure::Rejected(_)), Some(counted)) => counted.invalid(),
            _ => {}
        }
        let labels = [known.guard.name.as_str()];
        edge.metrics.guard_call_seconds.with_label_values(&labels).observe(began.elapsed().as_secs_f64());
        edge.metrics.guard_bytes.with_label_values(&labels).inc_by(self.call.bytes as u64);
        (replied, loser)
    }

    /// Whether the server of the call reports requests that are not from this edge.
    fn serves_others(&self, decision: &Decision) -> bool {
        let ModelCaller { edge, version, .. } = &self.caller;
        let Some(node) = decision.last_node() else { return false };
        edge.health().node(&node).is_some_and(|it| it.serves_others(*version, edge.clock.now()))
    }

    /// Whether any queue of any edge has direct calls for servers that this call may use.
    fn is_beside_direct_calls(&self) -> bool {
        let ModelCaller { edge, version, tenant, .. } = &self.caller;
        let Ok(table) = edge.routing_table() else { return false };
        let residency = edge.tenants.residency(tenant);
        let allowed = self.admitted.regions(&table, &residency);
        let elsewhere = edge.guard_queues.direct_calls_elsewhere(edge.clock.now());
        edge.guard_queues.direct_calls(&table).into_iter().chain(elsewhere).any(|(model, region)| {
            model == self.admitted.model
                && allowed.as_deref().is_none_or(|allowed| allowed.contains(&region))
                && table.placed.contains(&(*version, region))
        })
    }

    /// A node that hangs would use up the timeout long before routing gives it up, so a slow call gets a second one at
    /// another node.
    async fn hedged(&self, ticket: &Ticket, of_first: &Arc<Decision>) -> Hedged<'_> {
        let ModelCaller { known, tenant, .. } = &self.caller;
        let mut first: Request<'_> = Box::pin(self.once(of_first.clone(), known.suspect(), None));
        if sabotage::is_off("second-calls") {
            return (first.await, None);
        }
        let has_failed = tokio::select! {
            biased;
            replied = &mut first => match replied {
                Err(Failure::Unreachable(_)) => true,
                replied => return (replied, None),
            },
            () = ticket.until_second_call() => false,
        };
        let node = of_first.last_node();
        if !has_failed && node.is_none() {
            return (first.await, None);
        }
        let began = Instant::now();
        let excluded = if has_failed { None } else { node.clone() };
        let of_second = Arc::new(Decision::unlisted(tenant.clone()));
        let second: Request<'_> = Box::pin(self.once(of_second, node.clone(), excluded));
        let (replied, loser) = if has_failed {
            (second.await, None)
        } else {
            match select(first, second).await {
                Either::Left((Ok(reply), second)) => return (Ok(reply), Some(second)),
                Either::Left((Err(_), second)) => (second.await, None),
                Either::Right((Ok(reply), first)) => (Ok(reply), Some(first)),
                Either::Right((Err(_), first)) => return (first.await, None),
            }
        };
        // The first node is only suspect if the second was quick. If both are slow, the model needs all of its nodes.
        if let Some(node) = node
            && replied.is_ok()
            && began.elapsed() < self.call.timeout / 5
        {
            known.note_suspect(node);
        }
        (replied.map(|reply| Reply { is_second: true, ..reply }), loser)
    }

    async fn once(
        &self,
        decision: Arc<Decision>,
        avoided: Option<NodeKey>,
        excluded: Option<NodeKey>,
    ) -> Result<Reply, Failure> {
        let ModelCaller { edge, known, regions, .. } = &self.caller;
        let excluded = self.caller.excluded.iter().cloned().chain(excluded).collect();
        let plan = Plan { avoided, excluded, regions: regions.clone(), ..Plan::default() };
        let counted = self.admitted.counted.as_ref().map(Counted::share);
        let admitted = Admitted { plan: Some(plan.into()), counted, ..self.admitted.copy() };
        let path = dialect::path(known.guard.speaks);
        let request = OwnRequest {
            entrance: Entrance::GuardCall,
            admitted: &admitted,
            decision: &decision,
            path,
            body: self.body.clone(),
        };
        let mut response = Collected::default();
        match request.send(edge, Destination::Memory(&mut response)).await {
            Ok(_) if response.status >= 400 => Err(Failure::Rejected(response.status)),
            Ok(_) => Ok(Reply { body: response.body, node: decision.responding_node(), is_second: false }),
            Err(Stop::Engine { status, .. }) => Err(Failure::Rejected(status)),
            Err(Stop::Refused(Refusal::NoRoute(NoRoute::Tried))) => Err(Failure::OnlyExcluded),
            Err(Stop::Refused(
                Refusal::ServersLimited { .. }
                | Refusal::TooManyBytes
                | Refusal::AfterCrashes(_)
                | Refusal::NoRoute(
                    NoRoute::Full | NoRoute::Busy | NoRoute::RateLimited { .. } | NoRoute::Shed { .. },
                ),
            )) => Err(Failure::Overloaded),
            Err(Stop::Refused(refusal)) => Err(Failure::Unreachable(refusal.cause().as_str())),
            Err(Stop::ClientGone) => Err(Failure::Unreadable("its response is too long".to_owned())),
        }
    }
}

/// Before each further try of a call that may have failed for load.
const PAUSES_MS: [u64; 5] = [50, 100, 200, 400, 800];
