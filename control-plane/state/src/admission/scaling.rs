//! Checks the fields of a deployment that the planner reads.

mod hardware;
mod promises;

use super::After;
use crate::check::{Faults, hosted};
use types::engine::demands::Flags;
use types::intent::scaler::{Aws, Azure, Gcp, Kubernetes, Webhook};
use types::intent::{
    Deployment, EngineKind, Needs, Placement, Prefill, Reason, ReplicaSpec, Scaler, Scaling,
};
use types::{Money, base_url};

/// The faults of one deployment.
struct Check<'a> {
    faults: &'a mut Faults,
    subject: &'a str,
    deployment: &'a Deployment,
    /// Its version brings the weights.
    has_files: bool,
}

pub(super) fn check(faults: &mut Faults, subject: &str, deployment: &Deployment, after: &After<'_>) {
    let version = deployment.version.and_then(|version| after.version(version));
    let has_files =
        version.is_some_and(|it| it.engine.is_some() && (it.origin.is_some() || !it.source.is_empty()));
    let mut check = Check { faults, subject, deployment, has_files };
    check.engine();
    check.demands(after.deployment_before(&deployment.model));
    check.needs(&deployment.needs);
    deployment.prefill.iter().for_each(|prefill| check.prefill(prefill));
    let Some(scaling) = &deployment.scaling else { return check.without_scaling() };
    check.hardware(after.deployment_before(&deployment.model));
    check.scaling(scaling);
    check.schedule(scaling);
    check.targets(scaling);
    check.reservations(scaling);
    let all: Vec<&Deployment> = after.deployments().collect();
    for (at, placement) in deployment.placements.iter().enumerate().take(Scaling::REGIONS_MAX) {
        check.placement(&format!("placements[{at}]"), placement, scaling, &all);
    }
}

