"""Three voters that the first release has founded. It had no command for edges and agents to join them."""

import random
import tomllib
from pathlib import Path

import cache
from harness import eventually
from harness.rhumb import toml
from harness.web import Json

from . import build
from .releases import FIRST
from .roles import REGIONS, CommandLine, Role, start, stop, until_ready

# The least that is allowed, so that a voter that was stopped for a moment needs a snapshot.
SNAPSHOT_EVERY = 10


class FirstCluster(CommandLine):
    """The voters, and the new command line."""

    def __init__(self, new: Path, directory: Path) -> None:
        super().__init__(new, directory, directory / "all.toml")
        self.old = build.binary(FIRST)
        self.new = new
        # The tenants whose creation was acknowledged.
        self.written: set[str] = set()
        cache.run(self.old, "create", directory, *REGIONS)
        # Addresses of their own, because an outgoing connection could take the port of a voter that restarts.
        subnet = f"127.{random.randrange(64, 250)}.{random.randrange(256)}"
        addresses = [{"address": f"{subnet}.{number}:7001", "server_name": f"c1.control-plane.{region}.rhumb.internal"}
                     for number, region in enumerate(REGIONS, 1)]
        self.context.write_text(toml({"identity": "operator", "control_plane": addresses}))
        members = [{"id": number, "region": region} | addresses[number - 1] for number, region in enumerate(REGIONS, 1)]
        self.voters = []
        for number, region in enumerate(REGIONS, 1):
            home = directory / region
            (home / "voter.toml").write_text(toml({
                "region": region, "name": "c1", "id": number, "listen": f"{subnet}.{number}:7001", "admin": f"{subnet}.{number}:9100",
                "identity": home / "identity", "data": home / "data", "snapshot_every": SNAPSHOT_EVERY, "members": members}))
            self.voters.append(Role(self, "control-plane", region, home / "voter.toml"))

    def write(self, command_line: CommandLine | None = None) -> None:
        tenant = f"t{next(self.numbers)}"
        (command_line or self).run("tenant", "create", tenant)
        self.written.add(tenant)

    def remove(self) -> None:
        """Removes a tenant with a key. What the state remembers of them depends on the cluster's version."""
        tenant = f"removed{next(self.numbers)}"
        self.run("tenant", "create", tenant)
        self.run("key", "revoke", self.new_key(tenant).split("_")[1])
        self.run("tenant", "delete", tenant, "--yes")

    def check(self) -> None:
        """Each voter takes writes to the intent and to the usage ledger. Then all know the same."""
        until_ready(self.voters)
        command_lines = [self.via(region) for region in REGIONS]
        for command_line in command_lines:
            self.write(command_line)
            command_line.apply(intent(next(self.numbers)))
            command_line.run("usage", "erase", "--tenant", "t1", "--yes")
        self.remove()

        def intents() -> list[str] | None:
            """None if the leader has written meanwhile, as it does to end the erasure of a removed tenant."""
            *read, again = [command_line.run("get") for command_line in [*command_lines, command_lines[0]]]
            return read if again == read[0] else None

        known, *others = eventually("the intent does not change", intents)
        for other in others:
            assert other == known, "two voters know different intents"
        lost = self.written - {tenant["name"] for tenant in tomllib.loads(known)["tenant"]}
        assert not lost, f"acknowledged writes are lost: {lost}"
        for command_line in command_lines:
            command_line.run("usage")

    def replace(self, voter: Role, binary: Path) -> None:
        stop([voter])
        start([voter], binary)

    def outrun(self, voter: Role) -> None:
        """Stops a voter, and writes until it needs a snapshot, because the others have purged what it lacks."""
        had = voter.metric('rhumb_control_plane_log_index{of="logged"}')
        stop([voter])
        while any(other.metric('rhumb_control_plane_log_index{of="purged"}') <= had for other in self.voters if other != voter):
            self.write()

    def make_leader(self, voter: Role) -> None:
        """Stops the others until only this voter has all entries, so that they can elect no other."""
        first, second = [other for other in self.voters if other != voter]
        self.outrun(first)
        self.run("usage", "erase", "--tenant", "t1", "--yes")
        stop([second])
        start([first], self.new)
        start([second], self.new)
        for name in "rhumb_control_plane_leader", "rhumb_control_plane_metering_leader":
            eventually(f"{voter} has {name}", lambda: voter.metric(name))


def intent(number: int) -> Json:
    """Resources of all kinds of the first release. Another number changes each of them that can change."""
    number = number % 100 + 1
    later = 4_000_000_000_000 + number
    version = "sha256:" + "07" * 32
    return {
        "region": [{"name": "us-east", "latitude_e6": number, "longitude_e6": -77490000}],
        "zone": [{"region": "us-east", "name": "a"}],
        "node": [{"node": "us-east/n1", "zone": "a", "ingress": f"127.0.0.1:{number}", "server_name": "n1"},
                 {"node": "us-east/vllm", "zone": "a", "kind": "openai", "base_url": f"http://127.0.0.1:{number}/v1",
                  "models": ["m"], "slots": number, "secret": "RHUMB_SECRET_VLLM"}],
        "policy": [{"name": "gold", "regions": ["us-east"], "priority": "interactive", "on_stale": "floor",
                    "near_limit": {"from_percent": 80, "action": "cap-output", "max_tokens": number}}],
        "tenant": [{"name": "acme", "policy": "gold", "limits": {"requests_per_minute": number},
                    "model_limits": {"m": {"tokens_per_minute": number}}}],
        "key": [{"id": "a" * 16, "tenant": "acme", "hash": "01" * 32, "expires_unix_ms": later, "models": ["m"]}],
        "model": [{"name": "m"}],
        "version": [{"version": version, "model": "m", "source": "file:///models/m",
                     "price": {"input": f"0.{number}", "output": "0.6"}}],
        "deployment": [{"model": "m", "version": version, "engine": {"slots": number},
                        "placements": [{"region": "us-east", "replicas_per_node": 2}]}],
        "drain": [{"scope": "us-east/n1", "reason": "a new disk", "until_unix_ms": later}],
    }
