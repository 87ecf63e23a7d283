#!/usr/bin/env python3
"""Tests metrics, alerts, dashboards and traces against a sandbox: tests/monitoring/run [--short]

Needs Debian's prometheus, and without --short prometheus-alertmanager. Installs the OTLP receiver rotel from PyPI.
`RHUMB` names the binary; target/debug/rhumb by default.
"""

import contextlib, http.client, http.server, json, os, re, signal, subprocess, sys, tempfile, threading, time, traceback
import urllib.error, urllib.parse, urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
os.environ["RHUMB"] = str(Path(os.environ.get("RHUMB", ROOT / "target/debug/rhumb")).resolve())
sys.path += [str(ROOT / it) for it in ("scripts", "tests/clients", "tests/bench", "packaging/monitoring")]

import cache, dashboards, reference, rules, world
from peers import exit_on_sigterm, free_port
from world import eventually

ALERTS = ROOT / "packaging/helm/rhumb/files/alerts.yml"
DECLARED = {name: about for files in reference.SOURCES.values() for name, about in reference.declared(ROOT, files).items()}
CANARY = "zebracanary"
OUTAGE = """title = "All agents are killed"
promise = "no-stream-lost"
hypothesis = "An engineer is paged."
regions = ["us-east", "eu-west"]
fault = [{ kind = "kill", targets = ["region-agent/*"], at = "1s", for = "20s" }]
"""


def get(url):
    with urllib.request.urlopen(url, timeout=30) as response:
        return response.read().decode()


