#!/usr/bin/env python3
"""Founds and runs a cluster with the real Terraform, on loopback addresses. Needs apt, and the right to `unshare`.

Each host has a /run of its own, where this script plays the part of packaging/upgrade.
"""

import argparse
import itertools
import json
import os
import random
import re
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
import zipfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.dont_write_bytecode = True

import tools

sys.path.append(str(tools.REPOSITORY / "tests"))

from harness import eventually

VOTERS = ["us-east/us1", "eu-west/eu1", "ap-south/ap1"]


class World:
    """A directory with a configuration of Terraform, and the hosts that it stands for."""

    def __init__(self, folder: Path, options: argparse.Namespace, configuration: str):
        self.folder, self.options, self.running = folder, options, {}
        self.subnet = f"127.{random.randrange(128, 192)}.{random.randrange(256)}"
        self.addresses = [f"{self.subnet}.{at}" for at in (1, 2, 3)]
        self.secret, self.variables = secrets.token_hex(16), {}
        folder.mkdir()
        shutil.copy(Path(__file__).with_name("founding") / configuration, folder)
        self.environment = tools.environment(folder.parent, options.binary.with_name("terraform-provider-rhumb"))
        self.terraform("init")

    def terraform(self, line: str, fails: str = "", secret: str = "", **variables: object) -> str:
        """Returns what it prints, on one line. Variables last for this call only."""
        verb, *rest = line.split()
        rest.insert(verb == "state", "-no-color")
        given = {"secret": secret or self.secret, "addresses": self.addresses, **self.variables, **variables}
        given = {f"TF_VAR_{name}": it if isinstance(it, str) else json.dumps(it) for name, it in given.items()}
        approve = ["-auto-approve"] * (verb in ("apply", "destroy"))
        done = subprocess.run([self.options.terraform, verb, *approve, *rest], cwd=self.folder, text=True,
                              env=self.environment | given, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=240)
        if self.options.show and verb != "init":
            print(f"$ terraform {line}   # {' '.join(variables)}\n{done.stdout}", flush=True)
        said = " ".join(done.stdout.split())
        assert (done.returncode == 1 and fails in said) if fails else done.returncode == 0, f"{line}:\n{done.stdout}"
        return said

    def output(self, name: str):
        return json.loads((self.folder / "terraform.tfstate").read_text())["outputs"][name]["value"]

    def rhumb(self, line: str, status: int = 0) -> str:
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.folder)}
        done = subprocess.run([self.options.binary, *line.split()], cwd=self.folder, env=environment, text=True,
                              capture_output=True, timeout=120)
        if self.options.show:
            print(f"$ rhumb {line}\n{done.stderr}", flush=True)
        assert done.returncode == status, f"rhumb {line}: {done}"
        return done.stderr if status else done.stdout

    def tokens(self) -> dict[str, dict]:
        return {it["digest"][:12]: it for it in json.loads(self.rhumb("token list --json"))}

    def join(self, name: str, address: str, token: str, options: str = "", status: int = 0) -> str:
        return self.rhumb(f"join {','.join(self.addresses)} --root {name} --address {address} "
                          f"--token-file secrets/{token} {options}", status)

    def boot(self, voter: str, version: str = "1.0") -> None:
        eventually("Terraform has written the secrets", (self.folder / "secrets/complete").exists)
        address = self.addresses[[os.path.dirname(it) for it in VOTERS].index(os.path.dirname(voter))]
        self.join(voter, address, voter, "--authority secrets/ca --wait 90s")
        self.start(voter, version)

    def start(self, voter: str, version: str = "1.0") -> None:
        root = self.folder / voter
        (root / "run/rhumb/voter").mkdir(parents=True, exist_ok=True)
        packaged = {"RHUMB_PACKAGE": version, "RUNTIME_DIRECTORY": "/run/rhumb/voter", "RHUMB_LIFELINE": "stdin"}
        script = 'mount --bind run /run && exec "$0" control-plane --config etc/rhumb/control-plane.toml 2>>log'
        self.running[voter] = subprocess.Popen(["unshare", "--map-root-user", "--mount", "sh", "-c", script, self.options.binary],
                                               cwd=root, env=os.environ | packaged, stdin=subprocess.PIPE)

    def stop(self, *voters: str, how: int = signal.SIGKILL) -> None:
        for process in [self.running.pop(voter) for voter in voters]:
            process.send_signal(how)
            process.communicate()

    def until_responding(self, count: int) -> None:
        members = lambda: json.loads(self.rhumb("member list --json"))
        eventually(f"{count} voters respond", lambda: sum(it["lag"] is not None for it in members()) == count)

    def upgrade(self, hosts: list[str], broken: str = "", **expected: object) -> None:
        """Applies, and installs what is asked for. That must be on these hosts, in this order."""
        asked, requests = [], {voter: self.folder / voter / "run/rhumb/voter/upgrade" for voter in VOTERS}
        with ThreadPoolExecutor() as pool:
            applied = pool.submit(self.terraform, "apply", **expected)
            while not applied.done():
                for voter in [voter for voter in VOTERS if requests[voter].exists()][:1]:
                    (number, version), outcome = requests[voter].read_text().split(), "the edge is not ready"
                    requests[voter].unlink()
                    asked.append(voter)
                    if voter != broken:
                        self.stop(voter, how=signal.SIGTERM)
                        self.start(voter, version)
                        self.until_responding(3)
                        outcome = "done"
                    assert not any(requests[it].exists() for it in VOTERS if it != voter), "one host at a time"
                    (self.folder / voter / "run/rhumb/upgraded").write_text(f"{number} {outcome}\n")
                time.sleep(0.1)
            applied.result()
        # A voter that stops before it has responded is asked again.
        assert [voter for voter, _ in itertools.groupby(asked)] == hosts, asked


