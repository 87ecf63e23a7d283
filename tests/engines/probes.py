"""Probes never load, unload or wake a model, and still learn what routing needs."""

import http.server
import json
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import engines
import peers
from hosted import Host
from rig import Rig, ask

SLEEPY = ["--sleep-idle-seconds", "2"]


class Stage(http.server.ThreadingHTTPServer):
    """A server with fixed pages. `generate` makes the status and the body for each POST."""

    def __init__(self, rig: Rig, pages: dict[str, object], generate: Callable[[dict], tuple[int, object]] | None = None) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.pages, self.generate, self.paths, self.bodies = pages, generate or (lambda body: (200, stream({"content": "Hi"}))), [], []
        self.address = f"127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()
        rig.callback(self.shutdown)

    def after_probes(self, count: int) -> list[str]:
        """Waits for more probes. Returns the models that were asked for tokens so far."""
        wanted = self.paths.count("/v1/models") + count
        peers.eventually("it was probed", lambda: self.paths.count("/v1/models") >= wanted)
        return [body["model"] for body in self.bodies]


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.server.paths.append(self.path)
        self.send(*(200, self.server.pages[self.path]) if self.path in self.server.pages else (404, "Not Found"))

    def do_POST(self) -> None:
        self.server.bodies.append(body := json.loads(self.rfile.read(int(self.headers["content-length"]))))
        self.send(*self.server.generate(body))

    def send(self, status: int, body: object) -> None:
        text = body if isinstance(body, str) else json.dumps(body)
        self.send_response(status)
        self.send_header("content-type", "text/event-stream" if text.startswith("data:") else "application/json")
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *arguments: object) -> None:
        pass


def stream(*deltas: dict, **last: object) -> str:
    chunks = [{"choices": [{"index": 0, "delta": delta}]} for delta in deltas]
    chunks.append({"choices": [{"index": 0, "delta": {}, "finish_reason": "stop"}]} | last)
    return "".join(f"data: {json.dumps(chunk)}\n\n" for chunk in chunks) + "data: [DONE]\n\n"


def listing(owner: str, *entries: dict) -> dict:
    return {"data": [{"owned_by": owner} | entry for entry in entries]}


def apply(rig: Rig, name: str, address: str, *models: str) -> str:
    """Adds a node without asking the server."""
    text = "".join(f'[[model]]\nname = "{model}"\n' for model in models)
    text += f'[[node]]\nnode = "us-east/{name}"\nzone = "a"\nkind = "openai"\nbase_url = "http://{address}/v1"\n'
    (file := rig.folder / "node.toml").write_text(f"{text}models = {json.dumps(models)}")
    rig.run("apply", "-f", file, "--yes")
    return f"us-east/{name}"


def llama_cpp(rig: Rig, *arguments: object) -> str:
    """Starts the real one. Returns its address."""
    port = peers.free_port()
    command = [*engines.llama_cpp().program, "--threads", 1, "--metrics", "--host", "127.0.0.1", "--port", port, *arguments]
    rig.callback(peers.Process(command, rig.folder / f"llama-{port}.log").end)
    peers.eventually("llama.cpp is up", lambda: peers.get(f"127.0.0.1:{port}", "/v1/models")[0] == 200)
    return f"127.0.0.1:{port}"


def sleeps(address: str) -> bool:
    return json.loads(peers.get(address, "/props")[1])["is_sleeping"]


def holds_through_probes(what: str, holds: Callable[[], bool]) -> None:
    end = time.monotonic() + 4
    while time.monotonic() < end:
        assert holds(), what
        time.sleep(0.05)


def llama_cpp_sleeps_until_a_request_comes(rig: Rig) -> None:
    address = llama_cpp(rig, "--model", engines.gguf(), "--alias", "single", *SLEEPY)
    peers.eventually("it sleeps", lambda: sleeps(address))
    rig.until(rig.add(address), state="serving", running=0)
    holds_through_probes("neither `node add` nor an edge wakes it", lambda: sleeps(address))
    assert rig.ask("single").is_done
    peers.eventually("it sleeps again", lambda: sleeps(address), 10)

    host = Host(rig, "llama.cpp")
    host.start("hosted", args=host.args + SLEEPY)
    address = host.servers()["hosted"]["addr"]
    peers.eventually("it sleeps under an agent", lambda: sleeps(address), 20)
    holds_through_probes("its agent does not wake it", lambda: sleeps(address))
    assert rig.ask("m").is_done and host.servers()["hosted"]["starts"] == 1


