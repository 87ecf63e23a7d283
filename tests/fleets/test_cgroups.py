"""The built-in engine under the memory limit of a real cgroup."""

import json
import math
import os
import re
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import Process, Sandbox, ask, eventually, free_port, get, tools

# A token takes 64 KiB of the KV cache, so the default of eight contexts would take 512 MiB. The weights take 48 MiB.
LAYERS, HIDDEN, KV, WIDE = 8, 256, 2048, 1360


@pytest.fixture
def cgroup(new_sandbox: Sandbox) -> Iterator[Path]:
    """Yields the file with the limit of a new cgroup."""
    if own := re.search(r":memory:/(.*)", Path("/proc/self/cgroup").read_text()):
        limit = Path("/sys/fs/cgroup/memory", own[1], f"rhumb-{os.getpid()}", "memory.limit_in_bytes")
    else:
        # In version 2, only the root can have both processes and children with limits.
        limit = Path(f"/sys/fs/cgroup/rhumb-{os.getpid()}/memory.max")
    limit.parent.mkdir()
    yield limit
    new_sandbox.close()
    eventually("the cgroup is removed", lambda: not limit.parent.rmdir())


def write_model(directory: Path) -> Path:
    """Its weights are zeros, in a sparse file."""
    directory.mkdir()
    for name in ("tokenizer.json", "tokenizer_config.json"):
        shutil.copy(tools.MODEL / "house" / name, directory)
    (directory / "config.json").write_text(json.dumps({
        "model_type": "llama", "vocab_size": 1024, "hidden_size": HIDDEN, "intermediate_size": WIDE, "num_hidden_layers": LAYERS,
        "num_attention_heads": KV // 128, "head_dim": 128, "max_position_embeddings": 1024, "rms_norm_eps": 1e-5, "tie_word_embeddings": True}))
    layer = {f"self_attn.{part}_proj": [KV, HIDDEN] for part in "qkv"} | {
        "self_attn.o_proj": [HIDDEN, KV], "mlp.gate_proj": [WIDE, HIDDEN], "mlp.up_proj": [WIDE, HIDDEN], "mlp.down_proj": [HIDDEN, WIDE],
        "input_layernorm": [HIDDEN], "post_attention_layernorm": [HIDDEN]}
    shapes = {"embed_tokens": [1024, HIDDEN], "norm": [HIDDEN]}
    shapes |= {f"layers.{number}.{name}": shape for number in range(LAYERS) for name, shape in layer.items()}
    header, end = {}, 0
    for name, shape in shapes.items():
        header[f"model.{name}.weight"] = {"dtype": "BF16", "shape": shape, "data_offsets": [end, end := end + 2 * math.prod(shape)]}
    with open(directory / "model.safetensors", "wb") as file:
        file.write((2**16 - 8).to_bytes(8, "little") + json.dumps(header).encode().ljust(2**16 - 8))
        file.truncate(2**16 + end)
    return directory


def start(sandbox: Sandbox, limit: Path, mib: int, *options: object) -> tuple[Process, str]:
    limit.write_text(str(mib << 20))
    address, model = f"127.0.0.1:{free_port()}", write_model(sandbox.directory / "m")
    enter = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', limit.with_name("cgroup.procs")]
    return sandbox.spawn("engine", [*enter, sandbox.binary, "engine", "--model", model, "--listen", address, "--threads", 1, *options]), address


@pytest.mark.parametrize("mib, options, says", [
    (40, [], "the weights need"), (108, [], "shorten the context with --context-length"), (200, ["--kv-tokens", 8192], "lower kv_tokens")])
def test_what_exceeds_the_limit_is_rejected(new_sandbox: Sandbox, cgroup: Path, mib: int, options: list[object], says: str) -> None:
    engine, _ = start(new_sandbox, cgroup, mib, *options)
    assert engine.child.wait(60) == 1 and says in engine.log.read_text()


def test_the_default_kv_cache_shrinks_to_the_limit(new_sandbox: Sandbox, cgroup: Path) -> None:
    engine, address = start(new_sandbox, cgroup, 200)
    eventually("the engine is ready", lambda: engine.assert_running() or get(address, "/readyz")[0] == 200)
    with ThreadPoolExecutor(8) as pool:
        responses = pool.map(lambda token: ask(address, {"prompt": [token] * 1000, "ignore_eos": True}), range(10, 18))
        assert all(response.is_done for response in responses)
