//! Resources and writes survive conversion, and errors name the malformed field.

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use proto::v1;
use serde_json::{from_value, json};
use std::collections::BTreeSet;
use types::intent::{
    Agent, Change, ClientId, Deployment, Drain, EngineSettings, Expect, Fault, Hosted, Key, Kind, Launch,
    Limits, Location, Model, NearAction, NearLimit, Node, NodeKind, OnStale, OpenAiServer, Operation,
    Placement, Policy, Reason, Region, Resource, Resume, Revision, Stored, Supervision, Tenant, Transcripts,
    Version, Write, Zone,
};
use types::{KeyHash, KeyId, ModelVersion, Money, PerMillion, Price, Priority, UnixMs};

pub fn name<T: std::str::FromStr<Err: std::fmt::Debug> + std::fmt::Debug>() -> impl Strategy<Value = T> {
    "[a-z][a-z0-9-]{0,31}".prop_map(|text| text.parse().unwrap())
}

fn limits() -> impl Strategy<Value = Limits> {
    let amount = any::<Option<u64>>;
    (amount(), amount(), amount(), amount(), amount(), any::<Option<u32>>()).prop_map(
        |(
            requests_per_minute,
            tokens_per_minute,
            tokens_per_day,
            concurrent_requests,
            budget,
            burst_seconds,
        )| Limits {
            requests_per_minute,
            tokens_per_minute,
            tokens_per_day,
            concurrent_requests,
            budget_per_month: budget.map(Money),
            extra_budget: tokens_per_day.map(|nanos| types::intent::ExtraBudget {
                month: types::Month(burst_seconds.unwrap_or(0) % 120_000),
                amount: Money(nanos),
            }),
            burst_seconds,
        },
    )
}

fn near_limit() -> impl Strategy<Value = NearLimit> {
    let action = prop_oneof![
        Just(NearAction::LowerClass),
        any::<u32>().prop_map(|max_tokens| NearAction::CapOutput { max_tokens }),
    ];
    (any::<u8>(), action).prop_map(|(from_percent, action)| NearLimit { from_percent, action })
}

fn price() -> impl Strategy<Value = Price> {
    (any::<u64>(), any::<u64>(), any::<u64>()).prop_map(|(input, cached_input, output)| Price {
        input: PerMillion(input),
        cached_input: PerMillion(cached_input),
        output: PerMillion(output),
    })
}

