//! The options of `rhumb deployment set`.

use anyhow::Context;
use clap::Args;
use operator::deployment::{
    DeploymentChange, EngineChange, NeedsChange, PrefillChange, RegionChange, ScalingChange,
};
use std::time::Duration;
use terminal::duration;
use types::intent::{EngineKind, ScheduledMin};
use types::{Money, RegionName, TenantName};

#[derive(Debug, Args)]
pub struct Options {
    /// Where it runs, such as us-east,eu-west; us-east=2 keeps 2 built-in engines on each node there
    #[arg(long, value_name = "REGION[=N]", value_delimiter = ',', value_parser = region)]
    regions: Option<Vec<RegionChange>>,

    /// built-in, vllm, sglang or llama.cpp; another one starts from its own defaults [default: built-in]
    #[arg(long, value_name = "ENGINE", help_heading = ENGINE)]
    engine: Option<EngineKind>,
    /// The engine's own arguments, without host and port
    #[arg(last = true, value_name = "ARGS", help_heading = ENGINE)]
    args: Option<Vec<String>>,
    /// The engine's environment; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair, help_heading = ENGINE)]
    env: Option<Vec<(String, String)>>,
    /// Requests that a replica runs concurrently
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = ENGINE)]
    slots: Option<u32>,
    /// Keep the weights of replicas on standby in host memory, with vLLM's sleep mode
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", help_heading = ENGINE)]
    sleep: Option<bool>,

    /// Name or digest of the version [default: the deployed one, or the only one]
    #[arg(long, help_heading = ENGINE)]
    pub(super) version: Option<String>,
    /// CPU threads per replica
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = BUILT_IN)]
    threads: Option<u32>,
    /// KV cache per replica, in tokens
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = BUILT_IN)]
    kv_tokens: Option<u64>,
    /// Minimum time of one decode step, such as 20ms; 0 for full speed
    #[arg(long, value_name = "TIME", value_parser = duration::parse, help_heading = BUILT_IN)]
    step_time: Option<Duration>,

    /// GPUs on each node of a replica
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = NEEDS)]
    gpus: Option<u16>,
    /// A word of the GPU's name, such as H100
    #[arg(long, value_name = "TYPE", help_heading = NEEDS)]
    gpu_type: Option<String>,
    /// Share one GPU with other models, and take this much of its memory; 0 for whole GPUs
    #[arg(long, value_name = "MIB", allow_negative_numbers = true, help_heading = NEEDS)]
    gpu_share_mib: Option<u32>,
    /// Share a GPU only with models of this group, also if they are private to other tenants; "" removes it
    #[arg(long, value_name = "NAME", help_heading = NEEDS)]
    gpu_group: Option<String>,
    /// Host memory
    #[arg(long, value_name = "GIB", allow_negative_numbers = true, help_heading = NEEDS)]
    memory_gib: Option<u32>,
    /// Nodes that one replica spans
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = NEEDS)]
    nodes: Option<u16>,
    /// A label that nodes must have; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair, help_heading = NEEDS)]
    label: Option<Vec<(String, String)>>,

    /// The most replicas, in all regions together; turns autoscaling on
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = SCALING)]
    max: Option<u32>,
    /// The fewest; with 0, an idle model has none [default: 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = SCALING)]
    min: Option<u32>,
    /// A higher --min by the clock, such as "mon-fri 08:00-18:00 Europe/Berlin=8"; can be repeated, and replaces the schedule
    #[arg(long, value_name = "[DAYS] HOURS ZONE=N", value_parser = super::schedule::parse, help_heading = SCALING)]
    schedule: Option<Vec<ScheduledMin>>,
    /// Remove the schedule
    #[arg(long, conflicts_with = "schedule", help_heading = SCALING)]
    no_schedule: bool,
    /// Reserve this many concurrent requests for a tenant, such as acme=20; 0 removes its reservation
    #[arg(long, value_name = "TENANT=N", value_delimiter = ',', value_parser = reservation, help_heading = SCALING)]
    reserve: Vec<(TenantName, u32)>,
    /// Price of a replica for an hour, such as 5.20 or us-east=5.20,eu-west=6
    #[arg(long, value_name = "[REGION=]AMOUNT", value_delimiter = ',', value_parser = price, help_heading = SCALING)]
    price: Vec<(Option<RegionName>, Money)>,
    /// The most that all replicas may cost in an hour
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true, help_heading = SCALING)]
    budget: Option<Money>,
    /// Remove the budget
    #[arg(long, conflicts_with = "budget", help_heading = SCALING)]
    no_budget: bool,
    /// How long demand must stay lower before replicas are removed [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_seconds, help_heading = SCALING)]
    scale_down: Option<u32>,
    /// Time without requests before the last replica is removed [default: 15m, or ten start times]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_seconds, help_heading = SCALING)]
    idle: Option<u32>,
    /// How long a request may wait for a replica to start [default: 55s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_seconds, help_heading = SCALING)]
    hold: Option<u32>,
    /// Replicas to keep on standby with their weights at hand
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = SCALING)]
    warm: Option<u32>,
    /// Keep enough replicas to survive the loss of any one region
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", help_heading = SCALING)]
    headroom: Option<bool>,
    /// From 0 to 1000; when no GPU is free, it takes those of models with a lower one [default: 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = SCALING)]
    priority: Option<u32>,

    /// Target for the time to the first token (TTFT), such as 500ms; 0 removes it
    #[arg(long, value_name = "TIME", value_parser = milliseconds, help_heading = TARGETS)]
    first_token: Option<u32>,
    /// Target for the time of each further token (TPOT), such as 40ms; 0 removes it
    #[arg(long, value_name = "TIME", value_parser = milliseconds, help_heading = TARGETS)]
    each_token: Option<u32>,
    /// The share of requests that must meet each target, from 50 to 99 [default: 95]
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = TARGETS)]
    percentile: Option<u32>,

    /// The most replicas that only compute long prompts, besides --max; turns them on
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = PREFILL)]
    prefill_max: Option<u32>,
    /// The fewest, while the model has other replicas [default: 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = PREFILL)]
    prefill_min: Option<u32>,
    /// GPUs on each node of a prefill replica [default: as in --gpus]
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = PREFILL)]
    prefill_gpus: Option<u16>,
    /// An argument that follows the engine's; can be repeated
    #[arg(long, value_name = "ARG", allow_hyphen_values = true, help_heading = PREFILL)]
    prefill_arg: Option<Vec<String>>,
    /// With vLLM, prompts with fewer uncached tokens stay at the decode replica [default: 2048]
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = PREFILL)]
    prefill_from_tokens: Option<u32>,
    /// Remove the prefill replicas
    #[arg(long, help_heading = PREFILL)]
    #[arg(conflicts_with_all = ["prefill_max", "prefill_min", "prefill_gpus", "prefill_arg", "prefill_from_tokens"])]
    no_prefill: bool,
}

