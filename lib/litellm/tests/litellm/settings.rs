//! What becomes of each setting.

use crate::world::{World, assert_has, entry, import, listed, model_list};

#[test]
fn each_provider_gets_its_compatible_address() {
    for (parameters, url, served_as) in [
        ("model: gpt-4o", "https://api.openai.com/v1", "gpt-4o"),
        ("model: groq/openai/gpt-oss", "https://api.groq.com/openai/v1", "openai/gpt-oss"),
        ("model: a/b, custom_llm_provider: openai, base_url: 'http://x/v1/'", "http://x/v1", "a/b"),
        ("model: 'ollama/q:8b', api_base: 'http://x:11434'", "http://x:11434/v1", "q:8b"),
        ("model: hosted_vllm//data/q, api_base: 'http://0.0.0.0:81/v1'", "http://127.0.0.1:81/v1", "/data/q"),
        ("model: azure/d, api_base: 'https://x/'", "https://x/openai/v1", "d"),
        ("model: azure/d, api_base: 'https://openai/openai/deployments/d'", "https://openai/openai/v1", "d"),
        (
            "model: claude-x, api_base: 'https://api.anthropic.com'",
            "https://api.anthropic.com/v1",
            "claude-x",
        ),
    ] {
        let imported = import(&format!("model_list: [{{model_name: m, litellm_params: {{{parameters}}}}}]"));
        assert_has(&imported, &[&format!("base_url = {url:?}"), &format!("served_as = {served_as:?}")]);
    }
}

#[test]
fn a_deployment_that_cannot_be_served_is_named_and_the_others_stay() {
    let imported = import(
        "model_list:
- {model_name: '*', litellm_params: {model: 'openai/*'}}
- {model_name: a, litellm_params: {model: bedrock/claude, aws_region_name: us-east-1}}
- {model_name: b, litellm_params: {model: anthropic/glm, api_base: 'https://x/anthropic'}}
- {model_name: c, litellm_params: {model: hosted_vllm/q}}
- {model_name: d, litellm_params: {model: openai/q, api_base: os.environ/URL}}
- {model_name: e, litellm_params: {model: openai/q, api_base: 'x:8000'}}
- just text
- {model_name: ok, litellm_params: {model: openai/q}}
router_settings: {fallbacks: [{ok: [a]}, {a: [ok]}]}",
    );
    assert_eq!(imported.models, ["ok".parse().unwrap()]);
    assert_eq!(
        listed(&imported),
        [
            "model_list[*] wildcard",
            "model_list[a] unknown-provider",
            "model_list[b] unknown-provider",
            "model_list[c] missing",
            "model_list[d] unset-variable",
            "model_list[e] bad-address",
            "model_list[6] missing",
            "router_settings.fallbacks[0].ok[0] not-imported",
            "router_settings.fallbacks[1].a not-imported",
        ]
    );
}

