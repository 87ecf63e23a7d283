//! Converts deployments, and the pools that the planner makes of them.

use super::{aliases, aliases_wire, choice, choice_wire, each, optional, short, text, texts};
use crate::bad::{BadMessage, parse, parse_all, required};
use crate::v1;
use types::intent::scaler::{Aws, Azure, Gcp, Keda, Kubernetes, Webhook};
use types::intent::{
    Deployment, EngineSettings, External, Fixed, GpuSource, Hardware, HardwareNeeds, Learned, Needs,
    Placement, Pool, Prefill, Replica, ReplicaSpec, Reservation, Scaler, Scaling, ScheduledMin, TargetFit,
    Targets, Weights,
};
use types::{ModelVersion, Money, NodeName, UnixMs};

impl From<&Deployment> for v1::Deployment {
    fn from(deployment: &Deployment) -> Self {
        Self {
            model: deployment.model.to_string(),
            version: deployment.served_version().to_string(),
            placements: deployment.placements.iter().map(placement_wire).collect(),
            engine: Some(engine_wire(&deployment.engine)),
            needs: needs_wire(&deployment.needs),
            hardware: deployment.hardware.iter().map(hardware_wire).collect(),
            scaling: deployment.scaling.map(scaling_wire),
            schedule: deployment.schedule.iter().map(scheduled_wire).collect(),
            reservations: deployment.reservations.iter().map(reservation_wire).collect(),
            prefill: deployment.prefill.clone().map(prefill_wire),
        }
    }
}

impl TryFrom<v1::Deployment> for Deployment {
    type Error = BadMessage;

    fn try_from(wire: v1::Deployment) -> Result<Self, BadMessage> {
        let engine = engine(wire.engine)?;
        let (model, version) = (parse("model", &wire.model)?, parse("version", &wire.version)?);
        let has_version = engine.kind.stock().is_none() || version != ModelVersion::for_servers(&model);
        Ok(Self {
            model,
            version: has_version.then_some(version),
            placements: each("placements", wire.placements, placement)?,
            engine,
            needs: needs(wire.needs)?,
            hardware: each("hardware", wire.hardware, hardware)?,
            scaling: wire.scaling.map(scaling),
            schedule: each("schedule", wire.schedule, scheduled)?,
            reservations: each("reservations", wire.reservations, reservation)?,
            prefill: wire.prefill.map(prefill).transpose()?,
        })
    }
}

impl From<&Pool> for v1::Pool {
    fn from(
        Pool {
            key,
            version,
            hardware,
            version_track,
            scaler,
            wanted,
            tenants,
            is_blocked,
            reserved_slots,
            learned,
            specs,
            replicas,
        }: &Pool,
    ) -> Self {
        let spec = |ReplicaSpec { id, version, source, engine, needs, role }: &_| v1::ReplicaSpec {
            id: *id,
            version: version.to_string(),
            source: source.clone(),
            engine: Some(engine_wire(engine)),
            needs: needs_wire(needs),
            role: text(role),
        };
        let replica = |Replica { name, state, spec, nodes, external, gpus_from }: &_| v1::Replica {
            name: name.to_string(),
            state: state.to_string(),
            spec: *spec,
            nodes: texts(nodes),
            external_id: external.as_ref().map(|external| external.id.clone()),
            url: external.as_ref().and_then(|external| text(&external.url)),
            gpus_from: gpus_from.iter().map(source_wire).collect(),
        };
        Self {
            key: key.to_string(),
            version: text(version),
            hardware: text(hardware),
            version_track: version_track.map(u32::from),
            scaler: scaler.as_ref().and_then(scaler_wire),
            newer_scaler: scaler.as_ref().and_then(newer_scaler_wire),
            wanted: *wanted,
            tenants: texts(tenants),
            blocked: *is_blocked,
            reserved_slots: reserved_slots.iter().map(reserved_slots_wire).collect(),
            start_ms: learned.start_ms,
            request_ms: learned.request_ms,
            slots: learned.slots,
            targets: fit_wire(learned.targets),
            specs: specs.iter().map(spec).collect(),
            replicas: replicas.iter().map(replica).collect(),
        }
    }
}

