//! Copies responses to the voters, and fetches them from there.

use super::{Items, ItemsId, MESSAGE_BYTES_MAX, Owner, items_of, items_wire};
use crate::{Dialer, VoterAddress, VoterList};
use futures_util::stream::{FuturesUnordered, StreamExt};
use identity::Name;
use parking_lot::Mutex;
use proto::v1;
use proto::v1::responses_client::ResponsesClient;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::transport::Channel;
use types::RegionName;

pub struct Remote {
    dialer: Dialer,
    voters: VoterList,
    channels: Mutex<Vec<(VoterAddress, Channel)>>,
    /// A permit for each byte that is on its way, so that a slow voter cannot fill this edge's memory.
    sending: Arc<Semaphore>,
}

/// No voter that may have a response has answered.
#[derive(Debug)]
pub struct Unreachable;

impl Remote {
    pub fn new(dialer: Dialer, voters: VoterList) -> Self {
        Self {
            dialer,
            voters,
            channels: Mutex::default(),
            sending: Arc::new(Semaphore::new(SENDING_BYTES_MAX)),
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
            owner: Some(owner.into()),
            items: items.iter().cloned().map(items_wire).collect(),
        };
        let bytes = items.iter().map(|(_, json)| json.len()).sum::<usize>().try_into().unwrap_or(u32::MAX);
        let send = |mut voter: ResponsesClient<Channel>| {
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

    /// Returns those of `ids` that a voter in `regions` has. One that was restarted has only the newer ones.
    pub async fn fetch(
        &self,
        owner: &Owner,
        ids: &[ItemsId],
        regions: Option<&[RegionName]>,
    ) -> Result<Vec<Items>, Unreachable> {
        let request =
            v1::FetchRequest { owner: Some(owner.into()), ids: ids.iter().map(|id| (*id).into()).collect() };
        let ask = |mut voter: ResponsesClient<Channel>| {
            let request = request.clone();
            async move { timeout(CALL_MAX, voter.fetch(request)).await.ok()?.ok() }
        };
        let mut replies: FuturesUnordered<_> = self.voters_in(regions).into_iter().map(ask).collect();
        let (mut found, mut is_answered) = (BTreeMap::new(), replies.is_empty());
        while found.len() < ids.len()
            && let Some(reply) = replies.next().await
        {
            is_answered |= reply.is_some();
            found.extend(reply.into_iter().flat_map(|reply| reply.into_inner().items).filter_map(items_of));
        }
        is_answered.then(|| found.into_iter().collect()).ok_or(Unreachable)
    }

    fn voters_in(&self, regions: Option<&[RegionName]>) -> Vec<ResponsesClient<Channel>> {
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
                channels.push((voter.clone(), self.dialer.channel(voter)));
                channels.len() - 1
            });
            ResponsesClient::new(channels[at].1.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
        };
        voters.iter().filter(is_allowed).map(client).collect()
    }
}

/// A handshake and some megabytes, across the world.
const CALL_MAX: Duration = Duration::from_secs(5);
const SENDING_BYTES_MAX: usize = 256 << 20;