impl Options {
    pub fn change(self) -> DeploymentChange {
        let prices = self.price.iter().cloned();
        let prefill = PrefillChange {
            max: self.prefill_max,
            min: self.prefill_min,
            gpus: self.prefill_gpus,
            args: self.prefill_arg,
            from_tokens: self.prefill_from_tokens,
        };
        let prefill = Some(prefill).filter(|it| *it != PrefillChange::default());
        DeploymentChange {
            prefill: (self.no_prefill || prefill.is_some()).then_some(prefill),
            version: None,
            schedule: if self.no_schedule { Some(Vec::new()) } else { self.schedule },
            reserve: self.reserve.into_iter().collect(),
            regions: self.regions,
            price: prices.clone().rfind(|(region, _)| region.is_none()).map(|(_, price)| price),
            prices: prices.filter_map(|(region, price)| Some((region?, price))).collect(),
            engine: EngineChange {
                kind: self.engine,
                args: self.args,
                env: self.env.map(FromIterator::from_iter),
                sleep: self.sleep,
                slots: self.slots,
                threads: self.threads,
                kv_tokens: self.kv_tokens,
                step_time_ms: self.step_time.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
            },
            needs: NeedsChange {
                gpus: self.gpus,
                gpu_type: self.gpu_type,
                gpu_share_mib: self.gpu_share_mib,
                gpu_group: self.gpu_group,
                memory_gib: self.memory_gib,
                nodes: self.nodes,
                labels: self.label.map(FromIterator::from_iter),
            },
            scaling: ScalingChange {
                min: self.min,
                max: self.max,
                budget_per_hour: (self.no_budget || self.budget.is_some()).then_some(self.budget),
                scale_down_seconds: self.scale_down,
                idle_seconds: self.idle,
                hold_seconds: self.hold,
                warm: self.warm,
                headroom: self.headroom,
                priority: self.priority,
                first_token_ms: self.first_token,
                each_token_ms: self.each_token,
                percentile: self.percentile,
            },
        }
    }
}

