"""A sandbox: what its clients see of its first region, and how that is broken under them."""

import json
import os
import re
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[2] / name) for name in ["tests", "scripts"]]

from harness import eventually

# Some cases change their directory.
RHUMB = os.path.abspath(os.environ.get("RHUMB", "target/debug/rhumb"))


class World:
    """A running sandbox."""

    def __init__(self, data: str):
        self.data = data
        self.facts = json.loads(Path(data, "facts.json").read_text())
        self.region = self.facts["regions"][0]
        self.name = self.region["name"]
        self.key = self.facts["api_key"]
        self.model = self.facts["model"]
        # The address for clients, and that of the only edge.
        self.endpoint = self.facts["endpoint"]
        self.edge = self.region["edge"]
        self.authority = Path(data, "ca", "ca.pem")

    def rhumb(self, *arguments: str) -> str:
        command = [RHUMB, *arguments, "--data", self.data]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60)
        # `status` fails if the sandbox is not healthy, but prints its state.
        if done.returncode != 0 and arguments[0] != "status":
            raise AssertionError(f"rhumb {' '.join(arguments)}: {done.stderr}")
        return done.stdout

    def status(self) -> dict:
        return json.loads(self.rhumb("status", "--json"))

    def running(self) -> int:
        """Requests that have a slot of an engine."""
        return self.status()["regions"][0]["running"]

    def queued(self) -> int:
        return self.status()["regions"][0]["queued"]

    def slots(self) -> int:
        return 8 * self.status()["regions"][0]["replicas"]

    def pids(self, role: str) -> list[int]:
        processes = json.loads(self.rhumb("sandbox", "ps", "--json"))
        here = [process for process in processes if process["region"] == self.name]
        return [process["pid"] for process in here if process["role"] == role]

    def signal(self, role: str, what: signal.Signals) -> None:
        pids = self.pids(role)
        assert pids, f"no {role} runs"
        for pid in pids:
            os.kill(pid, what)

    def kill(self, role: str) -> None:
        self.signal(role, signal.SIGKILL)

    def start(self, role: str) -> None:
        self.rhumb("sandbox", "start", role, self.name)

    def until_healthy(self, nodes: int = 1) -> None:
        eventually("the sandbox is healthy", lambda: self.status()["healthy"], 30)
        # The edge must notice too, and the address for clients must lead to it.
        eventually("the endpoint answers", self.has_answer, 10)
        serves = lambda: self.metric("rhumb_edge_nodes_serving") == nodes
        eventually("the edge knows a node that serves", serves, 10)

    def has_answer(self) -> bool:
        try:
            urllib.request.urlopen(self.endpoint + "/models", timeout=5).close()
        except urllib.error.HTTPError:
            # This is an answer too, since there was no key.
            return True
        except OSError:
            return False
        return True

    def metric(self, name: str, label: str = "") -> float:
        """A metric of the edge, summed over its labels that contain `label`."""
        with urllib.request.urlopen(self.region["admin"] + "/metrics", timeout=5) as answer:
            lines = answer.read().decode().splitlines()
        pattern = re.compile(rf"{name}(\{{[^}}]*\}})? ")
        found = [line for line in lines if pattern.match(line) and label in line]
        return sum(float(line.rsplit(" ", 1)[1]) for line in found)

    def requests(self) -> int:
        """How many requests the edge has finished, with any result."""
        return int(self.metric("rhumb_edge_requests_total"))

    def chat(self, content: str, **more) -> dict:
        """A chat with one user message, which always gets the same answer."""
        message = {"role": "user", "content": content}
        return {"model": self.model, "messages": [message], "temperature": 0, **more}

    def long_chat(self, tokens: int, **more) -> dict:
        """A long chat: 20 ms per token."""
        return self.chat("What is Rhumb?", max_tokens=tokens, extra_body={"ignore_eos": True}, **more)


def by_tls(endpoint: str) -> str:
    return endpoint.replace("http:", "https:").replace(":8080", ":8443")


ONE_REGION = ["--regions", "us-east", "--step-time", "20ms"]


def up(data: str, options: list[str]) -> World:
    """Starts a world in an empty folder. The caller must take it down."""
    command = [RHUMB, "up", "--detach", "--json", "--subnet", "auto", *options, "--data", data]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    if done.returncode != 0:
        raise RuntimeError(f"cannot start a sandbox: {done.stderr}")
    Path(data, "facts.json").write_text(done.stdout)
    return World(data)
