//! Decides what an engine may be asked without loading, unloading or waking a model, or keeping it awake.
//!
//! llama.cpp takes a request for its metrics for activity: it wakes, and starts to count `--sleep-idle-seconds` again.
//! Its router also loads the model that a request names, and unloads another one to make room. `/props` and the list
//! of models have no such effects.

use crate::json::Object;
use crate::listing::Listing;
use crate::metrics::Gauges;

/// Whether a model of llama.cpp's router is in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Residence {
    Unloaded,
    Loading,
    Loaded { may_sleep: bool },
    Asleep,
}

/// When to read the metrics of a single llama.cpp server. It does not say whether it will sleep, or after what time. So
/// while it is idle, the pauses between readings grow without end, and one of them is long enough.
#[derive(Debug, Clone, Copy, Default)]
pub struct Pace {
    /// The last reading.
    pub last: Gauges,
    pause_seconds: u64,
    idle_seconds: u64,
    was_asleep: bool,
    has_slept: bool,
}

impl Pace {
    /// Call it once a second. `is_in_use` tells whether the caller has had requests there since.
    pub fn is_due(&mut self, is_asleep: bool, is_in_use: bool) -> bool {
        let was_asleep = std::mem::replace(&mut self.was_asleep, is_asleep);
        self.has_slept |= is_asleep;
        if is_in_use || was_asleep {
            self.pause_seconds = 0;
        }
        self.idle_seconds += 1;
        !is_asleep && self.idle_seconds >= self.pause_seconds
    }

    pub fn record(&mut self, gauges: Gauges) {
        let is_busy = gauges.running > Some(0) || gauges.has_worked_since(&self.last) == Some(true);
        (self.last, self.idle_seconds) = (gauges, 0);
        self.pause_seconds = match is_busy {
            true => 0,
            false if self.has_slept => u64::MAX,
            false => self.pause_seconds.saturating_mul(2).max(FIRST_PAUSE_SECONDS),
        };
    }
}

/// Reads llama.cpp's response to `GET /props`.
pub fn is_asleep(props: &[u8]) -> bool {
    serde_json::from_slice(props).is_ok_and(|props: Object<'_>| props.is_set("is_sleeping"))
}

impl Listing {
    /// A model that can be asked for a token without being loaded: one of `served` if possible. An adapter would be
    /// copied to the accelerator, and displace another one there.
    pub fn model_to_test<'a>(&'a self, served: impl Iterator<Item = &'a str>) -> Option<&'a str> {
        let base = self.models.iter().find(|model| model.parent.is_none() && model.residence.is_none());
        served.chain(base.map(|model| &*model.name)).find(|name| {
            self.model(name).is_some_and(|model| {
                model.parent.is_none() && matches!(model.residence, None | Some(Residence::Loaded { .. }))
            })
        })
    }

    /// The paths of the pages that together show the load of a router's `served` models. It is empty if one of them must
    /// not be read, because the others would look like a server that has requests and does not work.
    pub fn router_pages<'a>(&self, served: impl Iterator<Item = &'a str>) -> Vec<String> {
        let mut pages = Vec::new();
        for model in served.filter_map(|name| self.model(name)) {
            match model.residence {
                Some(Residence::Loaded { may_sleep: false }) => {
                    let name: String = model.name.bytes().map(escaped).collect();
                    pages.push(format!("/metrics?model={name}&{NO_LOADING}"));
                }
                Some(Residence::Loaded { may_sleep: true } | Residence::Asleep) => return Vec::new(),
                Some(Residence::Unloaded | Residence::Loading) | None => {}
            }
        }
        pages.sort();
        pages.dedup();
        if pages.len() > ROUTER_PAGES_MAX { Vec::new() } else { pages }
    }

    /// Whether a router loads a model right now.
    pub fn is_loading(&self) -> bool {
        self.models.iter().any(|model| model.residence == Some(Residence::Loading))
    }
}

fn escaped(byte: u8) -> String {
    if byte.is_ascii_alphanumeric() { char::from(byte).into() } else { format!("%{byte:02X}") }
}

/// The query with which a router rejects a request for a model that it has unloaded since it listed it.
pub const NO_LOADING: &str = "autoload=false";
/// Its multiples are no round numbers, so that the server does not fall asleep just between `/props` and `/metrics`.
const FIRST_PAUSE_SECONDS: u64 = 7;
/// Twice as many as a router loads by default.
const ROUTER_PAGES_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listing::tests::listing;
    use serde_json::json;
    use types::Engine;

    /// The seconds at which a server falls asleep that does so after `idle_seconds`, and has `requests` of other clients.
    fn falls_asleep(idle_seconds: u64, requests: &[u64]) -> Vec<u64> {
        let (mut pace, mut active_at, mut times) = (Pace::default(), 0, Vec::new());
        for second in 0..5_000 {
            active_at = if requests.contains(&second) { second } else { active_at };
            times.extend((second == active_at + idle_seconds).then_some(second));
            if pace.is_due(second >= active_at + idle_seconds, false) {
                let steps = requests.iter().filter(|at| **at <= second).count();
                let page = format!("llamacpp:requests_processing 0\nllamacpp:n_decode_total {steps}");
                pace.record(Gauges::parse(Engine::LlamaCpp, page.as_bytes()));
                active_at = second;
            }
        }
        times
    }

    #[test]
    fn llama_cpp_falls_asleep_and_after_that_on_time() {
        assert_eq!(falls_asleep(5, &[]), [5]);
        assert_eq!(falls_asleep(300, &[2_000]), [741, 2_301]);
    }

    #[test]
    fn only_models_in_memory_are_asked() {
        let entry = |id, state, args: &[&str]| json!({"id": id, "status": {"value": state, "args": args}});
        let router = listing(
            "llamacpp",
            json!([
                entry("cold", "unloaded", &[]),
                entry("org/warm:Q4", "loaded", &[]),
                entry("drowsy", "loaded", &["--sleep-idle-seconds", "60"]),
                entry("asleep", "sleeping", &["--sleep-idle-seconds", "60"]),
            ]),
        );
        assert_eq!(router.model_to_test(["cold", "asleep", "missing"].into_iter()), None);
        assert_eq!(router.model_to_test(["cold", "drowsy"].into_iter()), Some("drowsy"));
        let pages = |other| router.router_pages(["org/warm:Q4", other].into_iter());
        assert_eq!(pages("cold"), ["/metrics?model=org%2Fwarm%3AQ4&autoload=false"]);
        assert!(pages("drowsy").is_empty() && pages("asleep").is_empty());
        let vllm = listing("vllm", json!([{"id": "base"}, {"id": "sql", "parent": "base"}]));
        assert_eq!(vllm.model_to_test(["lazy", "sql"].into_iter()), Some("base"));
    }
}
