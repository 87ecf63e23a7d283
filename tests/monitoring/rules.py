"""When each alert fires and when not, by promtool. A story has series that make it fire, and nearly the same that do not."""

import json
import re
import subprocess


def burning(metric, bad, good, per_minute, ignored=None):
    return {f"{metric}{{{bad}}}": f"0+{per_minute}x90", f"{metric}{{{good}}}": "0+10000x90"} | (ignored or {})


def failing(per_minute):
    metric = "rhumb_edge_model_requests_total"
    return burning(metric, 'fault="engine"', 'fault="none"', per_minute, {metric + '{fault="limit"}': "0+90000x90"})


def slow(per_minute):
    return burning("rhumb_edge_first_tokens_total", 'objective="missed"', 'objective="met"', per_minute)


def one(series, *values):
    return [{series: value if isinstance(value, str) else f"{value}+0x90"} for value in values]


def finding(kind, severity="fault", cause=None):
    effect = {f'rhumb_finding_effect{{kind="{kind}",subject="a",cause="{cause}"}}': "1+0x90"} if cause else {}
    return {f'rhumb_finding{{severity="{severity}",kind="{kind}",subject="a"}}': "1+0x90"} | effect


DAY, NO_NODES = 86400, {"rhumb_edge_nodes_serving": "0+0x90"}
CHECKS, FETCHES = "rhumb_edge_guard_checks_total", "rhumb_edge_issuer_fetches_total"
STORE = "rhumb_edge_store_requests_total"
STORIES = {
    "RequestsFail": [failing(7), failing(5), *one('rhumb_edge_model_requests_total{fault="edge"}', "0+0x87 3 3 3")],
    "ErrorBudgetBurns": [failing(2), failing(0.9)],
    "FirstTokensSlow": [slow(700), slow(600)],
    "LatencyBudgetBurns": [slow(110), slow(90)],
    "Outage": one('rhumb_finding{severity="fault",kind="model-outage"}', 1) + one('rhumb_finding{severity="warning",kind="tenant-outage"}', 1),
    "Fault": one('rhumb_finding{severity="fault",kind="agent"}', 1, "_x88 1 1") + one('rhumb_finding{severity="warning",kind="drain"}', 1),
    "Warning": [finding("drain", "warning"), finding("agent"), finding("attempts", "warning", cause="agent")],
    "ClientsLockedOut": [finding("tokens-rejected"), finding("guard-blocks", "warning")],
    "DependencyBypassed": [finding("fallback", "warning"), finding("fallback", "warning", cause="server")],
    "BudgetRunsOut": [finding("budget", "warning"), finding("unpriced", "warning")],
    "BudgetLimitsNothing": [finding("unpriced", "warning"), finding("budget", "warning")],
    "NoLeader": one("rhumb_control_plane_leader", "1+0x60", 1, "1+0x89 0"),
    # A cluster that is scaled to zero has no node either.
    "EdgeHasNoNodes": [NO_NODES | {'rhumb_edge_failures_total{fault="capacity"}': "0+1x90"}, NO_NODES],
    "UsageLogFull": one("rhumb_edge_usage_full", 1, "0+0x87 1 1 1"),
    "EdgeDown": one('up{rhumb_role="edge"}', 0, "1+0x89 0") + one("up", 0),
    "ProcessDown": one('up{rhumb_role="region-agent"}', 0, 1) + one('up{rhumb_role="engine"}', 0),
    "VoterMissing": one("rhumb_control_plane_voter_last_heard_seconds", 61, 60),
    "VoterBehind": one("rhumb_control_plane_voter_lag_entries", 10001, 10000),
    "NoUsageLeader": one("rhumb_control_plane_metering_leader", 0, 1),
    "CertificateExpires": one("rhumb_agent_certificate_expiry_seconds", 3 * DAY, 5 * DAY),
    "CertificateExpiresToday": one("rhumb_edge_public_certificate_expiry_seconds", DAY, 2 * DAY),
    "PublicCertificateExpires": one("rhumb_edge_public_certificate_expiry_seconds", 21 * DAY, 22 * DAY),
    "CaExpires": one("rhumb_control_plane_authority_expiry_seconds", 90 * DAY, 91 * DAY),
    "CutOffFromVoters": one("rhumb_edge_intent_live", 0, "1+0x87 0 0 0"),
    "StreamsBreak": one("rhumb_edge_streams_broken_total", "0+0x89 1", 5),
    # A tenant that floods a guard, and a guard that blocks much, are no faults.
    "GuardFails": [burning(CHECKS, 'outcome="failed"', 'outcome="passed"', count) for count in (110, 90)]
    + [{f'{CHECKS}{{outcome="{outcome}"}}': "0+100x90"} for outcome in ("over-share", "blocked")] + one(CHECKS + '{outcome="failed"}', "0+0x87 3 3 3"),
    "IssuerUnreachable": one(FETCHES + '{outcome="failed"}', "0+12x90", "0+0x84 12+12x5") + one(FETCHES + '{outcome="fetched"}', "0+1x90"),
    "StoreFails": one(STORE + '{outcome="failed"}', "0+12x90", "0+0x84 12+12x5") + one(STORE + '{outcome="ok"}', "0+1x90"),
    "SuspiciousKey": one("rhumb_suspicious_keys", 1, 0),
    "EnginesCrash": one("rhumb_agent_engine_exits_total", "0+1x90", "0+0x89 2"),
    "UsageLost": one("rhumb_edge_usage_too_old_total", "0+0x89 1", 5),
    "Panics": one("rhumb_edge_panics_total", "0+0x89 1", 5),
    "BackupOld": one("rhumb_control_plane_backup_age_seconds", DAY, DAY // 4),
    "NoHeadroom": one('rhumb_headroom_ratio{regions="a,b"}', 0.9, 1) + one('rhumb_headroom_ratio{regions="a"}', 0),
    "GpuFaulty": one("rhumb_agent_gpu_faulty", 1, 0),
}
# Findings, and all the alerts that they fire.
INCIDENTS = [
    (finding("guard-fails") | finding("tenant-outage", cause="guard-fails") | finding("model-errors", cause="guard-fails"), ["GuardFails"]),
    (finding("server") | finding("model-outage", cause="server"), ["Fault", "Outage"]),
    (finding("tokens-rejected") | finding("tenant-outage", cause="tokens-rejected"), ["ClientsLockedOut"]),
    (finding("guard-blocks", "warning"), ["Warning"]),
    (finding("issuer-keys", "warning"), ["IssuerUnreachable"]),
    (finding("store-fails"), ["StoreFails"]),
    (finding("of-a-newer-release"), ["Fault"]),
]


def case(series, among, firing):
    """Of the alerts that match `among`, exactly those in `firing` fire, each once."""
    query = f'count by (alertname) (ALERTS{{alertname=~"Rhumb{among}",alertstate="firing"}})'
    samples = [{"labels": f'{{alertname="Rhumb{alert}"}}', "value": 1} for alert in firing]
    return {"interval": "1m", "input_series": [{"series": name, "values": values} for name, values in series.items()],
            "promql_expr_test": [{"expr": query, "eval_time": "90m", "exp_samples": samples}]}


def check(alerts, operations, directory):
    text = alerts.read_text()
    assert set(re.findall(r"alert: Rhumb(\w+)", text)) == set(STORIES)
    sections = {title.lower().replace(" ", "-") for title in re.findall(r"^#+ (.*)", operations.read_text(), re.M)}
    links = re.findall(r"operations.md#(.*)", text)
    assert len(links) == len(STORIES) and set(links) <= sections, set(links) - sections
    tests = [case(series, alert, [alert] if at == 0 else []) for alert, story in STORIES.items() for at, series in enumerate(story)]
    tests += [case(series | {"rhumb_control_plane_leader": "1+0x90"}, ".+", firing) for series, firing in INCIDENTS]
    (directory / "stories.yml").write_text(json.dumps({"rule_files": [str(alerts)], "evaluation_interval": "5m", "tests": tests}))
    subprocess.run(["promtool", "test", "rules", directory / "stories.yml"], check=True)
