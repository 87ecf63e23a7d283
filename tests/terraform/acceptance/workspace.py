"""A directory in which Terraform or OpenTofu manages a sandbox."""

import contextlib
import json
import re
import subprocess
import tempfile
import time
import zipfile
from pathlib import Path

import tools
from harness.admin_api import AdminApi
from world import RHUMB, World, eventually

HEAD = 'terraform {\n  required_providers {\n    rhumb = { source = "terraform.local/rhumb/rhumb" }\n  }\n}\n'


def case(short: bool = False):
    """Marks a function as a case."""

    def mark(function):
        function.is_short = short
        return function

    return mark


class Cluster:
    """A sandbox with a token for the provider, and a second admin."""

    def __init__(self, sandbox: World, provider: Path, shows: bool):
        self.sandbox, self.shows, self.folder = sandbox, shows, Path(sandbox.data).parent
        token = sandbox.rhumb("api-token", "create", "terraform", "--level", "operator", "--scope", "cluster").strip()
        self.api = AdminApi(token, sandbox.facts, sandbox.authority)
        self.environment = tools.environment(self.folder, provider) | {
            "TF_CLI_ARGS": "-no-color",
            "RHUMB_API_ADDRESS": self.api.url,
            "RHUMB_API_TOKEN": self.api.token,
            "RHUMB_API_CA_FILE": str(sandbox.authority),
        }
        invitation = json.loads(sandbox.rhumb("operator", "invite", "grace", "--level", "admin", "--json"))
        self.as_second_admin("login", invitation["voter"], invitation["token"])

    def as_second_admin(self, *words: str) -> None:
        subprocess.run([RHUMB, *words, "--context", self.folder / "grace.toml"], check=True, capture_output=True)


class Workspace(contextlib.ExitStack):
    def __init__(self, cluster: Cluster, program: Path):
        super().__init__()
        self.cluster, self.program, self.api = cluster, program, cluster.api
        self.folder = Path(tempfile.mkdtemp(dir=cluster.folder))
        self.environment = dict(cluster.environment)
        self.write("")
        self.push(self.clean_up)
        subprocess.run([program, "init"], cwd=self.folder, env=self.environment, check=True, capture_output=True)

    def clean_up(self, failure, *_) -> None:
        """So that a case which fails does not make the next ones fail."""
        if failure:
            self.start("destroy", "-auto-approve", RHUMB_APPROVAL_TIMEOUT="0").wait()

    def show(self, text: str) -> None:
        if self.cluster.shows and text:
            print(text.rstrip(), flush=True)

    def write(self, configuration: str) -> None:
        self.configuration = configuration
        (self.folder / "main.tf").write_text(HEAD + configuration)
        self.show(configuration)

    def edit(self, old: str, new: str) -> None:
        assert old in self.configuration, old
        self.configuration = self.configuration.replace(old, new)
        (self.folder / "main.tf").write_text(HEAD + self.configuration)
        self.show(f"\n# main.tf: {old} -> {new}")

    def start(self, *words: str, before: tuple = (), **variables: str) -> subprocess.Popen:
        """In a session of its own, so that a signal to its group is what Ctrl-C sends."""
        self.show(f"\n$ {self.program.name} {' '.join(words)}")
        with open(self.folder / "output", "w") as output:
            process = subprocess.Popen([*before, self.program, *words], cwd=self.folder, env=self.environment | variables,
                                       stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True)
        self.callback(process.kill)
        return process

    def output(self) -> str:
        """Without the line breaks that Terraform adds."""
        return " ".join((self.folder / "output").read_text().split())

    def until_output(self, pattern: str) -> re.Match:
        eventually(f"the output has {pattern}", lambda: re.search(pattern, self.output()))
        return re.search(pattern, self.output())

    def finish(self, process: subprocess.Popen, status: int = 0) -> str:
        process.wait(300)
        lines = (self.folder / "output").read_text().splitlines()
        self.show("\n".join(lines if len(lines) < 200 else ["…", *lines[-5:]]))
        assert process.returncode == status, f"status {process.returncode}\n" + "\n".join(lines[-80:])
        return self.output()

    def run(self, *words: str, **variables: str) -> str:
        return self.finish(self.start(*words, **variables))

    def fails(self, expected: str, *words: str, **variables: str) -> str:
        output = self.finish(self.start(*(words or ("apply", "-auto-approve")), **variables), 1)
        assert expected in output, output
        return output

    def apply(self) -> str:
        return self.run("apply", "-auto-approve")

    def destroy(self) -> None:
        self.run("destroy", "-auto-approve")
        assert not self.state()

    def has_no_drift(self) -> None:
        self.run("plan", "-detailed-exitcode")

    def plan(self) -> dict[str, list[str]]:
        """For each resource that would change: the action, and for an update the attributes."""
        self.run("plan", "-out", "plan")
        shown = subprocess.check_output([self.program, "show", "-json", "plan"], cwd=self.folder, env=self.environment)
        changes = {it["address"]: it["change"] for it in json.loads(shown).get("resource_changes", []) if it["mode"] == "managed"}
        differing = lambda it: sorted(name for name in it["before"] if it["before"][name] != it["after"].get(name))
        return {address: differing(it) if it["actions"] == ["update"] else it["actions"]
                for address, it in changes.items() if it["actions"] != ["no-op"]}

    def state(self) -> dict[str, dict]:
        file = self.folder / "terraform.tfstate"
        resources = json.loads(file.read_text() or "{}").get("resources", []) if file.exists() else []
        return {"data." * (it["mode"] == "data") + f"{it['type']}.{it['name']}": instance["attributes"]
                for it in resources if it["mode"] != "ephemeral" for instance in it["instances"]}

    def forget(self) -> None:
        (self.folder / "terraform.tfstate").unlink()

    def has_stored(self, text: str) -> bool:
        """Whether the state, its backup or the plan file has it."""
        with zipfile.ZipFile(self.folder / "plan") as plan:
            contents = [plan.read(name) for name in plan.namelist()]
        return any(text.encode() in it for it in contents + [it.read_bytes() for it in self.folder.glob("*.tfstate*")])

    def rhumb(self, *words: str) -> str:
        self.show(f"\n$ rhumb {' '.join(words)}")
        return self.cluster.sandbox.rhumb(*words)

    def stored(self, resource: str) -> dict | None:
        """The fields that the cluster has for `KIND/NAME`."""
        status, body, _ = self.api.call("GET", f"/resources/{resource}")
        assert status in (200, 404), body
        return body["resource"][resource.split("/")[0]] if status == 200 else None

    def timed(self, *words: str) -> float:
        began = time.monotonic()
        self.run(*words)
        return time.monotonic() - began
