//! Relays a realtime session between the WebSockets of its client and of one server.
//!
//! Admission has reserved ten seconds of audio. Whenever more than that is unpaid, it is taken from the limits before the
//! server gets it. So a limit ends a session, and the reservation always covers the rest. What a server has delivered is
//! recorded before any limit is asked, so it is billed also if it ends the session.

use super::fix_version;
use super::keep_alive::KeepAlive;
use crate::Edge;
use crate::base::outcome::{Cause, Ended};
use crate::base::parse;
use crate::base::quota::charge::{ExpectedUse, Used};
use crate::base::quota::estimate::{Expected, Tokens};
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::base::tenant_table::Caller;
use crate::steps::admit;
use crate::steps::admitted::Admitted;
use crate::steps::attempts::Attempts;
use crate::steps::attempts::attempt::pass_through::{JSON, PassThroughRequest};
use crate::steps::attempts::lease::Lease;
use crate::steps::attempts::session::BegunSession;
use crate::steps::authorize::{Authorized, Proof};
use crate::steps::recipient::Recipient;
use crate::steps::record::Record;
use crate::steps::request::body_bytes::{BODY_BYTES_MAX, BodyBytes};
use crate::steps::request::upgrade::{Closing, Upgrade, poll_message};
use crate::steps::response::progress::Delivered;
use bytes::Bytes;
use futures_util::future::join;
use openai::BadRequest;
use openai::realtime::{self, Session};
use parking_lot::Mutex;
use rollout::tally::End;
use routing::{NodeHealth, Outcome};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use types::intent::{GuardMode, Limit};
use types::money::TOKENS_PER_SECOND;
use types::{Money, TenantName};
use websocket::{Broken, CloseCode, Message, Outbox, WebSocket};

/// A client's request for a session, which has not been accepted yet.
pub(crate) struct RealtimeRequest<'a> {
    pub(crate) caller: &'a Authorized,
    /// The name that the client has used.
    pub(crate) model: String,
    /// Its URL has `intent=transcription`.
    pub(crate) is_transcription: bool,
    pub(crate) upgrade: Upgrade,
    pub(crate) held: &'a mut BodyBytes,
}

struct Relay<'a, 'r> {
    edge: &'a Edge,
    admitted: &'a Admitted,
    proof: Proof,
    /// As of the latest check, so that changed limits apply.
    caller: Caller,
    lease: &'a Lease<'a>,
    record: &'a mut Record<'r>,
    held: &'a mut BodyBytes,
    client: WebSocket,
    server: WebSocket,
    /// Shared with the threads that read large messages.
    session: Arc<Mutex<Session>>,
    paid: Tokens,
    began: Instant,
    heard: Instant,
    /// When the server has last sent a message, or did not look frozen.
    server_alive: Instant,
}

enum Event {
    Client(Result<Message, Closing>),
    Server(Result<Message, Broken>),
}

