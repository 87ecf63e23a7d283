//! Asks the leader's central allocator for the credit that this voter's allocator lacks.

use super::{Quota, VOTERS_CHECKED_EACH};
use ::quota::reserve::SilenceReport;
use ::quota::{Ask, Message, Share};
use client::{Dialer, WarmChannel};
use quota_client::{AllocatorClient, exchange_with_leader};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::debug;

impl Quota {
    /// Exchanges messages with whichever voter leads.
    pub(super) async fn follow(&self, dialer: &Dialer) {
        let mut standing = self.0.metering.standing();
        let mut channels = BTreeMap::new();
        loop {
            self.connect_to_members(dialer, &mut channels);
            let leader = standing.borrow_and_update().leader;
            if let Some(channel) = leader.and_then(|leader| channels.get(&leader)).cloned() {
                let report = {
                    let own = &self.allocators().own;
                    own.allocator.report(own.now())
                };
                // Not before the next leader is known: the responses of this one may still be on their way.
                let another =
                    standing.wait_for(|standing| standing.leader.is_some_and(|id| Some(id) != leader));
                let keeping = async {
                    loop {
                        sleep(VOTERS_CHECKED_EACH).await;
                        self.connect_to_members(dialer, &mut channels);
                    }
                };
                let status = tokio::select! {
                    biased;
                    _ = another => Status::unavailable("the leader has changed"),
                    () = self.0.reopened.notified() => Status::unavailable("the voters have changed"),
                    status = keeping => status,
                    status = exchange_with_leader(channel, report, self) => status,
                };
                debug!(leader, %status, "central quota allocator lost");
                self.lost();
            }
            let changed = timeout(RETRY_EACH, standing.wait_for(|standing| standing.leader != leader));
            if changed.await.is_ok_and(|changed| changed.is_err()) {
                return std::future::pending().await;
            }
        }
    }

    /// Keeps a connection to each member, because any may lead next, and a handshake takes longer than requests wait.
    fn connect_to_members(&self, dialer: &Dialer, channels: &mut BTreeMap<u64, WarmChannel>) {
        let members = self.0.metering.members();
        channels.retain(|id, _| members.all.contains_key(id));
        for &id in members.all.keys() {
            let metering = self.0.metering.clone();
            // A member may be at one of several addresses.
            let place = move |failures: usize| {
                let places = metering.places(id);
                places.get(failures % places.len().max(1)).cloned()
            };
            channels.entry(id).or_insert_with(|| dialer.warm_channel_to(place));
        }
    }
}

impl AllocatorClient for Quota {
    fn asks(&self) -> Vec<Ask> {
        let own = &mut self.allocators().own;
        let now = own.now();
        let (asks, grants) = own.allocator.tick(now);
        own.send(grants, None);
        asks
    }

    /// A voter without a leader must learn at once that there is one.
    fn is_idle(&self) -> bool {
        let own = &self.allocators().own.allocator;
        own.is_idle() && !own.is_orphan()
    }

    fn silence(&self) -> SilenceReport {
        let allocators = self.allocators();
        let own = allocators.holders.silence(&allocators.shares, self.0.opened.elapsed());
        SilenceReport { own, all: allocators.silence_of_all }
    }

    async fn is_urgent(&self) {
        self.0.needs_credit.notified().await;
    }

    fn lost(&self) {
        let own = &mut self.allocators().own;
        let now = own.now();
        let grants = own.allocator.lost_parent(now);
        own.send(grants, None);
    }

    fn granted(&self, Message { grants, round_trip, levels }: Message, _share: Option<Share>) {
        let specs = self.specs(grants.iter().map(|grant| &grant.limit), raft::now());
        let mut allocators = self.allocators();
        allocators.serves_edges = true;
        let own = &mut allocators.own;
        let now = own.now();
        own.allocator.parent_told(round_trip, levels.as_ref(), now);
        if own.allocator.is_orphan() {
            own.allocator.found_parent(now);
        }
        let mut to_edges = Vec::new();
        for (grant, spec) in grants.iter().zip(specs) {
            match spec {
                Some(spec) => to_edges.extend(own.allocator.granted(grant, spec, now)),
                None => own.allocator.limit_deleted(&grant.limit),
            }
        }
        own.send(to_edges, None);
    }
}

const RETRY_EACH: Duration = Duration::from_millis(100);
