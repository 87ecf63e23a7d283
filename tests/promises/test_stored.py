"""The second table: everything that is stored, against every event. `--row TEXT` tries only the things whose name contains the text."""

from argparse import Namespace
from collections.abc import Callable
from pathlib import Path

import pytest
from harness import Cluster

from .events import EVENTS, Scene
from .places import PLACES, unknown_places
from .table import Cell, Exempt, Table, concurrently, product_rows
from .things import ERASURES, NARROWED, NEW_EDGES, RESTARTS, RESTORES, STORE_CHANGES, THINGS, VARIANTS
from .world import World

CHECKS = [*RESTARTS, *RESTORES, *ERASURES, *STORE_CHANGES, NARROWED, *NEW_EDGES]


@pytest.mark.short
def test_everything_that_the_product_stores_has_a_row() -> None:
    assert sorted(thing.name for thing in THINGS) == sorted(product_rows("stored.txt"))
    assert {check for thing in THINGS + VARIANTS for check in thing.exempt} <= set(CHECKS)
    assert {row for places in PLACES.values() for row in places.values() if row} <= {thing.name for thing in THINGS + VARIANTS}


@pytest.mark.short
def test_what_is_stored_stays_and_what_is_erased_is_gone(directory: Path, options: Namespace) -> None:
    things = [thing for thing in THINGS + VARIANTS if options.row in thing.name]
    table = Table("Stored", [thing.name for thing in things], CHECKS)
    for thing in things:
        for check, reason in thing.exempt.items():
            table.note(Cell(thing.name, check), Exempt(reason))

    def run(event: Callable[[Scene], None]) -> None:
        (own := directory / event.__name__).mkdir()
        with Cluster(options.binary.resolve(), own) as cluster:
            world = World(cluster)
            event(Scene(world, things, table))
            assert not unknown_places(world)

    # Events often wait for the timers of edges. More clusters than this would starve each other on two cores.
    concurrently(run, EVENTS, 3)
    table.assert_as_listed()
