//! Checks versions, and all that decides which of them get traffic.

use super::{After, scaling};
use crate::check::{Faults, hosted};
use std::collections::BTreeSet;
use types::intent::{
    Deployment, EngineKind, Evaluation, Launch, Model, Node, Reason, Resource, ResourceId, Rollout,
    RolloutState, Scaler, Split, Traffic, Version, VersionEngine, VersionSettings,
};
use types::{ModelName, ModelVersion};

/// The faults of one resource.
struct Check<'c, 'a> {
    faults: &'c mut Faults,
    subject: String,
    after: &'c After<'a>,
    before: Option<&'a Resource>,
}

pub(super) fn check(faults: &mut Faults, after: &After<'_>, id: &ResourceId) {
    let before = after.state.get(id).map(|stored| &stored.resource);
    let mut check = Check { faults, subject: id.to_string(), after, before };
    match (after.get(id), id) {
        (Some(Resource::Version(version)), _) => check.version(version),
        (Some(Resource::Node(node)), _) => check.server(node),
        (Some(Resource::Model(model)), _) => check.fallbacks(model),
        (Some(Resource::Split(split)), _) => check.split(split),
        (Some(Resource::Rollout(rollout)), _) => check.rollout(rollout),
        (Some(Resource::Freeze(freeze)), _) => {
            check.faults.text(&check.subject, "reason", &freeze.reason, 256);
        }
        (_, ResourceId::Deployment(model)) => check.deployment(model),
        _ => {}
    }
}

impl Check<'_, '_> {
    fn reject(&mut self, is_wrong: bool, field: &str, text: &str) {
        if is_wrong {
            self.faults.add(&self.subject, field, Reason::Malformed { text: text.to_owned() });
        }
    }

    fn range(&mut self, field: &str, value: usize, least: u64, most: u64) {
        self.faults.range(&self.subject, field, value as u64, least, most);
    }

    fn version(&mut self, version: &Version) {
        let Version { model, name, origin, files, engine, .. } = version;
        if let Some(Resource::Version(before)) = self.before {
            // Versions that earlier releases wrote have no list of their files.
            if !before.files.is_empty() && before.files != *files || before.engine != *engine {
                return self.faults.add(&self.subject, "files, engine", Reason::Immutable);
            }
            if before.settings != version.settings {
                return self.faults.add(&self.subject, "settings", Reason::Immutable);
            }
        }
        let is_twin = |other: &&Version| other.name == *name && other.version != version.version;
        if let Some(twin) = name.as_ref().and_then(|_| self.after.versions_of(model).find(is_twin)) {
            let to = ResourceId::Version(twin.version).to_string();
            self.faults.add(&self.subject, "name", Reason::Taken { to });
        }
        self.range("files", files.len(), origin.is_some().into(), Version::FILES_MAX as u64);
        let is_in_a_file =
            |path: &str| path.match_indices('/').any(|(end, _)| files.contains_key(&path[..end]));
        if let Some(path) = files.keys().find(|path| !Version::is_file_name(path) || is_in_a_file(path)) {
            let shown: String = path.chars().take(64).collect();
            self.reject(true, "files", &format!("{shown:?} is not the path of a file inside a directory"));
        }
        if let Some(origin) = origin {
            let is_url = ["hf://", "s3://", "gs://", "az://"].iter().any(|scheme| origin.starts_with(scheme));
            let text = "must be upload, or begin with hf://, s3://, gs:// or az://";
            self.reject(!is_url && origin != Version::UPLOAD, "origin", text);
            self.faults.text(&self.subject, "origin", origin, 1_024);
        }
        self.reject(origin.is_none() && !version.prefetch.is_empty(), "prefetch", "needs an `origin`");
        let is_nowhere = !files.is_empty() && origin.is_none() && version.source.is_empty();
        self.reject(is_nowhere, "files", "need an `origin` or a `source`");
        if let Some(engine) = engine {
            self.engine(version, engine);
        }
        self.settings(version);
    }