fn resource() -> impl Strategy<Value = Resource> {
    let version = || any::<[u8; 32]>().prop_map(ModelVersion::from_digest);
    let priority = prop::sample::select(vec![Priority::Batch, Priority::Standard, Priority::Interactive]);
    let placement = (name(), any::<u16>())
        .prop_map(|(region, replicas_per_node)| Placement::per_node(region, replicas_per_node));
    let engine = (any::<u32>(), any::<u32>(), any::<Option<u64>>(), any::<u64>()).prop_map(
        |(slots, threads, kv_tokens, step_time_ms)| EngineSettings {
            restarts: threads % 3,
            slots,
            threads,
            kv_tokens,
            step_time_ms,
            ..EngineSettings::default()
        },
    );
    let guards = || prop::collection::vec(name(), 0..3).prop_map(types::intent::Rare::from);
    prop_oneof![
        (name(), any::<i32>(), any::<i32>(), guards()).prop_map(
            |(name, latitude_e6, longitude_e6, guards)| {
                Resource::Region(Region {
                    name,
                    latitude_e6,
                    longitude_e6,
                    grace_seconds: u32::try_from(latitude_e6).ok(),
                    guards,
                    store: (latitude_e6 > 0).then(|| "s3://files/eu".to_owned()),
                })
            }
        ),
        (name(), name()).prop_map(|(region, name)| Resource::Zone(Zone { region, name })),
        (name(), name(), name(), any::<std::net::SocketAddr>(), any::<String>()).prop_map(
            |(region, node, zone, ingress, server_name)| {
                // The scope of an IPv6 address is of one host and is not text.
                let ingress = ingress.to_string().parse().unwrap();
                let key = types::NodeKey { region, node };
                let kind = NodeKind::Agent(Agent::at(ingress, server_name));
                Resource::Node(Box::new(Node { key, zone, kind }))
            }
        ),
        (name(), name(), prop::collection::vec(name(), 0..3), any::<u32>(), any::<bool>()).prop_map(
            |(region, zone, models, slots, has_secret)| {
                let key = types::NodeKey { region, node: "vllm".parse().unwrap() };
                let base_url = "https://vllm.example.com/v1".parse().unwrap();
                let secret = has_secret.then(|| "RHUMB_SECRET_VLLM".parse().unwrap());
                let mut server = OpenAiServer { slots, secret, ..OpenAiServer::new(base_url, models) };
                let renamed =
                    server.models.iter().skip(1).map(|name| (name.clone(), "/data/a+b".parse().unwrap()));
                server.served_as = renamed.collect::<std::collections::BTreeMap<_, _>>().into();
                server.key =
                    [None, Some(types::ServerKey::Hidden), "sk-1".parse().ok()][slots as usize % 3].clone();
                server.dialect = types::intent::Dialect::ALL[slots as usize % 6];
                server.quirks = server.models.iter().map(|name| format!("no-{name}")).collect();
                let launch = Launch {
                    engine: types::Engine::ALL[slots as usize % 3],
                    args: vec!["--seed".to_owned(), slots.to_string()],
                    env: [("CUDA_VISIBLE_DEVICES".to_owned(), "0,1".to_owned())].into(),
                    start_seconds: slots / 2,
                    hang_seconds: slots / 3,
                };
                let supervisions =
                    [Supervision::Launch(launch), Supervision::Attach(([127, 0, 0, 1], 8000).into())];
                if let Some(supervision) = supervisions.into_iter().nth(slots as usize % 4) {
                    server.location =
                        Location::Hosted(Hosted { agent: "n1".parse().unwrap(), supervision }.into());
                }
                let kind = NodeKind::OpenAi(server);
                Resource::Node(Box::new(Node { key, zone, kind }))
            }
        ),
        (
            name(),
            prop::option::of(prop::collection::vec(name(), 0..3)),
            priority,
            prop::sample::select(Resume::ALL.to_vec()),
            prop::sample::select(OnStale::ALL.to_vec()),
            prop::option::of(near_limit()),
            prop::sample::select(types::intent::EnginePriority::ALL.to_vec()),
            prop::sample::select(types::intent::PromptCache::ALL.to_vec()),
            prop::collection::btree_map(name(), name(), 0..3).prop_map(types::intent::Rare::from),
        )
            .prop_map(
                |(
                    name,
                    regions,
                    priority,
                    resume,
                    on_stale,
                    near_limit,
                    engine_priority,
                    prompt_cache,
                    aliases,
                )| {
                    Resource::Policy(Policy {
                        fallbacks: near_limit.is_some(),
                        engine_fields: near_limit.is_none(),
                        suspend_suspicious_keys: regions.is_some(),
                        cache_seconds: regions.as_ref().map(|_| 600),
                        keep_files_seconds: regions.as_ref().map(|_| 3600),
                        scale_for_batches: regions.is_none(),
                        subjects_share: regions.is_some(),
                        live_tool_calls: regions.is_some(),
                        service_tiers: regions.is_none(),
                        search: types::intent::SearchModels {
                            embedder: regions.is_none().then(|| "e".parse().unwrap()),
                            reranker: regions.is_some().then(|| "r".parse().unwrap()),
                        }
                        .into(),
                        transcripts: regions
                            .as_ref()
                            .map(|_| Transcripts { keep_seconds: 3600, per_million: 1 })
                            .into(),
                        keep_responses_seconds: near_limit.map(|near| near.from_percent.into()),
                        name,
                        regions: regions.into(),
                        priority,
                        resume,
                        on_stale,
                        near_limit,
                        engine_priority,
                        prompt_cache,
                        aliases,
                    })
                }
            ),
        (
            (name(), prop::option::of(name()), limits(), prop::collection::btree_map(name(), limits(), 0..3)),
            (prop::option::of(prop::collection::vec(name(), 0..3)), prop::collection::vec(name(), 0..3)),
            any::<[bool; 2]>(),
            guards()
        )
            .prop_map(
                |(
                    (name, policy, limits, model_limits),
                    (models, private),
                    [suspended, share_usage],
                    guards,
                )| {
                    let (limits, model_limits) = (limits.into(), model_limits.into());
                    let (models, private_models) = (models.into(), private.into());
                    Resource::Tenant(Tenant {
                        name,
                        policy,
                        limits,
                        model_limits,
                        models,
                        private_models,
                        suspended,
                        share_usage,
                        cache_generation: suspended.into(),
                        tools: Vec::from_iter(share_usage.then(|| "search".parse().unwrap())).into(),
                        suspended_subjects: Vec::from_iter(suspended.then_some(types::SubjectId([7; 16])))
                            .into(),
                        cancelled_batches: Vec::from_iter(
                            share_usage.then(|| format!("{:032}-eu", 7).parse().unwrap()),
                        )
                        .into(),
                        guards,
                    })
                }
            ),
        (
            any::<[u8; 10]>(),
            name(),
            any::<[u8; 32]>(),
            any::<Option<u64>>(),
            prop::option::of(prop::collection::vec(name(), 0..3)),
            limits(),
            prop::option::of(name())
        )
            .prop_map(|(id, tenant, hash, expires, models, limits, name)| {
                Resource::Key(Key {
                    id: KeyId::from_random(id),
                    tenant,
                    hash: KeyHash::from_bytes(hash),
                    expires_unix_ms: expires.map(UnixMs).into(),
                    extras: types::intent::KeyExtras {
                        networks: expires.map(|at| vec![std::net::IpAddr::V6(u128::from(at).into()).into()]),
                        rotation: limits.burst_seconds.map(|_| types::intent::Rotation {
                            former_hash: KeyHash::from_bytes([7; 32]),
                            overlap_until_unix_ms: expires.map(UnixMs),
                        }),
                    }
                    .into(),
                    suspended: models.is_none(),
                    name: name.into(),
                    models: models.into(),
                    limits: limits.into(),
                })
            }),
        (name(), any::<Option<u32>>(), any::<Option<u32>>(), any::<bool>()).prop_map(
            |(name, first_token_seconds, stall_seconds, private)| {
                Resource::Model(
                    Model { first_token_seconds, stall_seconds, private, ..Model::named(name) }.into(),
                )
            }
        ),
        (version(), name(), any::<String>(), prop::option::of(price())).prop_map(
            |(version, model, source, price)| {
                Resource::Version(Box::new(Version { price, ..Version::new(version, model, source) }))
            }
        ),
        (name(), version(), prop::collection::vec(placement, 0..3), engine).prop_map(
            |(model, version, placements, engine)| {
                Resource::Deployment(Box::new(Deployment {
                    engine,
                    ..Deployment::new(model, version, placements)
                }))
            }
        ),
        (name(), prop::option::of(name()), any::<String>(), any::<Option<u64>>(), any::<bool>()).prop_map(
            |(region, node, reason, until, pod)| {
                let scope = match node {
                    None => types::intent::DrainScope::Region(region),
                    Some(node) => types::intent::DrainScope::Node(types::NodeKey { region, node }),
                };
                Resource::Drain(Drain { scope, reason, until_unix_ms: until.map(UnixMs), pod })
            }
        ),
    ]
}

