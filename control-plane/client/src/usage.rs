//! Sends the usage of an edge to the control plane, as roll-ups.

use crate::addresses::{Tour, random};
use crate::dial::Dialer;
use crate::voter_list::VoterList;
use proto::v1;
use proto::v1::metering_client::MeteringClient;
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;
use types::roll_up::{RollUp, RolledUp};

/// Sends roll-ups to one voter, and to the next one after a failure.
pub struct RollUpSender {
    dialer: Dialer,
    tour: Tour,
    open: Option<(MeteringClient<Channel>, Instant)>,
}

/// A roll-up without a response: it may have been counted or not. Sending it again is safe.
#[derive(Debug, thiserror::Error)]
#[error("no voter confirmed the roll-up")]
pub struct Unanswered {
    #[source]
    pub status: Box<Status>,
    /// How long to wait before sending it again.
    pub pause: Duration,
}

impl RollUpSender {
    pub fn new(dialer: Dialer, voters: impl Into<VoterList>) -> Self {
        Self { dialer, tour: Tour::new(voters.into()), open: None }
    }

    pub async fn roll_up(&mut self, roll_up: &RollUp) -> Result<RolledUp, Unanswered> {
        let asked = match self.ask(roll_up).await {
            Ok(reply) => RolledUp::try_from(reply).map_err(|bad| Status::internal(bad.to_string())),
            Err(status) => Err(status),
        };
        asked.map_err(|status| {
            let lasted = self.open.take().map_or(Duration::ZERO, |(_, began)| began.elapsed());
            Unanswered { status: Box::new(status), pause: self.tour.ended(lasted, random()) }
        })
    }

    async fn ask(&mut self, roll_up: &RollUp) -> Result<v1::RollUpReply, Status> {
        let voter = self.tour.voter().ok_or_else(|| Status::unavailable("no voters are configured"))?;
        let open = || (MeteringClient::new(self.dialer.shared_channel(&voter)), Instant::now());
        let (client, _) = self.open.get_or_insert_with(open);
        let request = v1::RollUpRequest::from(roll_up);
        let answered = timeout(ANSWERED_WITHIN, client.roll_up(request)).await;
        Ok(answered
            .map_err(|_| Status::deadline_exceeded("the voter did not respond in time"))??
            .into_inner())
    }
}

/// A handshake and the disks of a majority, across the world, during an election.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);
