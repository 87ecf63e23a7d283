//! Makes the calls of one response.
//!
//! A call is first admitted, and is sent only when its owner says so. In between, a background response stores that it is
//! about to be sent. No call is ever sent twice from here.

mod files;

use super::bill::{CallBill, Charge};
use super::table::{self, KnownTool};
use crate::Edge;
use crate::base::decision_log::Event;
use crate::base::origin::Origin;
use crate::base::origin::hosted::HostedResponse;
use crate::base::parse;
use crate::base::random;
use crate::base::refusal::Refusal;
use crate::features::guards::screen::results::ResultGuard;
use crate::steps::authorize::{Authorized, Proof};
use bytes::Bytes;
use mcp::{Endpoint, Failure, Output, Session};
use openai::hosted::{CallFailure, CallResult};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use telemetry::dependency::{Service, Tries};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tools::result;
use tools::rounds::{Action, Call};
use types::{RequestId, ToolName};
use usage::{Outcome, Record};

/// Dropping it cancels the calls, and ends their sessions.
pub(crate) struct ToolCalls {
    context: Arc<CallContext>,
    /// One for all rounds, so that a masked value keeps its placeholder. `None` before the first calls.
    guard: Option<Arc<ResultGuard>>,
    waiting: VecDeque<Call>,
    running: JoinSet<CallStep>,
}

pub(crate) enum CallStep {
    /// It waits for [`ToolCalls::send`].
    Admitted(Box<AdmittedCall>),
    Ended(EndedCall),
}

pub(crate) struct AdmittedCall {
    call: Call,
    bill: CallBill,
    began: Instant,
    pub(crate) is_repeatable: bool,
}

pub(crate) struct EndedCall {
    pub(crate) number: usize,
    pub(crate) result: CallResult,
    /// For a job, which has to write them.
    pub(crate) bills: Vec<Record>,
}

/// What all calls of a response share.
struct CallContext {
    edge: Arc<Edge>,
    proof: Proof,
    origin: Origin,
    response: Arc<HostedResponse>,
    /// A session belongs to one response, so a server cannot mix up two users.
    sessions: Mutex<BTreeMap<ToolName, Arc<SessionSlot>>>,
    /// The numbers of the calls that have gone to their servers.
    sent: Mutex<BTreeSet<usize>>,
}

/// With the settings by which it was opened.
type SessionSlot = tokio::sync::Mutex<Option<(Arc<KnownTool>, Arc<Session>)>>;

/// How a call has ended, for its tenant and for operators.
struct Verdict {
    result: CallResult,
    outcome: &'static str,
    /// It never quotes arguments or results.
    why: String,
}

impl ToolCalls {
    pub(crate) fn new(edge: &Arc<Edge>, proof: Proof, origin: Origin, response: Arc<HostedResponse>) -> Self {
        let (sessions, sent) = Default::default();
        let context = CallContext { edge: edge.clone(), proof, origin, response, sessions, sent };
        Self { context: Arc::new(context), guard: None, waiting: VecDeque::new(), running: JoinSet::new() }
    }

    /// Begins the calls of a round. `chat` is that round's.
    pub(crate) fn start(&mut self, calls: Vec<Call>, chat: Bytes) {
        self.guard.get_or_insert_with(|| Arc::new(ResultGuard::new(chat)));
        self.waiting.extend(calls);
    }

    /// `None` if no call is left, or one has panicked. It is safe to cancel.
    pub(crate) async fn next(&mut self) -> Option<CallStep> {
        while self.running.len() < RUNNING_MAX
            && let Some(call) = self.waiting.pop_front()
        {
            self.running.spawn(self.context.clone().admit(call));
        }
        self.running.join_next().await?.ok()
    }

    pub(crate) fn send(&mut self, call: Box<AdmittedCall>) {
        self.running.spawn(self.context.clone().send(call, self.guard.clone().unwrap_or_default()));
    }

    /// Whether the tool of a call may be called a second time now.
    pub(crate) fn is_repeatable(&self, call: &Call) -> bool {
        self.context.check(call).is_ok_and(|(_, known)| is_repeatable(known.as_deref()))
    }

    /// Cancels all calls, and returns the numbers of those that have gone to their servers.
    pub(crate) fn cancel(mut self) -> BTreeSet<usize> {
        self.running.abort_all();
        self.context.sent.lock().clone()
    }

