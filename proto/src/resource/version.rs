//! Converts versions, and the rollouts and splits that divide traffic between them.

use super::{aliases, aliases_wire, each, optional, short, text, texts};
use crate::bad::{BadMessage, parse, parse_all};
use crate::v1;
use std::fmt::Display;
use std::str::FromStr;
use types::intent::{
    Adapter, Evaluation, Finding, Golden, Milestone, ModelFile, Rollout, RolloutSettings, Share, Split,
    Version, VersionEngine, VersionSettings,
};
use types::{PerMillion, Price, UnixMs};

impl From<&Version> for v1::Version {
    fn from(whole: &Version) -> Self {
        let Version {
            version,
            model,
            name,
            source,
            origin,
            prefetch,
            price,
            engine,
            settings,
            files,
            adapter,
        } = whole;
        let VersionSettings { context_length, truncate, defaults } = settings;
        let file = |(path, ModelFile { bytes, digest }): (&String, &_)| v1::ModelFile {
            path: path.clone(),
            bytes: *bytes,
            digest: digest.to_string(),
        };
        Self {
            version: version.to_string(),
            model: model.to_string(),
            name: text(name),
            source: source.clone(),
            origin: origin.clone(),
            prefetch: texts(prefetch),
            price: price.map(price_wire),
            engine: engine.as_ref().map(|VersionEngine { kind, release, args, env, gpus, target }| {
                v1::VersionEngine {
                    kind: kind.to_string(),
                    release: text(release),
                    args: args.clone(),
                    env: aliases_wire(env),
                    gpus: gpus.map(u32::from),
                    target: target.clone(),
                }
            }),
            settings: (*settings != VersionSettings::default()).then(|| v1::VersionSettings {
                context_length: *context_length,
                truncate: *truncate,
                defaults: aliases_wire(defaults),
            }),
            files: files.iter().map(file).collect(),
            adapter: adapter.as_ref().map(|Adapter { base, tenant, rank }| v1::Adapter {
                base: base.to_string(),
                tenant: tenant.to_string(),
                rank: *rank,
            }),
        }
    }
}

impl TryFrom<v1::Version> for Version {
    type Error = BadMessage;

    fn try_from(wire: v1::Version) -> Result<Self, BadMessage> {
        let file = |v1::ModelFile { path, bytes, digest }| {
            Ok((path, ModelFile { bytes, digest: parse("digest", &digest)? }))
        };
        let adapter = |v1::Adapter { base, tenant, rank }| -> Result<_, BadMessage> {
            Ok(Adapter {
                base: parse("adapter.base", &base)?,
                tenant: parse("adapter.tenant", &tenant)?,
                rank,
            })
        };
        let v1::VersionSettings { context_length, truncate, defaults } = wire.settings.unwrap_or_default();
        Ok(Self {
            version: parse("version", &wire.version)?,
            model: parse("model", &wire.model)?,
            name: optional("name", wire.name)?,
            source: wire.source,
            origin: wire.origin,
            prefetch: parse_all("prefetch", &wire.prefetch)?,
            price: wire.price.map(price),
            engine: wire.engine.map(engine).transpose().map_err(|bad| bad.within("engine"))?,
            settings: VersionSettings {
                context_length,
                truncate,
                defaults: aliases("settings.defaults", &defaults)?,
            },
            files: each("files", wire.files, file)?.into_iter().collect(),
            adapter: wire.adapter.map(adapter).transpose()?,
        })
    }
}

impl From<&Split> for v1::Split {
    fn from(Split { model, shares, by_tenant, shadow, pins }: &Split) -> Self {
        let wire = |Share { version, percent }: &_| share_wire((version, percent));
        Self {
            model: model.to_string(),
            shares: shares.iter().map(wire).collect(),
            by_tenant: *by_tenant,
            shadow: shadow.as_ref().map(wire),
            pins: aliases_wire(pins),
        }
    }
}

impl TryFrom<v1::Split> for Split {
    type Error = BadMessage;

    fn try_from(wire: v1::Split) -> Result<Self, BadMessage> {
        let version_share = |wire| share(wire).map(|(version, percent)| Share { version, percent });
        Ok(Self {
            model: parse("model", &wire.model)?,
            shares: each("shares", wire.shares, version_share)?,
            by_tenant: wire.by_tenant,
            shadow: wire.shadow.map(version_share).transpose().map_err(|bad| bad.within("shadow"))?,
            pins: aliases("pins", &wire.pins)?,
        })
    }
}