impl TryFrom<v1::Pool> for Pool {
    type Error = BadMessage;

    fn try_from(wire: v1::Pool) -> Result<Self, BadMessage> {
        let spec = |wire: v1::ReplicaSpec| {
            Ok(ReplicaSpec {
                id: wire.id,
                version: parse("version", &wire.version)?,
                source: wire.source,
                engine: engine(wire.engine)?,
                needs: needs(wire.needs)?,
                role: optional("role", wire.role)?,
            })
        };
        let replica = |wire: v1::Replica| {
            let url = optional("url", wire.url)?;
            Ok(Replica {
                name: parse("name", &wire.name)?,
                state: parse("state", &wire.state)?,
                spec: wire.spec,
                nodes: parse_all("nodes", &wire.nodes)?,
                external: wire.external_id.map(|id| External { id, url }),
                gpus_from: each("gpus_from", wire.gpus_from, source)?,
            })
        };
        Ok(Self {
            key: parse("pool", &wire.key)?,
            version: optional("version", wire.version)?,
            hardware: optional("hardware", wire.hardware)?,
            version_track: wire.version_track.map(|track| short("version_track", track)).transpose()?,
            scaler: wire.scaler.map(scaler).transpose()?.or(wire.newer_scaler.and_then(newer_scaler)),
            wanted: wire.wanted,
            tenants: parse_all("tenants", &wire.tenants)?,
            is_blocked: wire.blocked,
            reserved_slots: each("reserved_slots", wire.reserved_slots, reserved_slots)?
                .into_iter()
                .collect(),
            learned: Learned {
                start_ms: wire.start_ms,
                request_ms: wire.request_ms,
                slots: wire.slots,
                targets: wire.targets.map(fit).unwrap_or_default(),
            },
            specs: each("specs", wire.specs, spec)?,
            replicas: each("replicas", wire.replicas, replica)?,
        })
    }
}

fn placement_wire(placement: &Placement) -> v1::Placement {
    v1::Placement {
        region: placement.region.to_string(),
        hardware: text(&placement.hardware),
        replicas_per_node: placement.replicas_per_node.into(),
        min: placement.min,
        max: placement.max,
        price_nanos_per_hour: placement.price_per_hour.map(|price| price.0),
        energy: placement.energy,
        tenants: texts(&placement.tenants),
        scaler: placement.scaler.as_ref().and_then(scaler_wire),
        newer_scaler: placement.scaler.as_ref().and_then(newer_scaler_wire),
    }
}

fn placement(wire: v1::Placement) -> Result<Placement, BadMessage> {
    Ok(Placement {
        region: parse("region", &wire.region)?,
        hardware: optional("hardware", wire.hardware)?,
        replicas_per_node: short("replicas_per_node", wire.replicas_per_node)?,
        min: wire.min,
        max: wire.max,
        price_per_hour: wire.price_nanos_per_hour.map(Money),
        energy: wire.energy,
        tenants: parse_all("tenants", &wire.tenants)?,
        scaler: wire.scaler.map(scaler).transpose()?.or(wire.newer_scaler.and_then(newer_scaler)),
    })
}

fn engine_wire(engine: &EngineSettings) -> v1::EngineSettings {
    v1::EngineSettings {
        slots: engine.slots,
        threads: engine.threads,
        kv_tokens: engine.kv_tokens,
        step_time_ms: engine.step_time_ms,
        kind: choice_wire(engine.kind),
        release: text(&engine.release),
        args: engine.args.clone(),
        env: aliases_wire(&engine.env),
        sleep: engine.sleep,
        start_seconds: engine.start_seconds,
        hang_seconds: engine.hang_seconds,
        restarts: engine.restarts,
    }
}

