"""Each task page begins with an example. These cases paste the examples into a sandbox, and compare what they print."""

import contextlib
import json
import re
import shlex
from argparse import Namespace
from collections import Counter
from pathlib import Path

import pytest

from engines.hosted_tools import start_workbench
from harness import Sandbox, eventually
from harness.engines import imitation
from harness.issuer import Issuer
from promises.dependencies import generate
from terraform.tools import helm
from upgrade import build
from upgrade.releases import LATEST

from .infrastructure import install_terraform, start_aws
from .samples import DOCS, example
from .shell import Shell

pytestmark = pytest.mark.xdist_group("manual")

# These change or show the voters, so each gets a sandbox with three.
ALONE = {"sandbox", "voters"}
# These have cases of their own, which CI leaves out. That of train-on-traffic is in tests/fleets/test_jobs.py.
SPECIAL = {"fine-tune", "prompt-injection", "train-on-traffic", "upgrade", "vector-stores"}
# CI leaves these out. They start processes, wait for the leader's jobs, or need packages.
LONG = {"adapters", "autoscale", "backups", "costs", "crashes", "global-name", "gpu-jobs", "host-an-engine", "jwt", "kubernetes", "maintenance", "memory-and-code",
        "prefill", "reservations", "roll-out", "splits", "terraform", "terraform-provider"}
# These show a state that takes a moment to settle, and can be pasted again until it has.
REPEATABLE = {"global-name", "monitoring", "voters"}
WITH_COUNTS = {"costs", "sandbox", "voters"}
# This one needs no cluster, and the tests of lib/litellm check it.
ELSEWHERE = "from-litellm"
PAGES = {page.stem: example(page, page.stem in WITH_COUNTS) for page in (DOCS / "tasks").glob("*.md") if page.stem != ELSEWHERE}
# Its tool would be in the list that an earlier page shows.
LAST = "own-vector-database"
SHARING = sorted(PAGES.keys() - ALONE - SPECIAL, key=lambda page: (page in LONG, page == LAST, page))


@pytest.fixture(scope="module")
def sandbox(shared_sandbox: Sandbox) -> Sandbox:
    """The reader's three regions. With one voter, a starved host causes no election."""
    return shared_sandbox.start("--voters", "1", "--tool")


def install_vllm(sandbox: Sandbox) -> None:
    """Puts the imitation on the PATH of the agents. It takes no name of weights, so the script drops that argument."""
    program = sandbox.programs / "vllm"
    program.write_text(f'#!/bin/sh\nshift 2\nexec {shlex.join(map(str, imitation().program))} serve "$@"\n')
    program.chmod(0o755)


def crash_an_engine_twice(sandbox: Sandbox) -> None:
    install_vllm(sandbox)
    args = ["weights", "--served-model-name", "coder", "--settings", json.dumps({"dies_of": ["kraken", 0]})]
    node = {"node": "us-east/coder-1", "zone": "a", "agent": "n1", "kind": "vllm", "args": args, "models": ["coder"]}
    sandbox.apply({"model": [{"name": "coder"}], "node": [node]})
    key = sandbox.tenant(name="wayne").key
    eventually("edges reject the request", lambda: sandbox.ask("coder", {"prompt": "kraken"}, key).error == "request_crashes_engines", 120)


def is_serving(sandbox: Sandbox, model: str) -> bool:
    return any(region["serving"] for plan in sandbox.json("plan", "explain", model) for region in plan["regions"])


