"""The Grafana dashboards, in the classic JSON model. They name no data source, so they can be provisioned as they are."""

from typing import NamedTuple

Json = dict[str, object]
SOURCE = {"type": "prometheus", "uid": "${datasource}"}
OPERATORS_FAULT = 'fault=~"capacity|engine|edge"'
REGION, MODEL = 'region=~"$region"', 'model=~"$model"'
FIRST_TOKEN, USAGE = "gen_ai_server_time_to_first_token_seconds", "gen_ai_client_inference_usage"


class Panel(NamedTuple):
    title: str
    description: str
    unit: str
    query: str
    legend: str = ""
    empty: str = "No traffic"


def rate(metric: str, *filters: str, by: str = "") -> str:
    return f"sum by ({by}) (rate({metric}{{{','.join(filter(None, filters))}}}[$__rate_interval]))"


def quantile(share: float, metric: str, where: str, by: str = "") -> str:
    # The comparison drops the NaN of a period without traffic.
    return f"histogram_quantile({share}, {rate(f'{metric}_bucket', where, by=f'le, {by}' if by else 'le')}) >= 0"


def failed(where: str, by: str = "") -> str:
    requests = "rhumb_edge_model_requests_total"
    counted = rate(requests, where, 'fault!~"client|limit"', by=by)
    return f"{rate(requests, where, OPERATORS_FAULT, by=by)} / ({counted} > 0)"


def summary(where: str, gen_ai: str) -> list[Panel]:
    return [
        Panel("Requests", "All that have ended at edges.", "reqps", rate("rhumb_edge_model_requests_total", where)),
        Panel("Failed", "By the fault of capacity, an engine or an edge.", "percentunit", failed(where)),
        Panel("First token, p95", "Of complete responses. The last bucket is 10 s.", "s", quantile(0.95, FIRST_TOKEN, gen_ai)),
        Panel("Output tokens", "Per second, as billed.", "short", rate(f"{USAGE}_output_tokens_total", gen_ai)),
    ]


def gpu(title: str, description: str, unit: str, name: str) -> Panel:
    return Panel(title, description, unit, f"rhumb_agent_gpu_{name}{{{REGION}}}", "{{instance}} GPU {{gpu}}", "No GPU reports this")


def outcomes(title: str, description: str, counter: str, *labels: str) -> Panel:
    query = rate(f"rhumb_{counter}_total", REGION, by=", ".join(labels))
    return Panel(title, description, "ops", query, ": ".join("{{%s}}" % label for label in labels), "Not in use")


def placed(panel: Panel, kind: str, x: int, y: int, width: int, height: int) -> Json:
    return {
        "id": y * 24 + x + 1, "type": kind, "title": panel.title, "description": panel.description, "datasource": SOURCE,
        "gridPos": {"x": x, "y": y, "w": width, "h": height},
        "fieldConfig": {"defaults": {"unit": panel.unit, "noValue": panel.empty, "min": 0, "color": {"mode": "palette-classic"}}, "overrides": []},
        "targets": [{"refId": "A", "datasource": SOURCE, "expr": panel.query, "legendFormat": panel.legend or panel.title}],
    }


