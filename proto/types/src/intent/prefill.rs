//! Prefill servers compute long prompts, and hand their KV cache to the decode servers that generate the responses.

use super::deployment::{Deployment, EngineKind, Placement};
use super::is_default;
use super::scaling::Scaling;
use crate::access::Digest;
use crate::{Engine, Money, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// The part of a request that a server computes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Prefill,
    Decode,
}

crate::text_enum! { Role { Prefill: "prefill", Decode: "decode", } or BadRole }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a role is prefill or decode")]
pub struct BadRole;

/// The prefill replicas of a deployment. Its other replicas decode.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Prefill {
    /// The most replicas, in addition to `scaling.max`. Both roles share the budget.
    pub max: u32,
    /// The fewest, while there are decode replicas.
    #[serde(default, skip_serializing_if = "is_default")]
    pub min: u32,
    /// The GPUs on each node of a replica. Absent: as in `needs`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpus: Option<u16>,
    /// They follow the engine's arguments.
    #[serde(default, skip_serializing_if = "is_default")]
    pub args: Vec<String>,
    /// With vLLM, prompts with fewer uncached tokens stay at the decode replica; 2048 if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_tokens: Option<u32>,
}

impl Prefill {
    /// A shorter prompt fits into one step of vLLM, so it delays other streams only once.
    pub const FROM_TOKENS: u32 = 2048;
    /// SGLang's default.
    pub const BOOTSTRAP_PORT: u16 = 8998;
    /// The bootstrap ports of replicas under agents.
    pub const BOOTSTRAP_PORTS: RangeInclusive<u16> = FIRST_PORT..=FIRST_PORT + PORTS - 1;

    /// Agent and edges must agree on it without talking. If it is taken, the replica fails, and the next one has another
    /// name.
    pub fn bootstrap_port(replica: &NodeName) -> u16 {
        let [high, low, ..] = Digest::from_content(replica.as_str().as_bytes()).0;
        FIRST_PORT + u16::from_be_bytes([high, low]) % PORTS
    }
}

impl Role {
    /// The flag that gives an engine this role, and its value. The engine's own arguments may have it instead.
    pub(super) fn flag(self, engine: Engine) -> Option<[&'static str; 2]> {
        let (flag, [prefill, decode]) = engine.demands().roles?;
        Some(match self {
            Self::Prefill => [flag, prefill],
            Self::Decode => [flag, decode],
        })
    }
}

impl Deployment {
    /// The deployment of its prefill replicas, as if they ran a model of their own.
    pub fn for_prefill(&self) -> Option<Self> {
        let (prefill, scaling, mut own) = (self.prefill.as_ref()?, self.scaling?, self.clone());
        own.engine.args.extend(prefill.args.iter().cloned());
        own.engine.sleep = false;
        own.needs.gpus = prefill.gpus.unwrap_or(self.needs.gpus);
        let (min, max) = (prefill.min, prefill.max);
        own.scaling =
            Some(Scaling { min, max, warm: 0, headroom: false, fixed: None, targets: None, ..scaling });
        own.schedule.clear();
        own.reservations.clear();
        for kind in &mut own.hardware {
            kind.needs.gpus = prefill.gpus.or(kind.needs.gpus);
        }
        let price =
            |Money(nanos), place: &Placement| match self.on_hardware(place.hardware.as_ref()).needs.gpus {
                0 => Money(nanos),
                gpus => Money(nanos.saturating_mul(prefill.gpus.unwrap_or(gpus).into()) / u64::from(gpus)),
            };
        let place = |it: &Placement| Placement {
            min: 0,
            max: None,
            price_per_hour: it.price_per_hour.map(|whole| price(whole, it)),
            ..it.clone()
        };
        own.placements = self.placements.iter().map(place).collect();
        Some(own)
    }

    /// A decode replica of SGLang serves nothing without a prefill replica. One of vLLM computes the prompt itself.
    pub fn depends_on_prefill(&self) -> bool {
        self.prefill.is_some() && self.engine.kind == EngineKind::Sglang
    }
}

/// Below the ports of groups, and those that Linux hands out.
const FIRST_PORT: u16 = 21_000;
const PORTS: u16 = 4_000;
