"""The terminal of a reader who pastes commands, in a clone of the repository in which a sandbox runs."""

import os
import re
import shlex
from collections.abc import Callable
from pathlib import Path

from harness import Sandbox, eventually, get
from harness.servers import Exchange, Server
from harness.tools import ROOT
from harness.web import metric

from .samples import UNCONFIRMED

# A reader's edges follow a change and get quota within milliseconds, and a reader's `sleep` is long enough. None of that
# holds on a starved host. So these commands ask the test when to go on, and `curl` repeats a request whose quota was late.
PRELUDE = """set -eo pipefail
wait_for() { command curl --silent --show-error --fail-with-body "$TEST/$1" >&2; }
rhumb() { wait_for edges; "$BINARY" "$@"; }
sleep() { wait_for condition; }
curl() {
    wait_for edges
    local response
    while response=$(command curl "$@") && [[ $response == *"try again in 500ms"* ]]; do :; done
    printf '%s\\n' "$response"
}
"""
# Where the manual has the reader's clone.
CLONE = "/src/rhumb"


class Shell:
    def __init__(self, sandbox: Sandbox, name: str) -> None:
        self.sandbox = sandbox
        self.name = name
        self.edges = [region["admin"].split("/")[2] for region in sandbox.facts["regions"]]
        self.prelude = PRELUDE
        self.variables = {"BINARY": str(sandbox.binary), "RHUMB_KEY": sandbox.key}
        # The address of each server in the commands, and that of the mock which stands for it. Also values that a reader fills in.
        self.servers: dict[str, str] = {}
        # What each `sleep` waits for. A `sleep` in a loop needs no condition.
        self.condition: Callable[[], object] = lambda: True
        self.log = sandbox.directory / f"{name}.log"
        self.directory = sandbox.directory / name
        self.directory.mkdir()
        (self.directory / ".rhumb").symlink_to(sandbox.data)
        for folder in "engine", "packaging":
            (self.directory / folder).symlink_to(ROOT / folder)

    def add_to_path(self, program: Path) -> None:
        self.variables["PATH"] = f"{program.parent}:{os.environ['PATH']}"

    def paste(self, commands: str) -> str:
        """Returns stdout and stderr, as a terminal mixes them. Only addresses differ, so that other sandboxes may run."""
        subnet = f"127.{self.sandbox.edge.split('.')[1]}."
        addresses = "|".join([*map(re.escape, self.servers), r"127\.0\.(?=\d+\.\d)"])
        commands = re.sub(addresses, lambda found: self.servers.get(found[0], subnet), commands)
        script = f"cd {shlex.quote(str(self.directory))}\n{self.prelude}{commands}"
        self.log.write_text("")
        with Server(self.wait) as test:
            bash = self.sandbox.spawn(self.name, ["bash", "-c", script], self.variables | {"TEST": f"http://{test.address}"})
            try:
                eventually("the commands end", lambda: bash.child.poll() is not None, 180)
            finally:
                bash.end()
        printed = self.log.read_text()
        assert bash.child.returncode == 0, printed
        paths = [(CLONE, self.directory), (CLONE, ROOT), (f"{CLONE}/.rhumb", self.sandbox.data)]
        for shown, real in [*self.servers.items(), *paths, ("127.0.", subnet)]:
            printed = printed.replace(str(real), shown)
        return printed

    def wait(self, exchange: Exchange) -> None:
        try:
            eventually(f"it may go on: {exchange.path}", self.condition if exchange.path == "/condition" else self.are_edges_settled, 120)
            exchange.send(200)
        except TimeoutError as error:
            exchange.send(504, f"{error}\n")

    def are_edges_settled(self) -> bool:
        """True if the edge that takes the requests has finished them, and all edges have the latest change."""
        if metric(self.edges[0], "rhumb_edge_requests_in_flight "):
            return False
        # A command waits for the edges by itself, and says so if it gives up.
        if UNCONFIRMED not in self.log.read_text():
            return True
        latest = metric(self.edges[0].replace(":9101", ":9103"), "rhumb_control_plane_revision ")
        pages = "".join(get(edge, "/metrics")[1] for edge in self.edges)
        return all(int(revision) >= latest for revision in re.findall(r"(?m)^rhumb_edge_intent_revision\S* (\d+)", pages))