/// The client gets its WebSocket only once a server has accepted one.
pub(super) async fn relay_realtime(
    recipient: &mut Recipient<'_>,
    attempts: &mut Attempts<'_>,
    RealtimeRequest { caller, model, is_transcription, upgrade, held }: &mut RealtimeRequest<'_>,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    let (edge, admitted) = (attempts.edge, attempts.admitted);
    let request = PassThroughRequest {
        path: realtime::PATH,
        content_type: JSON.to_owned(),
        model: model.clone(),
        work: None,
        is_transcription: *is_transcription,
    };
    let begun = KeepAlive::for_whole()
        .during(recipient, Box::pin(attempts.begin_session(&request, BODY_BYTES_MAX)))
        .await;
    record.attempted(attempts.count(), attempts.node());
    let BegunSession { mut lease, server, first } = begun??;
    let proof = caller.proof();
    let caller = edge.check_again(&proof, caller.origin.clone())?;
    if admitted.plan.is_some() {
        fix_version(edge, recipient, admitted, record).await?;
    }
    record.served_by(&lease.node.region);
    let client = upgrade.accept(recipient.client().ok_or(Stop::ClientGone)?, record.request_id()).await?;
    let _open = edge.metrics.websockets.guard();
    let session = Session::new(model.clone(), lease.served_name().unwrap_or_default());
    let (paid, began) = (Tokens { prompt: 0, output: 0 }, Instant::now());
    let mut relay = Relay {
        edge,
        admitted,
        proof,
        caller,
        lease: &lease,
        record,
        held,
        client,
        server,
        session: Arc::new(Mutex::new(session)),
        paid,
        began,
        heard: began,
        server_alive: began,
    };
    let Closing { code, reason } = relay.run(first).await;
    let Relay { client, server, .. } = relay;
    if record.ended() != Ended::Broken && code != CloseCode::Abnormal {
        record.delivered(record.so_far(), Ended::Complete);
    }
    if record.ended() == Ended::Broken {
        lease.judge(End::Lost);
    } else if record.so_far().completion_tokens > 0 {
        lease.completed(realtime::PATH);
        lease.judge(End::Good);
    }
    // A client may be able to make a server hang up. Probes find out whether it is broken.
    lease.end(if record.ended() == Ended::Broken { Outcome::Unknown } else { Outcome::Served });
    admitted.free_reserved();
    join(client.close(code, &reason), server.close(CloseCode::Normal, "")).await;
    Ok(())
}

/// No guard can check a session, so none may apply that would block anything.
pub(crate) fn check_guards(edge: &Edge, caller: &Caller) -> Result<(), Refusal> {
    let guards = if caller.is_guarded(&edge.region) { caller.guards(&edge.region) } else { Some(Vec::new()) };
    let guards = guards.ok_or(Refusal::GuardUnavailable)?;
    if guards.iter().any(|it| [it.guard.input, it.guard.output].contains(&GuardMode::Block)) {
        Err(BadRequest::NotOffered { param: "realtime".to_owned(), reason: UNCHECKED }.into())
    } else {
        Ok(())
    }
}

impl Relay<'_, '_> {
    async fn run(&mut self, first: Option<Result<Message, Broken>>) -> Closing {
        let (edge, lease) = (self.edge, self.lease);
        let (mut lost, mut drain) =
            (pin!(edge.until_lost(&lease.node, || true)), pin!(edge.drain.cancelled()));
        let mut checks = tokio::time::interval(CHECK_EVERY);
        self.record_usage();
        if let Some(first) = first
            && let Err(closing) = self.pass_on(Event::Server(first)).await
        {
            return closing;
        }
        loop {
            let step = tokio::select! {
                biased;
                _ = checks.tick() => self.check(),
                () = &mut drain => Err(Closing::new(CloseCode::Restart, "this edge is shutting down")),
                () = &mut lost => Err(self.lost()),
                event = poll_fn(|cx| self.poll_event(cx)) => self.pass_on(event).await,
            };
            if let Err(closing) = step {
                return closing;
            }
        }
    }

