"""The options, markers and fixtures of all suites. pytest.ini loads it, and describes the markers."""

import fcntl
import os
import random
import sys
import tempfile
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import TypeVar

import pytest

from . import Cluster, Process, Sandbox, kubernetes
from .tools import ROOT

Report = TypeVar("Report", pytest.TestReport, pytest.CollectReport)
DIRECTORY = pytest.StashKey[Path]()
ON_REQUEST = ["vllm", "sglang", "stores", "upgrade"]
LOG_LINES = 12


def pytest_addoption(parser: pytest.Parser) -> None:
    add = parser.getgroup("rhumb").addoption
    add("--binary", type=Path, default=os.environ.get("RHUMB") or ROOT / "target/debug/rhumb", help="default: $RHUMB, or target/debug/rhumb")
    # Workers inherit the variable, so that a run has one seed.
    seed = os.environ.setdefault("RHUMB_TEST_SEED", str(random.randrange(10**6)))
    add("--seed", type=int, default=seed, help="repeats the chunks of the strict servers")
    add("--row", default="", help="only the dialects or dependencies whose name contains this")
    add("--costly-mib", type=int, default=4, help="the size of the costliest requests in the table of ways in; at most 31")
    add("--healthy-seconds", type=int, default=3, help="how long a cluster with every feature must have no finding")
    add("--streams", type=int, default=40, help="streams in all, while engines are killed or stopped")
    add("--at-once", type=int, default=8, help="how many of them run concurrently")
    add("--kills", type=int, default=1, help="how often an engine is killed or stopped")
    add("--rewrite", action="store_true", help="replaces the samples of output in the manual with what is really printed")
    add("--pictures", type=Path, metavar="DIR", help="saves each page of the console that is checked")


def pytest_report_header(config: pytest.Config) -> str:
    return f"rhumb: --binary {config.option.binary} --seed {config.option.seed}"


@pytest.fixture
def options(pytestconfig: pytest.Config) -> object:
    return pytestconfig.option


@pytest.fixture
def directory(request: pytest.FixtureRequest) -> Iterator[Path]:
    """A failure shows the logs in it. `tmp_path` is too long for the address of a Unix socket."""
    with tempfile.TemporaryDirectory(prefix="rhumb-") as path:
        request.node.stash[DIRECTORY] = Path(path)
        yield Path(path)


@pytest.fixture
def new_sandbox(pytestconfig: pytest.Config, directory: Path) -> Iterator[Sandbox]:
    """A sandbox that the case starts, with its own options."""
    with Sandbox(pytestconfig.option.binary.resolve(), directory) as sandbox:
        yield sandbox


@pytest.fixture
def sandbox(new_sandbox: Sandbox) -> Sandbox:
    """A running sandbox with the one region us-east."""
    return new_sandbox.start()


@pytest.fixture(scope="module")
def shared_sandbox(request: pytest.FixtureRequest) -> Iterator[Sandbox]:
    """A sandbox that a fixture of the file starts once for all its cases. The marker `xdist_group` keeps them in one worker."""
    with tempfile.TemporaryDirectory(prefix="rhumb-") as path, Sandbox(request.config.option.binary.resolve(), Path(path)) as sandbox:
        request.node.stash[DIRECTORY] = sandbox.directory
        yield sandbox


@pytest.fixture
def new_cluster(pytestconfig: pytest.Config, directory: Path) -> Iterator[Cluster]:
    """A cluster that the case starts, with its own variables and settings."""
    with Cluster(pytestconfig.option.binary.resolve(), directory) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def shared_cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Like `shared_sandbox`."""
    with tempfile.TemporaryDirectory(prefix="rhumb-") as path, Cluster(request.config.option.binary.resolve(), Path(path)) as cluster:
        request.node.stash[DIRECTORY] = cluster.directory
        yield cluster


@pytest.fixture
def cluster(new_cluster: Cluster) -> Cluster:
    """A running voter and edge, which other hosts can join."""
    return new_cluster.start()


@pytest.fixture(autouse=True)
def turn(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Makes a case with the marker `alone` wait for those of the other workers, and them for it."""
    base = tmp_path_factory.getbasetemp()
    with open((base.parent if hasattr(request.config, "workerinput") else base) / "turn", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX if request.node.get_closest_marker("alone") else fcntl.LOCK_SH)
        yield


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if marker := metafunc.definition.get_closest_marker("engines"):
        marks = {"vllm": [pytest.mark.vllm, pytest.mark.alone], marker.kwargs.get("short", ""): [pytest.mark.short]}
        marks |= dict.fromkeys(["sglang", "sglang-turns", "sglang-opened-turns"], [pytest.mark.sglang, pytest.mark.alone])
        metafunc.parametrize("kind", [pytest.param(kind, marks=marks.get(kind, [])) for kind in marker.args])


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    unwanted = [name for name in ON_REQUEST if name not in config.option.markexpr]
    items[:] = [item for item in items if not any(map(item.get_closest_marker, unwanted))]


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Runs a case with the marker `isolated` in another pytest, since only a new process can enter the namespaces.

    Its fixtures are set up here too, so it should take `new_cluster`, which starts nothing."""
    if not (marker := pyfuncitem.get_closest_marker("isolated")) or kubernetes.ISOLATED in os.environ:
        return None
    for install in marker.kwargs.get("needs", []):
        install()
    option = pyfuncitem.config.option
    command = [sys.executable, "-m", "pytest", "-n0", "--no-header", "--config-file", ROOT / "pytest.ini", "-m", option.markexpr,
               f"--binary={option.binary}", f"--seed={option.seed}", f"{pyfuncitem.path}::{pyfuncitem.name}"]
    with tempfile.NamedTemporaryFile("r") as output:
        process = Process(kubernetes.isolated(command), Path(output.name))
        try:
            status = process.child.wait()
        finally:
            process.end()
        print(output.read())
    assert status == 0, "it has failed in its namespaces; see the output"
    return True


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = without_skip((yield))
    directories = [node.stash[DIRECTORY] for node in item.listchain() if DIRECTORY in node.stash]
    if report.failed and directories:
        # The case's own directory, or else that of its file's shared sandbox.
        path = directories[-1]
        for log in sorted(path.rglob("*.log")):
            lines = log.read_text(errors="replace").splitlines()[-LOG_LINES:]
            report.sections.append((str(log.relative_to(path)), "\n".join(line[:260] for line in lines)))
        if report.when == "call" and (cluster := getattr(item, "funcargs", {}).get("new_cluster")):
            report.sections.append(("rhumb deployment explain", cluster.attempt("deployment", "explain").stdout))
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return without_skip((yield))


def without_skip(report: Report) -> Report:
    """A case that is skipped, or expected to fail, proves nothing, so its suite must not be green."""
    if report.skipped:
        reason = vars(report).pop("wasxfail", report.longrepr)
        report.outcome, report.longrepr = "failed", f"a skipped case fails its suite: {reason}"
    return report
