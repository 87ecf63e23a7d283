//! The limits and the usage record of one call. A call is a request for the model `tool:NAME`, with one input token.

use crate::Edge;
use crate::base::origin::hosted::HostedResponse;
use crate::base::quota::charge::{ExpectedUse, Used};
use crate::base::quota::estimate::{Expected, Tokens};
use crate::base::quota::reserve::Reservation;
use crate::base::random;
use crate::base::refusal::Refusal;
use crate::base::tenant_table::{Caller, TenantEntry};
use crate::base::usage_log::OpenRecord;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use types::intent::Tool;
use types::{ModelVersion, Monotonic, Price, RequestId, ToolName, UserId};
use usage::{Closed, Opened, Outcome, Record, Served};

/// Dropping it bills a call that has been sent, as for a client that leaves.
pub(crate) struct CallBill {
    edge: Arc<Edge>,
    opened: Opened,
    began: Monotonic,
    /// `None` once it is closed.
    reservation: Option<Reservation>,
    /// `None` for a job, which bills its calls with its entries.
    open: Option<OpenRecord>,
    /// The job, if it has the class of a batch.
    batch: Option<RequestId>,
    is_sent: bool,
    is_closed: bool,
    _in_flight: InFlight,
}

/// What a call is billed as.
pub(crate) struct Charge {
    id: RequestId,
    tool: ToolName,
    price: Option<Price>,
    user: Option<UserId>,
    response: Option<RequestId>,
}

/// Counts a call for its tenant until this is dropped.
struct InFlight(Arc<TenantEntry>);

impl Charge {
    pub(crate) fn for_tool(tool: &Tool) -> Self {
        let id = RequestId::from_random(random::bytes());
        Self { tool: tool.name.clone(), price: tool.price_as_tokens(), ..Self::for_search(id) }
    }

    /// A search of vector stores is counted, and costs only what its models do.
    pub(crate) fn for_search(id: RequestId) -> Self {
        Self { id, tool: ToolName::for_vector_stores(), price: None, user: None, response: None }
    }

    pub(super) fn within(self, response: &HostedResponse) -> Self {
        Self { user: response.user, response: Some(response.id), ..self }
    }
}

impl CallBill {
    pub(crate) async fn open(edge: &Arc<Edge>, caller: &Caller, charge: Charge) -> Result<Self, Refusal> {
        let Charge { id, tool, price, user, response } = charge;
        let in_flight = InFlight::new(caller.entry.clone())?;
        let model = tool.as_model();
        let tokens = Expected::exactly(Tokens { prompt: 1, output: 0 });
        let reservation =
            edge.reserve(caller, ExpectedUse { model: model.as_str(), requests: 1, tokens, price }).await?;
        let opened = Opened {
            id,
            tenant: caller.tenant.clone(),
            key: caller.key_id(),
            version: ModelVersion::for_servers(&model),
            model,
            class: caller.priority(),
            started_unix_ms: edge.clock.wall(),
            price,
            subject: caller.subject.as_ref().map(|subject| subject.id),
            user,
            saved_tokens: None,
            response,
        };
        let line = caller.origin.line();
        let open = if line.is_some() { None } else { Some(edge.usage_recorder.begin(opened.clone()).await?) };
        Ok(Self {
            edge: edge.clone(),
            opened,
            began: edge.clock.now(),
            reservation: Some(reservation),
            open,
            batch: line.filter(|line| line.is_batch).map(|line| line.item.id.digits),
            is_sent: false,
            is_closed: false,
            _in_flight: in_flight,
        })
    }

    pub(crate) fn note_sent(&mut self) {
        self.is_sent = true;
    }

    /// For a search, which is free. Its embedding needs its place among the concurrent requests.
    pub(crate) fn settle_now(&mut self) {
        if let Some(reservation) = self.reservation.take() {
            reservation.settle(Used { requests: 1, tokens: 1, cost: Default::default() });
        }
    }

    /// The record for a job to bill if this edge dies in the call. It costs nothing.
    pub(crate) fn if_lost(&self) -> Record {
        self.record(self.closed(Outcome::EdgeLost, 0))
    }

    /// Returns the record of a job's call. A call that has failed counts as a request, and costs nothing.
    pub(crate) fn close(&mut self, outcome: Outcome) -> Option<Record> {
        if std::mem::replace(&mut self.is_closed, true) {
            return None;
        }
        let tokens = u64::from(self.is_sent && outcome != Outcome::Failed);
        let cost = self.opened.price.map(|price| price.cost(tokens, 0, 0)).unwrap_or_default();
        if let Some(reservation) = self.reservation.take() {
            reservation.settle(Used { requests: 1, tokens, cost });
        }
        let closed = self.closed(outcome, tokens);
        let Some(open) = self.open.take() else { return Some(self.record(closed)) };
        self.edge.usage_recorder.close(open, closed);
        None
    }

    fn closed(&self, outcome: Outcome, prompt_tokens: u64) -> Closed {
        Closed {
            outcome,
            ended_ms: self.edge.clock.now().since(self.began).as_millis() as u64,
            completion_tokens: 0,
            witness: None,
            served: Served { prompt_tokens, ..Served::default() },
        }
    }

    fn record(&self, closed: Closed) -> Record {
        self.edge.usage_recorder.log.closed_record(self.batch, self.opened.clone(), closed)
    }
}

impl Drop for CallBill {
    fn drop(&mut self) {
        self.close(Outcome::ClientGone);
    }
}

impl InFlight {
    fn new(tenant: Arc<TenantEntry>) -> Result<Self, Refusal> {
        let before = tenant.tool_calls.fetch_add(1, Relaxed);
        let counted = Self(tenant);
        if before < TENANT_CALLS_MAX { Ok(counted) } else { Err(Refusal::TooManyRequests) }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.tool_calls.fetch_sub(1, Relaxed);
    }
}

/// At one edge. Each may hold a connection and a result of 1 MiB for a minute.
const TENANT_CALLS_MAX: usize = 128;