fn guards() -> Vec<Resource> {
    let full = json!({
        "name": "g", "patterns": ["a", "b"], "model": "o/m", "speaks": "qwen3guard", "input": "score", "output": "off",
        "categories": ["c"], "labels": ["d"], "threshold": 0.007, "on_failure": "allow", "timeout_ms": 1, "piece_bytes": 2, "wait": true,
        "rules": [{"name": "card"}, {"name": "e", "pattern": "f", "action": "mask", "roles": ["user", "tool"]}],
        "allow_unreadable_kinds": ["images", "token-ids"], "canary": "g",
    });
    let samples = [full, json!({"name": "g", "allow_unreadable": true})];
    samples.map(|sample| Resource::Guard(from_value(sample).unwrap())).into()
}

#[test]
fn a_threshold_out_of_range_is_named() {
    let wire = v1::Guard { name: "g".to_owned(), threshold_thousandths: Some(65_537), ..Default::default() };
    assert!(types::intent::Guard::try_from(wire).unwrap_err().to_string().contains("threshold"));
}

/// No field has its default, so one that a conversion forgets or mixes up shows.
fn scaled_deployments_and_pools() -> Vec<Resource> {
    let engine = json!({
        "kind": "sglang", "release": "0.5", "args": ["/m"], "env": {"A": "b"}, "sleep": true, "start_seconds": 1, "hang_seconds": 2, "slots": 3,
    });
    let needs = json!({
        "gpus": 4, "gpu_type": "H100", "gpu_memory_gib": 5, "memory_gib": 6, "nodes": 7, "labels": {"c": "d"}, "files": ["/f"],
        "gpu_share_mib": 35, "gpu_group": "g",
    });
    let scaling = json!({
        "min": 8, "max": 9, "budget_per_hour": "10.5", "utilization_percent": 11, "scale_down_seconds": 12, "idle_seconds": 13,
        "hold_seconds": 14, "drain_seconds": 15, "warm": 16, "priority": 36, "headroom": true, "paused": true,
        "weights": {"price": 17, "distance": 18, "energy": 19}, "fixed": {"replicas": 20, "until_unix_ms": 21},
        "targets": {"first_token_ms": 46, "each_token_ms": 47, "percentile": 48},
    });
    let prefill = json!({"max": 31, "min": 32, "gpus": 33, "args": ["-p"], "from_tokens": 34});
    let differing = json!({
        "gpus": 40, "gpu_type": "MI300X", "gpu_memory_gib": 41, "gpu_share_mib": 42, "memory_gib": 43, "nodes": 44, "labels": {"e": "f"},
        "files": ["/g"],
    });
    let hardware = json!({"name": "spot", "needs": differing, "release": "rocm", "args": ["-h"], "env": {"C": "d"}, "slots": 37, "start_seconds": 38});
    let scheduled =
        json!({"min": 45, "days": ["mon", "sun"], "from": "08:30", "to": "24:00", "time_zone": "UTC"});
    let mut samples = Vec::new();
    for scaler in [
        json!({"kind": "kubernetes", "context": "c", "namespace": "n", "deployment": "d", "leader_worker_set": "l", "port": 22,
               "served_as": "s", "secret": "RHUMB_SECRET_A", "keda": true}),
        json!({"kind": "aws", "region": "r", "group": "g"}),
        json!({"kind": "gcp", "project": "p", "region": "r", "group": "g"}),
        json!({"kind": "azure", "subscription": "s", "resource_group": "r", "scale_set": "v"}),
        json!({"kind": "keda"}),
        json!({"kind": "webhook", "url": "https://u", "secret": "RHUMB_SECRET_B"}),
    ] {
        let placement = json!({
            "region": "a", "min": 23, "max": 24, "price_per_hour": "0.25", "energy": 26, "tenants": ["t"], "scaler": scaler,
            "hardware": "spot",
        });
        let deployment = json!({"model": "o/m", "placements": [placement], "engine": engine, "needs": needs, "scaling": scaling, "prefill": prefill,
                                "hardware": [hardware], "schedule": [scheduled], "reservations": [{"tenant": "t", "requests": 46}]});
        let replica = |state| {
            json!({"name": "r", "state": state, "spec": 27, "nodes": ["n"], "external": {"id": "i", "url": "http://p/v1"},
                                     "gpus_from": [{"model": "x", "replica": "y"}]})
        };
        let pool = json!({
            "pool": "a/o/m~2", "version": ModelVersion::from_digest([2; 32]), "scaler": scaler, "wanted": 0, "tenants": ["t"], "is_blocked": true,
            "reserved_slots": {"r": 47},
            "hardware": "spot", "version_track": 39,
            "learned": {"start_ms": 28, "request_ms": 29, "slots": 30,
                        "targets": {"slots": 49, "prompt_tokens_max": 50, "each_token_us": 51, "is_measured": true, "is_missed": true}},
            "specs": [{"id": 27, "version": ModelVersion::from_digest([1; 32]), "source": "s", "engine": engine, "needs": needs, "role": "decode"}],
            "replicas": (["active", "warming", "standby", "draining", "stopping"].map(replica)),
        });
        samples.push(Resource::Deployment(from_value(deployment).unwrap()));
        samples.push(Resource::Pool(from_value(pool).unwrap()));
    }
    samples
}

