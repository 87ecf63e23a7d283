//! Records how requests go at the replicas of the planner, for its reports.

use super::Health;
use crate::node::NodeHealth;
use crate::results::{RequestResult, Times};
use crate::table::ReplicaPromise;
use std::collections::BTreeMap;
use types::attainment::TimedRequest;
use types::results::ReplicaResults;
use types::{ModelVersion, Monotonic, NodeKey};

impl Health {
    /// Records how a client's request has gone, if the node is a replica of the planner.
    pub fn note_result(&mut self, key: &NodeKey, result: RequestResult, now: Monotonic) {
        if let Some(node) = self.node_mut(key).filter(|node| node.is_planned) {
            node.results.get_or_insert_default().add(result, now);
        }
    }

    /// What the planner is told of those.
    pub fn results(&self, now: Monotonic) -> BTreeMap<NodeKey, ReplicaResults> {
        let report = |node: &NodeHealth| node.results.as_ref()?.report(now).map(|it| (node.key.clone(), it));
        self.watched().filter_map(report).take(RESULTS_MAX).collect()
    }

    /// Records the times of a request that the built-in engine has completed. They count the requests of the whole agent.
    pub fn note_built_in_times(
        &mut self,
        key: &NodeKey,
        version: ModelVersion,
        mut times: Times,
        now: Monotonic,
    ) {
        let Some(node) = self.node_mut(key) else { return };
        times.running /= node.load(version, now).replicas.max(1) as f64;
        if !node.built_in_results.contains_key(&version) {
            node.built_in_results.retain(|_, results| results.report(now).is_some());
        }
        node.built_in_results.entry(version).or_default().add(RequestResult::Completed(times), now);
    }

    /// Records how a completed request has done against the targets of its deployment, if that has any.
    pub fn note_attainment(
        &mut self,
        key: &NodeKey,
        version: ModelVersion,
        mut request: TimedRequest<'_>,
        now: Monotonic,
    ) {
        let Some(node) = self.node_mut(key) else { return };
        let Some(&ReplicaPromise { targets: Some(targets), fit, .. }) = node.promise(version) else { return };
        let results = if node.is_server() {
            node.results.get_or_insert_default()
        } else {
            request.running /= node.load(version, now).replicas.max(1) as f64;
            node.built_in_results.entry(version).or_default()
        };
        results.attainment(targets, now).add(request, fit.prompt_tokens_max);
    }

    /// What the planner is told of those times.
    pub fn built_in_results(&self, now: Monotonic) -> Vec<(NodeKey, ModelVersion, ReplicaResults)> {
        let all = self.watched().flat_map(|node| {
            node.built_in_results
                .iter()
                .filter_map(move |(version, it)| Some((node.key.clone(), *version, it.report(now)?)))
        });
        all.take(RESULTS_MAX).collect()
    }
}

/// They enlarge a report by 300 KB.
const RESULTS_MAX: usize = 1_000;
