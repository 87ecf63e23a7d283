"""Installs the clients in the cache, in the locked versions, from this machine's package registry."""

import shutil
import subprocess
import sys
import threading
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[1] / "scripts"))

import cache


def once(function):
    """Keeps the first result, even an exception, so that an unreachable registry is only tried once."""
    outcomes, lock = {}, threading.Lock()

    def first_outcome(*arguments):
        with lock:
            if arguments not in outcomes:
                try:
                    outcomes[arguments] = (function(*arguments), None)
                except Exception as error:
                    outcomes[arguments] = (None, error)
        returned, error = outcomes[arguments]
        if error:
            raise error
        return returned

    return first_outcome


@once
def python(versions: str) -> Path:
    """The interpreter that has the packages of a directory in `versions`."""
    lock = HERE / "versions" / versions / "requirements.txt"

    def install(python: Path) -> None:
        pip = [str(python), "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        run(*pip, "--only-binary", ":all:", "--require-hashes", "--no-deps", "--no-compile", "--requirement", str(lock))

    return cache.environment(f"clients-{versions}-python", lock.read_text(), install) / "bin/python"


@once
def node(versions: str) -> tuple[Path, Path]:
    """Node, and a node_modules with the packages of a directory in `versions`."""
    lock = HERE / "versions" / versions / "package-lock.json"

    def install(into: Path) -> None:
        for name in ["package.json", lock.name]:
            shutil.copy(lock.with_name(name), into)
        cache.run_npm(into, "ci")

    return cache.node(), cache.cached(f"clients-{versions}-node", lock.read_text(), install) / "node_modules"


def run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(command)} failed:\n{(done.stdout + done.stderr)[-2000:]}")
    return done.stdout
