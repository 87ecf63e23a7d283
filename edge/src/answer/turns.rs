//! The Responses API over a WebSocket. Each turn is a request of its own: authenticated, limited, guarded, resumed and
//! billed. The connection only orders them, and remembers the latest response of each lane.

use crate::Edge;
use crate::base::entrance::Entrance;
use crate::base::origin::Origin;
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::steps::authorize::Credential;
use crate::steps::recipient::Destination;
use crate::steps::recipient::turn::{Remembered, Turn};
use crate::steps::relay::realtime::{CONNECTION_MAX, TOO_OLD};
use crate::steps::request::Kind;
use crate::steps::request::body_bytes::BodyBytes;
use crate::steps::request::upgrade::{Closing, poll_message};
use crate::steps::sender::Sender;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use openai::responses::turn::{self, Lane};
use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::time::sleep;
use types::TenantName;
use websocket::{CloseCode, Message, WebSocket};

/// What the turns of a WebSocket take from the request that has opened it. Each is authorized again.
pub(super) struct Opener {
    pub(super) tenant: TenantName,
    pub(super) credential: String,
    pub(super) address: Option<SocketAddr>,
    pub(super) session: Option<u64>,
}

struct Connection<'a> {
    edge: &'a Arc<Edge>,
    opener: &'a Opener,
    socket: WebSocket,
    held: BodyBytes,
    /// The turns that run, and the timers. Only those that have been woken are polled.
    pending: FuturesUnordered<BoxFuture<'a, Event>>,
    busy: BTreeSet<Lane>,
    waiting: VecDeque<(Lane, turn::Turn)>,
    /// Oldest first.
    remembered: Vec<(Lane, Arc<Remembered>)>,
    /// The bytes of both lists.
    bytes: usize,
    /// Once it is set, the connection takes no new turns, and ends with its last one.
    leaving: Option<(CloseCode, Refusal)>,
}

enum Event {
    Received(Result<Message, Closing>),
    Ended(Box<Turn>, Option<Stop>),
    Leave(CloseCode, Refusal),
    KeepAlive,
}

pub(super) async fn serve(edge: &Arc<Edge>, socket: WebSocket, opener: &Opener, held: BodyBytes) {
    let _counted = (edge.metrics.websockets.guard(), edge.metrics.requests_in_flight.pause());
    let pending = FuturesUnordered::from_iter([
        edge.drain.cancelled().map(|()| Event::Leave(CloseCode::Restart, SHUTTING_DOWN)).boxed(),
        sleep(CONNECTION_MAX).map(|()| Event::Leave(CloseCode::Normal, TOO_OLD)).boxed(),
        sleep(edge.keep_alive).map(|()| Event::KeepAlive).boxed(),
    ]);
    let (busy, waiting, remembered, bytes, leaving) = Default::default();
    let mut connection =
        Connection { edge, opener, socket, held, pending, busy, waiting, remembered, bytes, leaving };
    let Closing { code, reason } = connection.run().await;
    // Turns that still run end now, as if their client had left.
    connection.pending.clear();
    connection.socket.close(code, &reason).await;
}

