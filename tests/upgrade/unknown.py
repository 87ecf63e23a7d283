"""Writes that an old release does not know. Each voter must reject them until the cluster version is raised."""

from typing import NamedTuple

from harness.web import Json

from .cluster import HOUSE, MixedCluster
from .releases import last_before
from .roles import REGIONS

ISSUER = {"name": "corp", "url": "http://127.0.0.1:1", "audience": "rhumb"}
SCALERS = [{"kind": "gcp", "project": "acme", "region": "us-central1", "group": "gpus"},
           {"kind": "azure", "subscription": "0b1f6471-1bf0-4dda-aec3-cb9272f09590", "resource_group": "llm", "scale_set": "gpus"}]
AUTOSCALE = ["deployment", "apply", "--model", HOUSE, "--min", "1", "--max", "1"]
JOB: dict[str, object] = {"name": "early", "program": "trl", "needs": {"gpus": 1}, "store": "file:///jobs", "complete_when": "done"}
# The command line says this if the voter does not know a call or a kind at all.
OLDER = "older release"
ON_GPUS: dict[str, object] = {"model": "mixed", "engine": {"kind": "vllm", "args": ["/m"]}, "scaling": {"max": 0}}
HARDWARE_FIELDS: list[dict[str, object]] = [{"hardware": [{"name": "spot"}]}, {"needs": {"gpus": 1, "gpu_share_mib": 4000}},
                                            {"scaling": {"max": 0, "priority": 1}}]
PROMISED_FIELDS: list[dict[str, object]] = [
    {"scaling": {"max": 1}, "schedule": [{"min": 1, "from": "08:00", "to": "08:01", "time_zone": "UTC"}]},
    {"scaling": {"max": 1}, "reservations": [{"tenant": "reserving", "requests": 1}]},
    {"scaling": {"max": 0, "targets": {"first_token_ms": 500}}},
]


class NewWrite(NamedTuple):
    version: int
    # A command, or a file for `rhumb apply`.
    write: list[str] | Json
    # The error must have one of these.
    errors: list[str]


