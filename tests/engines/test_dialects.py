"""Each dialect, through each API, whole and streamed. Each cell has a server of its own, of which the edge knows nothing."""

import itertools
import traceback
from argparse import Namespace
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import Sandbox, eventually

from .apis import WAYS, Client, Messages, Reply
from .cells import SECOND, Cell, offer
from .dialects import DIALECTS, GiveUp


def three_turns(cell: Cell) -> None:
    """Twice, because the edge must have learned from the first time."""
    for padding in ("", " The wind is rising." * 100):
        cell.server.rejections.clear()
        done = cell.converse(padding)
        for message, (_, turn) in zip(done[-1][1].chat.calling, done, strict=False):
            for sent, call in zip(message["tool_calls"], turn.calls, strict=True):
                assert call.extra.items() <= sent.items(), "an attachment did not come back"
            if turn.thought and cell.dialect.takes_thoughts_back:
                assert turn.thought in (message.get("reasoning"), message.get("reasoning_content")), "thoughts did not come back"
        for reply, turn in done:
            assert reply.usage and all(reply.usage), f"the client is told the usage {reply.usage}"
            if cell.dialect.usage != "zeros" and not (cell.dialect.usage == "never" and cell.stream):
                assert reply.usage == turn.billable, f"told {reply.usage}, but the server counted {turn.billable}"
            cell.told = [one + other for one, other in zip(cell.told, reply.usage, strict=True)]
            is_adjusted = turn.limit != cell.limit or turn.chat.effort is None
            assert not is_adjusted or "rhumb-adjusted" in reply.headers, "the client is not told what was left out"
    assert not cell.server.rejections, f"rejected again: {cell.server.rejections}"


def a_small_limit_holds(cell: Cell) -> None:
    """Whatever the edge has learned about large ones."""
    reply = cell.client(limit=16, is_agent=False).say(SECOND)
    assert reply.end == "length" and cell.turns[-1].limit == 16, f"{reply}; the server's limit was {cell.turns[-1].limit}"


def only_a_prompt_beyond_the_context_is_too_long(cell: Cell) -> None:
    """Agents compact their conversation when they read these words."""
    client = cell.client()
    cell.assert_complete(client, client.say("sea" * 29000))
    if any("32768" in rule.words for rule in cell.dialect.rules):
        reply = cell.client().say("sea" * 33000)
        assert ("prompt is too long" if cell.api is Messages else "context_length_exceeded") in str(reply.error), reply


def tool_choice_is_honoured_or_rejected(cell: Cell) -> None:
    """Left to itself, the model would call tools in the first turn, and none in the third."""
    client = cell.client()
    first = client.say(SECOND)
    second = client.answer(dict.fromkeys(first.calls, "north"))
    history = list(client.history)
    for choice in ("none", "required", 1):
        client.choice, client.history = choice, list(history)
        reply = cell.client(choice=choice).say(SECOND) if choice == "none" else client.answer(dict.fromkeys(second.calls, "east"))
        is_ignored = {"tool_choice", "named tool_choice" * (choice == 1)} & set(cell.dialect.ignores)
        if reply.error and (is_ignored or "tool_choice" in str(cell.rejections())):
            assert "tool_choice" in reply.error and reply.status < 500, (choice, reply)
        else:
            assert reply.end == "stop" and [call.name for call in reply.calls] == ["now"] * (choice != "none"), (choice, reply)


def give_up(cell: Cell, how: GiveUp, times: int) -> tuple[Client, Reply]:
    # Before the first token, in the thoughts, in the text, or in the arguments.
    cell.server.gives_up_at, cell.server.give_ups = cell.dice.choice([0, 0.2, 0.5, 0.9]), itertools.repeat(how, times)
    reply = (client := cell.client()).say(f"{SECOND} {how} {times}")
    cell.server.give_ups = iter(())
    # A stream that just ends gives no reason.
    assert not reply.error or how.words.split(": ")[-1] in reply.error or cell.stream and how.how == "blank", (how, reply)
    return client, reply


def a_response_that_is_given_up_once_is_retried(cell: Cell) -> None:
    for how in cell.dialect.gives_up:
        client, reply = give_up(cell, how, 1)
        # A stream that has begun may be beyond help.
        if not reply.error or not (cell.stream and cell.server.gives_up_at or how.status == 400):
            cell.assert_complete(client, reply)


def a_response_that_is_always_given_up_ends_with_the_reason(cell: Cell) -> None:
    for how in cell.dialect.gives_up:
        # Responses in between keep the circuit breaker closed.
        for _ in range(3):
            eventually("the server is in use", lambda: cell.client(is_agent=False, limit=99).say("Hello").end, 20)
        reply = give_up(cell, how, 100)[1]
        assert reply.error, (how, reply)


def check(cells: list[Cell], *tests: Callable[[Cell], None]) -> list[str]:
    """Returns the failures. The tests of a cell run in order."""

    def failures(cell: Cell) -> list[str]:
        found = []
        for test in tests:
            try:
                test(cell)
            except AssertionError as error:
                found.append(f"{cell.name}; {test.__name__}: {str(error)[:900]}")
            except Exception:
                found.append(f"{cell.name}; {test.__name__}: {traceback.format_exc()}")
        return found

    with ThreadPoolExecutor(6) as pool:
        return list(itertools.chain(*pool.map(failures, cells)))


@pytest.mark.short
def test_the_table_of_dialects(sandbox: Sandbox, options: Namespace) -> None:
    """One edge serves all cells, so what it learns of one server must not harm another."""
    print(f"--seed {options.seed}")
    cells = [Cell(sandbox, options.seed, name, way, dialect) for name, dialect in DIALECTS.items() if options.row in name for way in WAYS]
    offer(sandbox, *cells)
    (tenant, key), other_key = sandbox.tenant(), sandbox.tenant().key
    for cell in cells:
        cell.key = key
    failures = check(cells, three_turns)
    good = [cell for cell in cells if not any(failure.startswith(cell.name) for failure in failures)]
    for cell in cells:
        cell.key = other_key
    failures += check(good, only_a_prompt_beyond_the_context_is_too_long, a_small_limit_holds,
                      a_response_that_is_given_up_once_is_retried)
    # These come last, because they use up the edge's budget for retries.
    failures += check(good, tool_choice_is_honoured_or_rejected, a_response_that_is_always_given_up_ends_with_the_reason)

    def wrong_bills() -> list[str]:
        rows = sandbox.json("usage", "--tenant", tenant, "--by", "model")["by"]
        billed = {row["model"]: [row["prompt_tokens"], row["completion_tokens"]] for row in rows}
        return [f"{cell.name}: told {cell.told}, billed {billed.get(cell.model)}"
                for cell in good if cell.told != billed.get(cell.model)]

    try:
        eventually("the ledger has what the clients were told", lambda: not wrong_bills(), 10)
    except TimeoutError:
        failures += wrong_bills()
    print(f"{sum(not any(one.startswith(cell.name) for one in failures) for cell in cells)} of {len(cells)} cells pass")
    assert cells and not failures, "\n" + "\n".join(failures)