    /// Only an engine that has the files can tell whether they suit the model.
    fn settings(&mut self, Version { settings, engine, adapter, .. }: &Version) {
        let is_misplaced = *settings != VersionSettings::default() && (engine.is_some() || adapter.is_some());
        self.reject(
            is_misplaced,
            "settings",
            "are for the built-in engine; other engines take `engine.args`",
        );
        if let Some(tokens) = settings.context_length {
            self.range("settings.context_length", tokens as usize, 2, u32::MAX.into());
        }
        self.range("settings.defaults", settings.defaults.len(), 0, VersionSettings::DEFAULTS_MAX as u64);
        for text in settings.defaults.iter().flat_map(|(name, value)| [name, value]) {
            self.faults.text(&self.subject, "settings.defaults", text, 64);
        }
    }

    fn engine(&mut self, version: &Version, engine: &VersionEngine) {
        let digest = Version::digest_of(&version.model, &version.files, engine);
        let text = format!("does not match its files and engine, whose digest is {digest}");
        self.reject(digest != version.version, "version", &text);
        let launch = Launch {
            engine: engine.kind,
            args: engine.args.clone(),
            env: engine.env.clone(),
            start_seconds: Launch::START_SECONDS,
            hang_seconds: Launch::HANG_SECONDS,
        };
        hosted::launch_fields(self.faults, &self.subject, "engine.", &launch);
        self.faults.text(&self.subject, "engine.target", engine.target.as_deref().unwrap_or(""), 255);
    }

    fn server(&mut self, node: &Node) {
        let Some(server) = node.server() else { return };
        let Some(version) = server.version.and_then(|version| self.after.version(version)) else { return };
        let model = &version.model;
        self.reject(
            !server.models.contains(model),
            "version",
            &format!("is one of {model}, which it does not serve"),
        );
        let is_main =
            |stated: Option<ModelVersion>| stated.is_none_or(|it| it == ModelVersion::for_servers(model));
        let is_left = || self.after.servers_of(model).any(|other| is_main(other.version));
        let text = format!(
            "would leave {model} without a server, because it has no deployment that names a version"
        );
        self.reject(self.after.deployment(model).is_none() && !is_left(), "version", &text);
    }

    fn fallbacks(&mut self, Model { name, fallbacks, long_context, .. }: &Model) {
        self.range("fallbacks", fallbacks.len(), 0, FALLBACKS_MAX);
        let others: BTreeSet<&ModelName> = fallbacks.iter().filter(|other| *other != name).collect();
        self.reject(others.len() < fallbacks.len(), "fallbacks", "must be other models, and each only once");
        self.reject(long_context.as_ref() == Some(name), "long_context", "must be another model");
    }

    fn deployment(&mut self, model: &ModelName) {
        let (after, deployed) = (self.after, self.after.deployed_version(model));
        let rollout = after.rollout(model).filter(|rollout| rollout.is_active());
        let (field, verb) =
            if after.deployment(model).is_some() { ("version", "change") } else { ("", "be removed") };
        let text = format!("cannot {verb} during a rollout; run `rhumb rollout abort {model}` first");
        self.reject(rollout.is_some_and(|rollout| rollout.from != deployed), field, &text);
        let Some(deployment) = after.deployment(model) else { return };
        if let Some(version) = deployment.version.and_then(|version| after.version(version)) {
            let text = "differs from that of its version; add a version with these flags, and deploy that";
            self.reject(deployment.with_version(version) != *deployment, "engine", text);
            self.runs("version", deployment, version);
            if let Some(Resource::Deployment(before)) = self.before.filter(|_| version.engine.is_some()) {
                let targets =
                    |it: &Deployment| Vec::from_iter(it.placements.iter().map(|it| it.scaler.clone()));
                let text =
                    "has another target, and the old one would be emptied first; use `rhumb rollout start`";
                self.reject(targets(&before.with_version(version)) != targets(before), "version", text);
            }
        }
        let others = after.split(model).into_iter().flat_map(Split::versions).chain(rollout.map(|it| it.to));
        for version in others.collect::<BTreeSet<_>>() {
            self.other_version("placements", model, version);
        }
    }

