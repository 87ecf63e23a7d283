"""Voters of the first release are replaced, and can return to their data until the cluster version is raised."""

import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import throughout

from .first_cluster import FirstCluster
from .roles import COMPARE_SECONDS, STOP_SECONDS_MAX, Role, start, stop

pytestmark = [pytest.mark.upgrade, pytest.mark.alone]


@pytest.fixture
def first(pytestconfig: pytest.Config, directory: Path) -> Iterator[FirstCluster]:
    with FirstCluster(pytestconfig.option.binary.resolve(), directory) as cluster:
        start(cluster.voters, cluster.old)
        cluster.check()
        yield cluster


def test_voters_of_9206a04_are_replaced_roll_back_and_reject_newer_data(first: FirstCluster) -> None:
    """One case, because each step must work on the data that the steps before it have left."""
    replace_under_writes(first)
    for voter in first.voters:
        roll_back_and_return(first, voter)
    version = raise_version(first, held_back_by=[])
    for voter in first.voters:
        assert_newer_data_is_rejected(first, voter, version)

    def works() -> bool:
        first.check()
        return True

    throughout("the voters agree", works, COMPARE_SECONDS)


def replace_under_writes(cluster: FirstCluster) -> None:
    """No write fails or is lost."""
    is_over = threading.Event()

    def write() -> None:
        while not is_over.is_set():
            cluster.write()

    before = len(cluster.written)
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            for voter in cluster.voters:
                cluster.replace(voter, cluster.new)
        finally:
            is_over.set()
        writing.result()
    assert len(cluster.written) > before
    cluster.check()


def roll_back_and_return(cluster: FirstCluster, voter: Role) -> None:
    """The old voter works among new ones: it gets a snapshot, follows, leads and restarts. It holds back the version."""
    cluster.outrun(voter)
    start([voter], cluster.old)
    cluster.check()
    raise_version(cluster, held_back_by=[f"{voter.region}/c1"])
    cluster.make_leader(voter)
    cluster.check()
    raise_version(cluster, held_back_by=[f"{voter.region}/c1"])
    for binary in cluster.old, cluster.new:
        cluster.replace(voter, binary)
        cluster.check()


def raise_version(cluster: FirstCluster, held_back_by: list[str]) -> int:
    """Tries to raise version 1, which only succeeds if no voter holds it back. Returns the version afterwards."""
    done = cluster.attempt("cluster", "raise-version", "--json")
    assert done.returncode == (1 if held_back_by else 0), done
    raised = json.loads(done.stdout)
    assert raised["before"] == 1
    assert raised["held_back_by"] == held_back_by
    assert (raised["now"] == 1) == bool(held_back_by)
    return int(raised["now"])


def assert_newer_data_is_rejected(cluster: FirstCluster, voter: Role, version: int) -> None:
    """The first release exits and changes no file, so that the new one starts again."""
    def files() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in (voter.config.parent / "data").rglob("*") if path.is_file()}

    stop([voter])
    before = files()
    logged = len(voter.process.log.read_text())
    voter.launch(cluster.old)
    assert voter.process.child.wait(STOP_SECONDS_MAX) != 0
    assert f"its format is {version}, and this release reads 1" in voter.process.log.read_text()[logged:]
    assert files() == before
    start([voter], cluster.new)
    cluster.check()
