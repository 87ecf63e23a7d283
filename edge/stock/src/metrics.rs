//! Reads the load of an engine from its Prometheus page. What the page lacks is unknown, never zero.

use crate::transfers::TransferCounters;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use types::Engine;
use types::briefing::Reading;

/// One reading of the page, summed over the engine's data-parallel ranks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Gauges {
    pub running: Option<u32>,
    pub waiting: Option<u32>,
    /// The part of the KV cache that is in use, from 0 to 1.
    pub kv_used: Option<f64>,
    /// The part of all prompt tokens that were found in the prefix cache, from 0 to 1.
    pub prefix_hits: Option<f64>,
    /// The engine has unloaded its model.
    pub is_asleep: bool,
    /// Whether vLLM was started with `--enable-lora`; `None` if the page is unreadable.
    pub takes_adapters: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transfers: Option<TransferCounters>,
    /// The size of the KV cache of one rank.
    kv_tokens: Option<f64>,
    steps: Option<f64>,
    work: Option<f64>,
    started: Option<f64>,
}

/// The metrics of one engine. Each list has the name in the newest version first.
struct Names {
    running: &'static [&'static str],
    waiting: &'static [&'static str],
    /// How the series of these two add up.
    total: fn(&Page<'_>, &[&str]) -> Option<f64>,
    kv_used: &'static [&'static str],
    /// A counter that grows with each step of the engine.
    steps: &'static [&'static str],
    /// A counter that grows only now and then while the engine works.
    work: &'static [&'static str],
    kv_tokens: fn(&Page<'_>) -> Option<f64>,
    prefix_hits: fn(&Page<'_>) -> Option<f64>,
}

/// Recorded from vLLM 0.32. The names with `gpu_` are those of older versions. vLLM-Omni counts the requests of all
/// its stages; those names are from the source of 0.30.
const VLLM: Names = Names {
    running: &["vllm_omni:num_requests_running", "vllm:num_requests_running"],
    waiting: &["vllm_omni:num_requests_waiting", "vllm:num_requests_waiting"],
    total: |page, names| page.sum(names),
    kv_used: &["vllm:kv_cache_usage_perc", "vllm:gpu_cache_usage_perc"],
    steps: &["vllm:generation_tokens_total"],
    work: &["vllm:prompt_tokens_total"],
    kv_tokens: |page| {
        let setting = |label| page.label("vllm:cache_config_info", label);
        setting("kv_cache_size_tokens").or_else(|| Some(setting("num_gpu_blocks")? * setting("block_size")?))
    },
    prefix_hits: |page| {
        let hits = page.sum(&["vllm:prefix_cache_hits_total", "vllm:gpu_prefix_cache_hits_total"]);
        let all = page.sum(&["vllm:prefix_cache_queries_total", "vllm:gpu_prefix_cache_queries_total"]);
        hits.zip(all).map(|(hits, all)| hits / all).or_else(|| page.mean(&["vllm:gpu_prefix_cache_hit_rate"]))
    },
};

/// Recorded from llama.cpp b9222 and b11549. Only older versions report their KV cache.
const LLAMA_CPP: Names = Names {
    running: &["llamacpp:requests_processing"],
    waiting: &["llamacpp:requests_deferred"],
    total: |page, names| page.sum(names),
    kv_used: &["llamacpp:kv_cache_usage_ratio"],
    steps: &["llamacpp:n_decode_total"],
    work: &["llamacpp:tokens_predicted_total"],
    kv_tokens: |_| None,
    prefix_hits: |page| {
        let hits = page.sum(&["llamacpp:prompt_tokens_cached_total"])?;
        Some(hits / (hits + page.sum(&["llamacpp:prompt_tokens_total"])?))
    },
};

/// Written from the source of SGLang 1.0, not recorded.
const SGLANG: Names = Names {
    running: &["sglang:num_running_reqs"],
    waiting: &["sglang:num_queue_reqs"],
    // Each priority has a series beside the total, and ranks that work on the same batch may each report it.
    total: |page, names| page.sum_of_largest(names, "dp_rank"),
    kv_used: &["sglang:token_usage"],
    steps: &["sglang:realtime_tokens_total"],
    work: &["sglang:generation_tokens_total"],
    kv_tokens: |_| None,
    prefix_hits: |page| page.mean(&["sglang:cache_hit_rate"]),
};

impl Gauges {
    pub fn parse(engine: Engine, page: &[u8]) -> Self {
        let names = match engine {
            Engine::Vllm => VLLM,
            Engine::LlamaCpp => LLAMA_CPP,
            Engine::Sglang => SGLANG,
        };
        let text = String::from_utf8_lossy(page);
        let page = Page(text.lines().filter_map(Sample::parse).collect());
        let count = |metric| (names.total)(&page, metric).map(|count| count.min(REQUESTS_MAX) as u32);
        // vLLM-Omni draws and speaks without counting a token.
        let counts_work = !page.0.iter().any(|sample| sample.name.starts_with("vllm_omni:"));
        let is_part = |part: &f64| (0.0..=1.0).contains(part);
        Self {
            running: count(names.running),
            waiting: count(names.waiting),
            kv_used: page.mean(names.kv_used).filter(is_part),
            prefix_hits: (names.prefix_hits)(&page).filter(is_part),
            is_asleep: page.0.iter().any(|sample| {
                (sample.name, sample.value) == ("vllm:engine_sleep_state", 0.0)
                    && sample.label("sleep_state") == Some("awake")
            }),
            // It has no series before the first request, but is announced in a comment.
            takes_adapters: count(names.running).map(|_| text.contains("vllm:lora_requests_info")),
            transfers: page.transfers(),
            kv_tokens: (names.kv_tokens)(&page).filter(|tokens| *tokens >= 1.0),
            steps: page.sum(names.steps).filter(|_| counts_work),
            work: page.sum(names.work).filter(|_| counts_work),
            started: page.sum(&["process_start_time_seconds"]),
        }
    }

    /// For another process. `None` if the page had no load, so that the other one tries itself.
    pub fn to_reading(self, age: Duration) -> Option<Reading> {
        let gauges = self.running.and_then(|_| serde_json::to_string(&self).ok())?;
        Some(Reading { gauges, age_ms: age.as_millis().try_into().ok()? })
    }

    /// `None` if no page could have said that.
    pub fn from_reading(reading: &Reading) -> Option<Self> {
        let gauges: Self = serde_json::from_str(&reading.gauges).ok()?;
        let counts = [gauges.running?, gauges.waiting.unwrap_or(0)];
        let mut parts = [gauges.kv_used, gauges.prefix_hits].into_iter().flatten();
        let is_possible = counts.into_iter().all(|count| f64::from(count) <= REQUESTS_MAX)
            && parts.all(|part| (0.0..=1.0).contains(&part));
        is_possible.then_some(gauges)
    }

    /// The load of an engine that sleeps, and whose page must not be read.
    pub fn asleep() -> Self {
        Self { running: Some(0), waiting: Some(0), is_asleep: true, ..Self::default() }
    }

    pub fn kv_free_tokens(&self) -> Option<u64> {
        Some((self.kv_tokens? * (1.0 - self.kv_used?)) as u64)
    }

    /// Whether the engine has computed anything since an earlier reading; `None` if the pages do not tell.
    pub fn has_worked_since(&self, before: &Self) -> Option<bool> {
        let grew = |read: fn(&Self) -> Option<f64>| Some(read(self)? > read(before)?);
        // A long prompt is counted when it is complete, but fills the cache piece by piece.
        let prefills = grew(|gauges| gauges.kv_used) == Some(true) && self.running <= before.running;
        if prefills || grew(|gauges| gauges.work) == Some(true) {
            return Some(true);
        }
        grew(|gauges| gauges.steps)
    }

    /// Whether another process wrote this page than the earlier one.
    pub fn has_restarted_since(&self, before: &Self) -> bool {
        // JSON may change the last digit.
        self.started.zip(before.started).is_some_and(|(now, before)| (now - before).abs() > 1e-4)
    }
}

struct Page<'a>(Vec<Sample<'a>>);

