//! An EC2 Auto Scaling group. It grows by its desired capacity, and shrinks by the termination of named instances.

mod api;
mod responses;

use crate::desired::Goal;
use crate::error::Error;
use crate::other_writer::Ledger;
use api::Api;
use outbound::aws::{Credentials, endpoint_from_env};
use responses::{Description, Instance};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use types::UnixMs;
use types::fleet::{ScalerReport, Unit};
use types::intent::scaler::Aws;

pub(crate) struct Group {
    settings: Aws,
    api: Api,
    ledger: Ledger,
    /// The instances that this driver has terminated within [`LAG`], and when.
    terminated: BTreeMap<String, Instant>,
}

impl Group {
    pub fn from_env(settings: &Aws) -> Result<Self, Error> {
        Self::new(settings, endpoint_from_env("AUTO_SCALING"), Credentials::from_env())
    }

    fn new(settings: &Aws, endpoint: Option<String>, credentials: Credentials) -> Result<Self, Error> {
        let api = Api::new(&settings.region, endpoint, credentials)?;
        Ok(Self { settings: settings.clone(), api, ledger: Ledger::new(LAG), terminated: BTreeMap::new() })
    }

    /// Also returns how long the report may be reused.
    pub async fn sync(
        &mut self,
        goal: &Goal,
        time: UnixMs,
        now: Instant,
    ) -> Result<(ScalerReport, Duration), Error> {
        let mut group = self.describe(now).await?;
        let seen = self.ledger.see(group.desired_capacity, goal.wanted, now);
        group.desired_capacity = seen.number;
        let is_short = group.instances.member.len() < seen.number as usize;
        let other_writer = seen
            .has_other_writer
            .then(|| "a scaling policy, a scheduled action or another client".to_owned());
        if let Some(wanted) = goal.wanted.filter(|_| !seen.has_other_writer) {
            self.carry_out(&mut group, wanted, goal, now).await?;
        }
        let no_capacity = if is_short { self.failed_launch(time).await? } else { None };
        let instances = group.instances.member;
        let is_steady = instances.len() == group.desired_capacity as usize
            && instances.iter().all(|instance| !goal.stopping.contains(&instance.instance_id));
        let report = ScalerReport {
            replicas: Some(group.desired_capacity),
            min: group.min_size,
            max: Some(group.max_size),
            units: instances
                .into_iter()
                .map(|instance| Unit { id: instance.instance_id, ..Unit::default() })
                .collect(),
            removes_last: false,
            no_capacity,
            other_writer,
        };
        Ok((report, if is_steady { POLL_STEADY } else { POLL_CHANGING }))
    }

    /// The group, with only the instances that count towards its capacity.
    async fn describe(&mut self, now: Instant) -> Result<Description, Error> {
        let name = [("AutoScalingGroupNames.member.1", self.settings.group.as_str())];
        let group = responses::group(&self.api.call("DescribeAutoScalingGroups", &name).await?)?;
        let mut group = group.ok_or_else(|| Error::NoGroup(self.settings.clone()))?;
        if group.is_weighted() {
            return Err(Error::Unsupported("a group whose capacity is not a number of instances"));
        }
        self.terminated.retain(|_, at| now.duration_since(*at) < LAG);
        let instances = &mut group.instances.member;
        instances
            .retain(|instance| instance.counts() && !self.terminated.contains_key(&instance.instance_id));
        instances.sort_by(|one, other| one.instance_id.cmp(&other.instance_id));
        Ok(group)
    }

    /// Growth comes first, so that no failure of another step delays it. `group` follows each write.
    async fn carry_out(
        &mut self,
        group: &mut Description,
        wanted: u32,
        goal: &Goal,
        now: Instant,
    ) -> Result<(), Error> {
        let ids = group.instances.member.iter().map(|instance| instance.instance_id.clone());
        let (stopping, staying): (Vec<_>, Vec<_>) = ids.partition(|id| goal.stopping.contains(id));
        let needed = wanted.max(group.desired_capacity.min(u32::try_from(staying.len()).unwrap_or(u32::MAX)));
        let target = needed.max(group.min_size).min(group.max_size);
        if target > group.desired_capacity {
            self.set_capacity(group, target, now).await?;
        }
        self.protect(&group.instances.member).await?;
        for id in stopping.iter().take(TERMINATIONS_MAX) {
            if group.desired_capacity == target && needed < target {
                // The minimum size would replace it with an instance that is not wanted either.
                break;
            }
            self.terminate(group, id, group.desired_capacity > target, now).await?;
        }
        if target < group.desired_capacity && stopping.len() <= TERMINATIONS_MAX {
            self.set_capacity(group, target, now).await?;
        }
        Ok(())
    }

    async fn set_capacity(
        &mut self,
        group: &mut Description,
        capacity: u32,
        now: Instant,
    ) -> Result<(), Error> {
        let text = capacity.to_string();
        let fields = [("AutoScalingGroupName", self.settings.group.as_str()), ("DesiredCapacity", &text)];
        self.ledger.announce(capacity);
        self.api.call("SetDesiredCapacity", &fields).await?;
        self.ledger.confirm(now);
        group.desired_capacity = capacity;
        Ok(())
    }

    /// Without `shrinks`, the group replaces the instance.
    async fn terminate(
        &mut self,
        group: &mut Description,
        id: &str,
        shrinks: bool,
        now: Instant,
    ) -> Result<(), Error> {
        let fields =
            [("InstanceId", id), ("ShouldDecrementDesiredCapacity", if shrinks { "true" } else { "false" })];
        group.desired_capacity -= u32::from(shrinks);
        self.ledger.announce(group.desired_capacity);
        self.api.call("TerminateInstanceInAutoScalingGroup", &fields).await?;
        self.ledger.confirm(now);
        self.terminated.insert(id.to_owned(), now);
        group.instances.member.retain(|instance| instance.instance_id != id);
        Ok(())
    }

    /// Keeps AWS from choosing instances to terminate, since it knows nothing of their streams.
    async fn protect(&self, instances: &[Instance]) -> Result<(), Error> {
        let exposed: Vec<_> = instances.iter().filter(|instance| instance.needs_protection()).collect();
        for batch in exposed.chunks(PROTECTIONS_MAX) {
            let keys: Vec<_> =
                (1..=batch.len()).map(|number| format!("InstanceIds.member.{number}")).collect();
            let mut fields = vec![
                ("AutoScalingGroupName", self.settings.group.as_str()),
                ("ProtectedFromScaleIn", "true"),
            ];
            fields.extend(
                keys.iter().zip(batch).map(|(key, instance)| (key.as_str(), instance.instance_id.as_str())),
            );
            self.api.call("SetInstanceProtection", &fields).await?;
        }
        Ok(())
    }

    /// AWS accepts any capacity, and admits only here that it has no instances.
    async fn failed_launch(&self, time: UnixMs) -> Result<Option<String>, Error> {
        let fields = [("AutoScalingGroupName", self.settings.group.as_str()), ("MaxRecords", "20")];
        responses::failed_launch(&self.api.call("DescribeScalingActivities", &fields).await?, time)
    }
}

/// How long a description may show the state before a write.
const LAG: Duration = Duration::from_secs(30);
/// All groups of an account share a rate limit.
const POLL_STEADY: Duration = Duration::from_secs(10);
const POLL_CHANGING: Duration = Duration::from_secs(3);
/// In one call, for the same limit.
const TERMINATIONS_MAX: usize = 10;
/// AWS's limit for one request.
const PROTECTIONS_MAX: usize = 50;

#[cfg(test)]
mod tests;
