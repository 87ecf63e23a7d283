"""The releases that a cluster may come from. A new release is one more row."""

from typing import NamedTuple


class Release(NamedTuple):
    commit: str
    # The newest cluster version that it knows. `stored.py` and `unknown.py` derive from it what the release can hold.
    version: int
    # `ARITHMETIC` of its built-in engine. A resume is exact only between equal ones.
    arithmetic: int

    def __str__(self) -> str:
        return self.commit[:7]


RELEASES = [
    Release("9206a040f8ccc491d1516f1b226f0ca031d0e798", version=1, arithmetic=1),
    Release("80643d6f771a34bca5f6d24fed059fff30487121", version=5, arithmetic=1),
    Release("eb120766cd59711507d293d012a8a9b0cb01f2b4", version=10, arithmetic=1),
    Release("8bea6da7f65039199671d983897898c8b6eb69b3", version=21, arithmetic=2),
]
# The first release has no command that runs a voter or a sandbox, so `first_voter.rs` stands for it.
FIRST = RELEASES[0]
LATEST = RELEASES[-1]


def since(version: int) -> list[Release]:
    """The releases that know this cluster version."""
    return [release for release in RELEASES if release.version >= version]


def last_before(version: int) -> Release:
    """The newest release that does not know this cluster version."""
    return [release for release in RELEASES if release.version < version][-1]
