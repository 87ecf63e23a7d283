"""A guard and an issuer that were removed, and the file from before that."""

from pathlib import Path

from .cluster import MixedCluster
from .roles import CommandLine
from .unknown import ISSUER

# From this cluster version on, voters remember such removals.
REMEMBERED_SINCE = 22


def add_and_remove(cluster: MixedCluster, command_line: CommandLine) -> Path:
    """Returns the file from before the removal. Its stem is the name of both resources."""
    name = f"removed-{next(cluster.numbers)}"
    command_line.apply({"guard": [{"name": name, "patterns": ["secret"]}], "issuer": [ISSUER | {"name": name, "url": f"{ISSUER['url']}/{name}"}]})
    file = cluster.directory / f"{name}.toml"
    file.write_text(command_line.run("get", f"guard/{name}", f"issuer/{name}"))
    for kind in "guard", "issuer":
        command_line.run(kind, "remove", name, "--yes")
    return file


def assert_brought_back(command_line: CommandLine, file: Path, *options: str) -> None:
    command_line.run("apply", "-f", file, "--yes", *options)
    assert command_line.run("get", "guard", "issuer").count(f'name = "{file.stem}"') == 2, f"{file.stem} is not back"


def assert_only_restored(cluster: MixedCluster, command_line: CommandLine, file: Path) -> None:
    """For a removal after the version was raised. The file needs `--restore` if the new binary has that version."""
    if cluster.newest_version() < REMEMBERED_SINCE:
        assert_brought_back(command_line, file)
        return
    said = command_line.rejection("apply", "-f", file, "--yes")
    for kind in "guard", "issuer":
        assert f"{kind}/{file.stem}: was removed at revision" in said, said
    assert f'"{file.stem}"' not in command_line.run("get", "guard", "issuer"), f"{file.stem} is back"
    assert_brought_back(command_line, file, "--restore")
