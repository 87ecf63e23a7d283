"""Three regions that an earlier release has founded, and whose processes a case replaces."""

import contextlib
import fcntl
import itertools
import json
import threading
import tomllib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from harness import Clients, Response, Sandbox, ask, eventually, get
from harness.rhumb import Rhumb, toml
from harness.web import Json

from . import build
from .releases import Release
from .roles import REGIONS, CommandLine, Role, start, stop

# The built-in model, which each agent runs. The model `m` is on an imitation in us-east.
HOUSE = "rhumb-house"
# The drivers of scalers find a closed port, and never a real cloud or metadata service.
NO_CLOUDS = dict.fromkeys(["GCE_METADATA_HOST", "GCE_METADATA_IP"], "127.0.0.1:1") | dict.fromkeys(
    ["CLOUDSDK_API_ENDPOINT_OVERRIDES_COMPUTE", "AZURE_RESOURCE_MANAGER_ENDPOINT", "AZURE_MSI_ENDPOINT", "AZURE_AUTHORITY_HOST"],
    "http://127.0.0.1:1")
# Fields that `rhumb get` of a release before this cluster version does not print.
NEWER_FIELDS = [(6, "node", "dialect"), (6, "node", "quirks"), (7, "deployment", "scaling")]


class Edge(Role):
    def __init__(self, owner: Rhumb, region: str, config: Path, address: str) -> None:
        super().__init__(owner, "edge", region, config)
        self.address = address
        # Held during a request of the balancer, and while the edge is out of rotation.
        self.in_use = threading.Lock()

    def chat(self, key: str, model: str = "m") -> Response:
        """A response with the status 200 must be whole."""
        response = ask(self.address, {"model": model, "max_tokens": 8, "temperature": None}, key)
        if response.status == 200:
            assert response.is_done and not response.error, (str(self), response)
            assert any("content" in choice["delta"] for chunk in response.chunks for choice in chunk["choices"]), (str(self), response)
        return response

    def accepts(self, key: str, model: str = "m") -> bool:
        """Whether it knows the key. Any other rejection is a failure."""
        response = self.chat(key, model)
        assert response.status in (200, 401), (str(self), response)
        return response.status == 200

    def has_routes(self, model: str) -> bool:
        status, page = get(self.admin, f"/route?model={model}")
        if status != 200:
            return False
        route = json.loads(page)
        return bool(route["choice"]) and all(region["nodes_good"] == region["nodes"] for region in route["regions"])


class Balancer(Rhumb):
    """Sends each request of `Clients` to the built-in model, at the next edge that is in rotation."""

    def __init__(self, edges: list[Edge], key: str) -> None:
        self.edges = itertools.cycle(edges)
        self.key = key

    def ask(self, *_: object, **__: object) -> Response:
        edge = next(edge for edge in self.edges if edge.in_use.acquire(timeout=0.05))
        try:
            return edge.chat(self.key, HOUSE)
        finally:
            edge.in_use.release()


