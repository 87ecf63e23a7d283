"""Starts engines. The real ones run the built-in model, so that no download is needed and tokens are cheap."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from . import chain_model, scripted_model, tools
from .processes import Process, cpu_seconds, free_port
from .waiting import eventually
from .web import Json, get, metric, request

MODELFILE = """TEMPLATE "{{ range .Messages }}<|{{ .Role }}|>{{ .Content }}<|end|>{{ end }}<|assistant|>"
PARAMETER stop <|end|>
PARAMETER num_thread 1
"""


def best_resume(kind: str) -> str:
    """The strictest `--resume` with which this engine's streams continue. SGLang streams no token ids in a chat."""
    return "approximate" if kind.startswith("sglang") else "exact"


class Command(NamedTuple):
    # The `kind` of a node that an agent starts with it.
    kind: str
    program: list[str | Path]
    # The arguments that come before those of the node.
    first: list[str]
    args: list[object]
    env: dict[str, str]


class Engine:
    """One server on a port of its own. It calls its model `m`."""

    def __init__(self, kind: str, spawn: Callable[..., Process], directory: Path, *flags: str) -> None:
        self.flags = flags
        self.kind, self.spawn, self.directory, self.port = kind, spawn, directory, free_port()
        self.name, self.address = f"{kind}-{self.port}", f"127.0.0.1:{self.port}"
        self.start()

    def start(self) -> None:
        command = COMMANDS[self.kind]()
        listen, env = ["--host", "127.0.0.1", "--port", self.port], command.env
        if self.kind == "ollama":
            places = {"OLLAMA_HOST": self.address, "OLLAMA_MODELS": str(self.directory / self.name), "HOME": str(self.directory)}
            listen, env = [], env | places
        self.process = self.spawn(self.name, [*command.program, *command.first, *command.args, *self.flags, *listen], env)
        eventually(f"{self.kind} is up", self.is_up, 600)
        if self.kind == "ollama":
            (file := self.directory / "Modelfile").write_text(f"FROM {tools.gguf()}\n{MODELFILE}")
            subprocess.run([*command.program, "create", "m", "-f", file], env=os.environ | env, capture_output=True, check=True)

    def is_up(self) -> bool:
        self.process.assert_running()
        # SGLang lists its models before it has warmed up, and then stalls for seconds.
        if self.kind.startswith("sglang") and self.kind != "sglang-imitation" and get(self.address, "/health")[0] != 200:
            return False
        return get(self.address, "/v1/models")[0] == 200

    def bootstrap_port(self) -> int:
        """Where decode servers of SGLang look for this prefill server."""
        if self.kind != "sglang-prefill":
            return self.port
        return int(json.loads(get(self.address, "/server_info")[1])["disaggregation_bootstrap_port"])

    def control(self, **settings: object) -> list[Json]:
        return control(self.address, **settings)

    def running(self) -> float:
        if self.kind == "ollama":
            # It has no metrics, so the CPU time of a moment must tell.
            before = cpu_seconds(pids := self.process.pids())
            time.sleep(0.02)
            return cpu_seconds(pids) - before
        return metric(self.address, "vllm:num_requests_running", "llamacpp:requests_processing", "sglang:num_running_reqs")

    def kill(self) -> None:
        self.process.end()


def control(address: str, **settings: Any) -> list[Json]:
    """Changes settings of the imitation. Returns the requests of clients since the last call."""
    with request(address, "/control", settings, timeout=10) as response:
        assert response.status == 200, response.read()
        return list(json.load(response))


def imitation() -> Command:
    return Command("vllm", [sys.executable, Path(__file__).with_name("imitation.py")], ["serve"], [], {})


def sglang_imitation() -> Command:
    return imitation()._replace(kind="sglang", first=["-m", "sglang.launch_server"])


def llama_cpp(slots: int = 8) -> Command:
    program = tools.llama_server()
    # With a KV cache of half precision, a token that was prefilled has other values than one that was generated.
    exact = ["--cache-type-k", "f32", "--cache-type-v", "f32", "--flash-attn", "off"]
    args = ["--model", tools.gguf(), "--alias", "m", "--threads", 1, "--parallel", slots, "--ctx-size", 8192, "--metrics", *exact]
    return Command("llama.cpp", [program], [], args, {})


def llama_cpp_with_turns(opens_thoughts: bool = False) -> Command:
    """Real template, parsers and grammar, with a model that thinks, writes and calls a tool."""
    command = llama_cpp()
    return command._replace(args=["--model", tools.gguf(chain_model.directory(opens_thoughts)), *command.args[2:]])


def ollama() -> Command:
    env = {"OLLAMA_NO_CLOUD": "1", "OLLAMA_NUM_PARALLEL": "8", "OLLAMA_CONTEXT_LENGTH": "1024"}
    return Command("ollama", [tools.ollama()], ["serve"], [], env)


