//! Fails a plan for values that no cluster accepts. The rules are those of the voters, but no voter is asked: the same
//! apply may found the cluster, or create what a resource refers to.

use super::Kind;
use crate::protocol::{Diagnostic, Plan, Result, Value};
use types::intent::{Fault, Operation, Reason};

/// What does not change is not judged, because it may be older than a rule.
pub fn check<K: Kind>(Plan { prior, config, planned, .. }: &Plan) -> Result<()> {
    if config.is_null() || planned == prior {
        return Ok(());
    }
    let known = Value::object(config.entries().map(|(name, value)| match value {
        _ if value.is_known() => (name, value.clone()),
        Value::List(_) => (name, Value::List(Vec::new())),
        _ => (name, Value::Null),
    }));
    // An attribute that is still unknown may mend a contradiction, but not a number in another one.
    let is_certain = |fault: &&Fault| {
        let is_own = matches!(
            fault.reason,
            Reason::OutOfRange { .. } | Reason::Zero | Reason::Duplicate | Reason::TooMany { .. }
        );
        config.is_known() || is_own && config[attribute(fault)].is_known()
    };
    // If it cannot be read, it is incomplete, or its validation has failed already.
    let faults = K::faults(prior, &known).unwrap_or_default();
    let certain = Vec::from_iter(faults.iter().filter(is_certain));
    let Some(first) = certain.first() else { return Ok(()) };
    let lines = Vec::from_iter(certain.iter().map(|it| format!("{}: {}", it.field, it.reason)));
    let error = Diagnostic::new("the cluster would reject this", lines.join("\n"));
    Err(if config[attribute(first)].is_null() { error } else { error.at(attribute(first)) })
}

/// The faults of all that a write puts.
pub fn faults(plan: &operator::Plan) -> Vec<Fault> {
    let of_put = |operation| match operation {
        Operation::Put(resource) => state::admission::check_alone(&resource),
        Operation::Delete(_) => Vec::new(),
    };
    plan.changes().into_iter().flat_map(|change| of_put(change.operation)).collect()
}

fn attribute(fault: &Fault) -> &str {
    fault.field.split(['.', '[']).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value as Json, json};
    use types::intent::{Deployment, Domain, Guard, Key, Model, Node, Tenant};

    /// The error's detail, or nothing.
    fn update<K: Kind>(prior: Value, config: impl Into<Value>) -> String {
        let config = config.into();
        let plan = Plan { prior, planned: config.clone(), config, replaced_by: vec![], warnings: vec![] };
        check::<K>(&plan).err().map(|error| error.detail).unwrap_or_default()
    }

    fn create<K: Kind>(config: impl Into<Value>) -> String {
        let config = config.into();
        assert!(!config.is_known() || K::validate(&config).is_ok(), "{:?}", K::validate(&config));
        update::<K>(Value::Null, config)
    }

    fn deployment(more: Json) -> Value {
        let mut value =
            Value::from(json!({"model": "m", "scaling": {"max": 2}, "placements": [{"region": "us"}]}));
        Value::from(more).entries().for_each(|(name, it)| value.set(name, it.clone()));
        value
    }

    #[test]
    fn a_new_resource_is_judged_without_a_cluster() {
        let server = json!({"node": "us/a", "zone": "a", "kind": "openai", "base_url": "http://example.com/v1",
            "models": ["m"], "secret": "RHUMB_SECRET_A"});
        for (detail, expected) in [
            (
                create::<Tenant>(json!({"name": "a", "limits": {"requests_per_minute": 0}})),
                "limits.requests_per_minute: is 0",
            ),
            (create::<Key>(json!({"tenant": "a", "models": ["m", "m"]})), "models[1]"),
            (create::<Model>(json!({"name": "m", "fallbacks": ["m"]})), "fallbacks: must be other models"),
            (create::<Guard>(json!({"name": "g", "patterns": ["("]})), "patterns[0]: is not a regular"),
            (create::<Node>(server), "secret: would be sent unencrypted"),
            (create::<Domain>(json!({"name": "api.example.com", "ttl_seconds": 0})), "ttl_seconds"),
            (create::<Deployment>(deployment(json!({"engine": {"kind": "vllm"}}))), "engine.args"),
        ] {
            assert!(detail.starts_with(expected), "{expected}: {detail}");
        }
    }

    #[test]
    fn what_the_rest_of_the_plan_may_mend_passes() {
        assert_eq!(create::<Tenant>(json!({"name": "a", "policy": "new"})), "");
        assert_eq!(create::<Domain>(json!({"name": "api.example.com", "weights": {"new": 50}})), "");
        assert_eq!(create::<Deployment>(deployment(json!({"version": "v1", "needs": {"gpus": 1}}))), "");
        assert_eq!(create::<Deployment>(deployment(json!({"version": "v1", "engine": {"threads": 2}}))), "");
        let headroom = deployment(json!({"version": "v1", "scaling": {"max": 2, "headroom": true}}));
        assert_eq!(create::<Deployment>(headroom.clone()), "scaling.headroom: needs at least two regions");
        assert_eq!(update::<Deployment>(headroom.clone(), headroom), "", "it is older than the rule");
    }

    #[test]
    fn an_unknown_attribute_hides_only_what_it_could_mend() {
        for (min, expected) in [(2, false), (3, true)] {
            let mut value = deployment(
                json!({"engine": {"kind": "vllm"}, "scaling": {"min": min, "max": 2, "headroom": true}}),
            );
            value.set("placements", Value::List(vec![Value::Unknown]));
            let detail = create::<Deployment>(value);
            assert_eq!(
                (detail.starts_with("scaling.min"), detail.lines().count()),
                (expected, expected.into())
            );
        }
    }

    #[test]
    fn a_rollout_is_judged_when_it_would_start() {
        let with =
            |version, steps: [u8; 2]| deployment(json!({"version": version, "rollout": {"steps": steps}}));
        assert_eq!(create::<Deployment>(with("v1", [50, 10])), "");
        assert_eq!(update::<Deployment>(with("v1", [10, 50]), with("v2", [10, 50])), "");
        assert!(
            update::<Deployment>(with("v1", [10, 50]), with("v2", [50, 10])).starts_with("rollout.steps")
        );
    }
}