    fn split(&mut self, split: &Split) {
        let versions: BTreeSet<ModelVersion> = split.versions().collect();
        self.range("versions", versions.len(), 0, OTHER_VERSIONS_MAX);
        self.range("shares", split.shares.len(), 0, OTHER_VERSIONS_MAX);
        self.range("pins", split.pins.len(), 0, PINS_MAX);
        let shared = BTreeSet::from_iter(split.shares.iter().map(|share| share.version));
        self.reject(shared.len() < split.shares.len(), "shares", "name a version twice");
        let sum: usize = split.shares.iter().map(|share| usize::from(share.percent)).sum();
        self.reject(sum > 100, "shares", &format!("add up to {sum} %"));
        for share in split.shares.iter().chain(&split.shadow) {
            self.range("percent", share.percent.into(), 1, 100);
        }
        for version in versions.into_iter().take(OTHER_VERSIONS_MAX as usize) {
            self.other_version("version", &split.model, version);
        }
    }

    fn rollout(&mut self, rollout: &Rollout) {
        let Rollout { model, from, to, regions, state, settings, .. } = rollout;
        let before = self.after.rollout_before(model);
        let same = before.filter(|before| before.started_unix_ms == rollout.started_unix_ms);
        if before.is_some_and(|before| before.is_active() && (same.is_none() || before.to != *to)) {
            let text =
                format!("another one is in progress; wait for it, or run `rhumb rollout abort {model}`");
            return self.reject(true, "", &text);
        }
        self.reject(same.is_some_and(|before| !before.is_active()), "", "has ended; start a new one");
        let is_judged = matches!(state, RolloutState::Promoted | RolloutState::RolledBack);
        self.reject(is_judged, "state", "only the leader promotes and rolls back");
        self.range("timeline", rollout.timeline.len(), 0, Rollout::MILESTONES_MAX as u64);
        for milestone in &rollout.timeline {
            self.faults.text(&self.subject, "timeline", &milestone.text, TEXT_BYTES_MAX);
        }
        if !rollout.is_active() {
            return;
        }
        self.reject(*from != self.after.deployed_version(model), "from", "is not the deployed version");
        self.reject(from == to, "to", "is deployed already");
        self.range("regions", regions.len(), 1, 256);
        self.reject(
            regions.iter().collect::<BTreeSet<_>>().len() < regions.len(),
            "regions",
            "names one twice",
        );
        let steps = &settings.steps;
        self.range("steps", steps.len(), 1, STEPS_MAX);
        let is_partial = |percent: &u8| (1..100).contains(percent);
        let is_rising = steps.is_sorted_by(|one, next| one < next) && steps.iter().all(is_partial);
        self.reject(!is_rising, "steps", "must be rising percentages from 1 to 99");
        self.reject(!rollout.percents.values().all(is_partial), "percents", "must be from 1 to 99");
        self.range("stage", rollout.stage as usize, 0, rollout.stages().into());
        self.range("step_seconds", settings.step_seconds as usize, 1, WEEK_SECONDS);
        self.range("start_seconds", settings.start_seconds as usize, 5, WEEK_SECONDS);
        self.range("tolerance_per_million", settings.tolerance_per_million as usize, 1, 500_000);
        self.range("slowdown_percent", settings.slowdown_percent as usize, 0, 10_000);
        self.range("golden", settings.golden.len(), 0, GOLDEN_MAX);
        for golden in &settings.golden {
            self.range("golden.prompt (bytes)", golden.prompt.len(), 1, TEXT_BYTES_MAX as u64);
            self.range("golden.expect (bytes)", golden.expect.len(), 0, TEXT_BYTES_MAX as u64);
        }
        if let Some(Evaluation { file, cases, .. }) = &rollout.evaluation {
            self.range("evaluation.cases", *cases as usize, 1, Evaluation::CASES_MAX.into());
            self.range("evaluation.file.bytes", file.bytes as usize, 1, Evaluation::BYTES_MAX);
        }
        self.other_version("to", model, *to);
        if self.after.split(model).is_some_and(|split| split.versions().any(|version| version == *from)) {
            self.other_version("from, which its split keeps", model, *from);
        }
    }

