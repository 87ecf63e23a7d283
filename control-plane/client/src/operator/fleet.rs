//! Asks what the planner knows, for operators.

use super::{HEDGE_AFTER, MESSAGE_BYTES_MAX, Operator, OperatorError};
use proto::v1;
use proto::v1::fleet_client::FleetClient;
use serde::de::DeserializeOwned;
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

    pub async fn supply(&self) -> Result<Vec<Supply>, OperatorError> {
        self.show_fleet("supply").await
    }

    /// Needs a leader.
    pub async fn standings(&self) -> Result<Vec<Standing>, OperatorError> {
        self.show_fleet("rollouts").await
    }

    async fn show_fleet<T: DeserializeOwned>(&self, what: &str) -> Result<T, OperatorError> {
        let show = |channel| async move {
            let mut client = FleetClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
            client.show(v1::ShowFleetRequest { what: what.to_owned() }).await
        };
        Ok(proto::json::parse(what, &self.ask(HEDGE_AFTER, show).await?.into_inner().json)?)
    }
}