def build_package(directory: Path, version: str, compression: str) -> Path:
    root, path = directory.parent / "package", directory / f"rhumb_{version}_all.deb"
    (root / "DEBIAN").mkdir(parents=True, exist_ok=True)
    (root / "DEBIAN/control").write_text(f"Package: rhumb\nVersion: {version}\nArchitecture: all\nMaintainer: x\nDescription: x\n")
    subprocess.run(["dpkg-deb", f"-Z{compression}", "--build", root, path], check=True, capture_output=True)
    return path


def apt_accepts_the_source_and_no_tampered_one(world: World) -> None:
    source, apt = world.folder / "packages", world.folder / "apt"
    world.terraform("plan", fails="cannot read packages")
    source.mkdir()
    world.terraform("plan", fails="has no file rhumb_VERSION_ARCH.deb")
    versions = {"1.0": "xz", "1.1~rc1": "zstd", "1.1+b": "gzip", "2.0": "none"}
    first, *_ = [build_package(source, *it) for it in versions.items()]
    for content, fails in [(first.read_bytes(), "not what its name says"), (first.read_bytes()[:-9], "is incomplete")]:
        (source / "rhumb_3.0_all.deb").write_bytes(content)
        world.terraform("plan", fails=fails)
    build_package(source, "3.0", "xz")
    world.terraform("plan", secret="short", fails="at least 32 characters")
    assert '"1.1~rc1"' in world.terraform("apply").split("Plan:")[0], "versions are known in the plan"
    assert "No changes" in world.terraform("plan")

    def accepts(**tampered: str) -> bool:
        for name, text in (world.output("files") | tampered).items():
            (source / name).write_text(text)
        shutil.rmtree(apt, ignore_errors=True)
        (apt / "lists/partial").mkdir(parents=True)
        (apt / "sources.list").write_text(f"deb [signed-by={source}/key.asc] file:{source} ./\n")
        # The last line is the rule of Ubuntu 24.04.
        (apt / "conf").write_text(f'Dir::Etc "{apt}"; Dir::State "{apt}"; Dir::Cache "{apt}"; APT::Sandbox::User "root";\n'
                                  'APT::Key::Assert-Pubkey-Algo ">=rsa2048,ed25519,ed448";\n')
        return all(subprocess.run(["apt-get", *words], cwd=apt, env=os.environ | {"APT_CONFIG": str(apt / "conf")},
                                  capture_output=True).returncode == 0
                   for words in [["update", "--error-on=any"], *(["download", f"rhumb={it}"] for it in versions)])

    files = world.output("files")
    assert not accepts(InRelease=files["InRelease"].replace("Label: Rhumb", "Label: Other"))
    assert not accepts(Packages=files["Packages"].replace("Maintainer: x", "Maintainer: y"))
    assert accepts() and (apt / first.name).read_bytes() == first.read_bytes()
    # Debian 13 checks with Sequoia, which is stricter about keys than gpgv.
    head, signature = files["InRelease"].split("\n-----BEGIN PGP SIGNATURE")
    (apt / "text").write_text(head.split("\n\n", 1)[1])
    (apt / "signature").write_text(f"-----BEGIN PGP SIGNATURE{signature}")
    sqv = tools.cache.debian("sqv", ["sqv"]) / "usr/bin/sqv"
    subprocess.run([sqv, "--keyring", source / "key.asc", apt / "signature", apt / "text"], check=True, capture_output=True)

    versions["4.0"] = build_package(source, "4.0", "xz")
    world.terraform("apply")
    assert accepts()
    world.secret = secrets.token_hex(16)
    world.terraform("plan", fails="secret is not the one of this cluster")
    world.terraform("state rm rhumb_authority.this")
    world.terraform("apply")
    assert accepts() and not accepts(**{"key.asc": files["key.asc"]}), "a new secret signs again"
    shutil.rmtree(source)
    world.terraform("destroy", fails="-refresh=false")
    world.terraform("destroy -refresh=false")