class MixedCluster(Sandbox):
    """The files of an earlier release's sandbox. Its processes run without `rhumb up`, and all are old at first."""

    def __init__(self, release: Release, new: Path, directory: Path) -> None:
        super().__init__(build.binary(release), directory)
        self.release = release
        self.old = CommandLine(self.binary, directory, self.operator_context)
        self.new = CommandLine(new, directory, self.operator_context)
        # Each asserts that something which the old release has stored still works.
        self.stored: list[Callable[[], None]] = []

    def found(self) -> None:
        # Older releases put the lock of their subnet into TMPDIR.
        self.export(NO_CLOUDS | {"TMPDIR": "/tmp"})
        self.start("--rtt", "0")
        self.run("down")
        self.keep_subnet()
        self.export(self.env)
        self.first_tenant: str = self.facts["tenant"]
        addresses = {region["name"]: region["edge"].split("/")[2] for region in self.facts["regions"]}
        self.voters = [Role(self, "control-plane", region, self.config("control-plane", region)) for region in REGIONS]
        self.edges = [Edge(self, region, self.config("edge", region), addresses[region]) for region in REGIONS]
        self.agents = [Role(self, "region-agent", region, self.config("region-agent", region)) for region in REGIONS]
        self.roles: list[Role] = [*self.voters, *self.edges, *self.agents]
        for command_line in self.old, self.new:
            command_line.edge = self.edge
            command_line.key = self.key
        self.imitation = self.engine(owned_by="proxy")
        self.server_url = f"http://{self.imitation.address}"
        start(self.roles, self.old.binary)
        self.old.run("node", "add", self.server_url, "--region", "us-east", "--name", "proxied")
        self.until_routed()

    def keep_subnet(self) -> None:
        """Takes the lock with which `rhumb up` keeps other sandboxes off these addresses."""
        def lock() -> bool:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True

        file = self.enter_context(open(f"/tmp/rhumb-subnet-{self.edge.split('.')[1]}.lock"))
        eventually("no other sandbox has the subnet", lock, 600)

    def config(self, kind: str, region: str) -> Path:
        """The file of a role, without the emulated network, and with engines of the agent's own release."""
        file = self.data / "regions" / region / kind / f"{kind}.toml"
        settings = tomllib.loads(file.read_text())
        file.write_text(toml({name: value for name, value in settings.items() if name not in ("dial_map", "program")}))
        return file

    def start_requests(self) -> contextlib.ExitStack:
        """Sends chat requests to all edges until `requests` is closed, which asserts that none has failed."""
        self.requests = contextlib.ExitStack()
        # With a function as the body, the clients accept different texts.
        self.requests.enter_context(Clients(Balancer(self.edges, self.key), 1, dict))
        return self.requests

    @contextlib.contextmanager
    def out_of_rotation(self, roles: Iterable[Role]) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for role in roles:
                if isinstance(role, Edge):
                    stack.enter_context(role.in_use)
            yield

    def replace(self, roles: Iterable[Role], release: CommandLine) -> None:
        """Restarts one after the other with the binary of this release."""
        for role in roles:
            with self.out_of_rotation([role]):
                stop([role])
                start([role], release.binary)
                self.until_routed()

    def until_routed(self) -> None:
        for edge, model in itertools.product(self.edges, (HOUSE, "m")):
            eventually(f"{edge} can use all nodes of {model}", lambda: edge.has_routes(model))

    def newest_version(self) -> int:
        """The newest cluster version of the new binary, which a voter must run."""
        voter = next(voter for voter in self.voters if voter.binary == self.new.binary)
        return int(voter.metric("rhumb_control_plane_newest_cluster_version"))

    def try_to_raise_version(self) -> None:
        """Asserts that the version rises to the newest one, unless old voters hold it back."""
        newest = self.newest_version()
        old = [voter.region for voter in self.voters if voter.binary == self.old.binary]
        is_held_back = bool(old) and self.release.version < newest
        done = self.new.attempt("cluster", "raise-version", "--json")
        assert done.returncode == int(is_held_back), done
        raised = json.loads(done.stdout)
        assert raised["before"] == self.release.version, raised
        assert raised["now"] == (self.release.version if is_held_back else newest), raised
        assert {name.split("/")[0] for name in raised["held_back_by"]} == set(old if is_held_back else []), raised

    def check(self, regions: list[str] = REGIONS) -> None:
        """Both command lines write at the voters of these regions and read the same at all. Their keys work at each edge."""
        self.until_routed()
        for release, region in itertools.product((self.old, self.new), regions):
            command_line = release.via(region)
            key = self.key_of_new_tenant(command_line)
            command_line.run("host", "list")
            self.until_accepted(key)
        # The planner may write between two reads.
        first, *others = eventually("all reads are of one revision", self.read_one_revision)
        for other in others:
            assert other == first, "`rhumb get` differs between releases or voters"
        self.check_stored()

    def check_stored(self) -> None:
        for check in self.stored:
            check()

    def key_of_new_tenant(self, command_line: CommandLine, *options: str) -> str:
        tenant = f"tenant-{next(self.numbers)}"
        command_line.run("tenant", "create", tenant, *options)
        return command_line.new_key(tenant)

    def until_accepted(self, key: str) -> None:
        for edge in self.edges:
            eventually(f"{edge} accepts a new key", lambda: edge.accepts(key))

    def read_one_revision(self) -> list[Json] | None:
        intents = [tomllib.loads(release.via(region).run("get")) for release in (self.old, self.new) for region in REGIONS]
        for intent, (version, kind, field) in itertools.product(intents, NEWER_FIELDS):
            if self.release.version < version:
                for resource in intent[kind]:
                    resource.pop(field, None)
        return intents if len({intent["revision"] for intent in intents}) == 1 else None

    def assert_no_update_was_rejected(self) -> None:
        assert [voter.metric("rhumb_control_plane_nacks_total") for voter in self.voters] == [0, 0, 0]
