//! The XML of the Auto Scaling API.

use crate::error::Error;
use chrono::DateTime;
use outbound::response::excerpt;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use types::UnixMs;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Description {
    pub min_size: u32,
    pub max_size: u32,
    pub desired_capacity: u32,
    desired_capacity_type: Option<String>,
    #[serde(default)]
    pub instances: List<Instance>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Instance {
    pub instance_id: String,
    lifecycle_state: String,
    #[serde(default)]
    protected_from_scale_in: bool,
    weighted_capacity: Option<String>,
}

#[derive(Default, Deserialize)]
pub(super) struct List<T> {
    #[serde(default = "Vec::new")]
    pub member: Vec<T>,
}

impl Description {
    pub fn is_weighted(&self) -> bool {
        let differs = |value: &Option<String>, plain| value.as_deref().is_some_and(|value| value != plain);
        differs(&self.desired_capacity_type, "units")
            || self.instances.member.iter().any(|instance| differs(&instance.weighted_capacity, "1"))
    }
}

impl Instance {
    /// The others are terminating, detached, on standby or in a warm pool.
    pub fn counts(&self) -> bool {
        self.lifecycle_state == "InService" || self.lifecycle_state.starts_with("Pending")
    }

    /// AWS rejects the protection of a pending instance.
    pub fn needs_protection(&self) -> bool {
        self.lifecycle_state == "InService" && !self.protected_from_scale_in
    }
}

/// Reads the response to `DescribeAutoScalingGroups`.
pub(super) fn group(xml: &str) -> Result<Option<Description>, Error> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Groups {
        auto_scaling_groups: List<Description>,
    }
    Ok(result::<Groups>(xml)?.auto_scaling_groups.member.pop())
}

/// Reads the response to `DescribeScalingActivities`: why the last launch has failed, if that was recently.
pub(super) fn failed_launch(xml: &str, now: UnixMs) -> Result<Option<String>, Error> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Activities {
        activities: List<Activity>,
    }
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "PascalCase", default)]
    struct Activity {
        description: String,
        start_time: String,
        status_code: String,
        status_message: String,
    }
    let activities = result::<Activities>(xml)?.activities.member.into_iter();
    let launches =
        activities.filter(|activity| activity.description.starts_with("Launching")).filter_map(|launch| {
            let start = DateTime::parse_from_rfc3339(&launch.start_time).ok()?.timestamp_millis();
            Some((UnixMs(start.try_into().ok()?), launch))
        });
    let last = launches.max_by_key(|(start, launch)| (*start, launch.status_code == "Failed"));
    let failed = last.filter(|(start, launch)| launch.status_code == "Failed" && now < *start + RECENT);
    Ok(failed.map(|(_, launch)| excerpt(&launch.status_message)))
}

fn result<T: DeserializeOwned>(xml: &str) -> Result<T, Error> {
    #[derive(Deserialize)]
    struct Response<T> {
        #[serde(rename = "DescribeAutoScalingGroupsResult", alias = "DescribeScalingActivitiesResult")]
        result: T,
    }
    let response = quick_xml::de::from_str::<Response<T>>(xml);
    Ok(response.map_err(|error| Error::Unreadable { service: SERVICE, source: Arc::new(error) })?.result)
}

pub(super) const SERVICE: &str = "AWS Auto Scaling";
/// A group retries a failed launch after pauses of up to some minutes.
const RECENT: Duration = Duration::from_secs(600);
