"""Checks all modules and examples without a cloud: fmt, tflint, validate, and `terraform test` with mock providers.

The resources of each region module are also held against `rhumb host requirements`.
"""

import json
import re
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import planned
import requirements
import tools


def check_region(directory: Path, env: dict[str, str], rows: list[requirements.Row]) -> str:
    """Runs the tests of a region module, and judges their resources too, since another plan would take 10 s. Returns the output."""
    command = [tools.terraform(), "test", "-json", "-verbose"]
    done = subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True, check=False)
    region, printed = None, done.stderr
    for line in done.stdout.splitlines():
        # Each plan or state has up to 20 MB of schemas, so only one is parsed.
        if not line.endswith(('"type":"test_plan"}', '"type":"test_state"}')):
            message = json.loads(line)
            printed += f"{message['@message']}\n"
            if diagnostic := message.get("diagnostic"):
                printed += f"{json.dumps(diagnostic, indent=2)}\n"
        elif f'"@testrun":"{planned.RUN}"' in line:
            region = planned.CLOUDS[directory.name](json.loads(line))
    assert done.returncode == 0, f"{directory.name}$ test\n{printed}"
    assert region, f"{directory.name} has no run {planned.RUN}"
    requirements.check_module(rows, directory.name, region)
    return printed


def run(binary: Path, folder: Path, is_short: bool) -> None:
    """`terraform test` validates too. The short form validates only one example, since each takes 15 s."""
    tree = folder / "terraform"
    shutil.copytree(tools.REPOSITORY / "terraform", tree, ignore=shutil.ignore_patterns("provider", ".terraform*"))
    env = tools.environment(folder, binary.with_name("terraform-provider-rhumb"), *tools.PROVIDERS)
    rows = requirements.read(binary)

    def call(directory: Path, *command: object) -> str:
        done = subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{directory.name}$ {' '.join(map(str, command[1:]))}\n{done.stdout}{done.stderr}"
        return done.stdout

    def check(directory: Path) -> None:
        began, verb = time.monotonic(), "test" if list(directory.glob("tests/*.tftest.hcl")) else "validate"
        call(directory, tools.tflint(), "--config", tree / ".tflint.hcl", "--call-module-type=none")
        # With its ephemeral output it cannot be a root module, so the examples validate it.
        if directory.name == "aws-global" or is_short and verb == "validate" and directory.name != "aws-three-regions":
            return
        call(directory, tools.terraform(), "init", "-no-color")
        if directory.match("modules/*-region"):
            printed = check_region(directory, env, rows)
        else:
            printed = call(directory, tools.terraform(), verb, "-no-color")
        assert "Warning" not in printed and not re.search(r"\b0 passed|skipped", printed), printed
        print(f"{directory.relative_to(tree)}: {printed.strip().splitlines()[-1]} ({time.monotonic() - began:.0f} s)", flush=True)

    call(tree, tools.terraform(), "fmt", "-check", "-recursive", "-diff")
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(check, sorted([*tree.glob("modules/*"), *tree.glob("examples/*")])))