    /// Ends a call that another edge may have sent.
    pub(crate) fn give_up(&self, call: &Call, why: &str) -> CallResult {
        let verdict = Verdict { result: result::unknown(), outcome: "unknown", why: why.to_owned() };
        self.context.end(call, Instant::now(), verdict, Vec::new()).result
    }
}

impl AdmittedCall {
    pub(crate) fn number(&self) -> usize {
        self.call.number
    }

    pub(crate) fn bill_if_lost(&self) -> Record {
        self.bill.if_lost()
    }
}

impl CallContext {
    /// Waits a while for limits, since the client cannot retry without repeating earlier calls.
    async fn admit(self: Arc<Self>, call: Call) -> CallStep {
        let began = Instant::now();
        let refused = loop {
            let (caller, known) = match self.check(&call) {
                Ok(allowed) => allowed,
                Err(why) => break why,
            };
            let charge = match &known {
                Some(known) => Charge::for_tool(&known.tool),
                None => Charge::for_search(RequestId::from_random(random::bytes())),
            };
            match CallBill::open(&self.edge, &caller, charge.within(&self.response)).await {
                Ok(bill) => {
                    let is_repeatable = is_repeatable(known.as_deref());
                    return CallStep::Admitted(Box::new(AdmittedCall { call, bill, began, is_repeatable }));
                }
                Err(refusal) => match pause_after(&refusal, began) {
                    Some(pause) => sleep(pause).await,
                    None => break refusal.to_string(),
                },
            }
        };
        CallStep::Ended(self.end(&call, began, Verdict::refused(refused), Vec::new()))
    }

    async fn send(self: Arc<Self>, admitted: Box<AdmittedCall>, guard: Arc<ResultGuard>) -> CallStep {
        let AdmittedCall { call, mut bill, began, .. } = *admitted;
        let mut bills = Vec::new();
        // A store may have held the call up since its admission.
        let (verdict, outcome) = match self.check(&call) {
            Err(why) => (Verdict::refused(why), Outcome::Failed),
            Ok((caller, None)) => {
                self.note_sent(&call, &mut bill);
                bill.settle_now();
                Box::pin(self.search_vector_stores(&call, &caller, &guard, &mut bills)).await
            }
            Ok((caller, Some(known))) => match self.exchange(&call, &caller, &known, &mut bill).await {
                Ok(output) => {
                    let outcome = if output.is_error { Outcome::Failed } else { Outcome::Complete };
                    (self.read(&call, &caller, output, &guard).await, outcome)
                }
                Err(verdict) => (verdict, Outcome::Failed),
            },
        };
        bills.extend(bill.close(outcome));
        CallStep::Ended(self.end(&call, began, verdict, bills))
    }

    fn note_sent(&self, call: &Call, bill: &mut CallBill) {
        bill.note_sent();
        self.sent.lock().insert(call.number);
    }

    /// Key, tenant and tool may each have changed since the response began. A search of vector stores has no tool.
    fn check(&self, call: &Call) -> Result<(Authorized, Option<Arc<KnownTool>>), String> {
        let decision = self.response.decision.clone();
        let caller = self.edge.authorize_again(&self.proof, self.origin.clone(), decision);
        let caller = caller.map_err(|refusal| refusal.to_string())?;
        if call.action == Action::SearchVectorStores {
            return Ok((caller, None));
        }
        let has_call =
            |known: &Arc<KnownTool>| known.tool.name == call.tool && call.action.is_of(&known.tool);
        let known = self.edge.tools.of_tenant(&caller).into_iter().find(has_call);
        let known = known.ok_or("this tenant may no longer use it")?;
        match table::access(&caller).obstacle(&known.tool) {
            Some(why) => Err(why.to_owned()),
            None => Ok((caller, Some(known))),
        }
    }

    async fn exchange(
        &self,
        call: &Call,
        caller: &Authorized,
        known: &Arc<KnownTool>,
        bill: &mut CallBill,
    ) -> Result<Output, Verdict> {
        let failed = |failure: Failure, result, outcome| {
            let why = failure.to_string();
            self.report(Service::ToolResponds, call, caller, Tries::BAD, &why);
            Verdict { result, outcome, why }
        };
        let slot = self.sessions.lock().entry(call.tool.clone()).or_default().clone();
        let session = session(&slot, known, caller).await.map_err(|failure| {
            failed(failure, result::failure(CallFailure::Unavailable, "it cannot be reached."), "failed")
        })?;
        // The same at each edge, so that a server can tell a repetition.
        let id = format!("{}-{}", self.response.id, call.number);
        let function = match &call.action {
            Action::Function(name) => name.clone(),
            _ => known.tool.calls.first().cloned().unwrap_or_default(),
        };
        self.note_sent(call, bill);
        let output = session.call(function, call.arguments.clone(), id).await.map_err(|failure| {
            // Its server may have restarted.
            self.sessions.lock().remove(&call.tool);
            if failure.is_rejection() {
                let why = format!("it has not run the call, because {failure}.");
                return failed(failure, result::failure(CallFailure::Unavailable, &why), "failed");
            }
            failed(failure, result::unknown(), "unknown")
        })?;
        self.report(Service::ToolResponds, call, caller, Tries::GOOD, "");
        self.report(
            Service::ToolSucceeds,
            call,
            caller,
            if output.is_error { Tries::BAD } else { Tries::GOOD },
            "",
        );
        Ok(output)
    }

