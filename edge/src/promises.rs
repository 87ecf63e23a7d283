//! Derives the rows of the two tables of promises in `tests/promises` from the product's types.
//!
//! A new entrance, path, stored kind, [`Event`], field of a policy, field of [`Edge`] or field that names a tenant does not
//! compile here, or fails a test. The tables then fail until they have its row. `RHUMB_GOLDEN=write` rewrites the lists.

use crate::Edge;
use crate::base::decision_log::Event;
use crate::base::entrance::Entrance;
use crate::features::own_usage;
use crate::steps::request::Kind;
use crate::steps::request::receive::{BODY_PATHS, Target, target};
use batch::call::{Action, Call};
use openai::pass_through::{self, VOICES};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use types::intent::PolicyField;
use types::{StoredId, UnixMs};

#[test]
fn the_table_has_every_way_in() {
    let mut rows: Vec<String> = Entrance::ALL.into_iter().flat_map(ways_in).collect();
    rows.extend(DETOURS.iter().map(|row| (*row).to_owned()));
    assert_list("ways_in.txt", &rows);
}

#[test]
fn the_table_has_everything_that_is_stored() {
    let in_stores = batch::names::Kind::ALL.map(|kind| kind.to_string());
    let resources = types::intent::Kind::ALL.map(|kind| format!("resource {kind}"));
    let mut rows = Vec::from(in_stores);
    rows.extend(KEPT_BY_EDGES.iter().map(|row| (*row).to_owned()));
    rows.extend(resources);
    let of_policies = PolicyField::ALL.into_iter().flat_map(kept_under);
    let of_tenants = NAMES_A_TENANT.iter().flat_map(|(_, rows)| *rows);
    for row in of_policies.chain(of_tenants) {
        if !rows.iter().any(|known| known == row) {
            rows.push((*row).to_owned());
        }
    }
    assert_list("stored.txt", &rows);
}

/// The row of a kind of resource covers only what operators write. Whatever belongs to a tenant must name it, and must
/// not pass to a later tenant of that name.
#[test]
fn each_field_that_names_a_tenant_has_a_row() {
    // These types are only questions to the control plane, and its answers.
    let of_commands = sources("../proto/types/src/admin");
    let mut stored = sources("../proto/types/src");
    stored.retain(|code| !of_commands.contains(code));
    let found: BTreeSet<String> = stored.iter().flat_map(|code| fields_with("TenantName", code)).collect();
    let known: BTreeSet<String> = NAMES_A_TENANT.iter().map(|(field, _)| (*field).to_owned()).collect();
    assert_eq!(found, known, "`NAMES_A_TENANT` must say which rows cover each field");
}

/// A new way in that borrowed the entrance of another would have no row.
#[test]
fn each_entrance_is_named_in_one_place() {
    let code = sources("src").concat();
    for entrance in Entrance::ALL {
        let places = code.matches(&format!("Entrance::{entrance:?}")).count();
        assert_eq!(places, 1, "each way in needs an entrance of its own, and {entrance:?} has {places}");
    }
}

/// [`routes`] tries only the paths that it knows. So a path that is matched before [`target`], or that leads to an
/// existing [`Target`], would have no row.
#[test]
fn each_path_that_the_edge_matches_has_a_row() {
    let in_rows = [
        "BODY_PATHS",
        "moderations::PATH",
        "rollout::vectors::PATH",
        "own_usage::query::PATH",
        "realtime::PATH",
        "openai::realtime::PATH",
    ];
    // These are the same for everybody, and need no key.
    let public = ["READY_PATH", "types::admin::dns::READY_PATH", "own_usage::query::PAGE_PATH"];
    let routes = routes();
    let mut routers = sources("src");
    routers.retain(|code| code.contains("client.path()"));
    assert!(!routers.is_empty());
    for code in &routers {
        for path in strings_in(code).filter(|text| text.starts_with('/')) {
            let ending = format!(" {}", path.trim_end_matches('/'));
            assert!(
                routes.iter().any(|route| route.ends_with(&ending)),
                "add {path} to `routes` or `ways_in`"
            );
        }
        let names = code.split(|character: char| !character.is_alphanumeric() && !"_:".contains(character));
        for name in names.filter(|name| name.ends_with("PATH") || name.ends_with("PATHS")) {
            assert!(in_rows.contains(&name) || public.contains(&name), "add {name} to `routes` or `ways_in`");
        }
    }
}

