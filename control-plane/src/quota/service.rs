//! The gRPC service that edges and voters ask for credit: one stream in each direction.

use super::connections::{Connections, Messages};
use super::{Allocators, Quota};
use crate::authorise::caller;
use ::quota::reserve::{Silence, SilenceReport};
use ::quota::{Ask, ClientId, Receipt};
use identity::{Name, Role};
use proto::v1;
use quota_client::{amount_from_wire, ask_from_wire, report_from_wire};
use std::time::Duration;
use tonic::{Request, Response, Status, Streaming};

/// The allocator that a client is connected to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Target {
    /// This voter's own, for edges.
    Own,
    /// The central one, for voters.
    Central,
}

#[tonic::async_trait]
impl v1::quota_server::Quota for Quota {
    type ExchangeStream = Messages;

    async fn exchange(
        &self,
        request: Request<Streaming<v1::QuotaAsks>>,
    ) -> Result<Response<Messages>, Status> {
        let (target, client, messages) = self.connect(caller(&request)?)?;
        let (quota, mut asks) = (self.clone(), request.into_inner());
        let stop = self.0.stop.clone();
        self.0.tasks.spawn(async move {
            let receiving = async {
                // A silent client is gone, or does not receive either.
                while let Ok(Ok(Some(message))) = tokio::time::timeout(SILENCE_MAX, asks.message()).await {
                    if quota.receive(target, client, &message).is_none() {
                        break;
                    }
                }
            };
            stop.run_until_cancelled(receiving).await;
            if let Some(connections) = quota.allocators().get(target) {
                connections.disconnect(client);
            }
        });
        Ok(Response::new(messages))
    }

    async fn pay(&self, request: Request<v1::QuotaPayment>) -> Result<Response<v1::QuotaPaid>, Status> {
        self.draw_debts(request.get_ref().debts.iter().filter_map(amount_from_wire).collect()).await?;
        Ok(Response::new(v1::QuotaPaid {}))
    }
}

impl Quota {
    fn connect(&self, name: Name) -> Result<(Target, ClientId, Messages), Status> {
        let target = if name.role == Role::Edge { Target::Own } else { Target::Central };
        let mut allocators = self.allocators();
        if target == Target::Own && !allocators.serves_edges {
            return Err(Status::unavailable("no leader for quotas; continue with this edge's own share"));
        }
        let connections = allocators
            .get(target)
            .ok_or_else(|| Status::failed_precondition("this voter is not the leader"))?;
        let (client, messages) = connections.connect(name)?;
        if target == Target::Central {
            self.find_own_client(connections);
        }
        Ok((target, client, messages))
    }

    /// Handles a client's message; `None` if the client was disconnected or its allocator is closed.
    fn receive(&self, target: Target, client: ClientId, message: &v1::QuotaAsks) -> Option<()> {
        let asks: Vec<Ask> = message.asks.iter().filter_map(ask_from_wire).collect();
        let specs = self.specs(asks.iter().map(|ask| &ask.limit), raft::now());
        let is_urgent = asks.iter().any(|ask| ask.need > 0 || ask.returned > 0)
            || specs.iter().flatten().any(|spec| !spec.is_split);
        let overdrawn = if target == Target::Central { self.overdrawn(&asks, &specs) } else { Vec::new() };
        let mut allocators = self.allocators();
        let Allocators { own, central, shares, .. } = &mut *allocators;
        let connections = match target {
            Target::Own => own,
            Target::Central => &mut central.as_mut()?.connections,
        };
        let wakes = !asks.is_empty() && connections.allocator.is_idle();
        let now = connections.now();
        let connected = connections.clients.get_mut(&client)?;
        let silence = |millionths, ms: u32| Silence { millionths, longest: Duration::from_millis(ms.into()) };
        connected.silence = Some(SilenceReport {
            own: silence(message.silent_millionths, message.silent_ms),
            all: silence(message.all_silent_millionths, message.all_silent_ms),
        });
        let sent = connected.sent_at(message.heard);
        let idle = Duration::from_millis(message.heard_ms_ago.into());
        let receipt = Receipt {
            round_trip: sent.map(|sent| sent.elapsed().saturating_sub(idle)),
            levels_seen: message.levels_seen,
            report: message.report.as_ref().map(report_from_wire),
        };
        // The next message of the edge is soon enough if the list is being changed.
        if target == Target::Own
            && let Some(list) = self.0.drawn.try_lock()
        {
            connected.tell_drawn(&list);
        }
        // A share stays withheld for minutes after its edge has left, so an edge that only visits gets none.
        connected.is_at_home |= message.is_home;
        if target == Target::Own
            && (connected.is_at_home || connected.name.region == self.0.region)
            && let Some(sent) = sent
        {
            let edge = format!("{}/{}", connected.name.region, connected.name.name);
            let is_current = message.heard >= connected.share_since && connected.share.is_some();
            shares.received(&edge, is_current, sent.saturating_duration_since(self.0.opened));
            let share = shares.assign(&edge);
            if connected.share != Some(share) {
                (connected.share, connected.share_since) = (Some(share), connected.number + 1);
            }
        }
        let mut grants = Vec::new();
        for (at, (ask, spec)) in asks.iter().zip(specs).enumerate() {
            if let (Some(spec), Some(&Some(unused))) = (spec, overdrawn.get(at)) {
                connections.allocator.overdrawn(&ask.limit, spec, unused, now);
            }
            match spec {
                Some(spec) => grants.extend(connections.allocator.ask(client, message.seen, ask, spec, now)),
                // The limit was deleted, or is not known here yet.
                None => grants.push(connections.allocator.unknown_limit(client, &ask.limit, now)),
            }
        }
        grants.extend(connections.allocator.received(client, &receipt, now));
        connections.send(grants, Some(client));
        match target {
            Target::Own if is_urgent || wakes => self.0.needs_credit.notify_one(),
            Target::Central if wakes => self.0.needs_tick.notify_one(),
            Target::Own | Target::Central => {}
        }
        Some(())
    }
}

impl Allocators {
    fn get(&mut self, target: Target) -> Option<&mut Connections> {
        match target {
            Target::Own => Some(&mut self.own),
            Target::Central => self.central.as_mut().map(|central| &mut central.connections),
        }
    }
}

/// A client sends at least three messages a second.
const SILENCE_MAX: Duration = Duration::from_millis(1_500);
