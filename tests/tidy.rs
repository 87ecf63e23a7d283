//! Rules for the workspace: which package may use which, what pure means, how files are named, that links work.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "tidy/imports.rs"]
mod imports;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Package, its directory, whether it is pure, and which of our packages it may use. Give a reason for each new
/// dependency: an edit recompiles every package that uses the edited one. So only the root uses an edge, an agent, a
/// name server or a voter.
#[rustfmt::skip]
const PACKAGES: &[(&str, &str, bool, &[&str])] = &[
    ("types", "proto/types", true, &[]),
    ("openai", "proto/openai", true, &[]),
    ("identity", "proto/identity", false, &["types"]),
    ("proto", "proto", false, &["types"]),
    ("routing", "edge/routing", true, &["types"]),
    ("stock", "edge/stock", true, &["types", "openai"]),
    ("guard", "edge/guard", true, &["types", "openai"]),
    ("vectors", "edge/vectors", true, &["types", "openai"]),
    // A vector store is an item of a store, and indexing is a job.
    ("batch", "edge/batch", true, &["types", "openai", "vectors"]),
    ("cache", "edge/cache", true, &["openai"]),
    // `file_search` is a hosted tool.
    ("tools", "edge/tools", true, &["types", "openai", "vectors"]),
    ("jwt", "lib/jwt", true, &["types"]),
    // Its tests give the result to the rules of voters.
    ("litellm", "lib/litellm", true, &["types"]),
    ("websocket", "lib/websocket", false, &[]),
    ("quota", "control-plane/quota", true, &["types"]),
    ("rollout", "control-plane/rollout", true, &["types"]),
    ("telemetry", "control-plane/telemetry", true, &["types"]),
    ("series", "control-plane/series", false, &["types", "telemetry"]),
    ("disk", "lib/disk", false, &[]),
    // It reports the checks of `rhumb doctor` in the form of all others.
    ("outbound", "lib/outbound", false, &["types", "jwt"]),
    ("daemon", "lib/daemon", false, &[]),
    ("mcp", "lib/mcp", false, &["types", "daemon"]),
    ("geo", "dns/geo", true, &["types"]),
    ("steering", "dns/steering", true, &["types"]),
    ("nameserver", "dns/server", false, &[]),
    ("delegation", "dns/delegation", false, &[]),
    // Voters and name servers check edges with it.
    ("publish", "dns/publish", false, &["types", "steering"]),
    ("acme", "control-plane/acme", false, &[]),
    (
        "dns",
        "dns",
        false,
        &[
            "types", "proto", "identity", "client", "daemon", "geo", "steering", "nameserver",
            "configuration", "publish",
        ],
    ),
    // It answers what operators ask a process about itself.
    ("client", "control-plane/client", false, &["types", "proto", "identity", "daemon"]),
    // Only edges and voters use it, so that an edit to `quota` does not recompile every user of `client`.
    ("quota-client", "control-plane/quota/client", false, &["types", "proto", "client", "quota"]),
    // It reads files as roles do. It makes the keys that name servers sign with.
    (
        "operator",
        "control-plane/operator",
        false,
        &["types", "proto", "identity", "client", "delegation", "telemetry"],
    ),
    ("state", "control-plane/state", true, &["types", "jwt"]),
    ("metering", "control-plane/metering", true, &["types"]),
    ("planner", "control-plane/planner", true, &["types"]),
    ("scalers", "control-plane/scalers", false, &["types"]),
    ("gpu", "region-agent/gpu", false, &[]),
    // Voters connect to each other and renew their certificates with the client, like edges and agents.
    (
        "raft",
        "control-plane/raft",
        false,
        &["types", "proto", "identity", "client", "state", "metering", "daemon"],
    ),
    (
        "control-plane",
        "control-plane",
        false,
        // Uploads are kept as agents keep their files.
        &[
            "types", "proto", "identity", "client", "quota", "state", "metering", "raft", "daemon", "planner",
            "scalers", "rollout", "weights", "acme", "publish", "steering", "configuration", "quota-client",
            "telemetry", "series",
        ],
    ),
    // It calls what the command line calls, and reads the voter's state. The root connects the two, so that an edit to
    // one does not recompile the other.
    (
        "admin-api",
        "control-plane/api",
        false,
        &["types", "identity", "client", "configuration", "operator", "console", "state", "raft", "daemon"],
    ),
    // It shows and changes what the command line does. The root gives it the list of drills.
    (
        "console",
        "control-plane/console",
        false,
        &["types", "operator", "outbound", "terminal", "configuration", "jwt"],
    ),
    (
        "edge",
        "edge",
        false,
        &[
            "types", "openai", "proto", "identity", "routing", "stock", "quota", "client", "usage", "daemon",
            "rollout", "configuration", "quota-client", "telemetry", "guard", "batch", "cache", "jwt", "websocket",
            "tools", "mcp", "vectors",
        ],
    ),
    // It reads the metrics of stock engines as edges do, to restart those that hang.
    (
        "region-agent",
        "region-agent",
        false,
        &[
            "types", "openai", "proto", "identity", "client", "stock", "daemon", "gpu", "weights", "websocket",
            "configuration",
        ],
    ),
    ("engine", "engine", false, &["types", "openai"]),
    ("search", "engine/search", false, &["types", "vectors"]),
    ("weights", "region-agent/weights", false, &["types"]),
    // It asks the hub as agents do.
    ("models", "engine/models", false, &["types", "engine", "terminal", "weights"]),
    ("usage", "edge/usage", false, &["types"]),
    ("chaos", "chaos", false, &["types", "daemon"]),
    // Files write durations as the command line does.
    ("scenario", "chaos/scenario", true, &["types", "terminal"]),
    ("report", "chaos/report", true, &["types", "scenario", "terminal"]),
    // It is a client, an operator and a resolver of the sandbox that it breaks.
    (
        "runner",
        "chaos/runner",
        false,
        &[
            "types",
            "chaos",
            "scenario",
            "report",
            "consistency",
            "simulator",
            "client",
            "identity",
            "sandbox",
            "load",
            "openai",
            "operator",
            "delegation",
            "daemon",
            "terminal",
        ],
    ),
    // It tries the decisions that edges and voters make, not copies. Only `growth` reads a clock.
    (
        "simulator",
        "chaos/simulator",
        false,
        &["types", "routing", "stock", "quota", "planner", "scenario", "fleet-model", "quota-model"],
    ),
    // Its edge makes the decisions of a real one.
    ("fleet-model", "chaos/fleet-model", true, &["types", "routing"]),
    ("quota-model", "chaos/quota-model", true, &["quota"]),
    ("history", "chaos/history", true, &["types"]),
    // Only a dev-dependency. Tests of the packages that it uses do without it.
    ("kit", "tests/kit", false, &["types", "identity", "proto"]),
    ("workspace-hack", "lib/workspace-hack", false, &[]),
    // It connects to voters as operators and edges do.
    ("consistency", "chaos/consistency", false, &["types", "client", "history"]),
    ("terminal", "lib/terminal", false, &["types"]),
    // It has the files of all roles, so that the sandbox writes them without the roles.
    ("configuration", "lib/configuration", false, &["types", "identity", "jwt"]),
    // It is a client like any other, and knows nothing of clusters.
    ("load", "chaos/load", false, &["types", "openai", "terminal", "websocket"]),
    // It plans changes as the command line does, and reads durations and versions like it. Tokens name their CA.
    // A plan applies the voters' own rules, since the cluster may not exist yet.
    (
        "terraform-provider",
        "terraform/provider",
        false,
        &["types", "operator", "terminal", "daemon", "identity", "state"],
    ),
    // It configures all roles, creates the data of voters, and connects regions through the emulated network.
    (
        "sandbox",
        "chaos/sandbox",
        false,
        &[
            "chaos", "configuration", "console", "daemon", "disk", "engine", "identity", "models", "operator",
            "outbound", "terminal", "types", "raft", "mcp",
        ],
    ),
    (
        "rhumb",
        "",
        false,
        &[
            "types",
            "openai",
            "proto",
            "jwt",
            "mcp",
            "identity",
            "routing",
            // `rhumb rollout start` checks the cases of an evaluation as edges do.
            "rollout",
            // `rhumb node add` reads a server as edges do.
            "stock",
            "client",
            "operator",
            "state",
            "metering",
            "raft",
            "control-plane",
            "daemon",
            "edge",
            "region-agent",
            "gpu",
            "dns",
            // `rhumb domain geo lookup` works without a cluster.
            "geo",
            "engine",
            "search",
            "models",
            "weights",
            // `rhumb deployment replay` runs the planner and routing.
            "simulator",
            // `rhumb usage reconcile` reads what edges export.
            "usage",
            "chaos",
            "terminal",
            "configuration",
            "litellm",
            "load",
            "runner",
            "sandbox",
            "admin-api",
            "console",
            "scenario",
        ],
    ),
];