/// Only the root package runs an edge, and a [`Handle`](crate::Handle) has no row.
#[test]
fn only_tests_use_a_handle() {
    assert!(!sources("../src").concat().contains("run_with_handle"));
}

/// The code of each file below a path of this package, without its tests and without this file.
fn sources(path: &str) -> Vec<String> {
    let mut sources = Vec::new();
    let mut paths = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join(path)];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|it| it == "rs") && !path.ends_with("promises.rs") {
            let code = fs::read_to_string(path).unwrap();
            sources.extend(code.split("\nmod tests {").next().map(str::to_owned));
        }
    }
    sources
}

/// The string literals that begin and end on one line.
fn strings_in(code: &str) -> impl Iterator<Item = &str> {
    code.lines().flat_map(|line| line.split('"').skip(1).step_by(2))
}

/// Each field of a struct whose type has this word, as `Struct.field`.
fn fields_with(word: &str, code: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut inside = None;
    for line in code.lines() {
        if let Some(name) = line.strip_suffix(" {").and_then(|start| start.split_once("struct ")) {
            inside = Some(name.1);
        } else if line == "}" {
            inside = None;
        } else if let Some(name) = inside
            && let Some((declared, of_type)) = line.split_once(": ")
            && !declared.contains("//")
            && of_type.contains(word)
        {
            let field = declared.rsplit(' ').next().unwrap();
            fields.push(format!("{name}.{field}"));
        }
    }
    fields
}

fn ways_in(entrance: Entrance) -> Vec<String> {
    let rows: &[&str] = match entrance {
        Entrance::Http => return routes(),
        Entrance::BatchLine => {
            let paths = batch::job::ENDPOINTS.into_iter().chain([batch::messages::ENDPOINT]);
            return paths.map(|path| format!("batch line {path}")).collect();
        }
        Entrance::UsageQuery => return vec![format!("GET {}", own_usage::query::PATH)],
        // The request that opens a socket for turns does nothing else, and each turn is authenticated again.
        Entrance::WebSocket => &["realtime session"],
        Entrance::Turn => &["turn", "warm-up turn"],
        Entrance::BackgroundJob => &["background job"],
        Entrance::Round => &["later round"],
        Entrance::Indexing => &["indexing"],
        // The route of a search has the embedding of its query.
        Entrance::SearchModel => &["reranking"],
        // It has no text, and runs in each search.
        Entrance::SearchReplica => &[],
        Entrance::ShadowCopy => &["shadow copy"],
        Entrance::GuardCall => &["guard call"],
        Entrance::GoldenPrompt => &["golden prompt"],
        Entrance::EvaluationCase => &["evaluation case"],
        // It has no text of a tenant, and runs whenever the row `adapter` adds one.
        Entrance::AdapterTrial => &[],
        // Only tests call it.
        Entrance::Handle => &[],
    };
    rows.iter().map(|row| (*row).to_owned()).collect()
}

/// Every method and path that [`target`] accepts, with `ID` in place of an id or a name.
fn routes() -> Vec<String> {
    let mut paths: Vec<String> = BODY_PATHS.iter().map(|(path, _)| (*path).to_owned()).collect();
    paths.extend(pass_through::PATHS.map(str::to_owned));
    paths.extend(["/v1/models", "/v1/models/ID"].map(str::to_owned));
    // Each word that the parser of calls knows is tried too, since it may be another name for a kind or an action.
    let calls = sources("batch/src/call.rs").concat();
    for kind in batch::names::Kind::ALL {
        let Some(collection) = collection(kind) else { continue };
        let candidates = Action::ALL.map(|action| format!("{collection}/ID{}", suffix(action)));
        let aliases =
            strings_in(&calls).flat_map(|word| [format!("/v1/{word}"), format!("{collection}/ID/{word}")]);
        for path in [collection.to_owned()].into_iter().chain(candidates).chain(aliases) {
            if !paths.contains(&path) {
                paths.push(path);
            }
        }
    }
    let words = strings_in(&calls).map(|word| format!("/ID/{word}"));
    let below = BTreeSet::from_iter([String::new(), "/ID".to_owned()].into_iter().chain(words));
    paths.extend(below.into_iter().map(|rest| format!("{}{rest}", batch::messages::PATH)));
    let calls = sources("vectors/src/call.rs").concat();
    let words = BTreeSet::from_iter(strings_in(&calls));
    for word in &words {
        let path = format!("/v1/vector_stores/ID/{word}");
        let below = words.iter().map(|last| format!("{path}/ID/{last}"));
        let all = [path.clone(), format!("{path}/ID")].into_iter().chain(below);
        paths.extend(Vec::from_iter(all.filter(|path| !paths.contains(path))));
    }
    // Only the id of a background response makes a path below `/v1/responses`.
    let id = StoredId::new("us-east".parse().unwrap(), UnixMs(1), Default::default());
    let id = format!("{}{id}", batch::response::PREFIX);
    let mut routes = Vec::new();
    for path in paths {
        for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
            if let Ok(target) = target(method, &path.replace("ID", &id)) {
                assert!(is_among_the_paths(&target), "{method} {path} is {target:?}");
                routes.push(format!("{method} {path}"));
            }
        }
    }
    routes
}