fn engine(wire: Option<v1::EngineSettings>) -> Result<EngineSettings, BadMessage> {
    let wire = required("engine", wire)?;
    Ok(EngineSettings {
        kind: choice("engine.kind", wire.kind)?,
        release: optional("engine.release", wire.release)?,
        args: wire.args,
        env: aliases("engine.env", &wire.env)?,
        sleep: wire.sleep,
        start_seconds: wire.start_seconds,
        hang_seconds: wire.hang_seconds,
        slots: wire.slots,
        threads: wire.threads,
        kv_tokens: wire.kv_tokens,
        step_time_ms: wire.step_time_ms,
        restarts: wire.restarts,
    })
}

/// The default takes no bytes.
pub(super) fn needs_wire(needs: &Needs) -> Option<v1::Needs> {
    (*needs != Needs::default()).then(|| v1::Needs {
        gpus: needs.gpus.into(),
        gpu_type: needs.gpu_type.clone(),
        gpu_memory_gib: needs.gpu_memory_gib,
        gpu_share_mib: needs.gpu_share_mib,
        gpu_group: needs.gpu_group.clone(),
        memory_gib: needs.memory_gib,
        nodes: needs.nodes.into(),
        labels: aliases_wire(&needs.labels),
        files: needs.files.clone(),
    })
}

pub(super) fn needs(wire: Option<v1::Needs>) -> Result<Needs, BadMessage> {
    let Some(wire) = wire else { return Ok(Needs::default()) };
    Ok(Needs {
        gpus: short("needs.gpus", wire.gpus)?,
        gpu_type: wire.gpu_type,
        gpu_memory_gib: wire.gpu_memory_gib,
        gpu_share_mib: wire.gpu_share_mib,
        gpu_group: wire.gpu_group,
        memory_gib: wire.memory_gib,
        nodes: short("needs.nodes", wire.nodes)?,
        labels: aliases("needs.labels", &wire.labels)?,
        files: wire.files,
    })
}

fn hardware_wire(
    Hardware { name, needs, release, args, env, slots, start_seconds }: &Hardware,
) -> v1::Hardware {
    v1::Hardware {
        name: name.to_string(),
        release: text(release),
        args: args.clone(),
        env: aliases_wire(env),
        slots: *slots,
        start_seconds: *start_seconds,
        gpus: needs.gpus.map(u32::from),
        gpu_type: needs.gpu_type.clone(),
        gpu_memory_gib: needs.gpu_memory_gib,
        gpu_share_mib: needs.gpu_share_mib,
        memory_gib: needs.memory_gib,
        nodes: needs.nodes.map(u32::from),
        labels: aliases_wire(&needs.labels),
        files: needs.files.clone(),
    }
}

fn hardware(wire: v1::Hardware) -> Result<Hardware, BadMessage> {
    Ok(Hardware {
        name: parse("name", &wire.name)?,
        needs: HardwareNeeds {
            gpus: wire.gpus.map(|gpus| short("needs.gpus", gpus)).transpose()?,
            gpu_type: wire.gpu_type,
            gpu_memory_gib: wire.gpu_memory_gib,
            gpu_share_mib: wire.gpu_share_mib,
            memory_gib: wire.memory_gib,
            nodes: wire.nodes.map(|nodes| short("needs.nodes", nodes)).transpose()?,
            labels: aliases("needs.labels", &wire.labels)?,
            files: wire.files,
        },
        release: optional("release", wire.release)?,
        args: wire.args,
        env: aliases("env", &wire.env)?,
        slots: wire.slots,
        start_seconds: wire.start_seconds,
    })
}

fn scheduled_wire(ScheduledMin { min, days, from, to, time_zone }: &ScheduledMin) -> v1::ScheduledMin {
    v1::ScheduledMin {
        min: *min,
        days: texts(days),
        from: from.to_string(),
        to: to.to_string(),
        time_zone: time_zone.clone(),
    }
}

fn scheduled(wire: v1::ScheduledMin) -> Result<ScheduledMin, BadMessage> {
    Ok(ScheduledMin {
        min: wire.min,
        days: parse_all("days", &wire.days)?,
        from: parse("from", &wire.from)?,
        to: parse("to", &wire.to)?,
        time_zone: wire.time_zone,
    })
}

