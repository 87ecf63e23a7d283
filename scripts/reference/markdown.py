"""What the pages share."""

import re
from collections.abc import Iterable


def text(plain: str) -> str:
    """One line, in which `<`, `*` and `|` mean themselves."""
    parts = " ".join(plain.split()).split("`")
    parts[::2] = [re.sub(r"([<*])", r"\\\1", part) for part in parts[::2]]
    return "`".join(parts).replace("|", "\\|")


def table(headings: list[str], rows: Iterable[Iterable[str]]) -> str:
    lines = ["| " + " | ".join(cells) + " |\n" for cells in rows]
    return f"\n| {' | '.join(headings)} |\n{'|---' * len(headings)}|\n" + "".join(lines) if lines else ""