class Rig:
    """A sandbox with fake GPUs, whose first edge sends traces over HTTP and the second over gRPC."""

    def __init__(self, directory, stack):
        self.directory, self.stack = directory, stack
        by_http, by_grpc = self.address(), self.address()
        self.rotel = self.start("rotel", next(cache.pip("rotel", "rotel==0.0.1a15").rglob("rotel-agent")), "start", "--otlp-http-endpoint", by_http,
                                "--otlp-grpc-endpoint", by_grpc, "--exporter", "blackhole", "--debug-log", "traces", "--debug-log-verbosity", "detailed")
        edge = 'slow_first_token_ms = {}\nmetrics_tenants = ["acme"]\n[traces]\nendpoint = "http://{}"\nprotocol = "{}"\nsample_ratio = 0'
        self.write("data/regions/us-east/edge/override.toml", edge.format(60000, by_http, "http/protobuf"))
        self.write("data/regions/eu-west/edge/override.toml", edge.format(1, by_grpc, "grpc"))
        self.write("data/regions/us-east/region-agent/override.toml", "dcgm_names = true")
        for name, value in {"utilization": 80, "temperature": 61, "power": 350500, "sm_clock": 1980, "ecc_errors": 0}.items():
            self.write(f"gpus/0/{name}", str(value))
        subprocess.run([ROOT / "region-agent/gpu/tests/fake/build", directory / "lib"], check=True)
        os.environ.update(FAKE_GPUS=str(directory / "gpus"), LD_LIBRARY_PATH=str(directory / "lib"))
        self.sandbox = world.up(str(directory / "data"), ["--rtt", "40ms", "--regions", "us-east,eu-west"])
        stack.callback(self.sandbox.rhumb, "down")
        self.discovery = self.sandbox.region["admin"].replace("9101", "9103") + "/discovery"

    def address(self):
        return f"127.0.0.1:{free_port()}"

    def write(self, name, text):
        (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
        (self.directory / name).write_text(text)
        return self.directory / name

    def start(self, name, *command):
        process = self.stack.enter_context(subprocess.Popen(command, stdout=open(self.directory / f"{name}.log", "w"), stderr=subprocess.STDOUT))
        self.stack.callback(process.kill)
        return process

    def open(self, region=0, headers=None, **fields):
        body = json.dumps(self.sandbox.chat(CANARY, user=CANARY, max_tokens=4, ignore_eos=True) | fields).encode()
        url = self.sandbox.facts["regions"][region]["edge"] + "/chat/completions"
        try:
            return urllib.request.urlopen(urllib.request.Request(url, body, {"authorization": f"Bearer {self.sandbox.key}"} | (headers or {})), timeout=60)
        except urllib.error.HTTPError as error:
            return error

    def ask(self, *arguments, **fields):
        with self.open(*arguments, **fields) as response:
            response.read()
            return response.headers["x-request-id"]

    def spans(self, trace):
        """As rotel prints them."""
        printed = re.split(r"Span #\d+", (self.directory / "rotel.log").read_text())
        return [span for span in printed if re.search(rf"Trace ID\s*: {trace}", span)]

    def trace(self, trace, count):
        eventually(f"trace {trace} has {count} spans", 30, lambda: len(self.spans(trace)) >= count)
        return self.spans(trace)


def field(span, name):
    return re.search(rf"  {name} *: *(.*)", span)[1].strip()


def files_are_current_and_alerts_fire(rig):
    subprocess.run([ROOT / "packaging/monitoring/generate", "--check"], check=True)
    used = re.findall(r"\b(?:rhumb|gen_ai_server|gen_ai_client)_\w+", ALERTS.read_text() + json.dumps(dashboards.ALL))
    assert not (unknown := {name.removesuffix("_bucket") for name in used} - set(DECLARED) - {"rhumb_role"}), unknown
    rules.check(ALERTS, ROOT / "docs/operations.md", rig.directory)


def only_sampled_failed_and_slow_requests_are_traced(rig):
    ordinary = rig.ask()
    rig.ask(headers={"traceparent": f"00-{'ab' * 16}-{'cd' * 8}-01", "baggage": CANARY})
    root, attempt, *rest = rig.trace("ab" * 16, 4)
    assert [field(it, "Name") for it in (root, attempt, *rest[-2:])] == ["chat rhumb-house", "attempt", "queue", "engine"]
    assert (field(root, "Parent ID"), field(attempt, "Parent ID")) == ("cd" * 8, field(root, "ID"))
    # A busy host may cause a hedge.
    attempts = json.loads(rig.sandbox.rhumb("request", "explain", ordinary, "--json"))["ended"]["attempts"]
    assert attempts > 1 or not rig.spans(ordinary)
    assert "model_not_found" in rig.trace(rig.ask(model=CANARY, headers={"traceparent": "00-broken"}), 1)[0]
    assert re.search(r"rhumb.slow.*true", rig.trace(slow := rig.ask(1), 4)[0])
    assert f"trace {slow}" in rig.sandbox.rhumb("request", "explain", slow)


def failures_count_by_fault_and_add_no_series(rig):
    sandbox = rig.sandbox
    lines = lambda: get(sandbox.region["admin"] + "/metrics").count('model="')
    unknown = lambda: sandbox.metric("rhumb_edge_failures_total", 'code="model_not_found",fault="client"')
    before = lines(), unknown()
    for number in range(200):
        rig.ask(model=f"<b>{CANARY}\x1b[2J{number}")
    eventually("all are counted", 10, lambda: unknown() == before[1] + 200)
    assert lines() == before[0]
    sandbox.rhumb("tenant", "create", "acme", "--tokens-per-day", "1")
    key = sandbox.rhumb("key", "create", "--tenant", "acme").strip()
    is_limited = lambda: rig.ask(headers={"authorization": f"Bearer {key}"}) and sandbox.metric("rhumb_edge_tenant_requests_total", 'fault="limit"')
    eventually("the tenant is over its limit", 30, is_limited)


def every_process_is_found_and_its_metrics_are_documented(rig):
    processes = json.loads(rig.sandbox.rhumb("sandbox", "ps", "--json"))
    found = lambda: sorted((it["labels"]["rhumb_role"], it["labels"]["region"]) for it in json.loads(get(rig.discovery)))
    eventually("all are listed", 30, lambda: found() == sorted((it["role"], it["region"]) for it in processes))
    pages = "".join(get(f"http://{it['targets'][0]}{it['labels']['__metrics_path__']}") for it in json.loads(get(rig.discovery)))
    for name, about, kind, sample in re.findall(r"# HELP (\S+) (.*)\n# TYPE \S+ (\w+)\n(.*)", pages):
        declared_kind, labels, declared_about = DECLARED[name]
        # Only failed requests have an error_type.
        assert set(re.findall(r'(\w+)="', sample)) ^ set(labels) <= {"le", "error_type"}, (sample, labels)
        assert (declared_kind, declared_about) == (kind, about), name
    assert re.findall(r"DCGM_FI_DEV_POWER_USAGE\{.*\} (.*)", pages) == ["350.5"]
    everything = pages + (rig.directory / "rotel.log").read_text()
    assert CANARY not in everything and rig.sandbox.key[-20:] not in everything


def every_panel_has_data(rig):
    rig.alertmanager, address = rig.address(), rig.address()
    config = re.search(r"```yaml\n(.*?)```", (ROOT / "docs/tasks/monitoring.md").read_text(), re.S)[1]
    config = config.replace("/usr/share/rhumb/alerts.yml", str(ALERTS)).replace("http://10.0.0.4:9103/discovery", rig.discovery)
    config += "global: {scrape_interval: 1s, evaluation_interval: 1s}\n"
    config += "alerting: " + json.dumps({"alertmanagers": [{"static_configs": [{"targets": [rig.alertmanager]}]}]})
    rig.start("prometheus", "prometheus", "--config.file", rig.write("prometheus.yml", config), "--web.listen-address", address,
              "--storage.tsdb.path", rig.directory / "tsdb")
    rig.sandbox.rhumb("deployment", "apply", "--model", rig.sandbox.model, "--regions", "us-east,eu-west", "--max", "6")
    # The sandbox's model is no guard, so its calls are timed and fail.
    for name, *options in ("words", "--pattern", "."), ("judge", "--model", rig.sandbox.model, "--speaks", "llama-guard"):
        rig.sandbox.rhumb("guard", "set", name, "--input", "score", "--output", "off", *options)
    rig.sandbox.rhumb("region", "set", "us-east", "--guards", "words,judge")
    rig.sandbox.rhumb("tenant", "set", rig.sandbox.facts["tenant"], "--cache", "1m")
    queries = {panel["targets"][0]["expr"] for dashboard in dashboards.ALL for panel in dashboard["panels"]}
    deadline = time.monotonic() + 60
    while queries:
        assert time.monotonic() < deadline, queries
        rig.ask(max_tokens=30, headers={"cache-control": "no-cache"}), rig.ask(model=CANARY)
        for query in list(queries):
            filled = query.replace("$__rate_interval", "1m").replace("$region", "us-east").replace("$model", rig.sandbox.model)
            with contextlib.suppress(OSError):
                if json.loads(get(f"http://{address}/api/v1/query?query={urllib.parse.quote(filled)}"))["data"]["result"]:
                    queries.remove(query)
    rig.sandbox.rhumb("region", "set", "us-east", "--guards", "none")
    rig.sandbox.rhumb("tenant", "set", rig.sandbox.facts["tenant"], "--cache", "0")


def fifty_resumed_streams_have_their_whole_trace(rig):
    sandbox = rig.sandbox
    sandbox.rhumb("deployment", "apply", "--model", sandbox.model, "--slots", "64")
    replicas = lambda: [it for region in sandbox.facts["regions"] for it in json.loads(get(region["agent"] + "/replicas"))["replicas"]]
    eventually("all replicas have the slots", 60, lambda: all((it["slots"], it["state"]) == (64, "serving") for it in replicas()))
    sandbox.rhumb("region", "drain", "eu-west")
    with ThreadPoolExecutor(50) as pool:
        streams = list(pool.map(lambda _: rig.open(stream=True, max_tokens=300), range(50)))
    sandbox.rhumb("region", "undrain", "eu-west")
    sandbox.kill("engine")
    assert all(stream.read().endswith(b"[DONE]\n\n") for stream in streams)
    for request in (stream.headers["x-request-id"] for stream in streams):
        assert re.search(r"rhumb.outcome\S* \S*broke.*rhumb.purpose\S* \S*resume.*rhumb.outcome\S* \S*served", "".join(rig.trace(request, 7)), re.S)


def a_stream_that_outlasts_the_drain_is_the_edges_fault(rig):
    stream = rig.open(1, stream=True, max_tokens=450)
    processes = json.loads(rig.sandbox.rhumb("sandbox", "ps", "--json"))
    os.kill(next(it["pid"] for it in processes if (it["role"], it["region"]) == ("edge", "eu-west")), signal.SIGTERM)
    assert "edge_stopped" in rig.trace(stream.headers["x-request-id"], 4)[0]


def a_drill_ends_in_the_webhook_of_alertmanager(rig):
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
    rig.start("alertmanager", "prometheus-alertmanager", "--config.file", rig.write("alertmanager.yml", json.dumps(config)),
              "--web.listen-address", rig.alertmanager, "--cluster.listen-address=", "--storage.path", rig.directory / "alerts")
    # That edge may still be stopping.
    restart = lambda: rig.sandbox.rhumb("sandbox", "start", "edge", "eu-west")
    eventually("the sandbox is healthy", 60, lambda: restart() or rig.sandbox.status()["healthy"])
    drill = rig.start("drill", world.RHUMB, "drill", "run", rig.write("outage.toml", OUTAGE), "--data", rig.sandbox.data)
    eventually("the webhook has the alert", 120, lambda: "RhumbRequestsFail" in received)
    assert drill.wait(120) == 1, "requests have failed"


def a_collector_that_hangs_costs_little_memory(rig):
    """With all regions drained, every request fails and is kept."""
    sandbox = rig.sandbox
    for region in sandbox.facts["regions"]:
        sandbox.rhumb("region", "drain", region["name"])
    status = Path(f"/proc/{sandbox.pids('edge')[0]}/status")
    megabytes = lambda: int(re.search(r"RssAnon:\s*(\d+)", status.read_text())[1]) / 1000
    connection = http.client.HTTPConnection(sandbox.edge.split("/")[2], timeout=4)

    def fail(count):
        for _ in range(count):
            connection.request("POST", "/v1/chat/completions", json.dumps(sandbox.chat("Hi")), {"authorization": f"Bearer {sandbox.key}"})
            assert b"no_capacity" in connection.getresponse().read()

    # The edge grows for 30,000 requests with any collector. After 20,000 more, its decision log shares none with the queue.
    fail(40_000)
    before = megabytes()
    rig.rotel.send_signal(signal.SIGSTOP)
    more = max(fail(2_000) or megabytes() for _ in range(10)) - before
    print(f"      at most {more:.1f} MB more")
    assert sandbox.metric("rhumb_edge_traces_total", "dropped") > 0 and more < 20


SHORT = [files_are_current_and_alerts_fire, only_sampled_failed_and_slow_requests_are_traced,
         failures_count_by_fault_and_add_no_series, every_process_is_found_and_its_metrics_are_documented]
LONG = [fifty_resumed_streams_have_their_whole_trace, every_panel_has_data, a_stream_that_outlasts_the_drain_is_the_edges_fault,
        a_drill_ends_in_the_webhook_of_alertmanager, a_collector_that_hangs_costs_little_memory]

if __name__ == "__main__":
    exit_on_sigterm()
    failed = 0
    with tempfile.TemporaryDirectory(prefix="rhumb-monitoring-") as directory, contextlib.ExitStack() as stack:
        rig = Rig(Path(directory), stack)
        for test in SHORT if "--short" in sys.argv else SHORT + LONG:
            try:
                test(rig)
                print(f"ok    {test.__name__}", flush=True)
            except (AssertionError, OSError, subprocess.SubprocessError):
                failed += 1
                print(f"FAIL  {test.__name__}\n{traceback.format_exc()}", flush=True)
    sys.exit(1 if failed else 0)