fn targets_wire(Targets { first_token_ms, each_token_ms, percentile }: Targets) -> v1::Targets {
    v1::Targets { first_token_ms, each_token_ms, percentile }
}

fn targets(v1::Targets { first_token_ms, each_token_ms, percentile }: v1::Targets) -> Targets {
    Targets { first_token_ms, each_token_ms, percentile }
}

/// The default takes no bytes.
fn fit_wire(fit: TargetFit) -> Option<v1::TargetFit> {
    let TargetFit { slots, prompt_tokens_max, each_token_us, is_measured, is_missed } = fit;
    (fit != TargetFit::default()).then_some(v1::TargetFit {
        slots,
        prompt_tokens_max,
        each_token_us,
        measured: is_measured,
        missed: is_missed,
    })
}

fn fit(
    v1::TargetFit { slots, prompt_tokens_max, each_token_us, measured, missed }: v1::TargetFit,
) -> TargetFit {
    TargetFit { slots, prompt_tokens_max, each_token_us, is_measured: measured, is_missed: missed }
}

fn reservation_wire(Reservation { tenant, requests }: &Reservation) -> v1::Reservation {
    v1::Reservation { tenant: tenant.to_string(), requests: *requests }
}

fn reservation(wire: v1::Reservation) -> Result<Reservation, BadMessage> {
    Ok(Reservation { tenant: parse("tenant", &wire.tenant)?, requests: wire.requests })
}

fn reserved_slots_wire((replica, slots): (&NodeName, &u32)) -> v1::ReservedSlots {
    v1::ReservedSlots { replica: replica.to_string(), slots: *slots }
}

fn reserved_slots(wire: v1::ReservedSlots) -> Result<(NodeName, u32), BadMessage> {
    Ok((parse("replica", &wire.replica)?, wire.slots))
}

fn source_wire(GpuSource { model, replica }: &GpuSource) -> v1::GpuSource {
    v1::GpuSource { model: model.to_string(), replica: replica.to_string() }
}

fn source(wire: v1::GpuSource) -> Result<GpuSource, BadMessage> {
    Ok(GpuSource { model: parse("model", &wire.model)?, replica: parse("replica", &wire.replica)? })
}

fn prefill_wire(Prefill { max, min, gpus, args, from_tokens }: Prefill) -> v1::Prefill {
    v1::Prefill { max, min, gpus: gpus.map(u32::from), args, from_tokens }
}

fn prefill(v1::Prefill { max, min, gpus, args, from_tokens }: v1::Prefill) -> Result<Prefill, BadMessage> {
    let gpus = gpus.map(|gpus| short("prefill.gpus", gpus)).transpose()?;
    Ok(Prefill { max, min, gpus, args, from_tokens })
}

fn scaling_wire(scaling: Scaling) -> v1::Scaling {
    v1::Scaling {
        min: scaling.min,
        max: scaling.max,
        budget_nanos_per_hour: scaling.budget_per_hour.map(|budget| budget.0),
        utilization_percent: scaling.utilization_percent,
        targets: scaling.targets.map(targets_wire),
        scale_down_seconds: scaling.scale_down_seconds,
        idle_seconds: scaling.idle_seconds,
        hold_seconds: scaling.hold_seconds,
        drain_seconds: scaling.drain_seconds,
        warm: scaling.warm,
        headroom: scaling.headroom,
        price_weight: scaling.weights.price,
        distance_weight: scaling.weights.distance,
        energy_weight: scaling.weights.energy,
        priority: scaling.priority,
        paused: scaling.paused,
        fixed_replicas: scaling.fixed.map(|fixed| fixed.replicas),
        fixed_until_unix_ms: scaling.fixed.map_or(0, |fixed| fixed.until_unix_ms.0),
    }
}

