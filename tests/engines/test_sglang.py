"""Holds the imitation of SGLang against the real one, so that the cases which use it prove something."""

import json
import signal
import time

import pytest
from harness import Sandbox, ask, get, request
from harness.engines import Engine
from harness.lora import SGLANG_FLAGS, write_adapter
from harness.web import metric


@pytest.mark.engines("sglang-imitation", "sglang", short="sglang-imitation")
def test_sglang_names_its_models_loads_adapters_and_crashes_in_its_own_way(sandbox: Sandbox, kind: str) -> None:
    """It is one case, because a start takes a minute."""
    engine = Engine(kind, sandbox.spawn, sandbox.directory, *SGLANG_FLAGS, "--admin-api-key", "admin")

    def post(path: str, body: dict, key: str | None = "admin") -> int:
        with request(engine.address, path, body, key=key) as response:
            return response.status

    def text(model: str) -> str:
        return ask(engine.address, {"model": model, "prompt": "Rhumb is"}).joined()["text"]

    [listed] = json.loads(get(engine.address, "/v1/models")[1])["data"]
    assert listed["root"] == "m" and "/" in json.loads(get(engine.address, "/model_info")[1])["model_path"]
    assert not any(chunk.get("system_fingerprint") for chunk in ask(engine.address, {}).chunks)
    assert metric(engine.address, "sglang:realtime_tokens_total") and not metric(engine.address, "vllm:")
    for body in {"return_token_ids": True}, {"model": "m:otter"}:
        rejected = ask(engine.address, body)
        assert (rejected.status, rejected.chunks[0]["object"]) == (400, "error"), rejected

    if kind == "sglang":
        model, [node] = sandbox.model(engine)
        assert sandbox.ask(model, {"prompt": "1 2 3 " * 400}).error == "context_length_exceeded"
        print(sandbox.run("node", "test", node))

    otter = {"lora_name": "otter", "lora_path": str(write_adapter(sandbox.directory / "otter"))}
    assert post("/v1/load_lora_adapter", otter) == 404
    assert [post("/load_lora_adapter", otter, key) for key in (None, "wrong", "admin", "admin")] == [401, 401, 200, 400]
    adapted = text("m:otter")
    assert text("m") == text("otter") != adapted
    assert [post("/unload_lora_adapter", {"lora_name": "otter"}) for _ in range(2)] == [200, 400]
    assert text("m:otter") == adapted, "a request loads it again"

    unfit = {"lora_name": "unfit", "lora_path": str(write_adapter(sandbox.directory / "unfit", width=64))}
    assert post("/load_lora_adapter", unfit) == 200
    began = time.monotonic()
    with pytest.raises(ConnectionError):
        text("m:unfit")
    assert time.monotonic() - began >= 5, "it freezes before it exits"
    assert engine.process.child.wait(60) == -signal.SIGKILL
    log = engine.process.log.read_text()
    assert all(words in log for words in ("Scheduler hit an exception", "SIGQUIT received", "include_parent=True"))
