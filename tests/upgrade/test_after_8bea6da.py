"""The features from cluster version 22 on, beside processes and a command line that know none of them."""

import pytest

from .cluster import MixedCluster
from .releases import last_before
from .removals import REMEMBERED_SINCE, add_and_remove, assert_brought_back, assert_only_restored
from .roles import REGIONS, assert_same_state

pytestmark = [pytest.mark.upgrade, pytest.mark.alone, pytest.mark.parametrize("release", [last_before(REMEMBERED_SINCE)])]


def test_no_voter_remembers_a_removed_guard_or_issuer_before_the_version_is_raised(mixed: MixedCluster) -> None:
    """A voter that did would differ from the old ones, and could not roll back."""
    files = []
    for voter in mixed.voters:
        mixed.replace([voter], mixed.new)
        files.append(add_and_remove(mixed, mixed.new.via(voter.region)))
        assert_same_state(mixed.voters)
        for region in REGIONS:
            assert_brought_back(mixed.new.via(region), add_and_remove(mixed, mixed.old.via(region)))
    for voter, file in zip(mixed.voters, files):
        mixed.replace([voter], mixed.old)
        assert_same_state(mixed.voters)
        assert_brought_back(mixed.new.via(voter.region), file)
    mixed.check()


def test_an_old_file_brings_back_no_guard_or_issuer_after_the_version_is_raised(raised: MixedCluster) -> None:
    files = [add_and_remove(raised, command_line) for command_line in (raised.old, raised.new, raised.new)]
    assert_only_restored(raised, raised.new, files[0])
    # The removals are on disk.
    raised.replace(raised.voters, raised.new)
    assert_only_restored(raised, raised.new, files[1])
    if raised.newest_version() >= REMEMBERED_SINCE:
        # The old command line does not ask for such removals, so the voters must reject its write.
        said = raised.old.rejection("apply", "-f", files[2], "--yes")
        assert f"issuer/{files[2].stem}" in said and "removed" in said
    raised.check()
    assert_same_state(raised.voters)
    raised.assert_no_update_was_rejected()
