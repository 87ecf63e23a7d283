#!/usr/bin/env python3
"""Keeps what tests install in $RHUMB_CACHE (default ~/.cache/rhumb), so that each checkout finds it.

  scripts/cache.py NAME KEY COMMAND…     runs `COMMAND… DIRECTORY` unless that was done for KEY; prints the directory
  scripts/cache.py --pip NAME PACKAGE…   the same for a virtual environment with these packages
  scripts/cache.py --conda NAME PACKAGE  the same for a package of conda-forge

An entry is NAME/HASH-OF-KEY. It counts once its stamp, a file with the same name and `.used`, exists. The whole cache
can be deleted whenever no test runs.
"""

import fcntl
import functools
import hashlib
import os
import shutil
import subprocess
import sys
import time
import venv
from collections.abc import Callable
from pathlib import Path

CACHE = Path(os.environ.get("RHUMB_CACHE") or Path.home() / ".cache/rhumb").resolve()
# For each name: enough to switch between two branches.
ENTRIES_KEPT = 2
# Longer than any run uses an entry, so that no run loses one to another.
IN_USE_SECONDS = 2 * 60 * 60
NODE_VERSION = 26


class CannotInstall(Exception):
    """Its message names the entry."""


def cached(name: str, key: object, install: Callable[[Path], object]) -> Path:
    """The directory that `install` has filled for this key. It is empty at first, and never moves."""
    entry = entry_of(name, key)
    entry.parent.mkdir(parents=True, exist_ok=True)
    with open(entry.parent / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        stamp = entry.with_suffix(".used")
        if not (stamp.exists() and entry.exists()):
            print(f"installing {name} in {entry}", file=sys.stderr, flush=True)
            stamp.unlink(missing_ok=True)
            shutil.rmtree(entry, ignore_errors=True)
            entry.mkdir()
            try:
                install(entry)
            except (OSError, subprocess.CalledProcessError) as error:
                raise CannotInstall(f"cannot install {name}: {error}") from error
        stamp.touch()
        prune(name)
    return entry


def entry_of(name: str, key: object) -> Path:
    return CACHE / name / hashlib.sha256(str(key).encode()).hexdigest()[:16]


def stamps(name: str) -> list[Path]:
    """The stamps of the complete entries, most recently used first."""
    return sorted((CACHE / name).glob("*.used"), key=lambda stamp: stamp.stat().st_mtime, reverse=True)


def prune(name: str) -> None:
    for stamp in stamps(name)[ENTRIES_KEPT:]:
        if time.time() - stamp.stat().st_mtime > IN_USE_SECONDS:
            stamp.unlink()
    # Also what an interrupted run has left.
    for entry in (CACHE / name).iterdir():
        if entry.is_dir() and not entry.with_suffix(".used").exists():
            shutil.rmtree(entry, ignore_errors=True)


def environment(name: str, key: object, install: Callable[[Path], object]) -> Path:
    """A virtual environment, whose interpreter `install` gets. It only works with the Python that created it."""

    def create(entry: Path) -> None:
        venv.create(entry, with_pip=True)
        install(entry / "bin/python")

    return cached(name, (key, sys.version, sys.base_prefix), create)


def pip(name: str, *packages: str) -> Path:
    """A virtual environment with these packages."""
    return environment(name, packages, lambda python: pip_install(python, *packages))


def pip_install(python: Path, *arguments: object) -> None:
    run(python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *arguments)


def conda(name: str, packages: str) -> Path:
    """An environment with packages of conda-forge, which are separated by spaces."""

    def create(entry: Path) -> None:
        program = next(filter(None, map(shutil.which, ["micromamba", "mamba", "conda"])), None)
        if not program:
            raise FileNotFoundError("it needs micromamba or conda on PATH")
        # It rejects a directory that it has not created.
        entry.rmdir()
        run(program, "create", "-qy", "-p", entry, "-c", "conda-forge", *packages.split())

    return cached(name, packages, create)


@functools.cache
def node() -> Path:
    """Node.js: this machine's if it is new enough, or else conda-forge's."""
    if program := shutil.which("node"):
        version = subprocess.check_output([program, "--version"], text=True)
        if int(version.removeprefix("v").partition(".")[0]) >= NODE_VERSION:
            return Path(program)
    return conda(f"node-{NODE_VERSION}", f"nodejs={NODE_VERSION}") / "bin/node"


def npm(name: str, *packages: str) -> Path:
    """A `node_modules` with these packages."""
    return cached(name, packages, lambda entry: run_npm(entry, "install", *packages)) / "node_modules"


def run_npm(directory: Path, *arguments: str) -> None:
    # npm takes the first Node.js in PATH.
    path = f"PATH={node().parent}{os.pathsep}{os.environ['PATH']}"
    run("env", path, "npm", *arguments, "--prefix", directory, "--ignore-scripts", "--no-audit", "--no-fund")


def debian(name: str, packages: list[str]) -> Path:
    """The files of these Debian packages. They are only unpacked, since installing a server would start it."""

    def unpack(entry: Path) -> None:
        subprocess.run(["apt-get", "download", "-qq", *packages], check=True, cwd=entry, stdout=sys.stderr)
        for package in entry.glob("*.deb"):
            run("dpkg", "-x", package, entry)
            package.unlink()

    return cached(name, packages, unpack)


def run(*command: object) -> None:
    subprocess.run(list(map(str, command)), check=True, stdout=sys.stderr)


if __name__ == "__main__":
    try:
        match sys.argv[1:]:
            case ["--pip", name, *packages] if packages:
                print(pip(name, *packages))
            case ["--conda", name, package]:
                print(conda(name, package))
            case [name, key, *command] if command:
                print(cached(name, key, lambda entry: run(*command, entry)))
            case _:
                sys.exit(__doc__)
    except CannotInstall as error:
        sys.exit(str(error))
    except OSError as error:
        sys.exit(f"cannot install {name}: {error}")
