"""Metrics, alerts, dashboards and traces. The cases share a sandbox, and run in this order.

They need Debian's prometheus, and one needs prometheus-alertmanager.
"""

import contextlib
import http.client
import http.server
import json
import os
import re
import signal
import subprocess
import threading
import urllib.error
import urllib.parse
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import dashboards
import pytest
import reference

from harness import Cluster, Sandbox, eventually, free_port, get, request, tools
from harness.tools import ROOT
from harness.web import Json
from promises import dependencies

from . import rules

pytestmark = [pytest.mark.monitoring, pytest.mark.xdist_group("monitoring")]
ALERTS = ROOT / "packaging/helm/rhumb/files/alerts.yml"
[DEPENDENCIES] = [it for it in dashboards.ALL if it["uid"] == "rhumb-dependencies"]
MODEL = "rhumb-house"
CANARY = "zebracanary"
OUTAGE = """title = "All agents are killed"
promise = "no-stream-lost"
hypothesis = "An engineer is paged."
regions = ["us-east", "eu-west"]
fault = [{ kind = "kill", targets = ["region-agent/*"], at = "1s", for = "20s" }]
"""


class Collector:
    """A receiver of traces, over HTTP and gRPC."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.by_http = new_address()
        self.by_grpc = new_address()
        self.process = sandbox.spawn("rotel", [
            tools.rotel(), "start", "--otlp-http-endpoint", self.by_http, "--otlp-grpc-endpoint", self.by_grpc,
            "--exporter", "blackhole", "--debug-log", "traces", "--debug-log-verbosity", "detailed"])

    def spans(self, trace: str) -> list[str]:
        """As rotel prints them."""
        printed = re.split(r"Span #\d+", self.process.log.read_text())
        return [span for span in printed if re.search(rf"Trace ID\s*: {trace}", span)]

    def trace(self, trace: str, count: int) -> list[str]:
        eventually(f"trace {trace} has {count} spans", lambda: len(self.spans(trace)) >= count, 30)
        return self.spans(trace)


class Prometheus:
    """It has the configuration of the manual, and sends alerts to the address `alertmanager`."""

    def __init__(self, sandbox: Sandbox | Cluster, voter: str) -> None:
        self.address = new_address()
        self.alertmanager = new_address()
        config = re.search(r"```yaml\n(.*?)```", (ROOT / "docs/tasks/monitoring.md").read_text(), re.S)[1]
        config = config.replace("/usr/share/rhumb/alerts.yml", str(ALERTS))
        config = config.replace("http://10.0.0.4:9103/discovery", f"http://{voter}/discovery")
        config += "global: {scrape_interval: 1s, evaluation_interval: 1s}\n"
        config += "alerting: " + json.dumps({"alertmanagers": [{"static_configs": [{"targets": [self.alertmanager]}]}]})
        sandbox.spawn("prometheus", ["prometheus", "--config.file", write(sandbox, "prometheus.yml", config),
                                     "--web.listen-address", self.address, "--storage.tsdb.path", sandbox.directory / "tsdb"])

    def has_data(self, query: str) -> bool:
        # It rejects queries while it starts.
        status, body = get(self.address, f"/api/v1/query?query={urllib.parse.quote(query)}")
        return status == 200 and bool(json.loads(body)["data"]["result"])


@pytest.fixture(scope="module")
def collector(shared_sandbox: Sandbox) -> Collector:
    return Collector(shared_sandbox)


@pytest.fixture(scope="module")
def sandbox(shared_sandbox: Sandbox, collector: Collector) -> Sandbox:
    """It has a fake GPU. Its first edge sends traces over HTTP, and the second over gRPC."""
    sandbox = shared_sandbox
    edge = 'slow_first_token_ms = {}\nmetrics_tenants = ["acme"]\n[traces]\nendpoint = "http://{}"\nprotocol = "{}"\nsample_ratio = 0'
    # A small usage log makes small files. Exporting one of full size takes 20 MB, which would hide what traces take.
    usage = f"\n[usage]\nspool_bytes = {16 << 20}"
    write(sandbox, "data/regions/us-east/edge/override.toml", edge.format(60000, collector.by_http, "http/protobuf") + usage)
    write(sandbox, "data/regions/eu-west/edge/override.toml", edge.format(1, collector.by_grpc, "grpc"))
    write(sandbox, "data/regions/us-east/region-agent/override.toml", "dcgm_names = true")
    for name, value in {"utilization": 80, "temperature": 61, "power": 350500, "sm_clock": 1980, "ecc_errors": 0}.items():
        write(sandbox, f"gpus/0/{name}", str(value))
    # Only for its start, since the cases with a cluster of their own have no GPUs.
    with mock.patch.dict(os.environ, {"FAKE_GPUS": str(sandbox.directory / "gpus"), "LD_LIBRARY_PATH": str(tools.fake_driver())}):
        return sandbox.start("--rtt", "40ms", "--regions", "us-east,eu-west")


@pytest.fixture(scope="module")
def prometheus(sandbox: Sandbox) -> Prometheus:
    return Prometheus(sandbox, voter(sandbox))


@pytest.fixture(scope="module")
def declared() -> Json:
    """The kind, labels and description of each metric, from the source code."""
    return {name: about for files in reference.SOURCES.values() for name, about in reference.declared(ROOT, files).items()}


def new_address() -> str:
    return f"127.0.0.1:{free_port()}"


def write(sandbox: Sandbox, name: str, text: str) -> Path:
    file = sandbox.directory / name
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    return file


def voter(sandbox: Sandbox) -> str:
    """The admin address of the voter in us-east."""
    return sandbox.admin.replace(":9101", ":9103")


def page(address: str, path: str) -> str:
    with request(address, path, timeout=30) as response:
        assert response.status == 200, (address, path)
        return response.read().decode()


def counted(sandbox: Sandbox, name: str, labels: str) -> float:
    """A metric of the first edge, summed over the series that have these labels."""
    lines = page(sandbox.admin, "/metrics").splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name + "{") and labels in line)


def chat(content: str, **fields: object) -> Json:
    return {"model": MODEL, "messages": [{"role": "user", "content": content}], "temperature": 0, **fields}


def send(sandbox: Sandbox, region: int = 0, headers: dict[str, str] = {}, **fields: object):
    """Returns the response, of any status, as soon as it has a head."""
    body = json.dumps(chat(CANARY, user=CANARY, max_tokens=4, ignore_eos=True) | fields).encode()
    url = sandbox.facts["regions"][region]["edge"] + "/chat/completions"
    try:
        return urllib.request.urlopen(urllib.request.Request(url, body, {"authorization": f"Bearer {sandbox.key}"} | headers), timeout=60)
    except urllib.error.HTTPError as error:
        return error


def ask(sandbox: Sandbox, region: int = 0, **fields: object) -> str:
    """Returns the id of the request, which is that of its trace too."""
    with send(sandbox, region, **fields) as response:
        response.read()
        return response.headers["x-request-id"]


def field(span: str, name: str) -> str:
    return re.search(rf"  {name} *: *(.*)", span)[1].strip()


@pytest.mark.short
def test_files_are_current_and_alerts_fire(directory: Path, declared: Json) -> None:
    subprocess.run([ROOT / "packaging/monitoring/generate", "--check"], check=True)
    used = re.findall(r"\b(?:rhumb|gen_ai_server|gen_ai_client)_\w+", ALERTS.read_text() + json.dumps(dashboards.ALL))
    assert not (unknown := {name.removesuffix("_bucket") for name in used} - set(declared) - {"rhumb_role"}), unknown
    rules.check(ALERTS, ROOT / "docs/operations.md", directory)


@pytest.mark.short
def test_only_sampled_failed_and_slow_requests_are_traced(sandbox: Sandbox, collector: Collector) -> None:
    ordinary = ask(sandbox)
    ask(sandbox, headers={"traceparent": f"00-{'ab' * 16}-{'cd' * 8}-01", "baggage": CANARY})
    root, attempt, *rest = collector.trace("ab" * 16, 4)
    assert [field(it, "Name") for it in (root, attempt, *rest[-2:])] == ["chat rhumb-house", "attempt", "queue", "engine"]
    assert (field(root, "Parent ID"), field(attempt, "Parent ID")) == ("cd" * 8, field(root, "ID"))
    # A busy host may cause a hedge.
    attempts = sandbox.json("request", "explain", ordinary)["ended"]["attempts"]
    assert attempts > 1 or not collector.spans(ordinary)
    assert "model_not_found" in collector.trace(ask(sandbox, model=CANARY, headers={"traceparent": "00-broken"}), 1)[0]
    assert re.search(r"rhumb.slow.*true", collector.trace(slow := ask(sandbox, 1), 4)[0])
    assert f"trace {slow}" in sandbox.run("request", "explain", slow)


@pytest.mark.short
def test_failures_count_by_fault_and_add_no_series(sandbox: Sandbox) -> None:
    lines = lambda: page(sandbox.admin, "/metrics").count('model="')
    unknown = lambda: counted(sandbox, "rhumb_edge_failures_total", 'code="model_not_found",fault="client"')
    before = lines(), unknown()
    for number in range(200):
        ask(sandbox, model=f"<b>{CANARY}\x1b[2J{number}")
    eventually("all are counted", lambda: unknown() == before[1] + 200, 10)
    assert lines() == before[0]
    sandbox.run("tenant", "create", "acme", "--tokens-per-day", "1")
    key = sandbox.run("key", "create", "--tenant", "acme").strip()
    is_limited = lambda: ask(sandbox, headers={"authorization": f"Bearer {key}"}) and counted(sandbox, "rhumb_edge_tenant_requests_total", 'fault="limit"')
    eventually("the tenant is over its limit", is_limited, 30)


@pytest.mark.short
def test_every_process_is_found_and_its_metrics_are_documented(sandbox: Sandbox, collector: Collector, declared: Json) -> None:
    processes = sandbox.json("sandbox", "ps")
    found = lambda: sorted((it["labels"]["rhumb_role"], it["labels"]["region"]) for it in json.loads(page(voter(sandbox), "/discovery")))
    eventually("all are listed", lambda: found() == sorted((it["role"], it["region"]) for it in processes), 30)
    pages = "".join(page(it["targets"][0], it["labels"]["__metrics_path__"]) for it in json.loads(page(voter(sandbox), "/discovery")))
    for name, about, kind, sample in re.findall(r"# HELP (\S+) (.*)\n# TYPE \S+ (\w+)\n(.*)", pages):
        declared_kind, labels, declared_about = declared[name]
        # Only failed requests have an error_type.
        assert set(re.findall(r'(\w+)="', sample)) ^ set(labels) <= {"le", "error_type"}, (sample, labels)
        assert (declared_kind, declared_about) == (kind, about), name
    assert re.findall(r"DCGM_FI_DEV_POWER_USAGE\{.*\} (.*)", pages) == ["350.5"]
    everything = pages + collector.process.log.read_text()
    assert CANARY not in everything and sandbox.key[-20:] not in everything


def test_fifty_resumed_streams_have_their_whole_trace(sandbox: Sandbox, collector: Collector) -> None:
    sandbox.run("deployment", "apply", "--model", MODEL, "--slots", "64")
    replicas = lambda: [it for region in sandbox.facts["regions"] for it in json.loads(page(region["agent"].split("/")[2], "/replicas"))["replicas"]]
    eventually("all replicas have the slots", lambda: all((it["slots"], it["state"]) == (64, "serving") for it in replicas()))
    sandbox.run("region", "drain", "eu-west")
    with ThreadPoolExecutor(50) as pool:
        streams = list(pool.map(lambda _: send(sandbox, stream=True, max_tokens=300), range(50)))
    sandbox.run("region", "undrain", "eu-west")
    sandbox.kill("engine")
    assert all(stream.read().endswith(b"[DONE]\n\n") for stream in streams)
    for trace in (stream.headers["x-request-id"] for stream in streams):
        assert re.search(r"rhumb.outcome\S* \S*broke.*rhumb.purpose\S* \S*resume.*rhumb.outcome\S* \S*served", "".join(collector.trace(trace, 7)), re.S)


def test_every_panel_has_data(sandbox: Sandbox, prometheus: Prometheus) -> None:
    sandbox.run("deployment", "apply", "--model", MODEL, "--regions", "us-east,eu-west", "--max", "6")
    # The sandbox's model is no guard, so its calls are timed and fail.
    for name, *options in ("words", "--pattern", "."), ("judge", "--model", MODEL, "--speaks", "llama-guard"):
        sandbox.run("guard", "set", name, "--input", "score", "--output", "off", *options)
    sandbox.run("region", "set", "us-east", "--guards", "words,judge")
    sandbox.run("tenant", "set", sandbox.facts["tenant"], "--cache", "1m")
    queries = {panel["targets"][0]["expr"] for dashboard in dashboards.ALL if dashboard != DEPENDENCIES for panel in dashboard["panels"]}

    def all_have_data() -> bool:
        ask(sandbox, max_tokens=30, headers={"cache-control": "no-cache"})
        ask(sandbox, model=CANARY)
        for query in list(queries):
            if prometheus.has_data(query.replace("$__rate_interval", "1m").replace("$region", "us-east").replace("$model", MODEL)):
                queries.remove(query)
        return not queries

    # The assertion names the queries without data.
    with contextlib.suppress(TimeoutError):
        eventually("all panels have data", all_have_data)
    assert not queries
    sandbox.run("region", "set", "us-east", "--guards", "none")
    sandbox.run("tenant", "set", sandbox.facts["tenant"], "--cache", "0")


def test_the_panels_of_dependencies_have_data_and_their_findings_reach_alerts(new_cluster: Cluster) -> None:
    site = dependencies.start_site(new_cluster)
    kinds = dependencies.Fallback, dependencies.Tokens, dependencies.Adapter, dependencies.Prefill, dependencies.Busy
    fallback, tokens, *others = (kind(site, "main") for kind in kinds)
    site.start([fallback, tokens, *others])
    prometheus = Prometheus(new_cluster, f"{new_cluster.hosts['c1'].address}:9103")
    fallback.silently()
    tokens.loudly()
    for panel in DEPENDENCIES["panels"]:
        query = panel["targets"][0]["expr"].replace("$__rate_interval", "1m").replace("$region", ".*")
        eventually(f"{query} has data", lambda: prometheus.has_data(query))
    eventually("the cause pages", lambda: prometheus.has_data('ALERTS{alertname="RhumbClientsLockedOut",alertstate="firing"}'), 120)
    assert prometheus.has_data('ALERTS{alertname="RhumbDependencyBypassed"}')
    assert not prometheus.has_data('ALERTS{alertname=~"RhumbOutage|RhumbFault"}')


def test_a_stream_that_outlasts_the_drain_is_the_edges_fault(sandbox: Sandbox, collector: Collector) -> None:
    stream = send(sandbox, 1, stream=True, max_tokens=450)
    sandbox.kill("edge", regions=["eu-west"], how=signal.SIGTERM)
    assert "edge_stopped" in collector.trace(stream.headers["x-request-id"], 4)[0]


def test_a_drill_ends_in_the_webhook_of_alertmanager(sandbox: Sandbox, prometheus: Prometheus) -> None:
    received = []

    class Hook(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            received.extend(it["labels"]["alertname"] for it in json.loads(self.rfile.read(int(self.headers["content-length"])))["alerts"])
            self.send_response_only(200)
            self.end_headers()

    hook = http.server.HTTPServer(("127.0.0.1", 0), Hook)
    threading.Thread(target=hook.serve_forever, daemon=True).start()
    config = {"route": {"receiver": "hook", "group_by": ["alertname"], "group_wait": "1s"},
              "receivers": [{"name": "hook", "webhook_configs": [{"url": f"http://127.0.0.1:{hook.server_port}"}]}]}
    sandbox.spawn("alertmanager", [
        "prometheus-alertmanager", "--config.file", write(sandbox, "alertmanager.yml", json.dumps(config)),
        "--web.listen-address", prometheus.alertmanager, "--cluster.listen-address=", "--storage.path", sandbox.directory / "alerts"])
    # That edge may still be stopping.
    restart = lambda: sandbox.run("sandbox", "start", "edge", "eu-west")
    eventually("the sandbox is healthy", lambda: restart() or sandbox.status()["healthy"])
    drill = sandbox.spawn("drill", [sandbox.binary, "drill", "run", write(sandbox, "outage.toml", OUTAGE), *sandbox.at])
    eventually("the webhook has the alert", lambda: "RhumbRequestsFail" in received, 120)
    assert drill.child.wait(120) == 1, "requests have failed"


def test_a_collector_that_hangs_costs_little_memory(sandbox: Sandbox, collector: Collector) -> None:
    """With all regions drained, every request fails and is kept."""
    for region in sandbox.facts["regions"]:
        sandbox.run("region", "drain", region["name"])
    status = Path(f"/proc/{sandbox.pids('edge')[0]}/status")
    megabytes = lambda: int(re.search(r"RssAnon:\s*(\d+)", status.read_text())[1]) / 1000
    connection = http.client.HTTPConnection(sandbox.edge, timeout=4)

    def fail(count):
        for _ in range(count):
            connection.request("POST", "/v1/chat/completions", json.dumps(chat("Hi")), {"authorization": f"Bearer {sandbox.key}"})
            assert b"no_capacity" in connection.getresponse().read()

    # The edge grows for 30,000 requests with any collector. After 20,000 more, its decision log shares none with the queue.
    fail(40_000)
    before = megabytes()
    collector.process.child.send_signal(signal.SIGSTOP)
    more = max(fail(2_000) or megabytes() for _ in range(10)) - before
    print(f"at most {more:.1f} MB more")
    assert counted(sandbox, "rhumb_edge_traces_total", "dropped") > 0 and more < 20
