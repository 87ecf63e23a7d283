"""Builds a release from the git history, once, and keeps its binary in the cache.

  python3 -m upgrade.build [COMMIT]    builds a release, by default the latest, and prints the path of its binary
  python3 -m upgrade.build --missing   prints why the latest release cannot be built, or nothing

Both need `tests` and `scripts` in PYTHONPATH.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import cache
from harness.rhumb import toml
from harness.tools import ROOT

from .releases import FIRST, LATEST, RELEASES, Release

TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
FIRST_VOTER = Path(__file__).with_name("first_voter.rs")
FIRST_VOTER_USES = ["control-plane", "identity", "time", "tokio", "tokio-util", "toml"]
PROFILES = "\n[profile.dev]\n"
# Only what computes is optimised: the rest builds faster without, and the cases send few requests.
OPTIMISED = ["rhumb-engine", "blake3", "ring", "sha2"]
# No case gives an old process a cloud, a GPU or Redis, and those features bring a fifth of the crates.
FEATURES = "--no-default-features"
# Without the checks that a released binary lacks too, since they take time to compile. But `rhumb` keeps them, or it
# would take itself for an optimised build, and copy all its code into huge pages at each start.
PACKAGES = {"rhumb": {"debug-assertions": True}} | dict.fromkeys(OPTIMISED, {"opt-level": 3})
PROFILE = toml({"profile": {"dev": {"debug": False, "debug-assertions": False, "overflow-checks": False, "package": PACKAGES}}})
FETCH_SECONDS_MAX = 300


def binary(release: Release) -> Path:
    """The `rhumb` of a release, or the voter of the first one. Raises `cache.CannotInstall`."""
    return cache.cached(*cache_key(release), lambda entry: build(release, entry / "rhumb")) / "rhumb"


def cache_key(release: Release) -> tuple[str, str]:
    program = FIRST_VOTER.read_text() if release == FIRST else ""
    return f"release-{release}", release.commit + FEATURES + PROFILE + program


def missing(release: Release) -> str | None:
    """Why the source of a release is unavailable. A shallow clone fetches it first."""
    def git(*arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(["timeout", str(FETCH_SECONDS_MAX), "git", "-C", ROOT, *arguments], capture_output=True, text=True,
                              env=os.environ | {"GIT_TERMINAL_PROMPT": "0"}, check=False)

    if git("cat-file", "-e", release.commit).returncode == 0:
        return None
    reason = f"the git history lacks the release {release}"
    if git("rev-parse", "--is-shallow-repository").stdout.strip() != "true":
        return reason
    if git("fetch", "--quiet", "--depth=1", "origin", release.commit).returncode:
        return f"{reason}, and `git fetch origin {release.commit}` fails"
    return None


def build(release: Release, destination: Path) -> None:
    """Builds with the release's own lock file, since its libraries write the formats that an upgrade must read.

    Uses a target directory of its own, so that it neither waits for cargo's lock nor holds it.
    """
    TARGET.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="release-", dir=TARGET) as temporary:
        source = Path(temporary)
        extract(release, source)
        name = add_first_voter(source) if release == FIRST else "rhumb"
        set_profiles(source)
        command = ["cargo", "build", "--package", name, "--bin", name, FEATURES, "--target-dir", "target"]
        subprocess.run(command, cwd=source, env=os.environ | {"CARGO_INCREMENTAL": "0"}, stdout=sys.stderr, check=True)
        shutil.move(source / "target/debug" / name, destination)


def extract(release: Release, directory: Path) -> None:
    if reason := missing(release):
        raise FileNotFoundError(reason)
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", release.commit])
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)


def add_member(source: Path, member: str) -> None:
    manifest = source / "Cargo.toml"
    manifest.write_text(manifest.read_text().replace("\nmembers = [", f'\nmembers = ["{member}",', 1))


def add_first_voter(source: Path) -> str:
    """Adds a package for `first_voter.rs`, and returns its name."""
    name = "first-voter"
    (source / name / "src").mkdir(parents=True)
    shutil.copy(FIRST_VOTER, source / name / "src/main.rs")
    dependencies = dict.fromkeys(FIRST_VOTER_USES, {"workspace": True})
    (source / name / "Cargo.toml").write_text(toml({"package": {"name": name, "edition": "2024"}, "dependencies": dependencies}))
    add_member(source, name)
    return name


def set_profiles(source: Path) -> None:
    manifest = source / "Cargo.toml"
    manifest.write_text(PROFILE + manifest.read_text().split(PROFILES)[0])


def main(arguments: list[str]) -> None:
    by_name = {str(release): release for release in RELEASES}
    match arguments:
        case ["--missing"]:
            is_built = cache.entry_of(*cache_key(LATEST)).with_suffix(".used").exists()
            if not is_built:
                print(missing(LATEST) or "", end="")
        case []:
            print(binary(LATEST))
        case [name] if name in by_name:
            print(binary(by_name[name]))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except cache.CannotInstall as error:
        sys.exit(str(error))
