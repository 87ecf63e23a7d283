"""A sample is a `text` block of the manual that shows what commands print. `--rewrite` replaces it with real output."""

import difflib
import re
from dataclasses import dataclass
from pathlib import Path

from harness.tools import ROOT

DOCS = ROOT / "docs"
TEXT_BLOCK = r"```text\n(?P<text>.*?)^```"
UNCONFIRMED = "has not confirmed it"
# What differs between two runs, and the word that stands for it in a comparison.
VARYING = [
    (r"\b\d{4}-\d\d-\d\d([ T]\d\d(:\d\d)*(\.\d+)?Z?)?|\b\d\d:\d\d(:\d\d)?(\.\d+)?", "TIME"),
    (r"\b\d+(\.\d+)? ?(µs|ms|s|min|m)\b", "DURATION"),
    (r"\b(rk|rhj1|rha)_\w*…", "SECRET"),
    (r"(?<![0-9a-z])[0-9a-f]{8,}\b(-[0-9a-f]{4,}\b)*", "ID"),
    (r"\b[a-z2-7]{16}\b", "KEY-ID"),
    (r"\b127(\.(\d+|\*)){3}(:\d+)?", "ADDRESS"),
    (r"\brevision( =)? \d+|(?<=/files/)\d+", "REVISION"),
    # The node that has served a request.
    (r"\b[a-z]+-[a-z]+/n1 ", "NODE "),
    # The widths of columns.
    (r"(?<=\S) +", " "),
]
# For output that counts the requests or bytes of the last seconds.
COUNTS = [(r"\b\d+([.,]\d+)*\b", "NUMBER")]


def publishable(printed: str) -> str:
    """Without whole secrets, the lines that only a slow host causes, and spaces or empty lines at the ends."""
    printed = re.sub(rf"(?m)^(.* {UNCONFIRMED}.*|waiting: .*)\n", "", printed)
    printed = re.sub(r"\b(rk_\w{16}|rhj1_|rha_)\w{20,}", r"\1…", printed)
    return "".join(f"{line.rstrip()}\n" for line in printed.strip("\n").splitlines())


def comparable(text: str, rules: list[tuple[str, str]]) -> list[str]:
    for pattern, word in rules:
        text = re.sub(pattern, word, text)
    return text.splitlines()


@dataclass
class Sample:
    page: Path
    # Finds the sample in its page, as the group `text`.
    pattern: str
    rules: list[tuple[str, str]]
    is_ordered: bool = True

    def find(self) -> re.Match[str] | None:
        return re.search(self.pattern, self.page.read_text(), re.DOTALL | re.MULTILINE)

    def found(self) -> re.Match[str]:
        assert (match := self.find()), f"{self.page} lacks the sample {self.pattern}"
        return match

    def differences(self, printed: str) -> str:
        shown, real = (comparable(text, self.rules) for text in (self.found()["text"], publishable(printed)))
        if not self.is_ordered and sorted(shown) == sorted(real):
            return ""
        return "\n".join(difflib.unified_diff(shown, real, self.page.name, "real output", lineterm=""))

    def check(self, printed: str, may_rewrite: bool) -> None:
        if may_rewrite:
            match = self.found()
            self.page.write_text(match.string[:match.start("text")] + publishable(printed) + match.string[match.end("text"):])
        differences = self.differences(printed)
        assert not differences, f"if the real output is right, run `scripts/pytest tests/manual --rewrite`:\n{differences}"


def example(page: Path, has_counts: bool) -> Sample:
    """The page's first block of code, if that is `sh`, comes before the first section, and is followed by its output."""
    return Sample(page, rf"\A(?:(?!^```|^## ).)*```sh\n(?P<commands>(?:(?!^```).)*)```\n\n{TEXT_BLOCK}",
                  VARYING + COUNTS if has_counts else VARYING)


def fault(section: str, number: int = 0) -> Sample:
    """The `text` block with this number in a section of the runbook, counted from 0. Effects come in the order of their size."""
    within = r"(?:(?!^```text|^## ).)*"
    return Sample(DOCS / "operations.md", rf"^## {section}\n(?:{within}```text){{{number}}}{within}{TEXT_BLOCK}", VARYING + COUNTS,
                  is_ordered=False)