fn versions_and_their_traffic() -> Vec<Resource> {
    let [one, two] = [1, 2].map(|byte| ModelVersion::from_digest([byte; 32]));
    let engine = json!({"kind": "vllm", "release": "0.12", "args": ["-a"], "env": {"A": "b"}, "gpus": 3, "target": "t"});
    let settings = json!({
        "steps": [4, 5], "step_seconds": 6, "start_seconds": 7, "tolerance_per_million": 8, "slowdown_percent": 9,
        "golden": [{"prompt": "p", "expect": "e"}], "mix_vectors": true,
    });
    let finding = json!({"measure": "m", "new_bad": 10, "new_attempts": 11, "old_bad": 12, "old_attempts": 13, "verdict": "v"});
    let rule =
        json!({"claim": "c", "has": "h", "key": "a".repeat(16), "subject_limits": {"tokens_per_day": 1}});
    let samples = [
        json!({"version": {
            "version": one, "model": "m", "name": "n", "source": "s", "origin": "o", "prefetch": ["r"], "engine": engine,
            "files": {"a/b": {"bytes": 14, "digest": two}}, "adapter": {"base": "b", "tenant": "t", "rank": 22},
        }}),
        json!({"rollout": {
            "model": "m", "from": one, "to": two, "regions": ["r"], "started_unix_ms": 15, "state": "rolled-back", "stage": 16,
            "percents": {"r": 17}, "settings": settings,
            "evaluation": {"file": {"bytes": 15, "digest": two}, "cases": 16, "edge": "r/e"}, "timeline": [{"unix_ms": 18, "text": "t"}], "evidence": [finding],
        }}),
        json!({"split": {
            "model": "m", "shares": [{"version": one, "percent": 19}], "by_tenant": true,
            "shadow": {"version": two, "percent": 20}, "pins": {"t": one},
        }}),
        json!({"freeze": {"reason": "r", "until_unix_ms": 21}}),
        json!({"model": {"name": "m", "fallbacks": ["b", "a"], "long_context": "c", "batch_price_percent": 50,
            "provider_prices": {"us": {"input": "0.15", "cached_input": "0.0001", "output": "2"}}}}),
        json!({"model": {"name": "m", "aliases": ["b", "a"], "default_max_tokens": 1, "largest_max_tokens": 2}}),
        json!({"model": {"name": "m", "query_prefix": "query: ", "document_prefix": "passage: "}}),
        json!({"tool": {"name": "t", "url": "u", "calls": ["b", "a"]}}),
        json!({"tool": {"name": "t", "url": "u", "secret": "RHUMB_SECRET_T", "calls": ["c"], "serves": "web_search",
                        "regions": ["r"], "repeatable": true, "price": "0"}}),
        json!({"issuer": {"name": "i", "url": "u", "audience": "a", "jwks": "k", "rules": [rule]}}),
        json!({"node": {"node": "r/n", "zone": "z", "kind": "openai", "base_url": "http://a/v1", "models": ["m"], "version": one,
                        "role": "prefill", "from_tokens": 23, "bootstrap_port": 24}}),
    ];
    samples.map(|sample| from_value(sample).unwrap()).into()
}