    /// Neither model nor client gets anything of a tool's text that guards have not passed.
    async fn read(&self, call: &Call, caller: &Authorized, output: Output, guard: &ResultGuard) -> Verdict {
        let Output { text, is_error } = output;
        if call.action == Action::FileSearch && !is_error {
            return Box::pin(self.read_files(call, caller, text, guard)).await;
        }
        let is_search = call.action == Action::WebSearch;
        let mut text =
            parse::work(&caller.tenant, text.len(), move || result::shortened(&text, is_search)).await;
        if caller.is_guarded(&self.edge.region) {
            text = match guard.check(&self.edge, caller, text).await {
                Ok(text) => text,
                Err(refusal) => return Verdict::unchecked(&refusal),
            };
        }
        if is_error {
            let why = "it has responded with an error".to_owned();
            return Verdict {
                result: result::failure(CallFailure::Unavailable, &text),
                outcome: "failed",
                why,
            };
        }
        Verdict { result: result::success(&text, is_search), outcome: "succeeded", why: String::new() }
    }

    fn end(&self, call: &Call, began: Instant, verdict: Verdict, bills: Vec<Record>) -> EndedCall {
        let Verdict { result, outcome, why } = verdict;
        self.edge.metrics.tool_calls.with_label_values(&[call.tool.as_str(), outcome]).inc();
        self.response.decision.add(Event::ToolCall {
            tool: call.tool.clone(),
            function: call.action.name().to_owned(),
            outcome: outcome.into(),
            took_ms: began.elapsed().as_millis() as u64,
            why,
        });
        EndedCall { number: call.number, result, bills }
    }

    fn report(&self, service: Service, call: &Call, caller: &Authorized, tries: Tries, why: &str) {
        let tenant = std::slice::from_ref(&caller.tenant);
        self.edge.telemetry.lock().dependencies.add(service, call.tool.as_str(), tries, tenant, why);
    }
}

impl Verdict {
    /// For a result that has not passed the guards.
    fn unchecked(refusal: &Refusal) -> Self {
        let why = match refusal {
            Refusal::Blocked(_) => "a guard has blocked its result.",
            _ => "a guard must check its result, and has given no verdict.",
        };
        Self {
            result: result::failure(CallFailure::Unavailable, why),
            outcome: "blocked",
            why: why.to_owned(),
        }
    }

    fn refused(why: String) -> Self {
        let result = result::failure(CallFailure::Unavailable, &format!("it was not called, because {why}."));
        Self { result, outcome: "refused", why }
    }
}

fn is_repeatable(known: Option<&KnownTool>) -> bool {
    known.is_none_or(|known| known.tool.repeatable)
}

/// How long a later round or a call waits before it asks again. `None` if it has to give up.
pub(crate) fn pause_after(refusal: &Refusal, began: Instant) -> Option<Duration> {
    refusal.retry_after().filter(|pause| began.elapsed() + *pause <= WAIT_MAX)
}

async fn session(
    slot: &SessionSlot,
    known: &Arc<KnownTool>,
    caller: &Authorized,
) -> Result<Arc<Session>, Failure> {
    let mut slot = slot.lock().await;
    let is_same =
        |own: &KnownTool| (&own.tool.url, &own.tool.secret) == (&known.tool.url, &known.tool.secret);
    if let Some((_, session)) = slot.as_ref().filter(|(own, _)| is_same(own)) {
        return Ok(session.clone());
    }
    let session = Arc::new(Session::open(Endpoint::new(&known.tool, table::headers(caller))?).await?);
    *slot = Some((known.clone(), session.clone()));
    Ok(session)
}

/// Of one response.
const RUNNING_MAX: usize = 4;
const WAIT_MAX: Duration = Duration::from_secs(30);
