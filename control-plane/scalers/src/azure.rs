//! A uniform scale set in Azure.

pub(crate) mod api;
mod credentials;

use crate::error::Error;
use crate::group::by_name::Calls;
use crate::group::{Description, Failure, Instance, Pace, State};
use crate::rest::PAGES_MAX;
use api::{Api, DELETE_INSTANCES, READ, READ_INSTANCES, READ_STATUS, VERSION};
use chrono::DateTime;
use http::Method;
use outbound::response::excerpt;
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;
use types::UnixMs;

pub(crate) struct ScaleSet {
    api: Api,
    /// The last description, the size that follows from it, and how many instances it showed as leaving.
    model: Model,
    size: u32,
    leaving: u32,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Model {
    etag: Option<String>,
    sku: Sku,
    zones: Vec<String>,
    properties: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Sku {
    name: String,
    tier: Option<String>,
    capacity: u32,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Page {
    value: Vec<Machine>,
    next_link: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Machine {
    instance_id: String,
    #[serde(default)]
    zones: Vec<String>,
    #[serde(default)]
    properties: Properties,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Properties {
    vm_id: Option<String>,
    provisioning_state: String,
    instance_view: View,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct View {
    statuses: Vec<Status>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    /// Such as `PowerState/running`, or `ProvisioningState/failed/AllocationFailed`.
    code: String,
    message: String,
    time: String,
}

impl ScaleSet {
    pub fn new(api: Api) -> Self {
        Self { api, model: Model::default(), size: 0, leaving: 0 }
    }

    async fn instances(&mut self) -> Result<Vec<Instance>, Error> {
        let (mut instances, query) = (Vec::new(), [VERSION, ("$expand", "instanceView")]);
        let mut page: Page =
            self.api.call(READ_INSTANCES, Method::GET, &["virtualMachines"], &query, None).await?;
        for _ in 0..PAGES_MAX {
            instances.extend(page.value.into_iter().map(Instance::from));
            match page.next_link.filter(|link| !link.is_empty()) {
                Some(link) => page = self.api.next_page(&link).await?,
                None => return Ok(instances),
            }
        }
        Err(Error::Unsupported("a scale set with this number of instances"))
    }

    fn is(&self, state: &str) -> bool {
        self.model.properties["provisioningState"] == state
    }
}

impl Calls for ScaleSet {
    /// Azure allows a scale set about ten reads of each kind in a minute.
    const PACE: Pace = Pace { steady: Duration::from_secs(15), changing: Duration::from_secs(6) };

    async fn describe(&mut self) -> Result<Description, Error> {
        self.model = self.api.call(READ, Method::GET, &[], &[VERSION], None).await?;
        let Model { properties, zones, sku, .. } = &self.model;
        if properties["orchestrationMode"] == "Flexible" {
            return Err(Error::Unsupported("a scale set whose orchestration mode is not Uniform"));
        }
        // Its surplus instances would join, and go without a drain.
        if properties["overprovision"] == true {
            return Err(Error::Unsupported("a scale set with `overprovision`"));
        }
        let (zones, capacity) = (zones.len().max(1), sku.capacity);
        let may_shrink = properties["virtualMachineProfile"]["priority"] == "Spot" || self.is("Failed");
        let mut group =
            Description { zones, may_shrink, instances: self.instances().await?, ..Description::default() };
        // The capacity may include instances that are being deleted, and some that will never come. So it counts only
        // while the list may lack new ones.
        let leaving = group.count(|instance| instance.state == State::Leaving);
        let announced = if self.is("Updating") { capacity.saturating_sub(leaving) } else { 0 };
        group.size = group.count(|instance| instance.state != State::Leaving).max(announced);
        (self.size, self.leaving) = (group.size, leaving);
        Ok(group)
    }

    async fn grow(&mut self, size: u32) -> Result<Option<Failure>, Error> {
        let Model { etag, sku: Sku { name, tier, capacity }, .. } = &self.model;
        // Azure would also create the instances that only its capacity still has.
        let capacity =
            capacity.saturating_add(size.saturating_sub(self.size)).min(size.saturating_add(self.leaving));
        let body = json!({"sku": {"name": name, "tier": tier, "capacity": capacity}});
        match self.api.update(etag.as_deref(), body).await {
            Err(Error::Cloud { status: 400 | 409, code, message, .. })
                if is_quota(&code, &message) || code.contains("Allocation") || code == "SkuNotAvailable" =>
            {
                Ok(Some(failure(&code, &message, None)))
            }
            result => result.map(|_| None),
        }
    }

    async fn delete(&mut self, handles: &[String]) -> Result<(), Error> {
        let body = Some(json!({"instanceIds": handles}));
        self.api.call::<Value>(DELETE_INSTANCES, Method::POST, &["delete"], &[VERSION], body).await.map(drop)
    }

    /// From the status of the scale set, because its operations can only be read with a right beyond it.
    async fn late_failure(&mut self, written: UnixMs) -> Result<Option<Failure>, Error> {
        if !self.is("Failed") {
            return Ok(None);
        }
        let view: View = self.api.call(READ_STATUS, Method::GET, &["instanceView"], &[VERSION], None).await?;
        let is_later = |status: &&Status| {
            let time = DateTime::parse_from_rfc3339(&status.time).ok();
            time.and_then(|time| u64::try_from(time.timestamp_millis()).ok()) >= Some(written.0)
        };
        Ok(view.statuses.iter().filter(is_later).find_map(|status| status.failure(None)))
    }
}

impl From<Machine> for Instance {
    fn from(Machine { instance_id, zones, properties }: Machine) -> Self {
        let statuses = &properties.instance_view.statuses;
        let power = statuses.iter().find_map(|status| status.code.strip_prefix("PowerState/"));
        let failure = statuses.iter().find_map(|status| status.failure(zones.first()));
        let state = match (properties.provisioning_state.as_str(), power, failure) {
            ("Deleting", _, _) => State::Leaving,
            ("Creating", _, _) => State::Starting,
            // It also counts as failed if only an extension has, and then it may be serving.
            (_, Some("running"), _) => State::Running,
            ("Failed", None, Some(failure)) if failure.why.starts_with("VMExtension") => State::Starting,
            ("Failed", None | Some("stopped" | "deallocated"), Some(failure)) => State::Failed(failure),
            ("Succeeded", Some("stopped" | "deallocated"), _) => State::Lost,
            _ => State::Starting,
        };
        // Azure reuses instance ids, and the whole `vmId` is too long for a node's name.
        let id = properties.vm_id.map(|id| format!("az-{:.23}", id.to_ascii_lowercase()));
        Self { handle: instance_id, id, state }
    }
}

impl Status {
    fn failure(&self, zone: Option<&String>) -> Option<Failure> {
        let code = self.code.strip_prefix("ProvisioningState/failed")?.trim_start_matches('/');
        Some(failure(code, &self.message, zone.cloned()))
    }
}

fn failure(code: &str, message: &str, zone: Option<String>) -> Failure {
    Failure { why: excerpt(&format!("{code}: {message}")), zone, is_quota: is_quota(code, message) }
}

fn is_quota(code: &str, message: &str) -> bool {
    code == "QuotaExceeded" || code == "OperationNotAllowed" && message.to_ascii_lowercase().contains("quota")
}
