"""Runs the first steps of the README and the manual as they are printed. Each case has a loopback of its own, so
their addresses are free. `tests/hosts/run start` follows the page for GPU hosts."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
from harness import Sandbox, eventually, get

ROOT = Path(__file__).resolve().parents[2]
# The binary is built already, and a second terminal is the same shell.
SHELL = """shopt -s expand_aliases
make() { if [ "$1" = up ]; then target/debug/rhumb up --detach; fi; }
"""


def follow(sandbox: Sandbox, page: str) -> str:
    (built := sandbox.directory / "target/debug").mkdir(parents=True)
    (built / "rhumb").symlink_to(sandbox.binary)
    sandbox.callback(subprocess.run, [sandbox.binary, "down"], cwd=sandbox.directory, capture_output=True, check=False)
    script = SHELL + "".join(re.findall(r"```sh\n(.*?)```", (ROOT / page).read_text(), re.DOTALL))
    done = subprocess.run(["bash", "-eo", "pipefail"], input=script, cwd=sandbox.directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.isolated()
@pytest.mark.alone
@pytest.mark.parametrize("page", ["README.md", "docs/start/sandbox.md"])
def test_the_sandbox_serves_and_survives_its_drill(new_sandbox: Sandbox, page: str) -> None:
    printed = follow(new_sandbox, page)
    assert "data: [DONE]" in printed and "region-loss passed" in printed, printed


@pytest.mark.isolated()
@pytest.mark.short
def test_two_vllms_serve_a_new_key(new_sandbox: Sandbox) -> None:
    for port in 8000, 8001:
        command = [ROOT / "tests/harness/imitation.py", "serve", "--port", port, "--settings", json.dumps({"name": "Qwen/Qwen3-8B"})]
        new_sandbox.spawn(f"vllm-{port}", [sys.executable, *command])
        eventually("it listens", lambda: get(f"127.0.0.1:{port}", "/v1/models")[0] == 200)
    printed = follow(new_sandbox, "docs/start/your-vllm.md")
    assert "data: [DONE]" in printed and re.search(r"us-east/gpu-2 .*serving", printed), printed