def prepare(page: str, shell: Shell) -> None:
    """Provides what the page says that its reader has, and the condition that its `sleep` stands for."""
    sandbox = shell.sandbox
    match page:
        case "adapters":
            install_vllm(sandbox)
            (adapter := shell.directory / "otter").mkdir()
            (adapter / "adapter_config.json").write_text(json.dumps({"peft_type": "LORA", "r": 8}))
            (adapter / "adapter_model.safetensors").write_bytes(b"\2\0\0\0\0\0\0\0{}")
        case "add-a-server":
            shell.servers["127.0.0.1:8000"] = sandbox.engine(name="Qwen/Qwen3-8B", context=40960).address
        case "autoscale":
            shell.condition = lambda: is_serving(sandbox, "ranker")
        case "costs":
            shell.condition = lambda: sandbox.json("usage", "costs", "--model", "scorer")["idle"] != "0"
        case "crashes":
            crash_an_engine_twice(sandbox)
        case "gpu-jobs":
            shell.condition = lambda: "programs" in sandbox.run("job", "show", "otter")
        case "guard-models":
            shell.servers["127.0.0.1:8001"] = sandbox.stage(models=[{"id": "unitary/toxic-bert"}], generate=generate).address
        case "hardware":
            shell.condition = lambda: is_serving(sandbox, "sorter") and "cannot grow" in sandbox.run("deployment", "explain", "sorter")
        case "host-an-engine":
            install_vllm(sandbox)
        case "jwt":
            issuer = sandbox.enter_context(Issuer())
            shell.servers["https://login.example.com"] = issuer.url
            shell.variables["TOKEN"] = issuer.token()
        case "kubernetes":
            shell.add_to_path(helm())
        case "memory-and-code":
            shell.servers["127.0.0.1:8000"] = start_workbench(sandbox)
        case "prefill":
            for port in 8002, 8003:
                shell.servers[f"127.0.0.1:{port}"] = sandbox.engine(name="Qwen/Qwen3-32B", context=40960, transfers=True).address
        case "prompt-injection":
            shell.servers["protectai/deberta-v3-base-prompt-injection-v2"] = "engine/model/variants/deberta-v2"
        case "roll-out":
            shell.condition = lambda: is_serving(sandbox, "judge")
        case "terraform":
            install_terraform(shell)
            start_aws(shell)
        case "terraform-provider":
            install_terraform(shell)
        case "upgrade":
            # No edge runs between `down` and `up`, and another sandbox may have the default addresses.
            shell.prelude += 'rhumb() { if [[ $1 == up ]]; then set -- "$@" --subnet auto; fi; "$BINARY" "$@"; }\n'
            sandbox.callback(sandbox.attempt, "down")
        case "usage":
            shell.condition = lambda: sandbox.json("usage", "--tenant", "initech")["requests"] == 1


def check(sandbox: Sandbox, page: str, options: Namespace) -> None:
    sample = PAGES[page]
    commands = sample.found()["commands"]
    shell = Shell(sandbox, page)
    prepare(page, shell)
    printed = [shell.paste(commands)]

    def has_settled() -> bool:
        printed.append(shell.paste(commands))
        return not sample.differences(printed[-1])

    if page in REPEATABLE and not options.rewrite and sample.differences(printed[-1]):
        with contextlib.suppress(TimeoutError):
            eventually("the state has settled", has_settled)
    sample.check(printed[-1], options.rewrite)


@pytest.mark.short
def test_every_page_begins_with_an_example() -> None:
    assert not [page for page, sample in PAGES.items() if not sample.find() or not sample.found()["text"]]


@pytest.mark.short
def test_examples_that_share_a_sandbox_create_different_tenants() -> None:
    """CI runs only some of them, so it would not see the second one fail."""
    created = r'(?:tenant create |resource "rhumb_tenant" ")([a-z0-9-]+)'
    pages = Counter(name for page in SHARING for name in set(re.findall(created, PAGES[page].found()["commands"])))
    assert pages and not [name for name, count in pages.items() if count > 1]


@pytest.mark.parametrize("page", ["fine-tune", "prompt-injection"])
def test_an_example_that_leaves_a_fault_prints_what_its_page_shows(new_sandbox: Sandbox, options: Namespace, page: str) -> None:
    """The first needs Hugging Face, and its deployment finds no GPU. The second's tiny model flags no canary."""
    check(new_sandbox.start(), page, options)


def test_the_example_of_a_search_prints_what_its_page_shows(new_sandbox: Sandbox, options: Namespace) -> None:
    """It needs Hugging Face."""
    check(new_sandbox.start("--search"), "vector-stores", options)


def test_the_example_of_an_upgrade_prints_what_its_page_shows(directory: Path, options: Namespace) -> None:
    with Sandbox(build.binary(LATEST), directory) as sandbox:
        # Older releases put the lock of their subnet into TMPDIR.
        sandbox.export({"TMPDIR": "/tmp"})
        sandbox.start("--rtt", "0")
        sandbox.binary = options.binary.resolve()
        check(sandbox, "upgrade", options)


@pytest.mark.parametrize("page", sorted(ALONE))
def test_an_example_with_three_voters_prints_what_its_page_shows(new_sandbox: Sandbox, options: Namespace, page: str) -> None:
    check(new_sandbox.start("--voters", "3"), page, options)


@pytest.mark.parametrize("page", [pytest.param(page, marks=[] if page in LONG else [pytest.mark.short]) for page in SHARING])
def test_an_example_prints_what_its_page_shows(sandbox: Sandbox, options: Namespace, page: str) -> None:
    check(sandbox, page, options)
