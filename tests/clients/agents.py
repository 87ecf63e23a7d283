"""Coding agents, unmodified, finish a task of several tool calls through Rhumb.

What an agent sends depends on the name of the model, so each runs with its default and with other names.
"""

import itertools
import json
import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import puppet
from cases import case, equal, run_cases
from script import DONE, MODEL, Script, Turns
from world import World, eventually

WORLD = World(os.environ["RHUMB_CLIENTS_WORLD"])
MODULES = Path(os.environ["RHUMB_CLIENTS_MODULES"])
IMITATION = Path(__file__).parents[1] / "harness/imitation.py"
# The first two are the defaults of the locked versions.
ALIASES = ["gpt-6.3-astra", "claude-opus-5-6", "gpt-5.5", "claude-haiku-4-5"]
PATCH = "*** Begin Patch\n*** Update File: note.txt\n@@\n-south\n+north\n*** End Patch"


@contextmanager
def task() -> Iterator[Path]:
    """A directory with a note, which the agent must read and change."""
    Script.turns, Script.chats, Script.rejections = [], [], []
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        note = Path(directory, "note.txt")
        note.write_text("south\n")
        yield note
        equal(note.read_text(), "north\n")
    equal(len(Script.chats), len(Script.turns))
    assert any("south" in message["content"] for message in Script.chats[-1]["messages"] if message["role"] == "tool")
    # Engines cache the beginning of a prompt.
    for before, after in itertools.pairwise(Script.chats):
        equal(after["messages"][:len(before["messages"])], before["messages"])


def run(home: Path, turns: Turns | None, command: list, environment: dict[str, str]) -> str:
    """Runs an agent that has none of this user's settings or keys. Without `turns`, other servers than the script respond."""
    Script.turns += [] if turns is None else [*turns, []]
    inherited = {name: value for name, value in os.environ.items() if name == "PATH" or name.lower().endswith("_proxy")}
    done = subprocess.run(command, cwd=home, env=inherited | {"HOME": str(home)} | environment, text=True, check=False,
                          stdin=subprocess.DEVNULL, capture_output=True, timeout=90)
    equal(Script.rejections, [])
    assert done.returncode == 0 and (turns is None or done.stdout.strip() == DONE), done.stdout + done.stderr
    return done.stdout + done.stderr


def codex(home: Path, options: list[str], turns: Turns | None) -> str:
    (home / ".codex").mkdir()
    (home / ".codex/config.toml").write_text(f"""
        model_provider = "rhumb-edge"
        check_for_update_on_startup = false
        analytics.enabled = false
        [model_providers.rhumb-edge]
        name = "Rhumb"
        base_url = "{WORLD.endpoint}"
        env_key = "RHUMB_KEY"
        stream_max_retries = 0
    """)
    # Its own sandbox needs features of the kernel that containers lack.
    command = [next(MODULES.glob("@openai/codex-*/vendor/*/*/codex")), "exec", "--skip-git-repo-check",
               "--sandbox", "danger-full-access", *options, "Turn the note around."]
    return run(home, turns, command, {"RHUMB_KEY": WORLD.key})


def claude_code(home: Path, options: list[str], turns: Turns | None, **environment: str) -> str:
    command = [min(MODULES.glob("@anthropic-ai/claude-code-*/claude")), "--print", "Turn the note around.",
               "--permission-mode", "acceptEdits", *options]
    return run(home, turns, command, environment | {
        "ANTHROPIC_BASE_URL": WORLD.endpoint.removesuffix("/v1"), "ANTHROPIC_API_KEY": WORLD.key,
        "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1", "CLAUDE_CODE_MAX_RETRIES": "0"})


def read_and_edit(note: Path) -> Turns:
    edit = {"file_path": str(note), "old_string": "south", "new_string": "north", "replace_all": False}
    return [[("Read", {"file_path": str(note)}), ("Bash", {"command": "ls"})], [("Edit", edit)]]


def shell(command: str) -> tuple[str, dict]:
    return "exec_command", {"cmd": command, "login": False}


@case
def codex_finishes_a_task_with_its_default_model() -> None:
    read = ("exec", {"input": "notify('reading'); text(await tools.exec_command({cmd: 'cat note.txt', login: false}))"})
    patch = ("exec", {"input": f"text(await tools.apply_patch({json.dumps(PATCH)}))"})
    with task() as note:
        codex(note.parent, [], [[read, ("collaboration__list_agents", {})], [patch], [read]])


@case
def codex_finishes_a_task_with_a_search_for_tools() -> None:
    turns = [[shell("cat note.txt"), ("tool_search", {"query": "goal"})], [("goals__get_goal", {})], [("apply_patch", {"input": PATCH})]]
    with task() as note:
        codex(note.parent, ["--model", "gpt-5.5"], turns)


@case
def codex_finishes_a_task_with_a_model_that_it_does_not_know() -> None:
    with task() as note:
        codex(note.parent, ["--model", MODEL], [[shell("cat note.txt"), shell("ls")], [shell("sed -i s/south/north/ note.txt")]])


