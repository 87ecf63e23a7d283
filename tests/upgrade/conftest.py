"""The clusters of these cases. Each case names its `release` with `pytest.mark.parametrize`."""

from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from .cluster import MixedCluster
from .releases import Release


def pytest_make_parametrize_id(val: object) -> str | None:
    return str(val) if isinstance(val, Release) else None


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, None, None]:
    """Judges the chat requests as a part of the case. In its teardown, the logs would be gone."""
    yield
    if cluster := getattr(item, "funcargs", {}).get("mixed"):
        cluster.requests.close()


@pytest.fixture
def mixed(release: Release, pytestconfig: pytest.Config, directory: Path) -> Iterator[MixedCluster]:
    """A cluster whose processes are all old, under chat requests of which none may fail."""
    with MixedCluster(release, pytestconfig.option.binary.resolve(), directory) as cluster:
        cluster.found()
        with cluster.start_requests():
            yield cluster


@pytest.fixture
def raised(mixed: MixedCluster) -> MixedCluster:
    """The same cluster with the newest version. Only its first edge and its first agent are still old."""
    mixed.replace([*mixed.voters, *mixed.edges[1:], *mixed.agents[1:]], mixed.new)
    mixed.try_to_raise_version()
    return mixed