struct Sample<'a> {
    name: &'a str,
    labels: &'a str,
    value: f64,
}

impl<'a> Sample<'a> {
    /// Reads `name{labels} value timestamp`, of which labels and timestamp are optional.
    fn parse(line: &'a str) -> Option<Self> {
        let (name, rest) = line.split_at(line.find(['{', ' ', '\t'])?);
        // Most lines are comments or parts of histograms.
        if name.starts_with('#') || name.ends_with("_bucket") {
            return None;
        }
        let (labels, rest) = rest.rsplit_once('}').unwrap_or(("", rest));
        let value: f64 = rest.split_ascii_whitespace().next()?.parse().ok()?;
        (value.is_finite() && value >= 0.0).then_some(Self { name, labels, value })
    }

    fn label(&self, label: &str) -> Option<&'a str> {
        let mut pairs = self.labels.split(['{', ',']).filter_map(|pair| pair.split_once('='));
        Some(pairs.find(|(known, _)| *known == label)?.1.trim_matches('"'))
    }
}

impl Page<'_> {
    /// The values of the first of these metrics that the page has.
    fn values(&self, names: &[&str]) -> Option<Vec<f64>> {
        names.iter().find_map(|name| {
            let samples = self.0.iter().filter(|sample| sample.name == *name);
            Some(samples.map(|sample| sample.value).collect::<Vec<_>>()).filter(|values| !values.is_empty())
        })
    }

    fn sum(&self, names: &[&str]) -> Option<f64> {
        Some(self.values(names)?.iter().sum())
    }

    /// Adds up the largest sample for each value of `label`.
    fn sum_of_largest(&self, names: &[&str], label: &str) -> Option<f64> {
        let mut largest = BTreeMap::new();
        for sample in self.0.iter().filter(|sample| names.contains(&sample.name)) {
            let known = largest.entry(sample.label(label)).or_insert(0.0);
            *known = sample.value.max(*known);
        }
        largest.into_values().reduce(|sum, value| sum + value)
    }

    fn mean(&self, names: &[&str]) -> Option<f64> {
        self.values(names).map(|values| values.iter().sum::<f64>() / values.len() as f64)
    }

    /// The names are from the source of vLLM 0.32.
    fn transfers(&self) -> Option<TransferCounters> {
        let count = |name| self.sum(&[name]).map(|count| count as u64);
        Some(TransferCounters {
            tokens: count("vllm:external_prefix_cache_hits_total")?,
            completed: count("vllm:nixl_xfer_time_seconds_count").unwrap_or(0),
            failed: count("vllm:nixl_num_failed_transfers_total").unwrap_or(0),
        })
    }

    /// The value of a label, if it is a number.
    fn label(&self, name: &str, label: &str) -> Option<f64> {
        self.0.iter().find(|sample| sample.name == name)?.label(label)?.parse().ok()
    }
}

