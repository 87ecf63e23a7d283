"""Sessions, and requests of class batch beside others, at servers that know neither."""

import json
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import peers
from engines import Engine
from matrix import TOOLS
from rig import Rig


def a_session_that_is_named_stays_at_its_server(rig: Rig) -> None:
    engines = [rig.engine() for _ in range(3)]
    model = rig.model(*engines)[0]
    for path, headers, fields in [
        ("chat/completions", {"X-Session-Affinity": "a"}, {}), ("chat/completions", {}, {"prompt_cache_key": "b"}),
        ("responses", {"session_id": "c"}, {}), ("responses", {}, {"prompt_cache_key": "d"}),
        ("messages", {"x-claude-code-session-id": "e"}, {}), ("messages", {}, {"metadata": {"user_id": "f"}}),
    ]:
        for turn in range(8):
            said = [{"role": "user", "content": f"turn {turn}"}]
            body = {"input": said, "max_output_tokens": 2} if path == "responses" else {"messages": said, "max_tokens": 2}
            body = json.dumps(body | fields | {"model": model, "stream": True}).encode()
            request = urllib.request.Request(f"http://{rig.sandbox.edge}/v1/{path}", body, rig.sandbox.headers | headers)
            with urllib.request.urlopen(request) as response:
                response.read()
        assert sorted(len(engine.control()) for engine in engines) == [0, 0, 8], (path, headers, fields)


def two_slots(rig: Rig) -> tuple[Engine, str]:
    engine = rig.engine(slots=2, step=0.02)
    rig.until(rig.add(engine.address, "--model", "two=m", "--slots", 2), state="serving")
    return engine, rig.tenant("--priority", "batch")[1]


def running(engine: Engine, count: int) -> None:
    peers.eventually(f"{count} run", lambda: f'running{{engine="0"}} {count}.0' in peers.get(engine.address, "/metrics")[1])


def a_preempted_batch_request_gets_the_same_answer(rig: Rig, stream: bool = True) -> None:
    engine, key = two_slots(rig)
    body, begun = {"max_tokens": 200, "stream": stream}, rig.metric("attempts") + 2 * stream
    with ThreadPoolExecutor(3) as pool:
        asked = [pool.submit(rig.ask, "two", body, key) for _ in range(3)]
        peers.eventually("the third waits", lambda: rig.metric("held_requests") == 1 and rig.metric("attempts") >= begun)
        running(engine, 2)
        assert rig.ask("two").is_done and not any(answer.done() for answer in asked)
        answers = [answer.result() for answer in asked]
    assert rig.metric("preempted_total") == 1
    texts = [answer.joined()["content"] if stream else answer.chunks[0]["choices"][0]["message"]["content"] for answer in answers]
    assert len(set(texts)) == 1 and [answer.resumed for answer in answers].count("exact") == stream


def a_preempted_whole_batch_response_is_started_over(rig: Rig) -> None:
    a_preempted_batch_request_gets_the_same_answer(rig, stream=False)


def a_batch_stream_that_may_not_continue_is_not_preempted(rig: Rig) -> None:
    engine, key = two_slots(rig)
    begun = rig.metric("attempts") + 2
    assert rig.ask("two").is_done
    with ThreadPoolExecutor(4) as pool:
        asked = [pool.submit(rig.ask, "two", {"max_tokens": 150, "tools": TOOLS, "temperature": 9}, key) for _ in range(2)]
        peers.eventually("the second waits", lambda: rig.metric("held_requests") == 1 and rig.metric("attempts") >= begun)
        # The first takes the spare slot. The second finds none, but is not rejected because of a batch request.
        asked += [pool.submit(rig.ask, "two", {"max_tokens": 50}) for _ in range(2)]
        peers.eventually("it waits too", lambda: rig.metric("held_requests") == 2)
        assert all(answer.result().is_done for answer in asked)
    counts = rig.metric("preempted_total"), rig.metric("held_requests"), len(engine.control())
    assert counts == (0, 0, 5), counts


CASES = [
    a_session_that_is_named_stays_at_its_server,
    a_preempted_batch_request_gets_the_same_answer,
    a_preempted_whole_batch_response_is_started_over,
    a_batch_stream_that_may_not_continue_is_not_preempted,
]
