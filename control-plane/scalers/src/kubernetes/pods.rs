//! What the driver needs to know of pods.

use crate::error::Error;
use k8s_openapi::api::core::v1::{self as core, PodStatus};
use kube::ResourceExt;
use outbound::response::excerpt;
use std::net::SocketAddr;
use types::fleet::Unit;

/// A pod of a Deployment, or the leader of a group.
#[derive(Debug)]
pub(super) struct Pod {
    pub name: String,
    pub unit: Unit,
    pub progress: Progress,
    pub cost: Option<i32>,
    /// Its index in a LeaderWorkerSet.
    pub group: Option<u32>,
    /// The hash of its template in a Deployment.
    pub replica_set: Option<String>,
}

/// In the order in which a ReplicaSet removes pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    Unscheduled,
    Pending,
    Unknown,
    Running,
    Ready,
}

/// The pods that are not terminating or finished, by group and name. `is_ordered` is for a LeaderWorkerSet.
pub(super) fn read(listed: &[core::Pod], port: u16, is_ordered: bool) -> Result<Vec<Pod>, Error> {
    let (mut pods, no_status) = (Vec::new(), PodStatus::default());
    for pod in listed {
        let (name, status) = (pod.name_any(), pod.status.as_ref().unwrap_or(&no_status));
        let is_worker = is_ordered && pod.labels().get(WORKER_INDEX).is_some_and(|index| index != "0");
        let is_finished = matches!(status.phase.as_deref(), Some("Failed" | "Succeeded"));
        if is_worker || is_finished || pod.metadata.deletion_timestamp.is_some() {
            continue;
        }
        let (id, group) = if is_ordered {
            let group = pod.labels().get(GROUP_INDEX).and_then(|index| index.parse().ok());
            let group = group.ok_or(Error::Unsupported("a LeaderWorkerSet whose groups are not numbered"))?;
            // A leader that is recreated has the same name.
            (format!("{name}-{:.8}", pod.uid().unwrap_or_default()), Some(group))
        } else {
            (name.clone(), None)
        };
        let address = status.pod_ip.as_ref().and_then(|ip| Some(SocketAddr::new(ip.parse().ok()?, port)));
        let url = address.and_then(|address| format!("http://{address}/v1").parse().ok());
        pods.push(Pod {
            name,
            unit: Unit {
                id,
                url,
                problem: problem(status),
                is_unschedulable: unschedulable(status).is_some(),
            },
            progress: progress(pod, status),
            cost: pod.annotations().get(DELETION_COST).and_then(|cost| cost.parse().ok()),
            group,
            replica_set: pod.labels().get("pod-template-hash").cloned(),
        });
    }
    pods.sort_by(|one, other| (one.group, &one.name).cmp(&(other.group, &other.name)));
    Ok(pods)
}

fn progress(pod: &core::Pod, status: &PodStatus) -> Progress {
    let is_ready = status.conditions.iter().flatten().any(|it| it.type_ == "Ready" && it.status == "True");
    match status.phase.as_deref() {
        _ if pod.spec.as_ref().is_none_or(|spec| spec.node_name.is_none()) => Progress::Unscheduled,
        Some("Running") if is_ready => Progress::Ready,
        Some("Running") => Progress::Running,
        Some("Unknown") => Progress::Unknown,
        _ => Progress::Pending,
    }
}

fn unschedulable(status: &PodStatus) -> Option<&core::PodCondition> {
    let mut conditions = status.conditions.iter().flatten();
    conditions.find(|it| it.type_ == "PodScheduled" && it.reason.as_deref() == Some("Unschedulable"))
}

fn problem(status: &PodStatus) -> Option<String> {
    let told = |reason: &str, message: &Option<String>| match message {
        Some(message) => excerpt(&format!("{reason}: {message}")),
        None => excerpt(reason),
    };
    let unschedulable = unschedulable(status).map(|condition| told("Unschedulable", &condition.message));
    let mut containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    unschedulable.or_else(|| {
        containers.find_map(|container| {
            let state = container.state.as_ref()?;
            // Between two restarts, a container that keeps crashing is often shown as terminated.
            if let Some(ended) = state.terminated.as_ref().filter(|ended| ended.exit_code != 0) {
                let exit = format!("container {} exited with code {}", container.name, ended.exit_code);
                return Some(told(ended.reason.as_deref().unwrap_or("Error"), &Some(exit)));
            }
            let waiting = state.waiting.as_ref()?;
            let reason = waiting.reason.as_deref().filter(|reason| !STARTING.contains(reason))?;
            Some(told(reason, &waiting.message))
        })
    })
}

pub(super) const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
const GROUP_INDEX: &str = "leaderworkerset.sigs.k8s.io/group-index";
const WORKER_INDEX: &str = "leaderworkerset.sigs.k8s.io/worker-index";
/// The reasons for which a container waits in an ordinary start.
const STARTING: [&str; 2] = ["ContainerCreating", "PodInitializing"];

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn units(statuses: &[Value]) -> Vec<Unit> {
        let pod =
            |status| serde_json::from_value(json!({"metadata": {"name": "a"}, "status": status})).unwrap();
        read(&statuses.iter().map(pod).collect::<Vec<_>>(), 8000, false)
            .unwrap()
            .into_iter()
            .map(|pod| pod.unit)
            .collect()
    }

    #[test]
    fn an_ipv6_pod_has_a_url_and_an_evicted_one_is_no_unit() {
        let units = units(&[json!({"podIP": "fd00::7"}), json!({"podIP": "10.0.0.7", "phase": "Failed"})]);
        let urls: Vec<_> = units.iter().map(|unit| unit.url.as_ref().unwrap().as_str()).collect();
        assert_eq!(urls, ["http://[fd00::7]:8000/v1"]);
    }

    #[test]
    fn only_a_pod_that_the_scheduler_has_rejected_is_unschedulable() {
        let waits =
            |reason| json!({"conditions": [{"type": "PodScheduled", "status": "False", "reason": reason}]});
        let units = units(&[waits("Unschedulable"), waits("SchedulingGated"), json!({"phase": "Pending"})]);
        assert_eq!(Vec::from_iter(units.iter().map(|unit| unit.is_unschedulable)), [true, false, false]);
    }

    #[test]
    fn an_ordinary_start_is_no_problem() {
        let states = [
            json!({"waiting": {"reason": "PodInitializing"}}),
            json!({"terminated": {"reason": "Completed", "exitCode": 0}}),
            json!({"waiting": {"reason": "ImagePullBackOff", "message": "no\nimage"}}),
            json!({"terminated": {"reason": "OOMKilled", "exitCode": 137}}),
        ];
        let units =
            units(&states.map(|state| json!({"initContainerStatuses": [{"name": "fetch", "state": state}]})));
        let problems: Vec<_> = units.iter().map(|unit| unit.problem.as_deref()).collect();
        let killed = "OOMKilled: container fetch exited with code 137";
        assert_eq!(problems, [None, None, Some("ImagePullBackOff: no image"), Some(killed)]);
    }
}
