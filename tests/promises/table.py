"""Collects the cells of a table, prints it, and compares it with the list of cells that are known to fail."""

import threading
import time
import tomllib
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple, TypeVar

HERE = Path(__file__).parent
FAILING = HERE / "failing.toml"
# A promise such as "it never reaches the server" holds for a while even where it is broken. A listed cell gets this
# long to fail, so that a slow machine does not report it as mended.
LISTED_FAILS_WITHIN_SECONDS = 30

Item = TypeVar("Item")
Result = TypeVar("Result")


class Cell(NamedTuple):
    row: str
    # `RULE: CHECK` or `EVENT: CHECK`. The printed table has one column for all checks of a rule or an event.
    check: str

    def __str__(self) -> str:
        return f"{self.row} × {self.check}"


@dataclass(frozen=True)
class Exempt:
    """Why a check does not apply to a row."""

    reason: str


def because(reason: str, *checks: str) -> dict[str, str]:
    """The `exempt` of a row to which these checks do not apply."""
    return dict.fromkeys(checks, reason)


def listed_cells(text: str) -> dict[Cell, str]:
    """The cells in a version of `failing.toml`, each with the name of its finding."""
    findings = tomllib.loads(text)
    return {Cell(row, check): name for name, finding in findings.items() for row in finding["rows"] for check in finding["checks"]}


def product_rows(name: str) -> list[str]:
    """The rows that `edge/src/promises.rs` has derived from the product's types."""
    return [line for line in (HERE / name).read_text().splitlines() if not line.startswith("#")]


def concurrently(act: Callable[[Item], Result], items: Iterable[Item], threads: int = 8) -> list[Result]:
    """Raises the exceptions of all items, and not only the first."""
    with ThreadPoolExecutor(threads) as pool:
        futures = [pool.submit(act, item) for item in items]
    errors = [error for future in futures if (error := future.exception())]
    if errors:
        raise BaseExceptionGroup("concurrent steps have failed", errors)
    return [future.result() for future in futures]


class Table:
    def __init__(self, title: str, rows: Iterable[str], checks: Iterable[str], listed: dict[Cell, str] | None = None) -> None:
        self.title = title
        self.rows = list(rows)
        self.checks = list(checks)
        self.listed = listed_cells(FAILING.read_text()) if listed is None else listed
        # What is wrong with each cell that has been tried. `None` if it holds.
        self.results: dict[Cell, str | Exempt | None] = {}
        self.lock = threading.Lock()

    def note(self, cell: Cell, result: str | Exempt | None) -> None:
        with self.lock:
            assert cell not in self.results, f"{cell} has two results"
            self.results[cell] = result

    def judge(self, cell: Cell, find_fault: Callable[[], str | None]) -> None:
        """Notes the result of `find_fault`, which may be called several times. An exception is a fault of this cell."""
        end = time.monotonic() + (LISTED_FAILS_WITHIN_SECONDS if cell in self.listed else 0)
        while (fault := fault_or_exception(find_fault)) is None and time.monotonic() < end:
            time.sleep(0.2)
        self.note(cell, fault)

    def problems(self) -> list[str]:
        problems = []
        for cell in (Cell(row, check) for row in self.rows for check in self.checks):
            result = self.results.get(cell)
            if cell not in self.results:
                problems.append(f"{cell}: it is neither tried nor exempt")
            elif cell not in self.listed and isinstance(result, str):
                problems.append(f"{cell}: {result}")
            elif cell in self.listed and not isinstance(result, str):
                problems.append(f"{cell}: it no longer fails, so remove it from {FAILING.name}")
            elif isinstance(result, str) and result.startswith(BROKEN):
                # Otherwise a test that cannot run would hide behind the list.
                problems.append(f"{cell}: {result}")
        return problems

    def __str__(self) -> str:
        columns = list(dict.fromkeys(check.partition(":")[0] for check in self.checks))
        failing = [cell for cell, result in self.results.items() if isinstance(result, str)]
        findings = sorted({self.listed[cell] for cell in failing if cell in self.listed})
        lines = [[self.title, *columns], *([row, *(self.mark(row, column, findings) for column in columns)] for row in self.rows)]
        widths = [max(map(len, column)) for column in zip(*lines)]
        text = ["  ".join(word.ljust(width) for word, width in zip(line, widths)).rstrip() for line in lines]
        exempt = sum(isinstance(result, Exempt) for result in self.results.values())
        held = len(self.results) - exempt - len(failing)
        text.append(f"{held} checks hold (ok), {exempt} do not apply (-), and {len(failing)} fail:")
        text += [f"  F{number} {finding}" for number, finding in enumerate(findings, 1)]
        return "\n".join(text)

    def mark(self, row: str, column: str, findings: list[str]) -> str:
        cells = [Cell(row, check) for check in self.checks if check.partition(":")[0] == column]
        if any(cell not in self.results for cell in cells):
            return "?"
        failing = [cell for cell in cells if isinstance(self.results[cell], str)]
        if any(cell not in self.listed for cell in failing):
            return "FAILS"
        if failing:
            return ",".join(sorted({f"F{findings.index(self.listed[cell]) + 1}" for cell in failing}))
        return "ok" if any(self.results[cell] is None for cell in cells) else "-"

    def assert_as_listed(self) -> None:
        print(self)
        problems = self.problems()
        assert not problems, "\n".join(problems)


BROKEN = "it could not be tried"


def fault_or_exception(find_fault: Callable[[], str | None]) -> str | None:
    try:
        return find_fault()
    except Exception as error:
        return f"{BROKEN}: {error!r}"[:400]
