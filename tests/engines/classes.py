"""Requests of class batch beside others, at servers that know no classes."""

from concurrent.futures import ThreadPoolExecutor

import peers
from engines import Engine
from matrix import TOOLS
from rig import Rig


def two_slots(rig: Rig) -> tuple[Engine, str]:
    engine = rig.engine(slots=2, step=0.02)
    rig.until(rig.add(engine.address, "--model", "two=m", "--slots", 2), state="serving")
    return engine, rig.tenant("--priority", "batch")[1]


def running(engine: Engine, count: int) -> None:
    peers.eventually(f"{count} run", lambda: f'running{{engine="0"}} {count}.0' in peers.get(engine.address, "/metrics")[1])


def a_preempted_batch_request_gets_the_same_answer(rig: Rig, stream: bool = True) -> None:
    engine, key = two_slots(rig)
    body = {"max_tokens": 200, "stream": stream}
    with ThreadPoolExecutor(3) as pool:
        asked = [pool.submit(rig.ask, "two", body, key) for _ in range(3)]
        peers.eventually("the third waits", lambda: rig.metric("held_requests") == 1 and rig.metric("attempts") >= 2 * stream)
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
    assert rig.ask("two").is_done
    with ThreadPoolExecutor(4) as pool:
        asked = [pool.submit(rig.ask, "two", {"max_tokens": 150, "tools": TOOLS, "temperature": 9}, key) for _ in range(2)]
        peers.eventually("the second waits", lambda: rig.metric("held_requests") == 1 and rig.metric("attempts") >= 2)
        # The first takes the spare slot. The second finds none, but is not rejected because of a batch request.
        asked += [pool.submit(rig.ask, "two", {"max_tokens": 50}) for _ in range(2)]
        peers.eventually("it waits too", lambda: rig.metric("held_requests") == 2)
        assert all(answer.result().is_done for answer in asked)
    assert (rig.metric("preempted_total"), rig.metric("held_requests"), len(engine.control())) == (0, 0, 5)


CASES = [
    a_preempted_batch_request_gets_the_same_answer,
    a_preempted_whole_batch_response_is_started_over,
    a_batch_stream_that_may_not_continue_is_not_preempted,
]