    /// A version that is to run beside the deployed one.
    fn other_version(&mut self, field: &str, model: &ModelName, version: ModelVersion) {
        let Some(version) = self.after.version(version) else { return };
        let label = version.label();
        if version.model != *model {
            return self.reject(true, field, &format!("{label} is a version of {}", version.model));
        }
        let Some(deployment) = self.after.deployment(model).filter(|it| it.regions().next().is_some()) else {
            return;
        };
        let new =
            self.after.rollout(model).filter(|it| it.is_active()).and_then(|it| self.after.version(it.to));
        // A tenant may be pinned to the version that the rollout replaces.
        let promoted = new
            .filter(|_| deployment.served_version() == version.version)
            .map(|new| deployment.with_version(new));
        let deployment = promoted.as_ref().unwrap_or(deployment);
        if deployment.served_version() == version.version {
            return;
        }
        let own = deployment.with_version(version);
        let has_agents = own.placements.iter().any(|it| it.scaler.as_ref().is_none_or(Scaler::has_instances));
        let lacks_engine = own.engine.kind != EngineKind::BuiltIn && has_agents && version.engine.is_none();
        self.reject(lacks_engine, field, &format!("{label} names no engine; add it with `--engine`"));
        self.targets(field, deployment, version, &own);
        self.runs(field, &own, version);
        // Otherwise its promotion would store a deployment that no operator could.
        scaling::check(self.faults, &format!("{} with {label}", self.subject), &own, self.after);
    }

    /// Two versions cannot share a workload or a group: each would set its size, and take its pods for its own.
    fn targets(&mut self, field: &str, deployment: &Deployment, version: &Version, own: &Deployment) {
        let (after, model) = (self.after, &version.model);
        let traffic = Traffic { rollout: after.rollout(model), split: after.split(model) };
        let running =
            traffic.others(deployment.served_version()).into_iter().filter(|it| *it != version.version);
        let running = running.take(OTHER_VERSIONS_MAX as usize).filter_map(|it| after.version(it));
        let running = running.map(|it| deployment.with_version(it)).chain([deployment.clone()]);
        let draining = after
            .pools()
            .filter(|it| it.key.model == *model && it.version.is_some_and(|it| it != version.version));
        let placed = running.flat_map(|it| it.placements).filter_map(|placement| placement.scaler);
        let taken: Vec<Scaler> = placed.chain(draining.filter_map(|pool| pool.scaler.clone())).collect();
        for own in own.placements.iter().filter_map(|placement| placement.scaler.as_ref()) {
            let is_keda = matches!(own, Scaler::Keda(_)) || matches!(own, Scaler::Kubernetes(it) if it.keda);
            self.reject(is_keda, field, "KEDA can scale only one version of a model");
            let is_shared = !is_keda
                && !matches!(own, Scaler::Webhook(_))
                && taken.iter().any(|it| it.has_target_of(own));
            let text = format!("{} needs its own `--target`: {own} runs another version", version.label());
            self.reject(is_shared, field, &text);
        }
    }

    fn runs(&mut self, field: &str, deployment: &Deployment, version: &Version) {
        let is_built_in =
            deployment.engine.kind == EngineKind::BuiltIn && deployment.regions().next().is_some();
        let is_loadable =
            version.engine.is_none() && (!version.source.is_empty() || version.origin.is_some());
        let text =
            format!("the built-in engine cannot run {}; a stock engine needs `scaling`", version.label());
        self.reject(is_built_in && !is_loadable, field, &text);
    }
}

/// A request tries them one after another.
const FALLBACKS_MAX: u64 = 8;
/// Each has replicas of its own.
const OTHER_VERSIONS_MAX: u64 = 8;
const PINS_MAX: u64 = 10_000;
const STEPS_MAX: u64 = 20;
/// Each edge sends them all, again and again.
const GOLDEN_MAX: u64 = 32;
const TEXT_BYTES_MAX: usize = 8 << 10;
const WEEK_SECONDS: u64 = 7 * 86_400;