@contextmanager
def dying_engines(model: str, derenders: bool, calls: Callable[[Path], list[tuple[str, dict]]]) -> Iterator[Path]:
    """A task of two calls, on imitations of vLLM that differ as GPUs do. The one that begins the first turn dies in its
    thoughts, and that of the second inside of its call."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory, ExitStack() as started:
        (note := Path(directory, "note.txt")).write_text("south\n")
        Script.rejections = []
        script = [(*call, tokens) for call, tokens in zip(calls(note), [3, 70], strict=True)]
        settings = {"name": model, "has_parsers": True, "derenders": derenders, "context": 1 << 18, "script": script, "step": 0.005}
        servers, resumes = {}, WORLD.metric("rhumb_edge_resumes_total", "exact")
        for rounding in 1, 2, 3:
            with socket.create_server(("127.0.0.1", 0)) as free:
                port = free.getsockname()[1]
            command = [sys.executable, IMITATION, "serve", "--port", str(port), "--settings", json.dumps(settings | {"rounding": rounding})]
            servers[port] = started.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
            started.callback(servers[port].kill)
            eventually("the server listens", lambda: is_probed(port) is not None, 30)
            WORLD.rhumb("node", "add", f"http://127.0.0.1:{port}/v1")
        eventually("the edge knows how the servers continue", lambda: all(map(is_probed, servers)), 30)
        yield note
        equal(note.read_text(), "north\n")
        equal(sum(server.poll() is not None for server in servers.values()), 2)
        equal(WORLD.metric("rhumb_edge_resumes_total", "exact") - resumes, 2)


def is_probed(port: int) -> bool | None:
    with suppress(OSError), closing(HTTPConnection("127.0.0.1", port, timeout=5)) as connection:
        connection.request("GET", "/probed")
        return json.load(connection.getresponse())
    return None


@case
def codex_finishes_a_task_over_a_websocket_while_its_engines_die() -> None:
    with dying_engines("doomed", True, lambda _: [shell("cat note.txt"), shell("sed -i s/south/north/ note.txt")]) as note:
        options = ["--model", "doomed", "--config", "model_providers.rhumb-edge.supports_websockets=true"]
        with ThreadPoolExecutor() as pool:
            done = pool.submit(codex, note.parent, options, None)
            eventually("it has opened a WebSocket", lambda: WORLD.metric("rhumb_edge_websockets"), 30)
            done.result()


@case
def claude_code_finishes_a_task_with_held_calls_while_its_engines_die() -> None:
    with dying_engines("doomed-too", False, lambda note: [turn[0] for turn in read_and_edit(note)]) as note:
        claude_code(note.parent, ["--model", "doomed-too"], None)


@case
def claude_code_finishes_a_task_with_its_default_model_in_two_runs() -> None:
    with task() as note:
        claude_code(note.parent, [], [[("ToolSearch", {"query": "select:CronList", "max_results": 1})], [("CronList", {})]])
        claude_code(note.parent, ["--continue"], read_and_edit(note))


@case
def claude_code_finishes_a_task_without_thinking() -> None:
    with task() as note:
        claude_code(note.parent, ["--model", "claude-haiku-4-5"], read_and_edit(note), MAX_THINKING_TOKENS="0")


class Searcher(puppet.Handler):
    """Searches with the tool that it is offered, and then repeats the result."""

    model = "searcher"

    def deltas(self, chat: dict) -> Iterator[dict]:
        names = [tool["function"]["name"] for tool in chat.get("tools", [])]
        results = [puppet.text_of(message) for message in chat["messages"] if message["role"] == "tool"]
        # Claude Code has a tool of its own, which sends a second request with the hosted one.
        name = next((name for name in ["web_search", "WebSearch", "ToolSearch"] if name in names), None)
        if name is None or any("Raft" in result for result in results) or len(results) > 2:
            yield {"content": f"Found: {' '.join(results)}"}
        else:
            arguments = {"query": "select:WebSearch", "max_results": 1} if name == "ToolSearch" else {"query": "What do voters do?"}
            yield {"tool_calls": [{"index": 0, "id": f"call_{len(results)}", "function": {"name": name, "arguments": json.dumps(arguments)}}]}


@case
def codex_shows_a_web_search() -> None:
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
        printed = codex(Path(home), ["--model", Searcher.model, "--config", 'web_search="live"', "--json"], None)
    items = [json.loads(line)["item"] for line in printed.splitlines() if line.startswith('{"type":"item.completed"')]
    equal([item["query"] for item in items if item["type"] == "web_search"], ["What do voters do?"])
    assert "by Raft" in items[-1]["text"], printed


@case
def claude_code_shows_the_results_of_a_web_search() -> None:
    options = ["--model", Searcher.model, "--allowedTools", "WebSearch", "--output-format", "stream-json", "--verbose"]
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
        printed = claude_code(Path(home), options, None, ANTHROPIC_DEFAULT_HAIKU_MODEL=Searcher.model)
    shown = [json.loads(line)["tool_use_result"] for line in printed.splitlines() if '"tool_use_result"' in line]
    equal(shown[-1]["results"][0]["content"], [{"title": "Voters", "url": "https://docs.rhumb.test/voters"}])


puppet.attach(WORLD, Searcher)
puppet.attach(WORLD, Script)
WORLD.rhumb("tenant", "set", "default", *(f"--alias={alias}={MODEL}" for alias in ALIASES))
run_cases()
