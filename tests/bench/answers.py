"""Measures whole answers through a proxy: a worker that gives them, wrk as the client, and Rhumb's edge in between."""

import json, os, re, subprocess

import peers
from peers import Process, Sandbox

MODEL = "stub"
ANSWER_BYTES = 1024
UNSHIPPED = ["rhumb_edge_usage_open", 'rhumb_edge_usage_unshipped{to="ledger"']
WRK = """wrk.method = "POST"
wrk.body = io.open("%s"):read("*a")
wrk.headers["content-type"] = "application/json"
%s
done = function(summary, latency)
  local bad = summary.errors.status + summary.errors.connect + summary.errors.read + summary.errors.timeout
  io.write(string.format('{"requests": %%d, "seconds": %%f, "p50": %%f, "p99": %%f, "bad": %%d}\\n', summary.requests,
    summary.duration / 1e6, latency:percentile(50) / 1e3, latency:percentile(99) / 1e3, bad))
end
"""


class Ours(Sandbox):
    """Rhumb's edge in front of the same workers, which are nodes without an agent. Its key has limits."""

    def __init__(self, name, workers, folder, model, binary=None, is_attached=False):
        super().__init__(folder / name, "--regions", "us-east", "--rtt", "0", binary=binary)
        self.address, self.model = self.edge, model
        self.tls_address = self.on_port(8443)
        self.add(model, workers, is_attached)
        self.headers = {"authorization": f"Bearer {self.add_tenant('bench')}"}

    def add_tenant(self, name, *options):
        """Returns its key."""
        self.run("tenant", "create", name, "--requests-per-minute", 10**9, "--tokens-per-minute", 10**12, *options)
        return self.run("key", "create", "--tenant", name).strip()

    def add(self, model, workers, is_attached=False):
        """Attached workers are reached through the agent."""
        self.is_attached = is_attached
        place = 'kind = "attach"\nagent = "n1"\naddress = "{}"' if is_attached else 'kind = "openai"\nbase_url = "http://{}/v1"'
        nodes = "".join(f"""
[[node]]
node = "us-east/{model}{n}"
zone = "a"
{place.format(worker)}
models = ["{model}"]
slots = 1024
""" for n, worker in enumerate(workers))
        file = self.data / "nodes.toml"
        file.write_text(f'[[model]]\nname = "{model}"\n{nodes}')
        self.run("apply", "-f", file, "--yes")

    def pids(self):
        return [self.pid(role) for role in ["edge", "region-agent"][:1 + self.is_attached]]

    def on_port(self, port):
        return f"{self.address.rsplit(':', 1)[0]}:{port}"

    def metrics(self, *names):
        """For each name, the sum of the edge's series that begin so."""
        page = peers.get(self.on_port(9101), "/metrics")[1]
        return [sum(map(float, re.findall(rf"^{re.escape(name)}\S* (\S+)$", page, re.M))) for name in names]


def stub(folder):
    """Starts an nginx that gives every POST the same answer."""
    folder.mkdir()
    address = f"127.0.0.1:{peers.free_port()}"
    answer = {"id": "chatcmpl-1", "object": "chat.completion", "created": 1700000000, "model": MODEL,
              "choices": [{"index": 0, "message": {"role": "assistant", "content": ""}, "finish_reason": "stop"}],
              "usage": {"prompt_tokens": 200, "completion_tokens": 200, "total_tokens": 400}}
    answer["choices"][0]["message"]["content"] = "x" * (ANSWER_BYTES - len(json.dumps(answer)))
    models = {"object": "list", "data": [{"id": MODEL, "object": "model", "created": 0, "owned_by": "stub"}]}
    command, environment = peers.nginx(folder, f"""
        server {{ listen {address} reuseport backlog=16384; default_type application/json; client_max_body_size 32m;
            location / {{ return 200 '{json.dumps(answer)}'; }}
            location /v1/models {{ return 200 '{json.dumps(models)}'; }} }}""")
    return address, Process(command, folder / "log", environment)


def wrk(one, body, connections, seconds, folder):
    headers = "".join(f'wrk.headers["{name}"] = "{value}"\n' for name, value in one.headers.items())
    script = folder / "post.lua"
    script.write_text(WRK % (body, headers))
    pids = one.pids()
    before = peers.cpu_seconds(pids)
    done = subprocess.run([peers.debian() / "usr/bin/wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "--timeout", "10s",
                           "-s", script, f"http://{one.address}/v1/chat/completions"], check=True, text=True,
                          stdout=subprocess.PIPE, env={**os.environ, **peers.DEBIAN_LIBRARIES})
    told = json.loads(done.stdout.splitlines()[-1])
    cpu = peers.cpu_seconds(pids) - before
    return {"rps": told["requests"] / told["seconds"], "p50_ms": told["p50"], "p99_ms": told["p99"],
            "cpu_us": cpu / max(1, told["requests"]) * 1e6, "bad": told["bad"]}


def h2load(one, body, protocol, seconds):
    """Like wrk, with 64 requests at once over TLS: on as many connections of HTTP/1.1, or on eight of HTTP/2."""
    shape = {"HTTP/1.1": ["--h1", "-c64"], "HTTP/2": ["-c8", "-m8"]}[protocol]
    headers = [f"-H{name}: {value}" for name, value in {"content-type": "application/json", **one.headers}.items()]
    pids = one.pids()
    before = peers.cpu_seconds(pids)
    told = subprocess.check_output([peers.debian() / "usr/bin/h2load", *shape, *headers, f"-D{seconds}", "-d", body,
                                    f"https://{one.tls_address}/v1/chat/completions"], text=True,
                                   env={**os.environ, **peers.DEBIAN_LIBRARIES})
    cpu = peers.cpu_seconds(pids) - before
    good, bad = map(int, re.search(r"(\d+) succeeded, (\d+) failed", told).groups())
    return {"rps": good / seconds, "cpu_us": cpu / max(1, good) * 1e6, "bad": bad}


def question(size):
    """A request body of `size` bytes."""
    body = {"model": MODEL, "messages": [{"role": "user", "content": ""}]}
    body["messages"][0]["content"] = ("word " * size)[:size - len(json.dumps(body))]
    return json.dumps(body).encode()


def body(folder, size):
    file = folder / f"body-{size}"
    file.write_bytes(question(size))
    return file
