"""A page for each command, from what `--help` prints."""

import re
from collections.abc import Callable

from markdown import table, text

Run = Callable[..., str]
# Nearly all commands have these, so the index explains them once.
COMMON = {"--context <FILE>": "Context file of the cluster", "--data <DIR>": "Data directory of the sandbox", "--json": "Print JSON with stable"}


def sections(printed: str) -> tuple[str, str, dict[str, str]]:
    """The description, the usage, and the text below each heading."""
    about, rest = printed.split("\nUsage: ", 1)
    usage, *parts = re.split(r"\n\n(\S[^\n]*):\n", rest)
    return about.strip(), usage.strip(), dict(zip(parts[::2], parts[1::2]))


def items(section: str) -> list[tuple[str, str]]:
    """Names begin in the first seven columns. Their descriptions follow after two spaces, or on deeper lines."""
    found = re.findall(r"(?m)^ {2,6}(\S+(?: \S+)*)(.*(?:\n(?: {7}.*|\s*$))*)", section)
    return [(name, about) for name, about in found if name not in ("-h, --help", "help")]


def prose(about: str) -> str:
    paragraphs = about.split("\n\n")
    is_laid_out = [bool(re.search(r"(?m)^  |^rhumb .*\\$", paragraph)) for paragraph in paragraphs]
    return "\n\n".join(f"```text\n{paragraph}\n```" if is_code else text(paragraph) for paragraph, is_code in zip(paragraphs, is_laid_out))


def command(rhumb: Run, words: list[str]) -> str:
    about, usage, parts = sections(rhumb(*words, "--help"))
    page = f"{'#' * min(len(words), 2)} rhumb {' '.join(words)}\n\n{prose(about)}\n\n```text\n{usage}\n```\n"
    below, common = [name for name, _ in items(parts.pop("Commands", ""))], []
    for heading, section in parts.items():
        if heading.startswith("Example"):
            page += f"\n```sh\n{re.sub('(?m)^  ', '', section.rstrip())}\n```\n"
            continue
        own = [(name, it) for name, it in items(section) if not text(it).startswith(COMMON.get(name, "\0"))]
        common += [f"`{name.split()[0]}`" for name, it in items(section) if (name, it) not in own]
        page += table([heading, "Meaning"], ([text(f"`{name}`"), text(it)] for name, it in own))
    if common:
        page += f"\n[Common options](../commands.md#common-options): {', '.join(common)}\n"
    return page + "".join("\n" + command(rhumb, [*words, name]) for name in below)


def groups(rhumb: Run) -> dict[str, list[tuple[str, str]]]:
    return {heading: items(section) for heading, section in sections(rhumb("--help"))[2].items() if heading not in ("Examples", "Options")}


def pages(rhumb: Run) -> dict[str, str]:
    return {name: command(rhumb, [name]) for group in groups(rhumb).values() for name, _ in group}


def index(rhumb: Run) -> str:
    page = (
        "# Commands\n\nThese pages have what `--help` prints. Every noun takes the same verbs: `create` or `add`, `list`, `show`, "
        "`set`, and `remove` or `delete`. If a noun lacks a verb, the error says what to do instead. The spellings of earlier "
        "releases work too, and so do usual guesses such as `--rpm`; in scripts, use the spellings of these pages.\n"
    )
    for heading, group in groups(rhumb).items():
        page += table([heading, "Purpose"], ([f"[`rhumb {name}`](commands/{name}.md)", text(about)] for name, about in group))
    common = [[f"`{name}`", text(about)] for name, about in items(sections(rhumb("tenant", "list", "--help"))[2]["Options"]) if name in COMMON]
    more = [["`-h, --help`", "Print help"], ["`-V, --version`", "Print the release; only without a command"]]
    return page + "\n## Common options\n" + table(["Option", "Meaning"], common + more)
