"""The table of resumes in docs/concepts/resumes.md: each kind of answer is cut at several places, and compared with the answer that
the engine gives without Rhumb."""

import pytest
from harness import Sandbox, ask, eventually
from harness.engines import best_resume

from .apis import NOTE, TOOLS

FORMAT = {"type": "json_schema", "json_schema": {"name": "note", "schema": NOTE}}
USAGE = {"stream_options": {"include_usage": True}}
IDS, REPLAY, EITHER = {"ids"}, {"replay"}, {"ids", "replay"}


def rows(kind: str, text: str) -> dict[str, tuple[dict, set[str]]]:
    """Requests, and the ways in which they may be resumed. `text` is the engine's answer to the usual request."""
    is_llama = kind == "llama.cpp"
    rows = {
        "greedy": ({}, IDS),
        "usage": (USAGE, IDS),
        "completion": ({"prompt": "Rhumb is", "ignore_eos": True, "max_tokens": 16 if is_llama else None} | USAGE, IDS),
        "stop string that does not come": ({"stop": ["§§§§§§"]}, IDS),
        "stop string": ({"stop": [text[-16:-6]]} | USAGE, EITHER),
        "frequency penalty": ({"frequency_penalty": 1.5}, IDS),
        "presence penalty": ({"presence_penalty": 1.5}, IDS if is_llama else REPLAY),
        "seed": ({"temperature": 1.5, "seed": 7, "cache_prompt": False, "ignore_eos": True}, REPLAY),
        "log probabilities": ({"logprobs": True, "top_logprobs": 1}, REPLAY),
        "schema": ({"response_format": FORMAT, "max_tokens": 48 if is_llama else 24}, REPLAY),
        "tools": ({"tools": TOOLS, "tool_choice": "auto" if is_llama else TOOLS[0]}, REPLAY),
    }
    if kind == "sglang":
        # On a CPU, a seed needs a kernel that is not installed.
        return {name: (body, REPLAY) for name, (body, _) in rows.items() if name != "seed"}
    if not is_llama:
        rows["ids for the client"] = ({"return_token_ids": True}, EITHER)
    if kind == "imitation":
        rows["reasoning"] = ({"reasoning_effort": "low"}, REPLAY)
        rows["no limit"] = ({"max_tokens": None, "stop": [text[-10:]]}, EITHER)
    return rows


@pytest.mark.engines("imitation", "llama.cpp", "vllm", "sglang", short="llama.cpp")
def test_a_stream_that_is_cut_gives_the_same_answer(sandbox: Sandbox, kind: str) -> None:
    first = sandbox.engine(kind)
    # Servers group tokens as they like. Real ones are slow to start, so one of them stands behind both proxies.
    model, plan = sandbox.model_with_cuts(first, sandbox.engine(group=2) if kind == "imitation" else first)
    tenant, key = sandbox.tenant("--resume", best_resume(kind))
    billed = [0, 0]
    # The slower the engine, the fewer places are tried.
    stride = {"imitation": 1, "sglang": 12}.get(kind, 3)
    for name, (body, allowed) in rows(kind, ask(first.address, {}).joined()["content"]).items():
        direct, usage = ask(first.address, body), ask(first.address, body | USAGE).joined()["usage"]
        ways, last = set(), len(direct.chunks)
        for cuts in [[], [4, 2], *([cut] for cut in range(2, last + 2, stride)), [last]]:
            # Uncut answers in between keep the circuit breakers closed.
            for planned in (cuts, [], []):
                answer = sandbox.ask_cut(model, plan, planned, body, key)
                assert answer.is_done and answer.joined() == direct.joined(), \
                    f"{name}, cut at {planned}: {answer.error}\n{answer.joined()}\n{direct.joined()}"
                billed = [billed[0] + usage[0], billed[1] + usage[1]]
                if answer.resumed == best_resume(kind):
                    ways.add("replay" if plan.requests[-1] == plan.requests[0] else "ids")
        # Before its first text, an answer is always replayed.
        assert ways & allowed and ways <= allowed | REPLAY, f"{name}: resumed by {ways}"
        print(f"{name}: the same answer, by {' and '.join(sorted(ways))}")
    eventually(f"the ledger has {billed} tokens, not {sandbox.billed(tenant)}", lambda: sandbox.billed(tenant) == billed)
    if kind == "sglang":
        # Only ids can continue a sample, and the default policy demands them too.
        assert sandbox.ask_cut(model, plan, [8]).error == "stream_interrupted"
        return
    # A low temperature keeps the built-in model to whole characters.
    sampled = sandbox.ask_cut(model, plan, [8], {"temperature": 0.3, "ignore_eos": True} | USAGE)
    assert sampled.resumed and sampled.joined()["usage"][1] == 24 and plan.requests[0] != plan.requests[1], sampled