fn domains_and_their_keys() -> Vec<Resource> {
    let acme = json!({
        "directory": "d", "contact": "c", "challenge": "tls-alpn-01", "directory_ca": "p", "eab_key_id": "k",
        "eab_secret": "RHUMB_SECRET_A",
    });
    let samples = [
        json!({"domain": {
            "name": "a.b", "ttl_seconds": 1, "shift_seconds": 2, "residency": {"eu": ["r", "q"]}, "weights": {"r": 3, "r/h": 4},
            "networks": {"10.0.0.0/8": "r"}, "records": [{"name": "n", "type": "AAAA", "value": "v", "ttl_seconds": 5}],
            "acme": acme, "route53_zone": "Z", "webhook": {"url": "u", "secret": "RHUMB_SECRET_B"},
        }}),
        json!({"frontend": {"host": "r/h", "edge": ["[::1]:6"], "tls": true, "dns": ["10.0.0.1:7"]}}),
        json!({"dnskey": {"domain": "a.b", "tag": 8, "ds": "s", "private_key": "stored"}}),
        json!({"certificate": {
            "name": "a.b", "names": ["*.a.b"], "begins_unix_ms": 9, "ends_unix_ms": 10, "directory": "d", "chain": "c",
            "private_key": "stored",
        }}),
        json!({"acme": {
            "domain": "a.b", "settings": "s", "directory": "d", "account": "stored", "proofs": [{"name": "c.a.b", "digest": "g"}],
            "failures": 11, "not_before_unix_ms": 12, "problem": "p",
        }}),
    ];
    samples.map(|sample| from_value(sample).unwrap()).into()
}

