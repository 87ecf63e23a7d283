"""What the harness promises to every suite. Each case runs pytest on a suite of its own."""

import os
import signal
import sys
from pathlib import Path

import pytest

from . import Process, eventually
from .processes import is_alive
from .tools import ROOT

pytestmark = pytest.mark.short
HEAD = "import cache, pytest, signal\nfrom pathlib import Path\nfrom harness import eventually, processes\n"
STARTS_A_FAMILY = """
def test(new_sandbox):
    new_sandbox.spawn("family", ["sh", "-c", "echo its last words; sleep 900 & echo $$ $! >new; mv new pids; wait"])
    eventually("it runs", Path("pids").exists)
"""


def start(directory: Path, suite: str, workers: int = 0, env: dict[str, str] = {}) -> Process:
    (file := directory / "test_it.py").write_text(HEAD + suite)
    # What a shell starts in the background, as .ci/run does, ignores SIGINT.
    command = ["/usr/bin/env", "--default-signal=INT", sys.executable, "-m", "pytest", "-c", ROOT / "pytest.ini", f"-n{workers}", file]
    return Process(command, directory / "output", env | {"TMPDIR": str(directory)}, cwd=directory)


def output_of_failure(run: Process) -> str:
    assert run.child.wait(120) != 0, run.log.read_text()
    return run.log.read_text()


@pytest.mark.parametrize("suite", [
    "def test(): pytest.skip('no GPU')",
    "def test(): pytest.xfail('no GPU')",
    "pytest.importorskip('missing', reason='no GPU')",
], ids=["case", "xfail", "module"])
def test_a_skipped_case_fails_its_suite(directory: Path, suite: str) -> None:
    output = output_of_failure(start(directory, f"{suite}\ndef test_another(): pass"))
    assert "a skipped case fails its suite" in output and "no GPU" in output


def test_a_tool_that_cannot_be_installed_fails_and_is_named(directory: Path) -> None:
    suite = "def test_conda(new_sandbox): new_sandbox.engine('ollama')\n" \
            "def test_build(): eventually('it is built', lambda: cache.cached('widget', 1, lambda _: cache.run('/bin/false')))"
    output = output_of_failure(start(directory, suite, env={"PATH": "/nowhere", "RHUMB_CACHE": str(directory / "cache")}))
    assert "cannot install ollama" in output and "cannot install widget" in output and "2 failed" in output


def test_a_failure_shows_the_logs_and_ends_the_processes(directory: Path) -> None:
    suite = STARTS_A_FAMILY + """    assert False
def test_next():
    assert not any(processes.is_alive(int(pid)) for pid in Path("pids").read_text().split())"""
    output = output_of_failure(start(directory, suite))
    assert "- family.log -" in output and "\nits last words\n" in output and "1 failed, 1 passed" in output


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL], ids=["Ctrl-C", "SIGKILL"])
def test_an_interrupted_run_ends_the_processes(directory: Path, number: int) -> None:
    run = start(directory, STARTS_A_FAMILY + "    signal.pause()", workers=1)
    pids = [int(pid) for pid in eventually("they run", (directory / "pids").read_text).split()]
    assert all(map(is_alive, pids))
    os.killpg(run.pid, number)
    output_of_failure(run)
    eventually("they have ended", lambda: not any(map(is_alive, pids)))
