"""Pages from the source: error codes and packages."""

import re
import sys
import tomllib
from pathlib import Path

from markdown import table, text


def errors(root: Path) -> str:
    for file in (root / "edge/src").rglob("*.rs"):
        source = file.read_text().partition("#[cfg(test)]")[0]
        unlisted = re.search(r'(?:REQUEST|SERVER|_error"), "(\w+)"\)', source)
        # The admin port is not for clients.
        if unlisted and "admin" not in str(file.relative_to(root)) and file.name != "tests.rs":
            sys.exit(f"{file}: add {unlisted[1]} to proto/openai/src/error/code.rs")
    found = re.findall(r'((?:/// .*\n)+)pub const \w+: &str = "(\w+)"', (root / "proto/openai/src/error/code.rs").read_text())
    rows = [(*comment.replace("/// ", "").split(": ", 1), code) for comment, code in found]
    return ("# Error codes\n\nThe `code` of [errors that clients get](api.md#errors). An engine's own 4xx is passed on, so other codes are possible.\n"
            "Operators find the cause of a 503 with [the runbook](../operations.md#requests-fail).\n"
            + table(["Status", "`code`", "Meaning"], ([status, f"`{code}`", text(about)] for status, about, code in rows)))


def packages(root: Path) -> str:
    rows = []
    for directory, is_pure in sorted(re.findall(r'\(\s*"[\w-]+",\s*"([\w./-]*)",\s*(true|false),', (root / "tests/tidy.rs").read_text())):
        about = tomllib.loads((root / directory / "Cargo.toml").read_text())["package"]["description"]
        rows.append([f"`{directory or '.'}`", "yes" * (is_pure == "true"), text(about.removesuffix("; pure"))])
    return ("# Packages\n\n`tests/tidy.rs` says which package may use which, and enforces it. A pure one has no clock, randomness, sockets, tokio or logs:\n"
            "callers pass time and seeds, so the simulator runs the same code as the edges.\n" + table(["Directory", "Pure", "Job"], rows))