fn records_of_stores() -> Vec<Resource> {
    let samples = [
        json!({"formerstore": {"region": "r", "replaced": 1, "url": "s3://old"}}),
        json!({"erasure": {"name": "acme.1/files/2", "except_regions": ["r"], "ordered": 3, "ended_unix_ms": 4}}),
        json!({"adoption": {"owner": "acme.1", "heir_created_unix_ms": 5}}),
        json!({"job": {
            "name": "otter", "id": format!("{}-eu", "0".repeat(32)), "program": "trl", "args": ["{input}"],
            "needs": {"gpus": 2, "nodes": 2}, "owner": "acme.1", "store": "s3://files/eu", "complete_when": "done",
            "base": {"model": "m", "version": format!("sha256:{}", "1".repeat(64))}, "price": "2",
            "export": format!("export://acme.1/{}-eu", "2".repeat(32)), "attempt": 3, "nodes": ["n1", "n2"],
            "tally": {
                "checkpoint": 0, "preemptions": 4, "futile_preemptions": 3, "failures": 2,
                "kept_gpu_ms": 5, "lost_gpu_ms": 6, "unsaved_gpu_ms": 7,
            },
            "end": {"outcome": "cancelled", "unix_ms": 8, "detail": "why"},
        }}),
    ];
    samples.map(|sample| from_value(sample).unwrap()).into()
}

#[test]
fn every_kind_round_trips() {
    let mut samples =
        [guards(), scaled_deployments_and_pools(), versions_and_their_traffic(), domains_and_their_keys()]
            .concat();
    samples.extend(records_of_stores());
    let generator = resource();
    let mut runner = TestRunner::deterministic();
    samples.extend((0..200).map(|_| generator.new_tree(&mut runner).unwrap().current()));
    let mut untested = BTreeSet::from(Kind::ALL);
    for resource in samples {
        untested.remove(&resource.kind());
        let stored = Stored { resource, revision: Revision(1), created_unix_ms: UnixMs(2) };
        assert_eq!(Stored::try_from(v1::Stored::from(&stored)), Ok(stored));
    }
    assert!(untested.is_empty(), "these kinds need a sample or a generator: {untested:?}");
}

proptest! {
    #[test]
    fn resources_round_trip(resource in resource(), revision in any::<u64>(), at in any::<u64>()) {
        let stored = Stored { resource, revision: Revision(revision), created_unix_ms: UnixMs(at) };
        let bytes = prost::Message::encode_to_vec(&v1::Stored::from(&stored));
        let wire: v1::Stored = prost::Message::decode(bytes.as_slice()).unwrap();
        prop_assert_eq!(Stored::try_from(wire), Ok(stored));
    }

    #[test]
    fn writes_round_trip(
        resources in prop::collection::vec((resource(), 0..4u8, any::<bool>()), 0..5),
        client in any::<[u8; 16]>(),
        sequence in any::<u64>(),
        expects_shrink in any::<bool>(),
    ) {
        let changes = resources.into_iter().map(|(resource, expect, is_put)| Change {
            expect: match expect {
                0 => Expect::Anything,
                1 => Expect::Absent,
                2 => Expect::AbsentOrRemoved,
                _ => Expect::Revision(Revision(sequence)),
            },
            operation: if is_put { Operation::Put(resource) } else { Operation::Delete(resource.id()) },
        });
        let write = Write { client: ClientId(client), sequence, changes: changes.collect(), expects_shrink, act: None };
        let bytes = prost::Message::encode_to_vec(&v1::WriteRequest::from(&write));
        let wire: v1::WriteRequest = prost::Message::decode(bytes.as_slice()).unwrap();
        prop_assert_eq!(Write::try_from(wire), Ok(write));
    }

    #[test]
    fn conversion_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(wire) = <v1::WriteRequest as prost::Message>::decode(bytes.as_slice()) {
            let _ = Write::try_from(wire);
        }
        if let Ok(wire) = <v1::Update as prost::Message>::decode(bytes.as_slice())
            && let Some(v1::update::Content::Snapshot(snapshot)) = wire.content
        {
            for stored in snapshot.resources {
                let _ = Stored::try_from(stored);
            }
        }
    }
}