/// What every package may use, unless it is pure.
const FOR_ALL: &[&str] = &["disk", "outbound"];

/// A pure package has no clock, randomness, sockets, tokio or logs, and only ordered maps, so that runs can be
/// repeated.
const IMPURE: &[&str] = &[
    "Instant::now",
    "SystemTime",
    "std::net::Tcp",
    "std::net::Udp",
    "std::fs",
    "std::thread",
    "HashMap",
    "HashSet",
    "tokio::",
    "tracing::",
    "getrandom",
    "println!",
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Our packages in one section of a manifest.
fn ours_in(manifest: &toml::Table, section: &str) -> BTreeSet<String> {
    let names: BTreeSet<&str> = PACKAGES.iter().map(|(name, ..)| *name).collect();
    let Some(section) = manifest.get(section).and_then(toml::Value::as_table) else {
        return BTreeSet::new();
    };
    section.keys().filter(|name| names.contains(name.as_str())).cloned().collect()
}

/// Every file below a directory, except build output and hidden files.
fn files_below(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut directories = vec![directory.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if path.is_dir() {
                if name != "target" && !name.starts_with('.') {
                    directories.push(path);
                }
            } else {
                files.push(path);
            }
        }
    }
    files.sort();
    files
}

fn rust_files_below(directory: &Path) -> Vec<PathBuf> {
    files_below(directory)
        .into_iter()
        .filter(|path| path.extension().is_some_and(|kind| kind == "rs"))
        .collect()
}

