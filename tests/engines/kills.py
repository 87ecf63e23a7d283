"""Kills engines under load, and compares each answer with an undisturbed one."""

import threading
from concurrent.futures import ThreadPoolExecutor

from engines import Engine
from rig import Answer, Rig, ask


def run(rig: Rig, kind: str, streams: int, at_once: int, kills: int) -> None:
    # At its usual pace, the imitation would have finished its answers before the clients have read half of them.
    engines = [rig.engine(step=0.03) if kind == "imitation" else rig.engine(kind) for _ in range(2)]
    model, nodes = rig.model(*engines)
    bodies = [{"messages": [{"role": "user", "content": f"{number}: what is an edge?"}], "max_tokens": 100,
               "ignore_eos": True, "stream_options": {"include_usage": True}} for number in range(40)]
    answers: list[tuple[int, Answer]] = []
    with ThreadPoolExecutor(at_once) as pool:
        runs = [list(pool.map(ask, [engine.address] * len(bodies), bodies)) for engine in engines]
        expected = [one.joined() if one.joined() == other.joined() else None for one, other in zip(*runs, strict=True)]
        for kill in range(kills):
            rig.until_in_use(model, nodes)
            chunks = threading.Semaphore(0)
            numbers = [number % len(bodies) for number in range(streams // kills)]
            running = [pool.submit(rig.ask, model, bodies[number], on_chunk=chunks.release) for number in numbers]
            for _ in range(at_once * (30 + 10 * (kill % 5))):
                assert chunks.acquire(timeout=60), "no stream advances"
            victim = max(engines, key=Engine.running)
            victim.kill()
            answers += zip(numbers, (one.result() for one in running), strict=True)
            if kill + 1 < kills:
                victim.start()
    compared = [(answer, expected[number]) for number, answer in answers if expected[number]]
    broken = sum(not answer.is_done for _, answer in answers)
    differing = sum(answer.joined() != joined for answer, joined in compared)
    pauses = [answer.longest_pause for _, answer in answers if answer.resumed]
    print(f"    {len(answers)} streams, {at_once} at once, {kills} kills: {len(pauses)} resumed, {broken} broken, "
          f"{differing} of {len(compared)} differ; longest pause of a resumed one {max(pauses, default=0):.2f} s")
    assert pauses and compared and not broken and not differing