def one_apply_founds_a_cluster(world: World) -> None:
    world.terraform("plan", voters=VOTERS[:2], fails="even number")
    world.terraform("plan -out plan")
    with ThreadPoolExecutor() as pool:
        for task in [pool.submit(world.terraform, "apply plan"), *(pool.submit(world.boot, it) for it in VOTERS)]:
            task.result()
    world.rhumb(f"login --root {VOTERS[0]}")
    assert [it["votes"] for it in json.loads(world.rhumb("member list --json"))] == [True] * 3
    assert [it["used"] for it in world.tokens().values() if it["uses"] == 1] == [1] * 3, "adopted as they are"
    assert "No changes" in world.terraform("plan -out again")


def no_plan_or_state_has_a_secret(world: World) -> None:
    texts = [path.read_text() for path in world.folder.glob("terraform.tfstate*")]
    for plan in [zipfile.ZipFile(world.folder / name) for name in ("plan", "again")]:
        texts += [plan.read(name).decode(errors="replace") for name in plan.namelist()]
    key = (world.folder / "secrets/ca/ca-key.pem").read_text().splitlines()[2]
    assert any("BEGIN CERTIFICATE" in text for text in texts)
    assert [it for it in (world.secret, key, "PRIVATE KEY", "rhj1_", "rha1_") if it in "".join(texts)] == []


def tokens_change_in_place_and_keep_their_hosts(world: World) -> None:
    group, edge = world.output("group"), lambda at, status=0: world.join(f"e{at}", f"{world.subnet}.{at}", "group", "--wait 1s", status)
    edge(11), edge(12)
    world.variables |= {"uses": 3, "valid_for": "300d"}
    assert "0 added, 4 changed, 0 destroyed" in world.terraform("apply")
    assert world.tokens()[group]["uses"] == 3
    edge(13)
    assert "group is full" in edge(14, 75)
    assert "still runs" in world.join("twin", f"{world.subnet}.15", VOTERS[1], "--wait 1s", 75)

    world.variables["group_valid_for"] = "8s"
    world.terraform("apply")
    ends = world.tokens()[group]["expires_unix_ms"]
    eventually("half of its life is over", lambda: time.time() > ends / 1000 - 4)
    assert "1 changed" in world.terraform("apply") and world.tokens()[group]["expires_unix_ms"] > ends

    world.rhumb(f"token withdraw {group}")
    del world.variables["group_valid_for"]
    for _ in range(2):
        assert f"no host can join with token {group}" in world.terraform("apply") and group not in world.tokens()
    world.terraform("apply", serial=1)
    second = world.output("group")
    assert second in world.tokens() and group not in world.tokens()
    world.variables["serial"] = 2
    world.terraform("apply")
    assert second not in world.tokens()
    world.rhumb("host remove --yes " + " ".join(it["name"] for it in json.loads(world.rhumb("host list --json"))
                                                if it["name"] not in VOTERS))


def a_failed_upgrade_stops_and_is_continued(world: World) -> None:
    first, second, third = sorted(VOTERS)
    world.variables["release"] = "1.1+b"
    world.upgrade([first, second], broken=second, fails=f"cannot upgrade {second} to 1.1+b")
    for release in ("1.0", "1.1+b"):
        assert f'"1.0, 1.1+b" -> "{release}"' in world.terraform("plan", release=release)
    world.upgrade([second, third])
    assert "No changes" in world.terraform("plan")


def voters_are_replaced_one_at_a_time(world: World) -> None:
    us, eu, ap = VOTERS
    replace = lambda *voters: " ".join(f'-replace=terraform_data.instance["{it}"]' for it in voters)
    world.terraform(f"plan {replace(us)}")
    world.terraform(f"plan {replace(us, eu)}", fails="several running voters")
    world.terraform("plan", voters=[us, eu, "ap-south/ap2"], fails=f"first run `rhumb host remove {ap}`")
    world.stop(ap)
    shutil.rmtree(world.folder / ap)
    world.until_responding(2)
    world.terraform(f"plan {replace(us)}", fails=f"another is down: {ap}")
    world.terraform(f"apply {replace(ap)}", timeout="2s", fails=f"{ap} does not respond")
    with ThreadPoolExecutor() as pool:
        booted = pool.submit(world.boot, ap, "1.0")
        # The new instance boots an old version.
        world.upgrade([ap])
        booted.result()
    assert "No changes" in world.terraform("plan")


