//! Copies responses to the voters, and fetches them from there.

use super::store::StoredItems;
use super::{Items, ItemsId, MESSAGE_BYTES_MAX, items_of, items_wire, owner_wire};
use crate::{Dialer, VoterAddress, VoterList};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use identity::Name;
use parking_lot::Mutex;
use proto::v1;
use proto::v1::responses_client::ResponsesClient;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use types::{Owner, RegionName};

pub struct Remote {
    dialer: Dialer,
    voters: VoterList,
    channels: Mutex<Vec<(VoterAddress, Channel)>>,
    /// A permit for each byte that is on its way, so that a slow voter cannot fill this edge's memory.
    sending: Arc<Semaphore>,
    /// It runs the connections, so that no worker of the edge encodes a large message.
    runtime: Handle,
}

/// A voter that may have a response has not answered.
#[derive(Debug)]
pub struct Unreachable;

impl Remote {
    /// Needs a tokio runtime.
    pub fn new(dialer: Dialer, voters: VoterList) -> Self {
        Self {
            dialer,
            voters,
            channels: Mutex::default(),
            sending: Arc::new(Semaphore::new(SENDING_BYTES_MAX)),
            runtime: Handle::current(),
        }
    }

    /// Sends copies to all voters in `regions` (`None` = all). Returns whether one has confirmed it within `wait`; the
    /// others still get theirs.
    pub async fn keep(
        &self,
        owner: &Owner,
        items: &[Items],
        regions: Option<&[RegionName]>,
        wait: Duration,
    ) -> bool {
        let request = v1::KeepRequest {
            owner: Some(owner_wire(owner)),
            items: items.iter().cloned().map(items_wire).collect(),
            age_ms: 0,
        };
        let bytes = items.iter().map(|(_, json)| json.len()).sum::<usize>().try_into().unwrap_or(u32::MAX);
        let send = |(_, mut voter): (_, ResponsesClient<Channel>)| {
            let (request, permit) =
                (request.clone(), self.sending.clone().try_acquire_many_owned(bytes).ok()?);
            Some(tokio::spawn(async move {
                let _permit = permit;
                matches!(timeout(CALL_MAX, voter.keep(request)).await, Ok(Ok(_)))
            }))
        };
        let copies: FuturesUnordered<_> = self.voters_in(regions).into_iter().filter_map(send).collect();
        timeout(wait, copies.any(|is_kept| std::future::ready(matches!(is_kept, Ok(true)))))
            .await
            .unwrap_or(false)
    }

    /// Returns those of `ids` that a voter in `regions` has.
    pub async fn fetch(
        &self,
        owner: &Owner,
        ids: &[ItemsId],
        regions: Option<&[RegionName]>,
    ) -> Result<Vec<Items>, Unreachable> {
        let request = v1::FetchRequest {
            owner: Some(owner_wire(owner)),
            ids: ids.iter().map(|id| (*id).into()).collect(),
        };
        let ask = |(name, mut voter): (String, ResponsesClient<Channel>)| {
            let request = request.clone();
            async move { Some((name, timeout(CALL_MAX, voter.fetch(request)).await.ok()?.ok()?)) }
        };
        let voters = self.voters_in(regions);
        let mut silent = BTreeSet::from_iter(voters.iter().map(|(name, _)| name.clone()));
        let (mut replies, mut found) =
            (FuturesUnordered::from_iter(voters.into_iter().map(ask)), BTreeMap::new());
        while found.len() < ids.len()
            && !silent.is_empty()
            && let Some(reply) = replies.next().await
        {
            let Some((name, reply)) = reply else { continue };
            silent.remove(&name);
            found.extend(reply.into_inner().items.into_iter().filter_map(items_of));
        }
        (found.len() == ids.len() || silent.is_empty())
            .then(|| found.into_iter().collect())
            .ok_or(Unreachable)
    }

    /// Sends all that is `held` for a region to each voter there that has restarted or was cut off. Never returns.
    pub async fn keep_refilling(
        &self,
        is_empty: impl Fn() -> bool,
        held: impl Fn(&RegionName) -> Vec<StoredItems>,
    ) {
        let mut filled = BTreeSet::new();
        loop {
            sleep(CHECK_EVERY).await;
            let refill = async |(name, mut voter): (String, ResponsesClient<Channel>)| {
                let reply = timeout(CALL_MAX, voter.fetch(v1::FetchRequest::default())).await.ok()?.ok()?;
                let run = reply.get_ref().run;
                if !filled.contains(&run) {
                    send_all(&voter, held(&Name::region_of_host(&name)?)).await?;
                }
                Some(run)
            };
            let voters = if is_empty() { Vec::new() } else { self.voters_in(None) };
            filled = join_all(voters.into_iter().map(refill)).await.into_iter().flatten().collect();
        }
    }

    /// With their names. One with two addresses is there twice.
    fn voters_in(&self, regions: Option<&[RegionName]>) -> Vec<(String, ResponsesClient<Channel>)> {
        // The voter's certificate proves this name, and with it the region.
        let is_allowed = |voter: &&VoterAddress| {
            regions.is_none_or(|regions| {
                Name::region_of_host(&voter.server_name).is_some_and(|own| regions.contains(&own))
            })
        };
        let (voters, mut channels) = (self.voters.now(), self.channels.lock());
        channels.retain(|(voter, _)| voters.contains(voter));
        let client = |voter: &VoterAddress| {
            let at = channels.iter().position(|(known, _)| known == voter).unwrap_or_else(|| {
                let _entered = self.runtime.enter();
                channels.push((voter.clone(), self.dialer.channel(voter)));
                channels.len() - 1
            });
            let client = ResponsesClient::new(channels[at].1.clone());
            (voter.server_name.clone(), client.max_decoding_message_size(MESSAGE_BYTES_MAX))
        };
        voters.iter().filter(is_allowed).map(client).collect()
    }
}

/// `None` at the first that fails.
async fn send_all(voter: &ResponsesClient<Channel>, all: Vec<StoredItems>) -> Option<()> {
    let mut sending = FuturesUnordered::new();
    for StoredItems { owner, items, age } in all {
        let (mut voter, age_ms) = (voter.clone(), age.as_millis().try_into().unwrap_or(u64::MAX));
        let request =
            v1::KeepRequest { owner: Some(owner_wire(&owner)), items: vec![items_wire(items)], age_ms };
        sending.push(async move { timeout(CALL_MAX, voter.keep(request)).await.ok()?.ok() });
        if sending.len() >= REFILLS_MAX {
            sending.next().await??;
        }
    }
    sending.all(|sent| std::future::ready(sent.is_some())).await.then_some(())
}

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// At a time, to one voter.
const REFILLS_MAX: usize = 32;
/// A handshake and some megabytes, across the world.
const CALL_MAX: Duration = Duration::from_secs(5);
const SENDING_BYTES_MAX: usize = 256 << 20;