fn region(text: &str) -> anyhow::Result<RegionChange> {
    let (region, replicas) =
        text.split_once('=').map_or((text, None), |(region, count)| (region, Some(count)));
    let replicas = replicas.map(|count| count.trim().parse()).transpose();
    let replicas_per_node = replicas.context("must be REGION or REGION=N, such as us-east=2")?;
    Ok(RegionChange { region: region.trim().parse()?, replicas_per_node })
}

pub(super) fn price(text: &str) -> anyhow::Result<(Option<RegionName>, Money)> {
    Ok(match text.split_once('=') {
        Some((region, price)) => (Some(region.trim().parse()?), price.trim().parse()?),
        None => (None, text.trim().parse()?),
    })
}

fn reservation(text: &str) -> anyhow::Result<(TenantName, u32)> {
    let parts = text.split_once('=').and_then(|(tenant, requests)| Some((tenant, requests.parse().ok()?)));
    let (tenant, requests) = parts
        .ok_or_else(|| anyhow::anyhow!("must be a tenant and its concurrent requests, such as acme=20"))?;
    Ok((tenant.parse()?, requests))
}

fn milliseconds(text: &str) -> Result<u32, &'static str> {
    duration::parse(text).map(|time| u32::try_from(time.as_millis()).unwrap_or(u32::MAX))
}

pub fn pair(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or("must be NAME=VALUE")
}

const ENGINE: &str = "Engine";
const BUILT_IN: &str = "Built-in engine";
const NEEDS: &str = "What a replica needs";
const SCALING: &str = "Autoscaling";
const TARGETS: &str = "Latency targets";
const PREFILL: &str = "Prefill replicas";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parse;

    #[test]
    fn the_engines_arguments_stay_its_own_and_a_region_may_have_a_number_and_a_price() {
        let words = "--regions a,b=2 --price 1.5,b=2 --headroom --no-budget --max 4 -- /m --max 9";
        let DeploymentChange { regions, price, prices, engine, scaling, .. } =
            parse::<Options>(words).unwrap().change();
        let counts = Vec::from_iter(regions.into_iter().flatten().map(|it| it.replicas_per_node));
        assert_eq!((counts, price, prices.len()), (vec![None, Some(2)], "1.5".parse().ok(), 1));
        assert_eq!(engine.args.unwrap(), ["/m", "--max", "9"]);
        assert_eq!(
            (scaling.max, scaling.headroom, scaling.budget_per_hour),
            (Some(4), Some(true), Some(None))
        );
        for bad in [
            "--regions a=",
            "--regions a=-1",
            "--regions A=1",
            "--regions a=70000",
            "--idle 1500ms",
            "--env A",
        ] {
            assert!(parse::<Options>(bad).is_err(), "{bad}");
        }
    }
}