impl From<&Rollout> for v1::Rollout {
    fn from(rollout: &Rollout) -> Self {
        let Rollout {
            model,
            from,
            to,
            regions,
            started_unix_ms,
            state,
            stage,
            percents,
            settings,
            evaluation,
            timeline,
            evidence,
        } = rollout.clone();
        let RolloutSettings {
            steps,
            step_seconds,
            start_seconds,
            tolerance_per_million,
            slowdown_percent,
            golden,
            mix_vectors,
        } = settings;
        let milestone = |Milestone { unix_ms, text }| v1::Milestone { unix_ms: unix_ms.0, text };
        let finding = |Finding { measure, new_bad, new_attempts, old_bad, old_attempts, verdict }| {
            v1::Finding { measure, new_bad, new_attempts, old_bad, old_attempts, verdict }
        };
        Self {
            model: model.to_string(),
            from: from.to_string(),
            to: to.to_string(),
            regions: texts(&regions),
            started_unix_ms: started_unix_ms.0,
            state: state.to_string(),
            stage,
            percents: percents.iter().map(share_wire).collect(),
            steps: steps.into_iter().map(u32::from).collect(),
            step_seconds,
            start_seconds,
            tolerance_per_million,
            slowdown_percent,
            golden: golden.into_iter().map(|it| v1::Alias { from: it.prompt, to: it.expect }).collect(),
            mix_vectors,
            evaluation: evaluation.map(|Evaluation { file, cases, edge, export }| v1::Evaluation {
                export: export.map(|export| export.to_string()),
                digest: file.digest.to_string(),
                bytes: file.bytes,
                cases,
                edge: edge.map(|edge| edge.to_string()),
            }),
            timeline: timeline.into_iter().map(milestone).collect(),
            evidence: evidence.into_iter().map(finding).collect(),
        }
    }
}

impl TryFrom<v1::Rollout> for Rollout {
    type Error = BadMessage;

    fn try_from(wire: v1::Rollout) -> Result<Self, BadMessage> {
        let milestone = |v1::Milestone { unix_ms, text }| Milestone { unix_ms: UnixMs(unix_ms), text };
        let finding = |v1::Finding { measure, new_bad, new_attempts, old_bad, old_attempts, verdict }| {
            Finding { measure, new_bad, new_attempts, old_bad, old_attempts, verdict }
        };
        Ok(Self {
            model: parse("model", &wire.model)?,
            from: parse("from", &wire.from)?,
            to: parse("to", &wire.to)?,
            regions: parse_all("regions", &wire.regions)?,
            started_unix_ms: UnixMs(wire.started_unix_ms),
            state: parse("state", &wire.state)?,
            stage: wire.stage,
            percents: each("percents", wire.percents, share)?.into_iter().collect(),
            settings: RolloutSettings {
                steps: each("steps", wire.steps, |step| short("percent", step))?,
                step_seconds: wire.step_seconds,
                start_seconds: wire.start_seconds,
                tolerance_per_million: wire.tolerance_per_million,
                slowdown_percent: wire.slowdown_percent,
                golden: wire.golden.into_iter().map(|it| Golden { prompt: it.from, expect: it.to }).collect(),
                mix_vectors: wire.mix_vectors,
            },
            evaluation: wire.evaluation.map(evaluation).transpose()?,
            timeline: wire.timeline.into_iter().map(milestone).collect(),
            evidence: wire.evidence.into_iter().map(finding).collect(),
        })
    }
}

fn evaluation(
    v1::Evaluation { digest, bytes, cases, edge, export }: v1::Evaluation,
) -> Result<Evaluation, BadMessage> {
    let file = ModelFile { bytes, digest: parse("digest", &digest)? };
    Ok(Evaluation { file, cases, edge: optional("edge", edge)?, export: optional("export", export)? })
}

fn engine(wire: v1::VersionEngine) -> Result<VersionEngine, BadMessage> {
    Ok(VersionEngine {
        kind: parse("kind", &wire.kind)?,
        release: optional("release", wire.release)?,
        args: wire.args,
        env: aliases("env", &wire.env)?,
        gpus: wire.gpus.map(|gpus| short("gpus", gpus)).transpose()?,
        target: wire.target,
    })
}

fn share_wire((of, percent): (&impl Display, &u8)) -> v1::Share {
    v1::Share { of: of.to_string(), percent: (*percent).into() }
}

fn share<T: FromStr<Err: Display>>(wire: v1::Share) -> Result<(T, u8), BadMessage> {
    Ok((parse("of", &wire.of)?, short("percent", wire.percent)?))
}

pub(super) fn price_wire(price: Price) -> v1::Price {
    v1::Price {
        input_nanos_per_token: price.input.nanos(),
        input_picos: price.input.picos_beyond(),
        cached_input_nanos_per_token: price.cached_input.nanos(),
        cached_input_picos: price.cached_input.picos_beyond(),
        output_nanos_per_token: price.output.nanos(),
        output_picos: price.output.picos_beyond(),
    }
}

pub(super) fn price(price: v1::Price) -> Price {
    Price {
        input: PerMillion::from_parts(price.input_nanos_per_token, price.input_picos),
        cached_input: PerMillion::from_parts(price.cached_input_nanos_per_token, price.cached_input_picos),
        output: PerMillion::from_parts(price.output_nanos_per_token, price.output_picos),
    }
}
