//! Asks what the planner knows, and what voters remember of the past, for operators.

use super::{Channel, HEDGE_AFTER, MESSAGE_BYTES_MAX, Operator, OperatorError, too_late};
use futures_util::stream::{FuturesUnordered, StreamExt};
use proto::v1;
use proto::v1::fleet_client::FleetClient;
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;
use types::admin::fleet::{Capacity, Headroom, ModelPlan};
use types::admin::rollouts::{Standing, Supply};
use types::fleet::NodeFetch;

impl Operator {
    pub async fn capacity(&self) -> Result<Capacity, OperatorError> {
        self.show_fleet("capacity").await
    }

    pub async fn headroom(&self) -> Result<Vec<Headroom>, OperatorError> {
        self.show_fleet("headroom").await
    }

    pub async fn fetches(&self) -> Result<Vec<NodeFetch>, OperatorError> {
        self.show_fleet("fetches").await
    }

    /// Needs a leader.
    pub async fn plans(&self) -> Result<Vec<ModelPlan>, OperatorError> {
        self.show_fleet("plan").await
    }

    /// Needs a leader.
    pub async fn stores(&self) -> Result<types::admin::stores::Stores, OperatorError> {
        self.show_fleet("stores").await
    }

    /// Those on idle GPUs that have not ended.
    pub async fn gpu_jobs(&self) -> Result<Vec<types::jobs::JobStanding>, OperatorError> {
        self.show_fleet("jobs").await
    }

    pub async fn supply(&self) -> Result<Vec<Supply>, OperatorError> {
        self.show_fleet("supply").await
    }

    /// Needs a leader.
    pub async fn standings(&self) -> Result<Vec<Standing>, OperatorError> {
        self.show_fleet("rollouts").await
    }

    /// Asks all voters, since each has its own past. Once one has responded, the others get the time that `grace` gives.
    pub async fn show_each<T: DeserializeOwned>(
        &self,
        what: &str,
        query: &str,
        grace: impl Fn(&T) -> Duration,
    ) -> Result<Vec<T>, OperatorError> {
        let voters = self.voters.now();
        let mut asked =
            FuturesUnordered::from_iter(voters.iter().map(|it| show(self.channel(it), what, query)));
        let mut failure = too_late();
        while let Some(response) = asked.next().await {
            match response {
                Ok(first) => {
                    let others = asked.take_until(tokio::time::sleep(grace(&first)));
                    let others: Vec<Result<T, Status>> = others.collect().await;
                    return Ok([first].into_iter().chain(others.into_iter().flatten()).collect());
                }
                // One that is down must not hide why another has rejected the query.
                Err(status) if failure.code() != tonic::Code::InvalidArgument => failure = status,
                Err(_) => {}
            }
        }
        Err(match failure.code() {
            tonic::Code::InvalidArgument | tonic::Code::Unimplemented => OperatorError::Denied(failure),
            _ => OperatorError::NoVoter(failure),
        })
    }

    async fn show_fleet<T: DeserializeOwned>(&self, what: &str) -> Result<T, OperatorError> {
        let show = |channel| async move {
            let mut client = FleetClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
            client.show(v1::ShowFleetRequest { what: what.to_owned(), query: String::new() }).await
        };
        Ok(proto::json::parse(what, &self.ask(HEDGE_AFTER, show).await?.into_inner().json)?)
    }
}

/// Asks one voter, once.
pub(super) async fn show<T: DeserializeOwned>(
    channel: Channel,
    what: &str,
    query: &str,
) -> Result<T, Status> {
    let mut client = FleetClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let request = v1::ShowFleetRequest { what: what.to_owned(), query: query.to_owned() };
    let shown = timeout(SHOWN_WITHIN, client.show(request)).await.unwrap_or_else(|_| Err(too_late()))?;
    proto::json::parse(what, &shown.into_inner().json).map_err(|bad| Status::internal(bad.to_string()))
}

const SHOWN_WITHIN: Duration = Duration::from_secs(3);
