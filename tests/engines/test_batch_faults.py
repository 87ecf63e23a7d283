"""A batch waits without holding anything, and a line fails only for its own fault."""

import json

import pytest
from harness import Sandbox, eventually, throughout
from harness.batches import customer, line, tokens
from harness.servers import stream


@pytest.mark.short
def test_batches_that_wait_hold_no_place_write_nothing_and_say_why(sandbox: Sandbox) -> None:
    [_, down] = sandbox.offer({"m": [sandbox.engine(step=0).address], "down": [sandbox.engine(step=0).address]})
    sandbox.run("node", "drain", down, "--yes")
    _, api = customer(sandbox)
    waiting = [api.create(line(number, {"model": "down"}) for number in range(40)) for _ in range(12)]
    assert len(api.results(api.until(api.create(map(line, range(300))), seconds=30))) == 300
    eventually("each says why", lambda: [bool(one["waits_for"]) for one in sandbox.json("batch", "list")] == [True] * 12)

    def entries():
        return len(list(sandbox.data.rglob("log/*")))

    written = entries()
    throughout("at most a new reason is written", lambda: entries() <= written + len(waiting), 7)
    assert api.call("POST", f"batches/{waiting[0]}/cancel") and api.until(waiting[0], "cancelled")
    assert "cancels 11 batches" in sandbox.attempt("key", "revoke", api.key.split("_")[1]).stderr


@pytest.mark.short
def test_a_batch_pauses_while_its_server_rejects_everything_and_only_bad_lines_fail(sandbox: Sandbox) -> None:
    served = []
    is_broken = False

    def generate(body):
        text = json.dumps(body["messages"])
        if "What is" in text and (is_broken and len(served) >= 20 or "bad" in text):
            return 400, {"error": {"message": "unknown template", "type": "invalid_request_error"}}
        served.extend([text] * ("What is" in text))
        usage = {"prompt_tokens": 5, "completion_tokens": 1, "total_tokens": 6}
        whole = {"choices": [{"index": 0, "message": {"role": "assistant", "content": "Hi"}, "finish_reason": "stop"}], "usage": usage}
        return 200, stream({"content": "Hi"}, usage=usage) if body.get("stream") else whole

    model, _ = sandbox.model(sandbox.stage(generate=generate))
    tenant, api = customer(sandbox)
    is_broken = True
    names = [*map(str, range(100)), *(f"bad{number}" for number in range(30))]
    batch = api.create(line(name, {"model": model}) for name in names)
    sandbox.until_said("fail alike", "batch", "show", batch)
    throughout("no line fails", lambda: api.call("GET", f"batches/{batch}")["request_counts"]["failed"] == 0, 3)
    is_broken = False
    batch = api.until(batch)
    results = api.results(batch)
    assert (sorted(results), sorted(api.results(batch, "error"))) == (sorted(names[:100]), sorted(names[100:]))
    eventually("no control is billed", lambda: sandbox.billed(tenant) == tokens(results))


@pytest.mark.short
def test_a_misspelt_model_fails_the_validation(sandbox: Sandbox) -> None:
    sandbox.offer({"m": [sandbox.engine(step=0).address]})
    _, api = customer(sandbox)
    batch = api.until(api.create([line(1), "", line(2, {"model": "missing"}), line(3, {"model": "missing"})]), "failed")
    assert [(one["line"], one["code"]) for one in batch["errors"]["data"]] == [(3, "model_not_found")]