fn scaling(wire: v1::Scaling) -> Scaling {
    let until_unix_ms = UnixMs(wire.fixed_until_unix_ms);
    Scaling {
        min: wire.min,
        max: wire.max,
        budget_per_hour: wire.budget_nanos_per_hour.map(Money),
        utilization_percent: wire.utilization_percent,
        targets: wire.targets.map(targets),
        scale_down_seconds: wire.scale_down_seconds,
        idle_seconds: wire.idle_seconds,
        hold_seconds: wire.hold_seconds,
        drain_seconds: wire.drain_seconds,
        warm: wire.warm,
        headroom: wire.headroom,
        weights: Weights {
            price: wire.price_weight,
            distance: wire.distance_weight,
            energy: wire.energy_weight,
        },
        priority: wire.priority,
        paused: wire.paused,
        fixed: wire.fixed_replicas.map(|replicas| Fixed { replicas, until_unix_ms }),
    }
}

fn scaler_wire(scaler: &Scaler) -> Option<v1::Scaler> {
    use v1::scaler::Kind;
    let kind = match scaler.clone() {
        Scaler::Kubernetes(pods) => Kind::Kubernetes(v1::KubernetesScaler {
            context: pods.context,
            namespace: pods.namespace,
            deployment: pods.deployment,
            leader_worker_set: pods.leader_worker_set,
            port: pods.port.into(),
            served_as: text(&pods.served_as),
            secret: text(&pods.secret),
            keda: pods.keda,
        }),
        Scaler::Aws(Aws { region, group }) => Kind::Aws(v1::AwsScaler { region, group }),
        Scaler::Keda(Keda {}) => Kind::Keda(true),
        Scaler::Webhook(Webhook { url, secret }) => {
            Kind::Webhook(v1::WebhookScaler { url, secret: secret.to_string() })
        }
        Scaler::Gcp(_) | Scaler::Azure(_) => return None,
    };
    Some(v1::Scaler { kind: Some(kind) })
}

fn newer_scaler_wire(scaler: &Scaler) -> Option<v1::NewerScaler> {
    let mut wire = v1::NewerScaler::default();
    match scaler.clone() {
        Scaler::Gcp(Gcp { project, region, group }) => {
            wire.gcp = Some(v1::GcpScaler { project, region, group });
        }
        Scaler::Azure(Azure { subscription, resource_group, scale_set }) => {
            wire.azure = Some(v1::AzureScaler { subscription, resource_group, scale_set });
        }
        Scaler::Kubernetes(_) | Scaler::Aws(_) | Scaler::Keda(_) | Scaler::Webhook(_) => return None,
    }
    Some(wire)
}

/// `None` for a kind of a later release.
fn newer_scaler(v1::NewerScaler { gcp, azure }: v1::NewerScaler) -> Option<Scaler> {
    let gcp = gcp.map(|v1::GcpScaler { project, region, group }| Gcp { project, region, group });
    let azure = azure.map(|v1::AzureScaler { subscription, resource_group, scale_set }| Azure {
        subscription,
        resource_group,
        scale_set,
    });
    gcp.map(Scaler::Gcp).or(azure.map(Scaler::Azure))
}

fn scaler(wire: v1::Scaler) -> Result<Scaler, BadMessage> {
    use v1::scaler::Kind;
    Ok(match required("scaler.kind", wire.kind)? {
        Kind::Kubernetes(wire) => Scaler::Kubernetes(Kubernetes {
            context: wire.context,
            namespace: wire.namespace,
            deployment: wire.deployment,
            leader_worker_set: wire.leader_worker_set,
            port: short("scaler.port", wire.port)?,
            served_as: optional("scaler.served_as", wire.served_as)?,
            secret: optional("scaler.secret", wire.secret)?,
            keda: wire.keda,
        }),
        Kind::Aws(v1::AwsScaler { region, group }) => Scaler::Aws(Aws { region, group }),
        Kind::Keda(_) => Scaler::Keda(Keda {}),
        Kind::Webhook(v1::WebhookScaler { url, secret }) => {
            Scaler::Webhook(Webhook { url, secret: parse("scaler.secret", &secret)? })
        }
    })
}