#[test]
fn missing_and_malformed_fields_are_named() {
    use v1::resource::Resource as Wire;
    let change = |what| v1::Change { what: Some(what), ..v1::Change::default() };
    let put = |resource| change(v1::change::What::Put(v1::Resource { resource }));
    let policy = |near_limit| v1::Policy { name: "p".to_owned(), near_limit, ..Default::default() };
    let limits_of = |model: &str| v1::ModelLimits { model: model.to_owned(), limits: None };
    let changes = vec![
        put(None),
        put(Some(Wire::Tenant(v1::Tenant::default()))),
        put(Some(Wire::Tenant(v1::Tenant { name: "a b".to_owned(), ..Default::default() }))),
        put(Some(Wire::Policy(v1::Policy { name: "p".to_owned(), priority: 99, ..Default::default() }))),
        put(Some(Wire::Key(v1::Key { id: "a".repeat(16), tenant: "acme".to_owned(), ..Default::default() }))),
        put(Some(Wire::Policy(v1::Policy { on_stale: 99, ..policy(None) }))),
        put(Some(Wire::Policy(policy(Some(v1::NearLimit { from_percent: 256, action: None }))))),
        put(Some(Wire::Policy(policy(Some(v1::NearLimit { from_percent: 80, action: None }))))),
        put(Some(Wire::Tenant(v1::Tenant {
            name: "acme".to_owned(),
            model_limits: vec![limits_of("m"), limits_of("m")],
            ..Default::default()
        }))),
        put(Some(Wire::Tenant(v1::Tenant {
            name: "acme".to_owned(),
            model_limits: vec![limits_of("")],
            ..Default::default()
        }))),
        change(v1::change::What::Delete("boss/x".to_owned())),
        v1::Change { restore: true, ..change(v1::change::What::Delete("tenant/x".to_owned())) },
        v1::Change::default(),
    ];
    let wire = v1::WriteRequest { client: vec![1].into(), sequence: 1, changes, ..Default::default() };
    let faults = Write::try_from(wire).unwrap_err();
    let texts: Vec<_> = faults.iter().map(ToString::to_string).collect();
    assert_eq!(
        texts,
        [
            "write: client: must have 16 bytes, not 1",
            "changes[0]: resource: is missing",
            "changes[1]: name: is missing",
            "changes[2]: name: tenant name \"a b\" must match [A-Za-z0-9][A-Za-z0-9._-]{0,63}",
            "changes[3]: priority: unknown enumeration value 99",
            "changes[4]: hash: is missing",
            "changes[5]: on_stale: unknown enumeration value 99",
            "changes[6]: near_limit.from_percent: 256 is not between 0 and 255",
            "changes[7]: near_limit.action: is missing",
            "changes[8]: model_limits[1]: m is listed twice",
            "changes[9]: model_limits[0].model: is missing",
            "changes[10]: delete: \"boss/x\" is not <kind>/<name>",
            "changes[11]: restore: is only allowed with absent",
            "changes[12]: put or delete: is missing",
        ]
    );
    let fault = faults[1].clone();
    assert_eq!(Fault::from(v1::Fault::from(&fault)), fault);
    let newer = v1::Fault { subject: "a".into(), field: "b".into(), reason: r#"{"code":"new"}"#.into() };
    assert_eq!(Fault::from(newer).reason, Reason::Malformed { text: r#"{"code":"new"}"#.to_owned() });
}