#[test]
fn packages_use_only_what_the_table_allows() {
    let mut wrong = Vec::new();
    for (name, directory, pure, allowed) in PACKAGES {
        let text = fs::read_to_string(root().join(directory).join("Cargo.toml")).unwrap();
        let manifest: toml::Table = toml::from_str(&text).unwrap();
        for used in ours_in(&manifest, "dependencies") {
            let is_allowed = allowed.contains(&used.as_str()) || !pure && FOR_ALL.contains(&used.as_str());
            if !is_allowed || used == "kit" {
                wrong.push(format!("{name} uses {used}"));
            }
        }
    }
    assert_eq!(wrong, Vec::<String>::new());
}

#[test]
fn every_member_is_in_the_table() {
    let text = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let manifest: toml::Table = toml::from_str(&text).unwrap();
    let members = manifest["workspace"]["members"].as_array().unwrap();
    let members: BTreeSet<&str> = members.iter().map(|member| member.as_str().unwrap()).collect();
    let table: BTreeSet<&str> = PACKAGES
        .iter()
        .map(|(_, directory, ..)| *directory)
        .filter(|directory| !directory.is_empty())
        .collect();
    assert_eq!(members, table);
}

/// Manifests switch off kinds of tests that a library does not have, to save builds. Cargo would skip a new one silently.
#[test]
fn no_test_is_switched_off() {
    for (_, directory, ..) in PACKAGES {
        let manifest = fs::read_to_string(root().join(directory).join("Cargo.toml")).unwrap();
        let manifest: toml::Table = toml::from_str(&manifest).unwrap();
        let is_off = |kind| manifest.get("lib").and_then(|lib| lib.get(kind)) == Some(&false.into());
        for path in rust_files_below(&root().join(directory).join("src")) {
            let text = fs::read_to_string(&path).unwrap();
            let fences =
                text.lines().map(str::trim).filter(|line| line.starts_with("//") && line.contains(" ```"));
            let has_doctest = fences.step_by(2).any(|opening| !opening.ends_with("```text"));
            assert!(!(is_off("doctest") && has_doctest), "{}: remove `doctest = false`", path.display());
            assert!(
                !(is_off("test") && text.contains("#[cfg(test)]")),
                "{}: remove `test = false`",
                path.display()
            );
        }
    }
}

#[test]
fn pure_packages_are_pure() {
    let mut wrong = Vec::new();
    for (_, directory, pure, _) in PACKAGES {
        if !pure {
            continue;
        }
        for path in rust_files_below(&root().join(directory).join("src")) {
            for (number, line) in fs::read_to_string(&path).unwrap().lines().enumerate() {
                if let Some(found) = IMPURE.iter().find(|word| line.contains(**word)) {
                    wrong.push(format!("{}:{}: {found}", path.display(), number + 1));
                }
            }
        }
    }
    assert_eq!(wrong, Vec::<String>::new());
}