/// A new variant does not compile here. Add its paths to [`routes`], or its row to [`ways_in`], before you add it.
fn is_among_the_paths(target: &Target) -> bool {
    match target {
        Target::Post(Kind::Generate(_) | Kind::Respond | Kind::Message | Kind::CountTokens) => true,
        Target::Post(Kind::PassThrough(path)) => *path != VOICES,
        // These have no path, but an entrance.
        Target::Post(Kind::Translated | Kind::WarmUp | Kind::Realtime) => false,
        Target::ListModels | Target::ListVoices | Target::ShowModel(_) => true,
        Target::Stored(call) => match **call {
            Call::Create(_) | Call::List(_) | Call::About(..) => true,
            Call::CreateMessages | Call::ListMessages | Call::AboutMessages(..) => true,
            Call::AboutVectorStore(..) => true,
        },
    }
}

/// `None` for what only operators reach.
fn collection(kind: batch::names::Kind) -> Option<&'static str> {
    use batch::names::Kind;
    match kind {
        Kind::File => Some("/v1/files"),
        Kind::Job => Some("/v1/batches"),
        Kind::Response => Some("/v1/responses"),
        Kind::VectorStore | Kind::Indexing => Some("/v1/vector_stores"),
        Kind::Transcripts | Kind::Export | Kind::GpuJob => None,
    }
}

fn suffix(action: Action) -> &'static str {
    match action {
        Action::Show | Action::Delete => "",
        Action::Download => "/content",
        Action::Cancel => "/cancel",
    }
}

/// Sorts every [`Event`] of a request: into those that show a detour, with their rows, and the others.
///
/// A detour answers an existing path in another manner, as the cache does. It has no entrance of its own, but it needs an
/// event, because `rhumb request explain` must show it.
macro_rules! events_of_requests {
    (rows { $($event:ident: [$($row:literal),*],)* } no_rows { $($other:ident,)* }) => {
        const DETOURS: &[&str] = &[$($($row,)*)*];
        const _: fn(Event) = |event| match event {
            $(Event::$event { .. })|* | $(Event::$other { .. })|* => {}
        };
    };
}

events_of_requests! {
    rows {
        Cached: ["cached chat", "cached embedding"],
        Guarded: ["moderation by a guard"],
        Turned: ["fallback"],
        LoadsAdapter: ["adapter"],
        Failed: ["retry"],
        Resumed: ["resumed stream"],
        Prefill: ["prefill"],
        ToolCall: ["tool call"],
    }
    no_rows {
        // Every row is sent, and a server that is asked again already has the request.
        Sent, AskedAgain,
        // Jobs, rounds and the steps of searches have entrances of their own.
        Queued, Job, Round, Searched,
        // These tell how a request went, and send it nowhere.
        Held, Began, Adjusted, Refused, Suspected, FalseAlarm, Broke, Paced, Lost, Other,
    }
}

/// The rows of what a field of a policy lets Rhumb keep for a tenant, be that in a store, in Redis or in any memory.
fn kept_under(field: PolicyField) -> &'static [&'static str] {
    match field {
        PolicyField::KeepResponsesSeconds => &["stored responses"],
        PolicyField::CacheSeconds => &["cache"],
        PolicyField::KeepFilesSeconds => &["files", "jobs", "responses"],
        PolicyField::Embedder => &["vector_stores", "indexings"],
        PolicyField::Transcripts => &["transcripts", "exports"],
        PolicyField::Regions
        | PolicyField::Priority
        | PolicyField::Resume
        | PolicyField::OnStale
        | PolicyField::NearLimit
        | PolicyField::Aliases
        | PolicyField::EnginePriority
        | PolicyField::Fallbacks
        | PolicyField::EngineFields
        | PolicyField::SuspendSuspiciousKeys
        | PolicyField::ScaleForBatches
        | PolicyField::SubjectsShare
        | PolicyField::ServiceTiers
        | PolicyField::Reranker
        | PolicyField::LiveToolCalls => &[],
        // Engines keep that cache, and Rhumb only says who shares it.
        PolicyField::PromptCache => &[],
    }
}

