//! The cluster versions of the fields of deployments and their pools. As in [`super`], the patterns name every field.

use super::{NO_PREFILL, NewerParts, ONE_KIND};
use crate::ClusterVersion;
use crate::intent::older_edges::EdgePrecaution::Warn;
use crate::intent::older_edges::IGNORE;
use crate::intent::scaler::{Aws, Azure, Gcp, Keda, Kubernetes, Webhook};
use crate::intent::{
    Deployment, EngineKind, EngineSettings, External, Fixed, GpuSource, Hardware, HardwareNeeds, Learned,
    Needs, Placement, Pool, Prefill, Replica, ReplicaSpec, ReplicaState, Reservation, Scaler, Scaling,
    ScheduledMin, TargetFit, Targets, Weights,
};

impl NewerParts {
    pub(super) fn deployment(self, deployment: &Deployment) -> Self {
        let Deployment {
            model: _,
            version: _,
            placements,
            engine,
            needs,
            hardware,
            scaling,
            schedule,
            reservations,
            prefill,
        } = deployment;
        let has_prefill =
            prefill.iter().any(|Prefill { max: _, min: _, gpus: _, args: _, from_tokens: _ }| true);
        let since = scaling.iter().fold(self, Self::scaling).engine(engine).needs(needs);
        let since = since.or(has_prefill, "prefill", ClusterVersion::DISAGGREGATES, NO_PREFILL);
        let has_schedule =
            schedule.iter().any(|ScheduledMin { min: _, days: _, from: _, to: _, time_zone: _ }| true);
        let since = since.or(has_schedule, "schedule", ClusterVersion::SCHEDULES, IGNORE);
        let has_reservations = reservations.iter().any(|Reservation { tenant: _, requests: _ }| true);
        let since = since.or(has_reservations, "reservations", ClusterVersion::RESERVES, &[Warn]);
        placements.iter().fold(hardware.iter().fold(since, Self::hardware), Self::placement)
    }

    fn hardware(self, hardware: &Hardware) -> Self {
        let Hardware { name: _, needs, release: _, args: _, env: _, slots: _, start_seconds: _ } = hardware;
        let HardwareNeeds {
            gpus: _,
            gpu_type: _,
            gpu_memory_gib: _,
            gpu_share_mib: _,
            memory_gib: _,
            nodes: _,
            labels: _,
            files: _,
        } = needs;
        self.or(true, "hardware", ClusterVersion::MIXES_HARDWARE, ONE_KIND)
    }

    fn scaling(self, scaling: &Scaling) -> Self {
        let Scaling {
            min: _,
            max: _,
            budget_per_hour: _,
            utilization_percent: _,
            targets: targets @ (None | Some(Targets { first_token_ms: _, each_token_ms: _, percentile: _ })),
            scale_down_seconds: _,
            idle_seconds: _,
            hold_seconds: _,
            drain_seconds: _,
            warm: _,
            headroom: _,
            weights: Weights { price: _, distance: _, energy: _ },
            priority,
            paused: _,
            fixed: None | Some(Fixed { replicas: _, until_unix_ms: _ }),
        } = scaling;
        self.or(true, "scaling", ClusterVersion::SCALES, IGNORE)
            .or(*priority > 0, "scaling.priority", ClusterVersion::SHARES_GPUS, IGNORE)
            .or(targets.is_some(), "scaling.targets", ClusterVersion::HAS_TARGETS, &[Warn])
    }

    fn engine(self, engine: &EngineSettings) -> Self {
        let EngineSettings {
            kind: kind @ (EngineKind::BuiltIn | EngineKind::Vllm | EngineKind::Sglang | EngineKind::LlamaCpp),
            release,
            args,
            env,
            sleep,
            start_seconds,
            hang_seconds,
            slots: _,
            threads: _,
            kv_tokens: _,
            step_time_ms: _,
            restarts,
        } = engine;
        self.or(*kind != EngineKind::BuiltIn, "engine.kind", ClusterVersion::SCALES, IGNORE)
            .or(!args.is_empty(), "engine.args", ClusterVersion::SCALES, IGNORE)
            .or(!env.is_empty(), "engine.env", ClusterVersion::SCALES, IGNORE)
            .or(*sleep, "engine.sleep", ClusterVersion::SCALES, IGNORE)
            .or(start_seconds.is_some(), "engine.start_seconds", ClusterVersion::SCALES, IGNORE)
            .or(hang_seconds.is_some(), "engine.hang_seconds", ClusterVersion::SCALES, IGNORE)
            .or(release.is_some(), "engine.release", ClusterVersion::ROLLS_OUT, IGNORE)
            .or(*restarts > 0, "engine.restarts", ClusterVersion::RESTARTS_REPLICAS, IGNORE)
    }