#[test]
fn variables_come_from_the_file_and_then_from_the_environment() {
    let environment =
        vec![("A", "http://no"), ("B", "http://b\r"), ("OPENAI_API_BASE", "http://c"), ("N", "7")];
    let list = model_list([
        entry("a", "api_base: os.environ/A"),
        entry("b", "api_base: '${B}'"),
        entry("c", "rpm: os.environ/N"),
    ]);
    let yaml = format!("{list}environment_variables: {{A: 'http://a', OTHER: x}}");
    let imported = World { environment, ..World::default() }.import(&yaml).unwrap();
    assert_has(&imported, &[r#""http://a""#, r#""http://b""#, r#""http://c""#, "requests_per_minute = 7"]);
    assert_eq!(listed(&imported)[1..], ["environment_variables.OTHER no-counterpart"]);
}

#[test]
fn deployments_share_a_node_unless_key_model_or_slots_forbid_it() {
    let nodes =
        |second: String| import(&model_list([entry("a", ""), second])).file.matches("[[node]]").count();
    assert_eq!(nodes(entry("b", "")), 1);
    assert_eq!(nodes(entry("a", "")), 2);
    assert_eq!(nodes(entry("b", "api_key: os.environ/OTHER")), 2);
    assert_eq!(nodes(entry("b", "max_parallel_requests: 4")), 2);
}

#[test]
fn limits_are_summed_only_if_every_deployment_has_one() {
    let imported = import(&model_list([entry("a", "rpm: 10, tpm: 5"), entry("a", "rpm: 1_000")]));
    assert_has(&imported, &[r#"model_limits."a".requests_per_minute = 1010"#]);
    assert!(!imported.file.contains("tokens_per_minute"));
    assert_eq!(listed(&imported)[1], "model_list[a].litellm_params.tpm partial-limit");
}

#[test]
fn only_a_monthly_budget_is_carried_over() {
    let budget =
        |duration| import(&format!("litellm_settings: {{max_budget: 99.5, budget_duration: {duration}}}"));
    assert_has(&budget("30d"), &[r#"budget_per_month = "99.5""#]);
    for other in ["1d", "30m", "null"] {
        assert!(!budget(other).file.contains("budget"));
        assert_eq!(listed(&budget(other)), ["litellm_settings.max_budget budget-period"]);
    }
}

#[test]
fn prices_are_exact_and_for_a_million_tokens() {
    let prices =
        "input_cost_per_token: 1.5e-07, output_cost_per_token: 0.0000006, cache_read_input_token_cost: 75e-9";
    let imported = import(&model_list([entry("a", prices), entry("b", "")]));
    assert_has(&imported, &[r#"{ input = "0.15", cached_input = "0.075", output = "0.6" }"#]);
    assert_eq!(listed(&imported), [""; 0]);
    assert_eq!(imported.unpriced_models, ["b".parse().unwrap()]);
}

#[test]
fn a_price_that_changes_is_listed() {
    let price = |input| entry("a", &format!("input_cost_per_token: {input}, output_cost_per_token: 0"));
    for (entries, code) in [
        (vec![price("1e-6"), price("2e-6")], "other-price"),
        (vec![price("1e-6"), entry("a", "")], "shared-price"),
        (vec![price("1.5e-12")], "rounded-price"),
        (vec![price("2.5")], "price-too-high"),
        (vec![price("-1")], "bad-value"),
        (vec![entry("a", "input_cost_per_token: 1e-6")], "half-price"),
    ] {
        let first = listed(&import(&model_list(entries))).remove(0);
        assert_eq!(first, format!("model_list[a].litellm_params.input_cost_per_token {code}"));
    }
}

#[test]
fn fallbacks_follow_the_precedence_of_litellm() {
    let imported = import(&format!(
        "{}litellm_settings:
  fallbacks: [{{a: [c]}}]
  default_fallbacks: [c]
  context_window_fallbacks: [{{a: [b, c]}}]
router_settings:
  fallbacks: [{{a: [b, a]}}, {{a: [c]}}]",
        model_list(["a", "b", "c"].map(|name| entry(name, "")))
    ));
    assert_has(
        &imported,
        &[
            "\"a\"\nfallbacks = [\"b\"]\nlong_context = \"b\"",
            "\"b\"\nfallbacks = [\"c\"]",
            "\"c\"\n\n",
            "fallbacks = true",
        ],
    );
    assert_eq!(
        listed(&imported),
        [
            "litellm_settings.fallbacks overridden",
            "litellm_settings.context_window_fallbacks[0].a[1] too-many",
            "router_settings.fallbacks[0].a[0] nested-fallbacks",
            "router_settings.fallbacks[0].a[1] repeated-fallback",
            "router_settings.fallbacks[1].a overridden",
        ]
    );
}

#[test]
fn a_renamed_model_takes_no_other_name_and_keeps_its_references() {
    let list = model_list([entry("GPT 4 (fast)", ""), entry("GPT-4-fast", ""), entry("模型", "")]);
    let router =
        "router_settings: {fallbacks: [{模型: [GPT 4 (fast)]}], model_group_alias: {x.y: {model: 模型}}}";
    let imported = import(&format!("{list}{router}"));
    assert_has(&imported, &["\"model\"\nfallbacks = [\"GPT-4-fast-2\"]", r#"aliases."x.y" = "model""#]);
    assert_eq!(listed(&imported), ["model_list[GPT 4 (fast)] renamed", "model_list[模型] renamed"]);
}

#[test]
fn timeouts_and_an_exact_cache_are_carried_over() {
    let list = model_list([entry("a", "timeout: 2.5"), entry("b", "")]);
    let settings = |kind| {
        import(&format!(
            "{list}litellm_settings: {{request_timeout: 6000, cache: True, cache_params: {{type: {kind}, ttl: 90}}}}"
        ))
    };
    assert_has(
        &settings("redis"),
        &["first_token_seconds = 3", "first_token_seconds = 600", "cache_seconds = 90"],
    );
    assert!(!settings("redis-semantic").file.contains("cache"));
}

#[test]
fn what_exceeds_the_limits_of_voters_is_listed() {
    let names = Vec::from_iter((0..257).map(|at| format!("m{at}")));
    let list = model_list(names.iter().map(|name| entry(name, "rpm: 1")));
    let aliases = String::from_iter(names.iter().map(|name| format!("x{name}: m0, ")));
    let fallbacks = names[1..10].join(", ");
    let imported = import(&format!(
        "{list}router_settings: {{model_group_alias: {{{aliases}}}, fallbacks: [m0: [{fallbacks}]]}}"
    ));
    assert_eq!(imported.file.matches("[[node]]").count(), 2);
    assert_eq!(listed(&imported).iter().filter(|it| it.ends_with("too-many")).count(), (257 - 64) + 1 + 1);
}
