"""The processes and command lines of a cluster, each of which can be of either release."""

import tomllib
from collections.abc import Iterable
from pathlib import Path

from harness import eventually, get, throughout
from harness.rhumb import Rhumb, toml
from harness.web import metric

REGIONS = ["us-east", "eu-west", "ap-south"]
STOP_SECONDS_MAX = 60
# Voters compare their states every second, and stop if they differ.
COMPARE_SECONDS = 3


class CommandLine(Rhumb):
    """The commands of one release. They talk to any voter, unless `via` has chosen one."""

    def __init__(self, binary: Path, directory: Path, context: Path) -> None:
        super().__init__(binary, directory)
        self.context = context
        self.at = ["--context", context]

    def via(self, region: str) -> "CommandLine":
        settings = tomllib.loads(self.context.read_text())
        voters = [voter for voter in settings["control_plane"] if f".{region}." in voter["server_name"]]
        context = self.context.with_name(f"{region}.toml")
        context.write_text(toml(settings | {"control_plane": voters}))
        return CommandLine(self.binary, self.directory, context)

    def rejection(self, *arguments: object) -> str:
        """Runs a command that must fail, and returns its error."""
        done = self.attempt(*arguments)
        assert done.returncode == 1, done
        return done.stderr

    def new_key(self, tenant: str, *options: str) -> str:
        """Unlike `tenant`, it does not wait for an edge."""
        return self.run("key", "create", "--tenant", tenant, *options).strip()


class Role:
    """A voter, an edge or an agent. `owner` ends its processes."""

    def __init__(self, owner: Rhumb, kind: str, region: str, config: Path) -> None:
        self.owner = owner
        self.kind = kind
        self.region = region
        self.config = config
        self.admin: str = tomllib.loads(config.read_text())["admin"]

    def __str__(self) -> str:
        return f"{self.kind} in {self.region}"

    def launch(self, binary: Path) -> None:
        self.binary = binary
        self.process = self.owner.spawn(f"{self.kind}-{self.region}", [binary, self.kind, "--config", self.config], {"NO_COLOR": "1"})

    def is_ready(self) -> bool:
        self.process.assert_running()
        return get(self.admin, "/readyz")[0] == 200

    def metric(self, name: str) -> float:
        assert f"\n{name} " in get(self.admin, "/metrics")[1], f"{self} has no metric {name}"
        return metric(self.admin, f"{name} ")


def start(roles: Iterable[Role], binary: Path) -> None:
    """Starts them together, because no voter is ready without a majority."""
    roles = list(roles)
    for role in roles:
        role.launch(binary)
    until_ready(roles)


def until_ready(roles: Iterable[Role]) -> None:
    for role in roles:
        eventually(f"{role} is ready", role.is_ready)


def stop(roles: Iterable[Role]) -> None:
    """Stops them one after the other, as a service manager does."""
    for role in roles:
        role.process.child.terminate()
        assert role.process.child.wait(STOP_SECONDS_MAX) == 0, f"{role} has failed after SIGTERM"
        role.process.end()


def assert_same_state(voters: list[Role]) -> None:
    throughout("no voter finds that its state differs", lambda: all(voter.process.child.poll() is None for voter in voters), COMPARE_SECONDS)