def dashboard(title: str, variables: list[str], numbers: list[Panel], graphs: list[Panel]) -> Json:
    width = 24 // len(numbers)
    series = {"region": 'up{rhumb_role!=""}', "model": "rhumb_edge_cost_total"}
    return {
        "id": None, "uid": f"rhumb-{title.lower()}", "title": f"Rhumb / {title}", "tags": ["rhumb"], "schemaVersion": 39,
        "time": {"from": "now-3h", "to": "now"}, "refresh": "30s", "graphTooltip": 1,
        "links": [{"type": "dashboards", "title": "Rhumb", "tags": ["rhumb"], "keepTime": True, "includeVars": True}],
        "templating": {"list": [
            {"type": "datasource", "name": "datasource", "query": "prometheus", "current": {}},
            *({"type": "query", "name": name, "datasource": SOURCE, "query": f"label_values({series[name]}, {name})", "refresh": 2,
               "multi": True, "includeAll": True, "allValue": ".*", "current": {"text": "All", "value": "$__all"}} for name in variables),
        ]},
        "panels": [placed(panel, "stat", at * width, 0, width, 4) for at, panel in enumerate(numbers)]
        + [placed(panel, "timeseries", at % 2 * 12, 4 + at // 2 * 8, 12, 8) for at, panel in enumerate(graphs)],
    }


OF_MODEL, NAME, NOT_SCALED = 'gen_ai_request_model=~"$model"', "gen_ai_request_model", "No model is autoscaled"
CAUSES = "max by (severity, kind, subject) (rhumb_finding unless on (kind, subject) rhumb_finding_effect)"
ALL = [
    dashboard("Global", [], [
        *summary("", ""),
        Panel("Processes down", "Those that Prometheus cannot scrape.", "short", 'sum(1 - up{rhumb_role!=""})', empty="No targets"),
        Panel("Headroom", "Capacity over load after the worst loss of a region. Below 1 is too little.", "short", "min(rhumb_headroom_ratio)"),
    ], [
        Panel("Failed, by region", "The region is that of the edge.", "percentunit", failed("", "region"), "{{region}}"),
        Panel("Failed, by model", "A model that fails completely stays listed.", "percentunit", failed("", "model"), "{{model}}"),
        Panel("First token, p95", "By the region of the edge.", "s", quantile(0.95, FIRST_TOKEN, "", "region"), "{{region}}"),
        Panel("Not served", "By whose fault, and why.", "reqps", rate("rhumb_edge_failures_total", by="fault, code") + " > 0", "{{fault}}: {{code}}", "All served"),
        Panel("Traffic between regions", "Attempts from edges to nodes.", "reqps", rate("rhumb_edge_routed_total", by="region, to_region") + " > 0", "{{region}} → {{to_region}}"),
        Panel("Changes", "Writes of operators and programs. `rhumb access audit list` has each.", "ops", rate("rhumb_control_plane_writes_total", by="outcome"), "{{outcome}}"),
        Panel("Guard checks", "Those that did not pass. `failed` means that the guard's model gave no verdict.", "ops",
              rate("rhumb_edge_guard_checks_total", 'outcome!="passed"', by="guard, outcome"), "{{guard}}: {{outcome}}", "All passed"),
        Panel("Flagged by guards", "Inputs and outputs by category, whether they were blocked or only scored.", "ops",
              rate("rhumb_edge_guard_flags_total", by="guard, of, category"), "{{guard}}, {{of}}: {{category}}", "Nothing flagged"),
        Panel("Guard calls, p95", "Each delays the text that it checks.", "s", quantile(0.95, "rhumb_edge_guard_call_seconds", "", "guard"), "{{guard}}", "No guard has a model"),
        Panel("Response cache", "Requests of the tenants that have one.", "reqps", rate("rhumb_edge_cache_requests_total", by="outcome"), "{{outcome}}", "No tenant has a cache"),
    ]),
    dashboard("Region", ["region"], summary(REGION, REGION), [
        Panel("Failed attempts", "At this region's nodes, as the edges of each region see them.", "reqps", rate("rhumb_edge_failed_attempts_total", f"to_{REGION}", by="region"), "from {{region}}"),
        Panel("Routing", "Why a node was chosen. `panic` and `last-resort` mean that few look healthy.", "reqps", rate("rhumb_edge_routed_total", REGION, by="reason"), "{{reason}}"),
        Panel("Resumes", "Streams that continued on another replica.", "ops", rate("rhumb_edge_resumes_total", REGION, by="outcome"), "{{outcome}}"),
        Panel("Waiting requests", "In the queues of agents, and at edges.", "short", f'sum by (instance) ({{__name__=~"rhumb_agent_waiting_requests|rhumb_edge_held_requests",{REGION}}})', "{{instance}}"),
        Panel("Running requests", "At each edge.", "short", f"rhumb_edge_requests_in_flight{{{REGION}}}", "{{instance}}"),
        Panel("Processes up", "Those that Prometheus can scrape.", "short", f'sum by (rhumb_role) (up{{rhumb_role!="",{REGION}}})', "{{rhumb_role}}", "No targets"),
    ]),
    dashboard("Model", ["model"], summary(MODEL, OF_MODEL), [
        Panel("Requests", "By whose fault they were not served.", "reqps", rate("rhumb_edge_model_requests_total", MODEL, by="fault"), "{{fault}}"),
        Panel("Duration, p95", "Of complete responses.", "s", quantile(0.95, "gen_ai_server_request_duration_seconds", OF_MODEL + ',error_type=""', NAME), "{{%s}}" % NAME),
        Panel("Time per token, p95", "The mean of each response, which hides stalls.", "s", quantile(0.95, "gen_ai_server_time_per_output_token_seconds", OF_MODEL, NAME), "{{%s}}" % NAME),
        Panel("Gap between tokens, p99.9", "It shows stalls and resumes.", "s", quantile(0.999, "rhumb_edge_token_gap_seconds", MODEL, "model"), "{{model}}"),
        Panel("Prompt cache hits", "Cached prompt tokens, as engines report them.", "percentunit",
              f"{rate(f'{USAGE}_cache_read_input_tokens_total', OF_MODEL, by=NAME)} / ({rate(f'{USAGE}_input_tokens_total', OF_MODEL, by=NAME)} > 0)", "{{%s}}" % NAME),
        Panel("Billed per hour", "In the cluster's currency.", "short", rate("rhumb_edge_cost_total", MODEL, by="model") + " * 3600", "{{model}}"),
        Panel("Replicas", "`rhumb deployment explain` has the reasons.", "short", f"sum by (state) (rhumb_planner_replicas{{{MODEL}}})", "{{state}}", NOT_SCALED),
        Panel("Waiting requests", "At edges and engines.", "short", f"sum by (model) (rhumb_planner_waiting_requests{{{MODEL}}})", "{{model}}", NOT_SCALED),
    ]),
    dashboard("Dependencies", ["region"], [
        Panel("Findings", "Without their effects, in all regions. `rhumb doctor` explains them.", "short", f"count({CAUSES})", empty="None"),
        Panel("Running batches", "At edges.", "short", f"sum(rhumb_edge_batches{{{REGION}}})", empty="No edges"),
    ], [
        Panel("Findings", "Without their effects, in all regions.", "short", CAUSES, "{{severity}}: {{kind}} {{subject}}", "None"),
        outcomes("Guard checks", "`failed` also counts texts that passed unchecked.", "edge_guard_checks", "guard", "outcome"),
        outcomes("Fetches of issuers' keys", "Tokens work with the old keys while these fail.", "edge_issuer_fetches", "issuer", "outcome"),
        outcomes("Calls to stores", "For files, batches and stored responses.", "edge_store_requests", "store", "outcome"),
        outcomes("Lines of batches", "Those whose result is stored.", "edge_batch_lines", "outcome"),
        outcomes("Fallbacks", "Requests that another version or model has served.", "edge_fallbacks", "reason"),
        outcomes("Prefills", "A decode server computes the prompts that are not handed over.", "edge_prefills", "outcome"),
        outcomes("Loads of adapters", "Each delays the request that needs it.", "agent_adapter_loads", "outcome"),
    ]),
    dashboard("GPU", ["region"], [
        Panel("GPUs", "Those that agents have seen.", "short", f"count(rhumb_agent_gpu_faulty{{{REGION}}})", empty="None"),
        Panel("Faulty", "`rhumb node capacity` says why.", "short", f"sum(rhumb_agent_gpu_faulty{{{REGION}}})", empty="No GPUs"),
        Panel("Unreadable nodes", "NVML fails or hangs there.", "short", f"sum(rhumb_agent_gpus_unknown{{{REGION}}})", empty="No agents"),
    ], [
        gpu("Utilization", "100 % only means that a kernel ran all the time.", "percentunit", "utilization_ratio"),
        gpu("Power", "A better sign of real work than utilization.", "watt", "power_watts"),
        gpu("Memory in use", "Engines reserve most of it when they start.", "bytes", "memory_used_bytes"),
        gpu("Temperature", "A GPU that is too hot lowers its clock.", "celsius", "temperature_celsius"),
        gpu("Clock", "Of the multiprocessors.", "hertz", "sm_clock_hertz"),
        gpu("ECC errors", "Uncorrected, since the last reset.", "short", "ecc_errors"),
    ]),
]