impl Connection<'_> {
    async fn run(&mut self) -> Closing {
        loop {
            match poll_fn(|cx| self.poll_event(cx)).await {
                Event::Received(Ok(Message::Text(text))) => {
                    let (lane, turn) =
                        Box::pin(parse::read(&self.opener.tenant, &text.into(), turn::Turn::parse)).await;
                    self.queue(lane, turn.map_err(Refusal::from));
                }
                Event::Received(Ok(Message::Binary(_))) => {
                    return Closing::new(CloseCode::Unsupported, "send JSON as text");
                }
                Event::Received(Err(closing)) => return closing,
                Event::Ended(_, Some(Stop::ClientGone)) => {
                    return Closing::new(CloseCode::Policy, "the client reads too slowly");
                }
                Event::Ended(turn, stop) => self.ended(*turn, stop),
                Event::Leave(code, why) => drop(self.leaving.get_or_insert((code, why))),
                Event::KeepAlive => {
                    self.socket.outbox().ping();
                    self.pending.push(sleep(self.edge.keep_alive).map(|()| Event::KeepAlive).boxed());
                }
            }
            self.start_turns();
            if let Some((code, why)) = self.leaving.as_ref().filter(|_| self.busy.is_empty()) {
                if *why == TOO_OLD {
                    self.tell(&Lane::default(), why);
                }
                return Closing::new(*code, &why.to_string());
            }
        }
    }

    /// Turns come first, so that what they write is sent in the same poll.
    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        if let Poll::Ready(Some(event)) = self.pending.poll_next_unpin(cx) {
            return Poll::Ready(event);
        }
        match self.socket.poll_send(cx) {
            Poll::Ready(Err(broken)) => Poll::Ready(Event::Received(Err(broken.into()))),
            // Otherwise a client that reads nothing could fill the memory with its errors.
            Poll::Pending if !self.socket.outbox().has_room() => Poll::Pending,
            _ => poll_message(&mut self.socket, &mut self.held, self.bytes, cx).map(Event::Received),
        }
    }

    fn queue(&mut self, lane: Lane, turn: Result<turn::Turn, Refusal>) {
        match (turn, &self.leaving) {
            (_, Some((_, why))) => self.tell(&lane, why),
            (Err(bad), _) => self.tell(&lane, &bad),
            _ if self.waiting.len() >= WAITING_MAX => self.tell(&lane, &Refusal::TooManyRequests),
            (Ok(turn), _) => self.waiting.push_back((lane, turn)),
        }
    }

    fn start_turns(&mut self) {
        while self.busy.len() < RUNNING_MAX
            && let Some(at) = self.waiting.iter().position(|(lane, _)| !self.busy.contains(lane))
            && let Some((lane, turn::Turn { generates, body })) = self.waiting.remove(at)
        {
            self.busy.insert(lane.clone());
            let earlier = self.remembered.iter().map(|(_, remembered)| remembered.clone()).collect();
            let mut turn = Box::new(Turn::new(self.socket.outbox().clone(), lane, earlier));
            let Self { edge, opener, .. } = *self;
            let sender = Sender {
                credential: Credential::Shown(&opener.credential),
                origin: Origin::Turn(opener.address),
                kind: if generates { Kind::Respond } else { Kind::WarmUp },
                session: opener.session,
                user: None,
                hosted: None,
            };
            self.pending.push(Box::pin(async move {
                let _in_flight = edge.metrics.requests_in_flight.guard();
                let ended = edge
                    .answer_without_client(Entrance::Turn, sender, body.into(), Destination::Turn(&mut turn))
                    .await;
                Event::Ended(turn, ended.err())
            }));
        }
        let waiting = self.waiting.iter().map(|(_, turn)| turn.body.len());
        self.bytes = waiting.chain(self.remembered.iter().map(|(_, remembered)| remembered.bytes())).sum();
    }

    fn ended(&mut self, Turn { lane, own, .. }: Turn, stop: Option<Stop>) {
        self.busy.remove(&lane);
        // Only a new connection can bring another key or token.
        if let Some(Stop::Refused(refusal)) =
            stop.filter(|it| matches!(it, Stop::Refused(it) if it.to_client().0 == 401))
        {
            self.leaving.get_or_insert((CloseCode::Policy, refusal));
        }
        // After a failure, the client may try again from the response before.
        let Some(own) = own.filter(|own| own.output.is_some()) else { return };
        self.remembered.retain(|(other, _)| *other != lane);
        if self.remembered.len() >= REMEMBERED_MAX {
            self.remembered.remove(0);
        }
        // A client whose response is not found sends the whole conversation.
        if self.held.can_spare(own.bytes()) {
            self.remembered.push((lane, Arc::new(own)));
        }
    }

    fn tell(&self, lane: &Lane, refusal: &Refusal) {
        let (status, error) = refusal.to_client();
        self.socket.outbox().text(&[lane.error(status, &[], &error).as_bytes()]);
    }
}

const SHUTTING_DOWN: Refusal = Refusal::ConnectionEnds("this edge is shutting down");
/// These two are OpenAI's limits.
const RUNNING_MAX: usize = 16;
const REMEMBERED_MAX: usize = 32;
const WAITING_MAX: usize = 64;
