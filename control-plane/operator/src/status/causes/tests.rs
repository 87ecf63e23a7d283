use super::*;
use crate::document::tests::known;
use FindingKind::{GuardBlocks, GuardFails, ModelOutage, Server, TenantOutage};
use serde_json::json;

/// The guard `g` asks the model `judge`, which has two servers. The model `chat` has one.
fn graph(more: &str) -> Graph {
    let server = |(node, model)| {
        format!(
            "[[node]]\nnode = 'us/{node}'\nzone = 'a'\nkind = 'openai'\nbase_url = 'http://10.0.0.1/v1'\nmodels = ['{model}']\n"
        )
    };
    let servers = [("j1", "judge"), ("j2", "judge"), ("c", "chat")].map(server).concat();
    let known = known(&format!("{servers}[[guard]]\nname = 'g'\nmodel = 'judge'\n{more}"));
    Graph::from_resources(known.values().map(|it| &it.resource))
}

fn fault(kind: FindingKind, subject: &str) -> Finding {
    Finding::fault("", "").about(kind, subject)
}

#[test]
fn an_effect_stands_below_its_cause_and_another_fault_beside_it() {
    for (dead, more, expected) in [
        (&[][..], "", "g(acme) chat()"),
        (&["us/j1"], "", "g(acme) chat() us/j1()"),
        (&["us/j1", "us/j2"], "", "chat() us/j1(acme g) us/j2()"),
        (&["us/j2"], "[[drain]]\nscope = 'us/j1'", "chat() us/j2(acme g)"),
        (&["us/c"], "", "g(acme) us/c(chat)"),
    ] {
        let mut findings = vec![
            fault(TenantOutage, "acme").effect_of(GuardFails, "g"),
            fault(GuardFails, "g"),
            fault(ModelOutage, "chat"),
        ];
        findings.extend(dead.iter().map(|node| fault(Server, node)));
        link(&mut findings, &graph(more));
        let shown = telemetry::finding::incidents(&findings).into_iter().map(|it| {
            format!(
                "{}({})",
                it.cause.subject,
                Vec::from_iter(it.effects.iter().map(|it| &*it.subject)).join(" ")
            )
        });
        assert_eq!(Vec::from_iter(shown).join(" "), expected, "{dead:?}");
    }
}

#[test]
fn only_a_change_of_a_dependency_just_before_is_named_and_makes_a_fault() {
    let entry = |id: &str, field: &str, second: u64| AuditEntry {
        changes: serde_json::from_value(json!([{"id": id, "effect": "changed", "fields": [field]}])).unwrap(),
        ..AuditEntry::after(
            None,
            UnixMs(second * 1_000),
            "operator/ada".parse().unwrap(),
            format!("put {id}"),
        )
    };
    for (id, field, second, is_named) in [
        ("guard/g", "patterns", 99, true),
        ("node/us/j1", "base_url", 99, true),
        ("tenant/acme", "guards", 99, true),
        ("region/us", "guards", 99, true),
        // It has last worked in second 20.
        ("guard/g", "patterns", 30, true),
        ("guard/g", "patterns", 10, false),
        ("guard/g", "patterns", 105, false),
        ("guard/other", "patterns", 99, false),
        ("tenant/acme", "limits", 99, false),
        ("tenant/globex", "guards", 99, false),
        ("region/us", "store", 99, false),
    ] {
        let finding =
            Finding::warning("", "").about(GuardBlocks, "g").involving([EntityKind::Tenant.named("acme")]);
        let mut now = [finding.since(Some(UnixMs(100_000)))];
        let mut next_day = now.clone();
        let changes = vec![
            entry("node/us/c", "base_url", 100),
            entry("guard/g", "timeout_ms", 100),
            entry(id, field, second),
        ];
        let failing = json!({
            "dependency": {"service": "guard-passes-prompts", "name": "g"}, "since_unix_ms": 100_000,
            "worked_unix_ms": 20_000, "count": 10, "why": "", "tenants": [], "regions": []});
        let dependencies = serde_json::from_value(json!({"failing": [failing]})).unwrap();
        name_changes(
            &mut now,
            &graph(""),
            &Current { changes, dependencies, ..Current::default() },
            UnixMs(110_000),
        );
        let named = now[0].after_change.as_ref().map(|it| it.unix_ms);
        assert_eq!(
            (named, now[0].is_fault),
            (is_named.then_some(UnixMs(second * 1_000)), is_named),
            "{id} {field} {second}"
        );
        name_changes(
            &mut next_day,
            &graph(""),
            &Current { findings: now.to_vec(), ..Current::default() },
            UnixMs(90_000_000),
        );
        assert_eq!(next_day, now);
    }
}
