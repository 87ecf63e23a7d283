"""Coding agents, unmodified, finish a task of several tool calls through Rhumb.

What an agent sends depends on the name of the model, so each runs with its default and with other names.
"""

import itertools
import json
import multiprocessing
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import ThreadingHTTPServer
from pathlib import Path

import puppet
from cases import case, equal, run_cases
from script import DONE, MODEL, Script, Turns, turns_of
from world import World, eventually

WORLD = World(os.environ["RHUMB_CLIENTS_WORLD"])
MODULES = Path(os.environ["RHUMB_CLIENTS_MODULES"])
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


def run(home: Path, turns: Turns, command: list, environment: dict[str, str]) -> None:
    """Runs an agent that has none of this user's settings or keys."""
    Script.turns += [*turns, []]
    inherited = {name: value for name, value in os.environ.items() if name == "PATH" or name.lower().endswith("_proxy")}
    done = subprocess.run(command, cwd=home, env=inherited | {"HOME": str(home)} | environment, text=True, check=False,
                          stdin=subprocess.DEVNULL, capture_output=True, timeout=90)
    equal(Script.rejections, [])
    assert done.returncode == 0 and done.stdout.strip() == DONE, done.stdout + done.stderr


def codex(home: Path, options: list[str], turns: Turns) -> None:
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
    run(home, turns, command, {"RHUMB_KEY": WORLD.key})


def claude_code(home: Path, options: list[str], turns: Turns, **environment: str) -> None:
    command = [min(MODULES.glob("@anthropic-ai/claude-code-*/claude")), "--print", "Turn the note around.",
               "--permission-mode", "acceptEdits", *options]
    run(home, turns, command, environment | {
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


class Doomed(Script):
    """A vLLM in a process of its own. The first one to get a turn is killed in the middle of its call."""

    model, kills, websockets = "doomed", multiprocessing.Value("i"), multiprocessing.Value("i")

    def do_GET(self) -> None:
        self.send(200, {"data": [{"id": self.model, "owned_by": "vllm", "root": "example/weights"}]})

    def turn(self, number: int) -> dict:
        """Without the fields that vLLM lacks."""
        calls = [{field: call[field] for field in ("id", "type", "function")} for call in super().turn(number).get("tool_calls", [])]
        return {"tool_calls": calls} if calls else {"content": DONE}

    def deltas(self, chat: dict) -> Iterator[dict]:
        turn = self.turn(number := len(turns_of(chat)))
        if "content" in turn:
            yield turn
            return
        [call] = turn["tool_calls"]
        name, arguments = call["function"]["name"], call["function"]["arguments"]
        yield {"tool_calls": [call | {"index": 0, "function": {"name": name, "arguments": arguments[:10]}}]}
        if self.kills.value == number:
            self.websockets.value += int(WORLD.metric("rhumb_edge_websockets"))
            self.kills.value += 1
            os.kill(os.getpid(), signal.SIGKILL)
        yield {"tool_calls": [{"index": 0, "function": {"arguments": arguments[10:]}}]}


@case
def codex_finishes_a_task_over_a_websocket_while_its_engines_are_killed() -> None:
    turns = [[shell("cat note.txt")], [shell("sed -i s/south/north/ note.txt")]]
    Script.turns, Script.rejections = [*turns, []], []
    for _ in Script.turns:
        with ThreadingHTTPServer(("127.0.0.1", 0), Doomed) as server:
            multiprocessing.get_context("fork").Process(target=server.serve_forever, daemon=True).start()
        WORLD.rhumb("node", "add", f"http://127.0.0.1:{server.server_port}/v1")
    eventually("all servers serve", lambda: {server["state"] for server in WORLD.status()["servers"]} == {"serving"}, 30)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        (note := Path(directory, "note.txt")).write_text("south\n")
        codex(note.parent, ["--model", Doomed.model, "--config", "model_providers.rhumb-edge.supports_websockets=true"], turns)
        equal(note.read_text(), "north\n")
    equal((Doomed.kills.value, Doomed.websockets.value, WORLD.metric("rhumb_edge_resumes_total", "exact")), (2, 2, 2))


@case
def claude_code_finishes_a_task_with_its_default_model_in_two_runs() -> None:
    with task() as note:
        claude_code(note.parent, [], [[("ToolSearch", {"query": "select:CronList", "max_results": 1})], [("CronList", {})]])
        claude_code(note.parent, ["--continue"], read_and_edit(note))


@case
def claude_code_finishes_a_task_without_thinking() -> None:
    with task() as note:
        claude_code(note.parent, ["--model", "claude-haiku-4-5"], read_and_edit(note), MAX_THINKING_TOKENS="0")


puppet.attach(WORLD, Script)
WORLD.rhumb("tenant", "set", "default", *(f"--alias={alias}={MODEL}" for alias in ALIASES))
run_cases()
