"""Each process is replaced and rolled back while chat requests run, and what the old release has stored keeps working."""

import pytest

from . import stored
from .cluster import MixedCluster
from .releases import LATEST, RELEASES
from .removals import add_and_remove, assert_brought_back, assert_only_restored
from .roles import assert_same_state, start, stop
from .unknown import assert_new_writes_are_rejected

pytestmark = [pytest.mark.upgrade, pytest.mark.alone]


@pytest.mark.parametrize("release", RELEASES[1:])
def test_each_process_is_replaced_starts_offline_and_rolls_back(mixed: MixedCluster) -> None:
    stored.store_all(mixed)
    mixed.check()
    for turn in range(3):
        # Each of the three is in another region, so that each pair of releases meets.
        mixed.replace([mixed.edges[turn], mixed.agents[turn - 1], mixed.voters[turn - 2]], mixed.new)
        mixed.check()
        assert_new_writes_are_rejected(mixed)
        if turn < 2:
            mixed.try_to_raise_version()

    # Without voters, edges and agents start from what the other release has saved.
    stop(mixed.voters)
    for release in mixed.old, mixed.new:
        mixed.replace([*mixed.edges, *mixed.agents], release)
        mixed.check_stored()
    start(mixed.voters, mixed.new.binary)
    mixed.check()

    mixed.replace(mixed.roles, mixed.old)
    mixed.check()

    mixed.replace(mixed.roles, mixed.new)
    mixed.try_to_raise_version()
    mixed.check()
    assert_same_state(mixed.voters)


@pytest.mark.short
@pytest.mark.parametrize("release", [LATEST])
def test_the_latest_release_is_upgraded_by_the_shortest_path(mixed: MixedCluster) -> None:
    """Every process is replaced once. One of each role also rolls back and returns."""
    mixed.stored += [stored.guard(mixed), stored.issuer(mixed), stored.batches(mixed)]
    voter = mixed.voters[0]
    subscribers = [mixed.edges[0], mixed.agents[1]]
    mixed.replace([*mixed.voters, *subscribers], mixed.new)
    removed = add_and_remove(mixed, mixed.new)
    mixed.check(["eu-west"])

    stop(mixed.voters)
    mixed.replace(subscribers, mixed.old)
    mixed.check_stored()
    voter.launch(mixed.old.binary)
    start(mixed.voters[1:], mixed.new.binary)
    mixed.check([voter.region])
    assert_brought_back(mixed.new, removed)
    assert_new_writes_are_rejected(mixed)
    mixed.try_to_raise_version()

    stop(mixed.voters)
    mixed.replace([*mixed.edges, *mixed.agents], mixed.new)
    start(mixed.voters, mixed.new.binary)
    mixed.try_to_raise_version()
    assert_only_restored(mixed, mixed.new, add_and_remove(mixed, mixed.new))
    mixed.check(["ap-south"])
    mixed.assert_no_update_was_rejected()
