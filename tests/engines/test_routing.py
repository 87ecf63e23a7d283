"""Sessions, and requests of class batch beside others, at servers that know neither."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import Sandbox, eventually, get, request
from harness.engines import Engine

from .apis import TOOLS


def test_a_session_that_is_named_stays_at_its_server(sandbox: Sandbox) -> None:
    engines = [sandbox.engine() for _ in range(3)]
    model = sandbox.model(*engines)[0]
    for path, headers, fields in [
        ("chat/completions", {"X-Session-Affinity": "a"}, {}), ("chat/completions", {}, {"prompt_cache_key": "b"}),
        ("responses", {"session_id": "c"}, {}), ("responses", {}, {"prompt_cache_key": "d"}),
        ("messages", {"x-claude-code-session-id": "e"}, {}), ("messages", {}, {"metadata": {"user_id": "f"}}),
    ]:
        for turn in range(8):
            said = [{"role": "user", "content": f"turn {turn}"}]
            body = {"input": said, "max_output_tokens": 2} if path == "responses" else {"messages": said, "max_tokens": 2}
            body |= fields | {"model": model, "stream": True}
            with request(sandbox.edge, f"/v1/{path}", body, headers, sandbox.key) as response:
                assert (response.status, bool(response.read())) == (200, True)
        assert sorted(len(engine.control()) for engine in engines) == [0, 0, 8], (path, headers, fields)


def two_slots(sandbox: Sandbox) -> tuple[Engine, str]:
    engine = sandbox.engine(slots=2, step=0.02)
    sandbox.until_server(sandbox.add(engine.address, "--model", "two=m", "--slots", 2), state="serving")
    return engine, sandbox.tenant("--priority", "batch").key


def running(engine: Engine, count: int) -> None:
    eventually(f"{count} run", lambda: f'running{{engine="0"}} {count}.0' in get(engine.address, "/metrics")[1])


@pytest.mark.parametrize("stream", [True, False], ids=["streamed", "whole"])
def test_a_preempted_batch_request_gets_the_same_answer(sandbox: Sandbox, stream: bool) -> None:
    engine, key = two_slots(sandbox)
    body, begun = {"max_tokens": 200, "stream": stream}, sandbox.metric("attempts") + 2 * stream
    with ThreadPoolExecutor(3) as pool:
        asked = [pool.submit(sandbox.ask, "two", body, key) for _ in range(3)]
        eventually("the third waits", lambda: sandbox.metric("held_requests") == 1 and sandbox.metric("attempts") >= begun)
        running(engine, 2)
        assert sandbox.ask("two").is_done and not any(answer.done() for answer in asked)
        answers = [answer.result() for answer in asked]
    assert sandbox.metric("preempted_total") == 1
    texts = [answer.joined()["content"] if stream else answer.chunks[0]["choices"][0]["message"]["content"] for answer in answers]
    assert len(set(texts)) == 1 and [answer.resumed for answer in answers].count("exact") == stream


def test_a_batch_stream_that_may_not_continue_is_not_preempted(sandbox: Sandbox) -> None:
    engine, key = two_slots(sandbox)
    begun = sandbox.metric("attempts") + 2
    assert sandbox.ask("two").is_done
    with ThreadPoolExecutor(4) as pool:
        asked = [pool.submit(sandbox.ask, "two", {"max_tokens": 150, "tools": TOOLS, "temperature": 9}, key) for _ in range(2)]
        eventually("the second waits", lambda: sandbox.metric("held_requests") == 1 and sandbox.metric("attempts") >= begun)
        # The first takes the spare slot. The second finds none, but is not rejected because of a batch request.
        asked += [pool.submit(sandbox.ask, "two", {"max_tokens": 50}) for _ in range(2)]
        eventually("it waits too", lambda: sandbox.metric("held_requests") == 2)
        assert all(answer.result().is_done for answer in asked)
    counts = sandbox.metric("preempted_total"), sandbox.metric("held_requests"), len(engine.control())
    assert counts == (0, 0, 5), counts