def vllm() -> Command:
    args = [tools.MODEL / "house", "--served-model-name", "m", "--dtype", "float32", "--enforce-eager",
            "--enable-auto-tool-choice", "--tool-call-parser", "hermes"]
    env = {"VLLM_CPU_KVCACHE_SPACE": "1", "VLLM_CPU_OMP_THREADS_BIND": "nobind", "OMP_NUM_THREADS": "1",
           "VLLM_HOST_IP": "127.0.0.1", "VLLM_NO_USAGE_STATS": "1"}
    # The model then runs in the engine's process, as on one GPU. With a worker, both poll with a whole core each.
    env["VLLM_ENABLE_V1_MULTIPROCESSING"] = "0"
    return Command("vllm", [tools.vllm()], ["serve"], args, env)


def vllm_with_turns() -> Command:
    """Real sampler, parsers and derender, with a model that thinks, writes and calls a tool as the imitation does."""
    command = vllm()
    model = scripted_model.directory()
    more = ["--load-format", "dummy", "--reasoning-parser", "qwen3", "--enable-scale-out", "--logits-processors", "scripted_logits:Turns"]
    return command._replace(args=[model, *command.args[1:], *more], env=command.env | {"PYTHONPATH": str(model)})


def vllm_with_nixl(role: str) -> Command:
    command = vllm()
    connector = ["--kv-transfer-config", json.dumps({"kv_connector": "NixlConnector", "kv_role": role})]
    env = {"UCX_TLS": "tcp,self", "UCX_NET_DEVICES": "lo", "VLLM_NIXL_SIDE_CHANNEL_HOST": "127.0.0.1", "VLLM_NIXL_SIDE_CHANNEL_PORT": str(free_port())}
    return command._replace(args=[*command.args, *connector], env=command.env | env)


def sglang() -> Command:
    on_cpu = ["--device", "cpu", "--attention-backend", "torch_native", "--sampling-backend", "pytorch", "--disable-overlap-schedule"]
    # By default, it takes most of the memory for its cache, and polls for requests with a whole core.
    frugal = ["--max-total-tokens", 16384, "--sleep-on-idle"]
    args = ["--model-path", tools.MODEL / "house", "--served-model-name", "m", "--dtype", "float32", "--enable-metrics",
            "--tool-call-parser", "hermes", *on_cpu, *frugal]
    env = {"SGLANG_USE_CPU_ENGINE": "1", "SGLANG_EXTERNAL_MODEL_PACKAGE": "only_llama", "OMP_NUM_THREADS": "1",
           "SGLANG_HOST_IP": "127.0.0.1", "GLOO_SOCKET_IFNAME": "lo", "HF_HUB_OFFLINE": "1"}
    return Command("sglang", [tools.sglang()], ["-m", "sglang.launch_server"], args, env)


def sglang_with_turns(opens_thoughts: bool = False) -> Command:
    command = sglang()
    parser = ["--reasoning-parser", "deepseek-r1" if opens_thoughts else "qwen3"]
    return command._replace(args=["--model-path", chain_model.directory(opens_thoughts), *command.args[2:], *parser])


def sglang_with_nixl(role: str) -> Command:
    command = sglang()
    transfers = ["--disaggregation-mode", role, "--disaggregation-transfer-backend", "nixl", "--disaggregation-bootstrap-port", free_port()]
    if role == "decode":
        # The default needs CUDA.
        transfers += ["--disaggregation-decode-retraction-backup", "cpu_tensor"]
    # By default, a prefill server polls NIXL with eight threads.
    env = {"UCX_TLS": "tcp,self", "UCX_NET_DEVICES": "lo", "SGLANG_DISAGGREGATION_NIXL_BACKEND_PARAMS": '{"num_threads": "0"}'}
    return command._replace(args=[*command.args, *transfers], env=command.env | env)


COMMANDS: dict[str, Callable[[], Command]] = {
    "imitation": imitation, "llama.cpp": llama_cpp, "ollama": ollama, "vllm": vllm, "sglang": sglang, "sglang-imitation": sglang_imitation,
    "sglang-prefill": lambda: sglang_with_nixl("prefill"), "sglang-decode": lambda: sglang_with_nixl("decode"),
    "llama.cpp-turns": llama_cpp_with_turns, "llama.cpp-opened-turns": lambda: llama_cpp_with_turns(True),
    "sglang-turns": sglang_with_turns, "sglang-opened-turns": lambda: sglang_with_turns(True),
    "vllm-turns": vllm_with_turns, "vllm-prefill": lambda: vllm_with_nixl("kv_producer"), "vllm-decode": lambda: vllm_with_nixl("kv_consumer")}