def new_writes(cluster: MixedCluster, region: str) -> list[NewWrite]:
    prefill = {"node": f"{region}/prefill", "zone": "a", "kind": "openai", "base_url": "http://127.0.0.1:9/v1", "models": ["paired"],
               "role": "prefill"}
    return [
        NewWrite(6, pin(cluster), ["dialect: needs cluster version 6"]),
        NewWrite(6, ["api-token", "create", "early"], ["raise-version", OLDER]),
        NewWrite(7, AUTOSCALE, ["needs cluster version 7"]),
        NewWrite(8, ["node", "add", cluster.server_url, "--version", "v1"], ["needs cluster version 8"]),
        NewWrite(8, ["freeze"], ["needs cluster version 8"]),
        NewWrite(9, ["invite", "--host", f"{region}/h9", "--roles", "edge", "--reusable"], ["raise-version", OLDER]),
        NewWrite(11, evaluation(cluster), ["cluster version 11", OLDER]),
        NewWrite(13, ["tenant", "suspend", cluster.first_tenant], ["cluster version 13"]),
        *(NewWrite(15, scaled_by(scaler), ["cluster version 15"]) for scaler in SCALERS),
        NewWrite(15, {"drain": [{"scope": f"{region}/pod", "pod": True}]}, ["cluster version 15"]),
        NewWrite(16, {"guard": [{"name": "words", "patterns": ["secret"]}]}, ["cluster version 16", OLDER]),
        NewWrite(18, {"issuer": [ISSUER]}, ["cluster version 18", OLDER]),
        NewWrite(18, {"policy": [{"name": "cached", "cache_seconds": 60}]}, ["cluster version 18", OLDER]),
        NewWrite(19, {"policy": [{"name": "filed", "keep_files_seconds": 3600}]}, ["cluster version 19", OLDER]),
        NewWrite(21, {"model": [{"name": "paired"}], "node": [prefill]}, ["cluster version 21", OLDER]),
        NewWrite(23, {"policy": [{"name": "shared", "subjects_share": True}]}, ["cluster version 23", OLDER]),
        NewWrite(23, {"issuer": [ISSUER | {"audience_claim": "client_id"}]}, ["cluster version 23", OLDER]),
        NewWrite(23, ["tenant", "suspend", cluster.first_tenant, "--subject", "0" * 32], ["cluster version 23", OLDER]),
        NewWrite(24, ["region", "set", region, "--grace", "1d"], ["cluster version 24", OLDER]),
        NewWrite(24, ["store", "erase", "gone.1", "--yes"], ["cluster version 24", OLDER]),
        NewWrite(25, ["guard", "set", "cards", "--pattern", "secret", "--mask", "card"], ["cluster version 25", OLDER]),
        NewWrite(27, {"policy": [{"name": "live", "live_tool_calls": True}]}, ["cluster version 27", OLDER]),
        NewWrite(31, {"model": [{"name": "bought", "provider_prices": {region: {"input": "1", "output": "2"}}}]}, ["cluster version 31", OLDER]),
        NewWrite(31, {"policy": [{"name": "tiers", "service_tiers": True}]}, ["cluster version 31", OLDER]),
        NewWrite(32, {"tool": [{"name": "search", "url": "http://127.0.0.1:9/mcp", "calls": ["find"]}]}, ["cluster version 32", OLDER]),
        NewWrite(33, {"policy": [{"name": "readers", "embedder": HOUSE}]}, ["cluster version 33", OLDER]),
        NewWrite(33, {"model": [{"name": "e5", "query_prefix": "query: "}]}, ["cluster version 33", OLDER]),
        NewWrite(33, {"tool": [{"name": "own", "url": "http://127.0.0.1:9/mcp", "calls": ["find"], "serves": "file_search"}]}, ["cluster version 33", OLDER]),
        NewWrite(34, {"policy": [{"name": "recorded", "transcripts": {"keep_seconds": 3600}}]}, ["cluster version 34", OLDER]),
        NewWrite(34, ["transcript", "erase", "--tenant", cluster.first_tenant, "--yes"], ["cluster version 34", OLDER]),
        NewWrite(35, {"job": [JOB | {"id": f"{'0' * 32}-{region}"}]}, ["cluster version 35", OLDER]),
        NewWrite(35, ["job", "run", "early", "--program", "trl", "--region", region], ["cluster version 35", OLDER]),
        NewWrite(28, {"tenant": [{"name": "generous", "limits": {"budget_per_month": "5", "extra_budget": {"month": "2026-11", "amount": "1"}}}]}, ["cluster version 28", OLDER]),
        NewWrite(28, {"model": [{"name": "brief", "default_max_tokens": 5, "largest_max_tokens": 9}]}, ["cluster version 28", OLDER]),
        NewWrite(28, ["key", "rotate", cluster.key.split("_")[1]], ["cluster version 28", OLDER]),
        NewWrite(28, ["deployment", "restart", HOUSE], ["cluster version 28", OLDER]),
        NewWrite(28, {"model": [{"name": "named", "aliases": ["other"]}]}, ["cluster version 28", OLDER]),
        *(NewWrite(30, {"model": [{"name": "mixed"}], "deployment": [ON_GPUS | {"placements": [{"region": region}]} | new]}, ["cluster version 30", OLDER])
          for new in HARDWARE_FIELDS),
        *(NewWrite(31, {"model": [{"name": "mixed"}], "deployment": [ON_GPUS | {"placements": [{"region": region}]} | new]}, ["cluster version 31", OLDER])
          for new in PROMISED_FIELDS),
        NewWrite(29, {"version": [{"version": f"sha256:{'29' * 32}", "model": HOUSE, "source": "file:///short", "settings": {"context_length": 64}}]},
                 ["cluster version 29", OLDER]),
    ]


def assert_new_writes_are_rejected(cluster: MixedCluster) -> None:
    """Tries those writes at each voter that came with the release after the cluster's."""
    if cluster.release == last_before(11):
        add_second_version(cluster)
    for region in REGIONS:
        command_line = cluster.new.via(region)
        for version, write, errors in new_writes(cluster, region):
            if cluster.release == last_before(version):
                command = write if isinstance(write, list) else ["apply", "-f", str(command_line.file(write)), "--yes"]
                said = command_line.rejection(*command)
                assert any(error in said for error in errors), f"the voter in {region} rejects {write} with: {said}"
        # It asks for fields that older voters lack.
        command_line.run("key", "list")


def pin(cluster: MixedCluster) -> list[str]:
    return ["node", "add", cluster.server_url, "--dialect", "vllm", "--quirk", "at-most-5-tokens"]


def add_second_version(cluster: MixedCluster) -> None:
    cluster.new.run("model", "add", "m", "--name", "v2")


def evaluation(cluster: MixedCluster) -> list[str]:
    """The command that rolls out the second version."""
    cases = cluster.directory / "cases.jsonl"
    cases.write_text('{"messages": [{"role": "user", "content": "Hello"}], "expect": {"pattern": "."}}\n')
    return ["rollout", "start", "m", "v2", "--eval", str(cases), "--mix-vectors"]


def scaled_by(scaler: Json) -> Json:
    deployment = {"model": scaler["kind"], "engine": {"kind": "vllm", "args": ["/m"]}, "scaling": {"max": 1},
                  "placements": [{"region": REGIONS[0], "scaler": scaler}]}
    return {"model": [{"name": scaler["kind"]}], "deployment": [deployment]}
