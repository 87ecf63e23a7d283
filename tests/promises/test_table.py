"""The list of failing cells can only shrink, and a table names every cell that differs from it."""

import subprocess

import pytest

from . import test_stored, test_ways_in, things, ways
from .table import FAILING, Cell, Exempt, Table, listed_cells

pytestmark = pytest.mark.short


def git(*arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=FAILING.parent, capture_output=True, text=True, check=True).stdout


def test_no_cell_was_added_to_the_list() -> None:
    now = listed_cells(FAILING.read_text()).keys()
    commits = git("log", "--format=%h", "--", FAILING.name).split()
    assert commits
    for commit in commits:
        added = now - listed_cells(git("show", f"{commit}:./{FAILING.name}")).keys()
        assert not added, f"these were not listed in {commit}, so mend them: {', '.join(map(str, sorted(added)))}"


def test_every_listed_cell_is_in_a_table() -> None:
    tables = [(ways.WAYS + ways.VARIANTS, test_ways_in.CHECKS), (things.THINGS + things.VARIANTS, test_stored.CHECKS)]
    cells = {Cell(row.name, check) for rows, checks in tables for row in rows for check in checks}
    assert listed_cells(FAILING.read_text()).keys() <= cells


def test_a_table_names_each_cell_that_differs_from_the_list() -> None:
    results = {"holds": None, "exempt": Exempt("no reason"), "known": "wrong", "new": "wrong", "mended": None}
    listed = {Cell(row, "rule"): "a finding" for row in ("known", "mended", "broken")}
    table = Table("Row", [*results, "broken", "forgotten"], ["rule"], listed)
    for row, result in results.items():
        table.note(Cell(row, "rule"), result)
    table.judge(Cell("broken", "rule"), lambda: str(1 / 0))
    assert [problem.split()[0] for problem in table.problems()] == ["new", "mended", "broken", "forgotten"]
    assert [line.split()[1] for line in str(table).splitlines()[1:8]] == ["ok", "-", "F1", "FAILS", "ok", "F1", "?"]