#[test]
fn files_are_named_for_what_they_hold() {
    const NAMELESS: &[&str] = &["mod.rs", "utils.rs", "util.rs", "helpers.rs", "common.rs", "misc.rs"];
    const GENERATED: &str = "// This file is @generated";
    let mut wrong = Vec::new();
    let mut subjects: BTreeMap<PathBuf, usize> = BTreeMap::new();
    for path in rust_files_below(root()) {
        if NAMELESS.iter().any(|name| path.ends_with(name)) {
            wrong.push(format!("{} names nothing", path.display()));
        }
        let text = fs::read_to_string(&path).unwrap();
        if !text.starts_with(GENERATED) {
            subjects.insert(path, text.lines().count());
        }
    }
    // A longer file has a second subject.
    wrong.extend(
        subjects
            .iter()
            .filter(|(_, lines)| **lines > 700)
            .map(|(path, lines)| format!("{} has {lines} lines: split it by subject", path.display())),
    );
    assert_eq!(wrong, Vec::<String>::new());
}

/// The lines of a page outside of code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.lines().filter(move |line| {
        let is_fence = line.starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

fn headings(page: &str) -> impl Iterator<Item = &str> {
    prose(page).filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim())
}

/// The anchors that GitHub gives to headings.
fn anchors(page: &str) -> BTreeSet<String> {
    let anchor = |heading: &str| -> String {
        let letters = heading.chars().filter(|letter| letter.is_alphanumeric() || " -_".contains(*letter));
        letters.collect::<String>().to_lowercase().replace(' ', "-")
    };
    headings(page).map(anchor).collect()
}

fn pages() -> Vec<PathBuf> {
    let docs = files_below(&root().join("docs")).into_iter();
    let docs = docs.filter(|path| path.extension().is_some_and(|kind| kind == "md"));
    docs.chain(["README.md", "CONTRIBUTING.md"].map(|name| root().join(name))).collect()
}

#[test]
fn links_in_the_documentation_work() {
    let mut wrong = Vec::new();
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        let links =
            prose(&text).flat_map(|line| line.split("](").skip(1)).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if path.is_empty() { page.clone() } else { page.parent().unwrap().join(path) };
            let has_anchor = || anchors(&fs::read_to_string(&target).unwrap_or_default()).contains(anchor);
            if !target.exists() || !anchor.is_empty() && !has_anchor() {
                wrong.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert_eq!(wrong, Vec::<String>::new());
}

/// The site has only what `SUMMARY.md` lists, and nothing of the rest of the repository.
#[test]
fn the_site_has_every_page_and_no_link_leaves_it() {
    let docs = root().join("docs");
    let summary = fs::read_to_string(docs.join("SUMMARY.md")).unwrap();
    for page in pages().iter().filter(|page| !page.ends_with("SUMMARY.md")) {
        let Ok(name) = page.strip_prefix(&docs) else { continue };
        assert!(summary.contains(&format!("]({})", name.display())), "SUMMARY.md lacks {}", name.display());
        let outside = format!("]({}", "../".repeat(name.components().count()));
        assert!(
            !fs::read_to_string(page).unwrap().contains(&outside),
            "{} links out of docs",
            name.display()
        );
    }
}

/// Operators keep their copies of `alerts.yml`, so what any release has linked to must stay.
#[test]
fn links_of_released_alerts_work() {
    let runbook = anchors(&fs::read_to_string(root().join("docs/operations.md")).unwrap());
    let released = "a-certificate-expires-soon a-process-fails a-voter-is-missing backups-fail first-tokens-are-slow \
                    requests-fail rotate-the-ca the-certificate-for-clients there-is-a-fault usage-is-lost";
    assert_eq!(released.split(' ').find(|anchor| !runbook.contains(*anchor)), None);
}

#[test]
fn pages_that_other_files_name_exist() {
    for file in files_below(root()) {
        let text = fs::read_to_string(&file).unwrap_or_default().replace("doc/rhumb/", "docs/");
        let is_path = |letter: char| letter.is_ascii_alphanumeric() || "/-.".contains(letter);
        let named =
            text.match_indices("docs/").filter_map(|(at, _)| text[at..].split(|it| !is_path(it)).next());
        for page in named.map(|page| page.trim_end_matches('.')).filter(|page| page.ends_with(".md")) {
            assert!(root().join(page).exists(), "{} names {page}", file.display());
        }
    }
}

/// Pages describe the present; history is in the commits.
#[test]
fn no_page_is_a_dated_note() {
    let is_dated = |text: &str| {
        let numbers: Vec<&str> = text.split(|letter: char| !letter.is_ascii_digit()).collect();
        numbers.windows(2).any(|pair| pair[0].len() == 4 && pair[0].starts_with("20") && pair[1].len() == 2)
    };
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        let name = page.file_name().unwrap().to_string_lossy();
        assert!(
            !is_dated(&name) && !headings(&text).next().is_some_and(is_dated),
            "{} has a date",
            page.display()
        );
    }
}