/// The fields of the shared types that name a tenant, each with the rows of what it says is that tenant's.
const NAMES_A_TENANT: &[(&str, &[&str])] = &[
    ("Tenant.name", &["resource tenant"]),
    ("Owner.tenant", &["files", "jobs", "responses", "vector_stores", "indexings", "transcripts", "exports"]),
    ("LimitId.tenant", &["budgets"]),
    ("UsageLine.tenant", &["ledger"]),
    ("Question.tenant", &["ledger"]),
    ("Group.tenant", &["ledger"]),
    ("Key.tenant", &["key"]),
    ("KeyFields.tenant", &["key"]),
    ("Adapter.tenant", &["adapter"]),
    ("Placement.tenants", &["reservation"]),
    ("Reservation.tenant", &["reservation"]),
    ("ModelUse.tenants", &["reservation"]),
    ("Pool.tenants", &["reservation"]),
    ("Account.tenant", &["ledger"]),
    ("Split.pins", &["pin"]),
    ("Permissions.tenants", &["API token"]),
    ("Touched.tenant", &["audit log"]),
    // Edges count crashes in memory, for ten minutes and without any text.
    ("RequestSource.tenant", &[]),
    ("Suspension.tenant", &[]),
    ("SuspensionFilter.tenant", &[]),
    // Likewise the times of requests, for a minute.
    ("TimedRequest<'a>.tenant", &[]),
    ("Attainment.longest_miss", &[]),
];

/// Sorts every field of [`Edge`]: into those that keep something for tenants, with their rows, and the others.
macro_rules! fields_of_edge {
    (rows { $($field:ident: [$($row:literal),*],)* } no_rows { $($other:ident,)* }) => {
        const KEPT_BY_EDGES: &[&str] = &[$($($row,)*)*];
        const _: fn(Edge) = |edge| {
            let Edge { $($field: _,)* $($other: _,)* } = edge;
        };
    };
}

fields_of_edge! {
    rows {
        // These have the rows of their kinds.
        stores: [],
        transcripts: [],
        tenants: [],
        routing_table: [],
        kept_responses: ["stored responses"],
        kept_at_voters: [],
        cache: ["cache"],
        issuers: ["keys of issuers", "limits of subjects"],
        quotas: ["budgets"],
        ledger: ["ledger"],
        usage_recorder: ["usage log"],
        decisions: ["decisions"],
        telemetry: ["history"],
    }
    no_rows {
        // Settings, connections and signals.
        region, dialer, clock, upstreams, workers, slow_first_token, keep_alive, cors_origins, watch_changed,
        node_changed, leaving, drain, is_cutting_off, is_revoked, shadow_room, scoring_room,
        // These hold something of a request only while it runs.
        held, wakes, resume_buffer, guard_queues,
        // Counts, hashes and what was measured of servers. They have no tenant's text, and an edge learns them again.
        wrong_keys, estimates, refusals, health, servers, budgets, quarantine, flows, tally, guard_memory, limits_met,
        metrics, traces, in_demand, unreachable, unconfirmed_losses, adapter_states, reservations,
        // The row of its kind, and what servers say of their own functions.
        tools,
    }
}

fn assert_list(name: &str, rows: &[String]) {
    let file: PathBuf = [env!("CARGO_MANIFEST_DIR"), "..", "tests", "promises", name].iter().collect();
    let text = format!("# Generated by edge/src/promises.rs.\n{}\n", rows.join("\n"));
    if std::env::var("RHUMB_GOLDEN").is_ok_and(|value| value == "write") {
        fs::write(&file, &text).unwrap();
    }
    assert_eq!(
        fs::read_to_string(&file).unwrap(),
        text,
        "run `RHUMB_GOLDEN=write cargo test -p rhumb-edge promises`, and add the new rows to tests/promises"
    );
}