def the_router_of_llama_cpp_loads_only_what_clients_ask_for(rig: Rig) -> None:
    engines.llama_cpp()
    (models := rig.folder / "models").mkdir()
    for name in ("first", "second"):
        (models / f"{name}.gguf").symlink_to(engines.gguf())
    address = llama_cpp(rig, "--models-dir", models, "--models-max", 1)

    def states() -> list[str]:
        return [model["status"]["value"] for model in json.loads(peers.get(address, "/v1/models")[1])["data"]]

    rig.until(node := rig.add(address), state="serving")
    holds_through_probes("nothing is loaded", lambda: states() == ["unloaded", "unloaded"])
    with ThreadPoolExecutor(6) as pool:
        assert all(answer.is_done for answer in pool.map(lambda _: rig.ask("second", {"max_tokens": 200}), range(6)))
    rig.until(node, running=0)
    holds_through_probes("it keeps its model", lambda: states() == ["unloaded", "loaded"])
    assert ask(address, {"model": "first"}).is_done
    holds_through_probes("another client's too", lambda: states() == ["loaded", "unloaded"])
    rig.until(apply(rig, "wrong", address, "third"), state="wrong-model")


def a_sleeping_vllm_is_tested_when_it_wakes(rig: Rig) -> None:
    metrics = 'vllm:num_requests_running 0\nvllm:engine_sleep_state{sleep_state="awake"} %d\n'
    vllm = Stage(rig, {"/v1/models": listing("vllm", {"id": "m"}), "/metrics": metrics % 0})
    rig.add(vllm.address)
    assert vllm.after_probes(4) == []
    vllm.pages["/metrics"] = metrics % 1
    peers.eventually("it is tested", lambda: vllm.bodies)


def only_clients_make_vllm_load_an_adapter(rig: Rig) -> None:
    models = listing("vllm", {"id": "base"}, {"id": "listed", "parent": "base"})
    metrics = "# TYPE vllm:lora_requests_info gauge\nvllm:num_requests_running 0\n"
    vllm = Stage(rig, {"/v1/models": models, "/metrics": metrics})
    rig.until(apply(rig, "lora", vllm.address, "lazy", "listed"), state="serving")
    assert vllm.after_probes(4) == ["base"]
    assert rig.ask("lazy").is_done


def sglang_is_asked_for_an_adapter_with_its_base_model(rig: Rig) -> None:
    sglang = Stage(rig, {"/v1/models": listing("sglang", {"id": "base"}, {"id": "sql", "parent": "base"})})
    rig.add(sglang.address)
    rig.until(rig.add(sglang.address, "--model", "long=base:sql", "--model", "short=sql"), state="serving")
    assert all(rig.ask(model).is_done for model in ("base", "sql", "long", "short"))
    rig.run("node", "remove", "us-east/sglang-1", "--yes")
    rig.until(apply(rig, "by-file", sglang.address, "sql"), state="serving")
    assert rig.ask("sql").is_done
    assert [body["model"] for body in sglang.bodies if "messages" in body] == ["base"] + ["base:sql"] * 4


def a_server_is_asked_once_whether_it_is_ollama(rig: Rig) -> None:
    servers = [Stage(rig, {"/v1/models": listing("acme", {"id": "m"})} | more) for more in ({}, {"/api/version": {"version": "0.24.0"}})]
    for server, node, engine in zip(servers, rig.model(*servers)[1], (None, "ollama"), strict=True):
        assert (server.after_probes(4), server.paths.count("/api/version")) == ([], 1)
        assert json.loads(rig.attempt("node", "test", node, "--json").stdout)["engine"] == engine


CASES = {
    "llama.cpp": [llama_cpp_sleeps_until_a_request_comes, the_router_of_llama_cpp_loads_only_what_clients_ask_for],
    "imitation": [
        a_sleeping_vllm_is_tested_when_it_wakes,
        only_clients_make_vllm_load_an_adapter,
        sglang_is_asked_for_an_adapter_with_its_base_model,
        a_server_is_asked_once_whether_it_is_ollama,
    ],
}