    /// Each side is read only while the other one keeps up.
    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        if let Poll::Ready(Err(broken)) = self.client.poll_send(cx) {
            return Poll::Ready(Event::Client(Err(broken.into())));
        }
        // A server that has hung up may have said why, so only reading finds that it is gone.
        let is_gone = matches!(self.server.poll_send(cx), Poll::Ready(Err(_)));
        if !self.client.outbox().has_room() {
            return Poll::Pending;
        }
        match self.server.poll_receive(cx) {
            Poll::Ready(message) => Poll::Ready(Event::Server(message)),
            Poll::Pending if is_gone || !self.server.outbox().has_room() => Poll::Pending,
            Poll::Pending => poll_message(&mut self.client, self.held, 0, cx).map(Event::Client),
        }
    }

    async fn pass_on(&mut self, event: Event) -> Result<(), Closing> {
        self.heard = Instant::now();
        match event {
            Event::Client(Ok(Message::Text(text))) => {
                let text = Bytes::from(text);
                match self.read(&text, Session::read_client).await {
                    Ok(instead) => {
                        self.pay().await?;
                        self.record_usage();
                        let left_out = self.session.lock().take_left_out();
                        if let Some(bad) = left_out {
                            self.reject(&text, bad).await;
                        }
                        send(&self.admitted.tenant, self.server.outbox(), instead.map_or(text, Bytes::from))
                            .await;
                    }
                    Err(bad) => self.reject(&text, bad).await,
                }
            }
            Event::Client(Ok(Message::Binary(_))) => {
                return Err(Closing::new(CloseCode::Unsupported, "send audio as Base64 in JSON"));
            }
            Event::Client(Err(closing)) => return Err(closing),
            Event::Server(Ok(Message::Text(text))) => {
                self.server_alive = self.heard;
                let text = Bytes::from(text);
                self.read(&text, Session::read_server).await;
                send(&self.admitted.tenant, self.client.outbox(), text).await;
                self.record_usage();
                self.pay().await?;
            }
            Event::Server(Ok(Message::Binary(bytes))) => self.client.outbox().binary(&bytes),
            Event::Server(Err(Broken::Closed(code))) => {
                return Err(match code.unwrap_or(CloseCode::Normal) {
                    CloseCode::Away | CloseCode::Error | CloseCode::Restart | CloseCode::Again => self.lost(),
                    code => Closing::new(code, "the server has ended the session"),
                });
            }
            Event::Server(Err(_)) => return Err(self.lost()),
        }
        Ok(())
    }

    /// Lets the session read a message, in its tenant's turn if that is large.
    async fn read<T: Send + 'static>(&mut self, message: &Bytes, read: fn(&mut Session, &[u8]) -> T) -> T {
        let session = self.session.clone();
        parse::read_at_cost(&self.admitted.tenant, REWRITE_COST, message, move |message| {
            read(&mut session.lock(), message)
        })
        .await
    }

    /// Takes from the limits what the session has used or is about to use, unless one has no room for it.
    async fn pay(&mut self) -> Result<(), Closing> {
        let (prompt, output) = self.session.lock().tokens(TOKENS_PER_SECOND);
        let price = self.admitted.price;
        let unpaid = Tokens {
            prompt: prompt.saturating_sub(self.paid.prompt),
            output: output.saturating_sub(self.paid.output),
        };
        if unpaid.total() <= RESERVED_TOKENS {
            return Ok(());
        }
        let expected = ExpectedUse {
            model: self.admitted.model.as_str(),
            requests: 0,
            tokens: Expected::exactly(unpaid),
            price,
        };
        let reservation = self.edge.reserve(&self.caller, expected).await.map_err(|mut over| {
            // The reservation that it could wait for is this session's own.
            over.wait.take_if(|_| over.limit == Limit::BudgetPerMonth);
            self.refuse(&over.into())
        })?;
        let used = |tokens: Tokens| {
            let cost = price.map_or(Money(0), |price| price.cost(tokens.prompt, 0, tokens.output));
            Used { requests: 0, tokens: tokens.total(), cost }
        };
        reservation.settle(used(unpaid));
        self.paid =
            Tokens { prompt: self.paid.prompt + unpaid.prompt, output: self.paid.output + unpaid.output };
        self.record.paid(used(self.paid));
        self.record_usage();
        // This writes the audio so far to the usage log, in case the edge dies.
        self.record.served_by(&self.lease.node.region);
        Ok(())
    }

    fn record_usage(&mut self) {
        let (prompt, output) = self.session.lock().tokens(TOKENS_PER_SECOND);
        let delivered = Delivered {
            prompt_tokens: prompt,
            is_prompt_estimated: true,
            completion_tokens: output,
            ..Delivered::default()
        };
        self.record.delivered(delivered, Ended::ClientGone);
    }

    /// Ends a session that would not be admitted now, or is too old. A token's expiry ends none.
    fn check(&mut self) -> Result<(), Closing> {
        let (edge, node) = (self.edge, &self.lease.node);
        if !self.may_stay().map_err(|refusal| self.refuse(&refusal))? {
            return Err(Closing::new(CloseCode::Restart, "the server is being drained"));
        }
        if !edge.health().node(node).is_some_and(NodeHealth::is_frozen) {
            self.server_alive = Instant::now();
        } else if self.server_alive.elapsed() >= FROZEN_MAX {
            return Err(self.lost());
        }
        if self.began.elapsed() >= CONNECTION_MAX {
            return Err(Closing { code: CloseCode::Normal, ..self.refuse(&TOO_OLD) });
        }
        match self.heard.elapsed() >= SILENCE_MAX {
            true if self.client.outbox().has_room() && !self.server.outbox().has_room() => Err(self.lost()),
            true => Err(Closing::new(CloseCode::Normal, "no message for 60 s")),
            false => Ok(()),
        }
    }

    /// Fails if its caller is no longer let in. False if only its server may no longer be used.
    fn may_stay(&mut self) -> Result<bool, Refusal> {
        let Self { edge, admitted, lease, .. } = *self;
        self.caller = edge.check_again(&self.proof, self.caller.origin.clone())?;
        let table = edge.routing_table()?;
        check_guards(edge, &self.caller)?;
        admit::model(&table, &self.caller, admitted.model.as_str())?;
        let residency = edge.tenants.residency(&admitted.tenant);
        let regions = admitted.regions(&table, &residency);
        Ok(!table.is_drained(&lease.node)
            && regions.is_none_or(|regions| regions.contains(&lease.node.region)))
    }

    fn lost(&mut self) -> Closing {
        self.record.broken(Cause::StreamInterrupted);
        Closing::new(CloseCode::Restart, "the server is lost; open a new session")
    }

    fn refuse(&self, refusal: &Refusal) -> Closing {
        self.tell(refusal, None);
        Closing::new(CloseCode::Policy, &refusal.to_string())
    }

    async fn reject(&mut self, message: &Bytes, bad: openai::BadRequest) {
        let about = parse::read(&self.admitted.tenant, message, realtime::event_id).await;
        self.tell(&bad.into(), about.as_deref());
    }

    /// `about` is the id of the client's event that has caused it.
    fn tell(&self, refusal: &Refusal, about: Option<&str>) {
        let (status, error) = refusal.to_client();
        let id = format!("event_{:016x}", crate::base::random::seed());
        self.client.outbox().text(&[realtime::error_event(&id, status, &error, about).as_bytes()]);
    }
}

/// A large message is masked and copied in its tenant's turn. Nothing else uses the outbox meanwhile.
async fn send(tenant: &TenantName, outbox: &Arc<Outbox>, text: Bytes) {
    let outbox = outbox.clone();
    parse::work(tenant, text.len(), move || outbox.text(&[&text])).await;
}

/// A client's event is parsed twice, and written again.
const REWRITE_COST: usize = 4;
pub(crate) const RESERVED_TOKENS: u64 = 10 * TOKENS_PER_SECOND;
/// As at OpenAI. It bounds how long a connection can stay with one edge and one version.
pub(crate) const CONNECTION_MAX: Duration = Duration::from_secs(3600);
pub(crate) const TOO_OLD: Refusal = Refusal::ConnectionEnds("it is 60 minutes old");
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// A session cannot be resumed, so a server that is only overloaded gets more time than for a stream.
const FROZEN_MAX: Duration = Duration::from_secs(10);
const CHECK_EVERY: Duration = Duration::from_secs(1);
const UNCHECKED: &str = "a guard of this tenant or region cannot check audio";