    fn needs(self, needs: &Needs) -> Self {
        let Needs {
            gpus: _,
            gpu_type: _,
            gpu_memory_gib: _,
            gpu_share_mib,
            gpu_group,
            memory_gib: _,
            nodes: _,
            labels: _,
            files: _,
        } = needs;
        self.or(*needs != Needs::default(), "needs", ClusterVersion::SCALES, IGNORE)
            .or(*gpu_share_mib > 0, "needs.gpu_share_mib", ClusterVersion::SHARES_GPUS, IGNORE)
            .or(gpu_group.is_some(), "needs.gpu_group", ClusterVersion::SHARES_GPUS, IGNORE)
    }

    fn placement(self, placement: &Placement) -> Self {
        let Placement {
            region,
            hardware,
            replicas_per_node,
            min: _,
            max: _,
            price_per_hour: _,
            energy: _,
            tenants: _,
            scaler,
        } = placement;
        let has_more = *placement != Placement::per_node(region.clone(), *replicas_per_node);
        let since = self.or(has_more, "placements", ClusterVersion::SCALES, IGNORE).or(
            hardware.is_some(),
            "hardware",
            ClusterVersion::MIXES_HARDWARE,
            ONE_KIND,
        );
        scaler.iter().fold(since, Self::scaler)
    }

    fn scaler(self, scaler: &Scaler) -> Self {
        match scaler {
            Scaler::Kubernetes(Kubernetes {
                context: _,
                namespace: _,
                deployment: _,
                leader_worker_set: _,
                port: _,
                served_as: _,
                secret: _,
                keda: _,
            })
            | Scaler::Aws(Aws { region: _, group: _ })
            | Scaler::Keda(Keda {})
            | Scaler::Webhook(Webhook { url: _, secret: _ }) => self,
            Scaler::Gcp(Gcp { project: _, region: _, group: _ })
            | Scaler::Azure(Azure { subscription: _, resource_group: _, scale_set: _ }) => {
                self.or(true, "scaler", ClusterVersion::SCALES_ALL_CLOUDS, IGNORE)
            }
        }
    }

    pub(super) fn pool(self, pool: &Pool) -> Self {
        let Pool {
            key: _,
            version,
            hardware,
            version_track,
            scaler,
            wanted: _,
            tenants: _,
            is_blocked: _,
            reserved_slots,
            learned: Learned { start_ms: _, request_ms: _, slots: _, targets },
            specs,
            replicas,
        } = pool;
        let spec = |since: Self, ReplicaSpec { id: _, version: _, source: _, engine, needs, role }: &_| {
            since.engine(engine).needs(needs).role(*role)
        };
        let replica = |since: Self, replica: &Replica| {
            let Replica {
                name: _,
                state:
                    ReplicaState::Active
                    | ReplicaState::Warming
                    | ReplicaState::Standby
                    | ReplicaState::Draining
                    | ReplicaState::Stopping,
                spec: _,
                nodes: _,
                external: None | Some(External { id: _, url: _ }),
                gpus_from,
            } = replica;
            let has_taken = gpus_from.iter().any(|GpuSource { model: _, replica: _ }| true);
            since.or(has_taken, "gpus_from", ClusterVersion::SHARES_GPUS, IGNORE)
        };
        let since = self.or(version.is_some(), "version", ClusterVersion::ROLLS_OUT, IGNORE).or(
            hardware.is_some() || version_track.is_some(),
            "hardware",
            ClusterVersion::MIXES_HARDWARE,
            IGNORE,
        );
        let TargetFit { slots: _, prompt_tokens_max: _, each_token_us: _, is_measured: _, is_missed: _ } =
            targets;
        let since = since.or(
            *targets != TargetFit::default(),
            "learned.targets",
            ClusterVersion::HAS_TARGETS,
            IGNORE,
        );
        let since = since.or(!reserved_slots.is_empty(), "reserved_slots", ClusterVersion::RESERVES, IGNORE);
        replicas.iter().fold(specs.iter().fold(scaler.iter().fold(since, Self::scaler), spec), replica)
    }
}