def a_removed_voter_makes_room_for_another(world: World) -> None:
    *staying, old = VOTERS
    world.rhumb(f"host remove --yes {old}")
    world.stop(old)
    world.variables["voters"] = [*staying, new := "ap-south/ap2"]
    with ThreadPoolExecutor() as pool:
        applied = pool.submit(world.terraform, "apply -replace=terraform_data.secrets")
        eventually("its token is registered", lambda: "ap2" in str(world.tokens()))
        eventually("its token is written", (world.folder / "secrets" / new).exists)
        assert not applied.done()
        world.boot(new, "1.1+b")
        applied.result()
    assert [it["name"] for it in json.loads(world.rhumb("member list --json")) if it["votes"]][2:] == ["ap2"]


def a_given_ca_and_token_win_over_the_secret(world: World) -> None:
    world.rhumb("certificate rotate-authority --yes --keep-tokens")
    assert "Warning: cannot verify the cluster's certificate" in world.terraform("plan")
    world.variables["ca"] = (world.folder / VOTERS[0] / "var/lib/rhumb/control-plane/authority/ca.pem").read_text()
    assert "Warning" not in world.terraform("plan -detailed-exitcode")
    token = world.rhumb("api-token create next --level admin --scope cluster --expires-in 30d").strip()
    assert "API token expires at" in world.terraform("plan -detailed-exitcode", token=token)


def a_cluster_that_is_down_can_be_planned_and_destroyed(world: World) -> None:
    world.stop(*world.running)
    said = world.terraform(f'plan -replace=terraform_data.instance["{VOTERS[0]}"]')
    assert "Warning: cannot reach the cluster" in said and "cannot check that the other voters run" in said, said
    assert re.search("token is not withdrawn.*Destroy complete", world.terraform("destroy"))


def run(folder: Path, options: argparse.Namespace, configuration: str, cases: list[Callable[[World], None]]) -> int:
    """Returns how many have passed. Each builds on the one before."""
    world = World(folder / Path(configuration).stem, options, configuration)
    try:
        for passed, case in enumerate(cases):
            began = time.monotonic()
            try:
                case(world)
            except (AssertionError, OSError, subprocess.SubprocessError):
                print(f"FAIL  {case.__name__}\n{traceback.format_exc()}", flush=True)
                for log in world.folder.glob("*/*/log"):
                    print(f"{log.parent.name}:", *log.read_text().splitlines()[-30:], sep="\n  ")
                return passed
            print(f"ok    {case.__name__} ({time.monotonic() - began:.0f} s)", flush=True)
        return len(cases)
    finally:
        world.stop(*world.running)


PARTS = {
    "packages": [apt_accepts_the_source_and_no_tampered_one],
    "cluster": [one_apply_founds_a_cluster, no_plan_or_state_has_a_secret, tokens_change_in_place_and_keep_their_hosts,
                a_failed_upgrade_stops_and_is_continued, voters_are_replaced_one_at_a_time,
                a_removed_voter_makes_room_for_another, a_given_ca_and_token_win_over_the_secret,
                a_cluster_that_is_down_can_be_planned_and_destroyed],
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", default=list(PARTS), help=" or ".join(PARTS))
    parser.add_argument("--binary", type=lambda it: Path(it).resolve(), default=tools.REPOSITORY / "target/debug/rhumb",
                        help="rhumb, with the provider next to it")
    parser.add_argument("--opentofu", action="store_true", help="instead of Terraform")
    parser.add_argument("--short", action="store_true", help="the first two cases of each part")
    parser.add_argument("--show", action="store_true", help="print what Terraform prints")
    options = parser.parse_args()
    options.terraform = tools.opentofu() if options.opentofu else tools.terraform()
    parts = {part: PARTS[part][:2 if options.short else None] for part in options.parts}
    with tempfile.TemporaryDirectory(prefix="rhumb-founding-") as folder:
        passed = sum(run(Path(folder), options, f"{part}.tf", cases) for part, cases in parts.items())
    total = sum(map(len, parts.values()))
    print(f"founding: {passed} of {total} passed")
    sys.exit(passed != total)


if __name__ == "__main__":
    main()