impl Check<'_> {
    fn reject(&mut self, is_wrong: bool, field: &str, text: &str) {
        if is_wrong {
            self.faults.add(self.subject, field, Reason::Malformed { text: text.to_owned() });
        }
    }

    fn range(&mut self, field: &str, value: impl Into<u64>, least: u32, most: u32) {
        self.faults.range(self.subject, field, value.into(), least.into(), most.into());
    }

    fn without_scaling(&mut self) {
        let Deployment { engine, needs, hardware, placements, schedule, reservations, .. } = self.deployment;
        let is_plain = |it: &Placement| *it == Placement::per_node(it.region.clone(), it.replicas_per_node);
        let users = [
            ("a stock engine", engine.kind != EngineKind::BuiltIn),
            ("`needs`", *needs != Needs::default()),
            ("`hardware`", !hardware.is_empty()),
            ("`schedule`", !schedule.is_empty()),
            ("`reservations`", !reservations.is_empty()),
            ("a placement with more than `replicas_per_node`", !placements.iter().all(is_plain)),
        ];
        if let Some((user, _)) = users.into_iter().find(|(_, is_used)| *is_used) {
            self.reject(true, "scaling", &format!("is missing, and {user} needs it; set at least its `max`"));
        }
    }

    fn engine(&mut self) {
        let Deployment { model, engine, placements, .. } = self.deployment;
        self.reject(engine.sleep && engine.kind != EngineKind::Vllm, "engine.sleep", "only vLLM can sleep");
        let Some(launch) = ReplicaSpec::new(0, self.deployment, None).launch(model) else {
            let has_flags = !engine.args.is_empty() || !engine.env.is_empty() || engine.release.is_some();
            self.reject(has_flags, "engine.kind", "is missing; the built-in engine has no `args` or `env`");
            let has_timeouts = engine.start_seconds.or(engine.hang_seconds).is_some();
            return self.reject(has_timeouts, "engine", "the timeouts of the built-in engine are fixed");
        };
        hosted::launch_fields(self.faults, self.subject, "engine.", &launch);
        let is_tuned = engine.threads != 1 || engine.kv_tokens.is_some() || engine.step_time_ms != 0;
        let text = "`threads`, `kv_tokens` and `step_time_ms` are for the built-in engine; use `args`";
        self.reject(is_tuned, "engine", text);
        let has_agents = placements.iter().any(|it| it.scaler.as_ref().is_none_or(Scaler::has_instances));
        self.reject(
            has_agents && engine.args.is_empty() && !self.has_files,
            "engine.args",
            "must at least name the model's weights",
        );
        let picks_gpus = engine.env.contains_key("CUDA_VISIBLE_DEVICES");
        self.reject(picks_gpus, "engine.env", "must not have CUDA_VISIBLE_DEVICES; set `needs.gpus`");
    }

    /// Arguments that stay are not judged, since an agent's `commands` may complete them. Nor are those of a named release.
    fn demands(&mut self, before: Option<&Deployment>) {
        let engine = &self.deployment.engine;
        let fault = |it: &Deployment| it.engine.kind.stock()?.demands().fault_in(Flags(&it.engine.args));
        if let Some(fault_now) = fault(self.deployment) {
            let text = format!("{fault_now}; name them here also if agents have them in their `commands`");
            self.reject(engine.release.is_none() && before.and_then(fault).is_none(), "engine.args", &text);
        }
    }

    fn prefill(&mut self, prefill: &Prefill) {
        let Deployment { model, engine, placements, scaling, .. } = self.deployment;
        let can_transfer = matches!(engine.kind, EngineKind::Vllm | EngineKind::Sglang);
        self.reject(!can_transfer, "prefill", "only vLLM and SGLang can hand a KV cache over");
        let text =
            "needs region agents; add the prefill servers of a scaler with `rhumb node add --role prefill`";
        self.reject(placements.iter().any(|it| it.scaler.is_some()), "prefill", text);
        let is_needed = self.deployment.depends_on_prefill();
        self.range("prefill.max", prefill.max, is_needed.into(), Scaling::REPLICAS_MAX);
        self.range("prefill.min", prefill.min, 0, prefill.max);
        self.range("prefill.gpus", prefill.gpus.unwrap_or(1), 1, GPUS_MAX);
        let text = "has no effect, because SGLang needs a prefill replica for each request";
        self.reject(is_needed && prefill.from_tokens.is_some(), "prefill.from_tokens", text);
        let Some(own) = self.deployment.for_prefill() else { return };
        if let Some(launch) =
            ReplicaSpec::new(0, &own, None).launch(model).filter(|_| !prefill.args.is_empty())
        {
            hosted::launch_fields(self.faults, self.subject, "prefill.", &launch);
        }
        let prices = placements.iter().zip(&own.placements);
        let pair = prices
            .filter_map(|(one, other)| Some(one.price_per_hour?.0.saturating_add(other.price_per_hour?.0)));
        let is_too_low = scaling
            .and_then(|it| it.budget_per_hour)
            .zip(pair.min())
            .is_some_and(|(budget, pair)| budget.0 < pair);
        self.reject(
            is_needed && is_too_low,
            "scaling.budget_per_hour",
            "is less than one replica of each role costs",
        );
    }

    fn needs(&mut self, needs: &Needs) {
        let engine = &self.deployment.engine;
        self.range("needs.gpus", needs.gpus, 0, GPUS_MAX);
        self.range("needs.nodes", needs.nodes, 1, NODES_MAX);
        let describes_gpus = needs.gpu_type.is_some() || needs.gpu_memory_gib > 0;
        self.share(needs);
        self.reject(
            describes_gpus && needs.gpus == 0,
            "needs.gpus",
            "is missing, although their kind is given",
        );
        let is_built_in = engine.kind == EngineKind::BuiltIn;
        self.reject(is_built_in && needs.gpus > 0, "needs.gpus", "the built-in engine uses no GPU");
        let can_span = matches!(engine.kind, EngineKind::Vllm | EngineKind::Sglang) && !engine.sleep;
        let text = "only vLLM and SGLang can span nodes, and not with `engine.sleep`";
        self.reject(needs.nodes > 1 && !can_span, "needs.nodes", text);
        let is_relative = needs.files.iter().any(|file| !file.starts_with('/'));
        self.reject(is_relative, "needs.files", "must be absolute paths");
        self.reject(
            needs.labels.len().max(needs.files.len()) > LIST_MAX,
            "needs",
            "has too many labels or files",
        );
        let labels = needs.labels.iter().flat_map(|(name, value)| [name, value]);
        for text in labels.chain(&needs.files).chain(&needs.gpu_type).chain(&needs.gpu_group) {
            self.faults.text(self.subject, "needs", text, TEXT_BYTES_MAX);
        }
    }

    fn scaling(&mut self, scaling: &Scaling) {
        let placements = &self.deployment.placements;
        self.range("scaling.max", scaling.max, 0, Scaling::REPLICAS_MAX);
        self.range("scaling.min", scaling.min, 0, scaling.max);
        self.range("scaling.priority", scaling.priority, 0, Scaling::PRIORITY_MAX);
        self.range("scaling.warm", scaling.warm, 0, scaling.max);
        self.range("scaling.utilization_percent", scaling.utilization_percent, 10, 100);
        self.range("scaling.scale_down_seconds", scaling.scale_down_seconds, 1, DAY_SECONDS);
        self.range("scaling.idle_seconds", scaling.idle_seconds.unwrap_or(1), 1, DAY_SECONDS);
        self.range("scaling.hold_seconds", scaling.hold_seconds, 0, HOLD_SECONDS_MAX);
        self.range("scaling.drain_seconds", scaling.drain_seconds, 0, DAY_SECONDS);
        self.range(
            "scaling.fixed.replicas",
            scaling.fixed.map_or(0, |it| it.replicas),
            0,
            Scaling::REPLICAS_MAX,
        );
        self.reject(placements.is_empty(), "placements", "must name at least one region");
        if placements.len() > Scaling::REGIONS_MAX {
            self.faults.add(
                self.subject,
                "placements",
                Reason::TooMany { most: Scaling::REGIONS_MAX as u64 },
            );
        }
        let least: u64 = placements.iter().map(|placement| u64::from(placement.min)).sum();
        self.reject(
            least > scaling.max.into(),
            "scaling.max",
            "is less than the `min` of all placements together",
        );
        let cheapest = placements.iter().filter_map(|placement| placement.price_per_hour).min();
        let is_too_low = scaling.budget_per_hour.zip(cheapest).is_some_and(|(budget, price)| budget < price);
        self.reject(
            is_too_low,
            "scaling.budget_per_hour",
            "is less than the price of one replica; `max = 0` stops all",
        );
        let has_agents = placements.iter().any(|placement| placement.scaler.is_none());
        self.reject(scaling.warm > 0 && !has_agents, "scaling.warm", "needs a placement without a `scaler`");
        self.reject(
            scaling.headroom && self.deployment.regions().count() < 2,
            "scaling.headroom",
            "needs at least two regions",
        );
    }

    fn placement(&mut self, field: &str, placement: &Placement, scaling: &Scaling, all: &[&Deployment]) {
        let at = |name: &str| format!("{field}.{name}");
        let is_stock = self.deployment.engine.kind != EngineKind::BuiltIn;
        let text = "is for the built-in engine; use `min`";
        self.reject(is_stock && placement.replicas_per_node > 0, &at("replicas_per_node"), text);
        self.range(
            &at("min"),
            placement.min,
            0,
            placement.max.unwrap_or(u32::MAX).min(Scaling::REPLICAS_MAX),
        );
        let lacks_price = scaling.budget_per_hour.is_some() && placement.price_per_hour.is_none();
        self.reject(lacks_price, &at("price_per_hour"), "is missing, and a budget needs it");
        let is_absurd = placement.price_per_hour > Some(PRICE_MAX);
        self.reject(is_absurd, &at("price_per_hour"), &format!("must be at most {PRICE_MAX}"));
        self.reject(placement.tenants.len() > TENANTS_MAX, &at("tenants"), "has too many names");
        let Some(scaler) = &placement.scaler else { return };
        self.scaler(&at("scaler"), scaler, &self.deployment.on_hardware(placement.hardware.as_ref()).needs);
        // These are told the model and the region with each number.
        let is_shareable = matches!(scaler, Scaler::Keda(_) | Scaler::Webhook(_));
        let mut others = all.iter().flat_map(|it| it.placements.iter().map(move |other| (&it.model, other)));
        let twin = others.find(|(model, other)| {
            (*model, &other.region, &other.hardware)
                != (&self.deployment.model, &placement.region, &placement.hardware)
                && other.scaler.as_ref().is_some_and(|other| other.has_target_of(scaler))
        });
        if let Some((model, other)) = twin.filter(|_| !is_shareable) {
            let to = format!("deployment/{model} in {}", other.region);
            self.faults.add(self.subject, &at("scaler"), Reason::Taken { to });
        }
    }

    fn scaler(&mut self, field: &str, scaler: &Scaler, needs: &Needs) {
        let at = |name: &str| format!("{field}.{name}");
        let engine = &self.deployment.engine;
        match scaler {
            Scaler::Aws(Aws { region, group }) => {
                self.reject(!types::name::is_label(region), &at("region"), "must be like us-east-1");
                self.reject(group.is_empty(), &at("group"), "is empty");
                self.faults.text(self.subject, &at("group"), group, TEXT_BYTES_MAX);
            }
            Scaler::Gcp(Gcp { project, region, group }) => {
                // The id of an old project may begin with a domain and a colon.
                self.reject(!is_name(project, "-.:"), &at("project"), "must be the id of a project");
                self.reject(!types::name::is_label(region), &at("region"), "must be like us-central1");
                self.reject(!is_name(group, "-"), &at("group"), "must be the name of a group, not its URL");
            }
            Scaler::Azure(Azure { subscription, resource_group, scale_set }) => {
                let is_uuid =
                    is_name(subscription, "-") && subscription.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
                self.reject(!is_uuid, &at("subscription"), "must be the id of a subscription, not its name");
                for (field, name) in [("resource_group", resource_group), ("scale_set", scale_set)] {
                    self.reject(!is_name(name, "-_.()"), &at(field), "must be a name, not a resource id");
                }
            }
            Scaler::Kubernetes(Kubernetes {
                context,
                namespace,
                deployment,
                leader_worker_set,
                port,
                ..
            }) => {
                let text = "needs either `deployment` or `leader_worker_set`";
                self.reject(deployment.is_some() == leader_worker_set.is_some(), field, text);
                for name in [namespace].into_iter().chain(deployment).chain(leader_worker_set) {
                    let text = format!(
                        "{:?} is not a name in Kubernetes",
                        name.chars().take(64).collect::<String>()
                    );
                    self.reject(!base_url::is_host_name(name), field, &text);
                }
                self.range(&at("port"), *port, 1, u16::MAX.into());
                self.faults.text(
                    self.subject,
                    &at("context"),
                    context.as_deref().unwrap_or(""),
                    TEXT_BYTES_MAX,
                );
            }
            Scaler::Webhook(Webhook { url, .. }) => {
                let host = url.strip_prefix("https://").or(url.strip_prefix("http://"));
                let is_url = host.is_some_and(|host| !host.is_empty() && !host.contains(' '));
                self.reject(!is_url, &at("url"), "must be an http:// or https:// URL");
                self.faults.text(self.subject, &at("url"), url, TEXT_BYTES_MAX);
            }
            Scaler::Keda(_) => {}
        }
        if scaler.has_instances() {
            return self.reject(needs.nodes > 1, field, "a replica cannot span instances");
        }
        let text = "starts servers without an agent, so `engine.kind` must name a stock engine";
        self.reject(engine.kind == EngineKind::BuiltIn, field, text);
    }
}

/// Whether it is one segment of the path of a URL, with letters, digits and these marks.
fn is_name(text: &str, marks: &str) -> bool {
    (1..=TEXT_BYTES_MAX).contains(&text.len())
        && !text.ends_with('.')
        && text.chars().all(|letter| letter.is_alphanumeric() || marks.contains(letter))
}

/// More than any host has.
const GPUS_MAX: u32 = 128;
const NODES_MAX: u32 = 64;
const LIST_MAX: usize = 32;
const TENANTS_MAX: usize = 1_000;
const TEXT_BYTES_MAX: usize = 1_024;
const DAY_SECONDS: u32 = 86_400;
/// Clients do not wait longer.
const HOLD_SECONDS_MAX: u32 = 600;
/// The price of all replicas together still fits into [`Money`].
const PRICE_MAX: Money = Money(100_000 * Money::UNIT.0);