/// More than any engine holds. A wrong page may mislead routing, but must not overflow its sums.
const REQUESTS_MAX: f64 = 1e6;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn vllm(page: &str) -> Gauges {
        Gauges::parse(Engine::Vllm, page.as_bytes())
    }

    #[test]
    fn ranks_are_added_up_under_new_and_old_names() {
        let new = r#"# HELP vllm:num_requests_running 7
vllm:num_requests_running{engine="0",model_name="/my} model"} 2.0
vllm:num_requests_running{engine="1",model_name="/my} model"} 1.0 1700000000
vllm:num_requests_waiting_by_reason{engine="0",reason="capacity"} 5.0
vllm:kv_cache_usage_perc{engine="0"} 0.5
vllm:kv_cache_usage_perc{engine="1"} 1.0
vllm:prefix_cache_hits_total 2.5e+06
vllm:prefix_cache_queries_total 1e+07
vllm:cache_config_info{block_size="16",hash_block_size="None",kv_cache_size_tokens="1600",num_gpu_blocks="100"} 1.0"#;
        let old =
            new.replace("kv_cache", "gpu_cache").replace(":prefix", ":gpu_prefix").replace('\n', "\r\n");
        for gauges in [vllm(new), vllm(&old)] {
            assert_eq!((gauges.running, gauges.waiting), (Some(3), None));
            assert_eq!((gauges.kv_free_tokens(), gauges.prefix_hits), (Some(400), Some(0.25)));
        }
        assert_eq!(Gauges::parse(Engine::LlamaCpp, new.as_bytes()), Gauges::default());
    }

    #[test]
    fn sglang_s_requests_count_once() {
        let page = r#"sglang:num_running_reqs{dp_rank="0",priority="",tp_rank="0"} 3.0
sglang:num_running_reqs{dp_rank="0",priority="1",tp_rank="0"} 2.0
sglang:num_running_reqs{dp_rank="0",priority="-1",tp_rank="0"} 1.0
sglang:num_running_reqs{dp_rank="0",priority="",tp_rank="1"} 3.0
sglang:num_running_reqs{dp_rank="1",priority="",tp_rank="2"} 4.0
sglang:num_queue_reqs{priority="0"} 5.0
sglang:num_queue_reqs{priority=""} 5.0"#;
        let gauges = Gauges::parse(Engine::Sglang, page.as_bytes());
        assert_eq!((gauges.running, gauges.waiting), (Some(7), Some(5)));
    }

    #[test]
    fn a_prompt_that_fills_the_cache_is_work() {
        let page = |running, kv, tokens| {
            vllm(&format!(
                "vllm:num_requests_running {running}\nvllm:kv_cache_usage_perc {kv}\nvllm:generation_tokens_total {tokens}"
            ))
        };
        let later = [page(1, 0.1, 6), page(1, 0.2, 5), page(1, 0.1, 5), page(2, 0.2, 5), vllm("")];
        let worked = later.map(|later| later.has_worked_since(&page(1, 0.1, 5)));
        assert_eq!(worked, [Some(true), Some(true), Some(false), Some(false), None]);
    }

    proptest! {
        #[test]
        fn any_page_gives_bounded_values(
            page in r#"((vllm:num_requests_running|vllm:kv_cache_usage_perc)[{}é",=]{0,4} (NaN|inf|-1|1e308|0\.5|.)\n){0,6}"#,
        ) {
            let gauges = vllm(&page);
            prop_assert!(gauges.running <= Some(1_000_000) && gauges.kv_used <= Some(1.0));
        }
    }
}
