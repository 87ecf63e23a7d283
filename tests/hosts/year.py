"""A year of a cluster on three hosts: it is set up, upgraded, and follows each runbook of docs/operations.md."""

import json
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from machines import REPOSITORY, USER, Host, Network, call, eventually
from manual import Manual

ADDRESSES = {"us1": "10.0.0.4", "eu1": "10.1.0.4", "ap1": "10.2.0.4", "ap2": "10.2.0.5", "laptop": "10.9.0.2"}


class Year:
    def __init__(self, root: Path, binary: Path, packages: Path, folder: Path) -> None:
        self.binary, self.packages, self.folder, self.network = binary, packages, folder, Network()
        self.hosts = {name: Host(name, root, folder) for name in ADDRESSES}
        self.manual = Manual(self.hosts)
        self.us1, self.eu1, self.ap1, self.ap2, self.laptop = self.hosts.values()

    def run(self, is_short: bool) -> None:
        steps = [self.set_up, self.every_day, self.upgrade]
        if not is_short:
            steps += [self.change_authority, self.hang, self.disk_full, self.clock_wrong, self.certificate_expired,
                      self.disk_lost, self.host_moved, self.host_lost, self.two_voters_lost, self.lost_certificate,
                      self.take_out, self.copied_host, self.name_server]
        try:
            for name, host in self.hosts.items():
                self.network.plug(name, ADDRESSES[name])
                host.boot()
                shutil.copy(next(self.packages.glob("*.deb")), host.disk / f"home/{USER}")
            for host in self.hosts.values():
                host.until_booted()
            for step in steps:
                began = time.monotonic()
                print(f"\n--- {step.__name__.replace('_', ' ')}", flush=True)
                step()
                print(f"--- {time.monotonic() - began:.0f} s", flush=True)
            assert is_short or not self.manual.sections, f"no test follows these sections: {list(self.manual.sections)}"
        except BaseException:
            for host in self.hosts.values():
                print(f"\n--- log of {host.name}\n{host.log()}")
            raise
        finally:
            for host in self.hosts.values():
                host.power_off()

    def until_well(self, *edges: str) -> None:
        """`rhumb doctor` finds nothing at all, and each edge answers."""
        found = [""]

        def is_well() -> bool:
            found[0] = self.laptop.attempt("rhumb doctor").stdout
            return found[0].startswith("nothing is wrong")

        try:
            eventually("the cluster is well", is_well)
        except TimeoutError as error:
            raise AssertionError(found[0]) from error
        for edge in edges or ("us1", "eu1", "ap1"):
            assert "completion_tokens" in self.hosts[edge].run(
                f"curl --fail --silent --retry 5 --cacert /etc/rhumb/ca.pem https://{ADDRESSES[edge]}:8443/v1/completions "
                f"-H 'authorization: Bearer {self.manual.key}' --json "
                """'{"model": "rhumb-house", "prompt": "a", "max_tokens": 2}'""")

    @contextmanager
    def under_load(self) -> Iterator[None]:
        """Streams of two seconds at all edges, of which none may fail or break."""
        line = (f"RHUMB_KEY={self.manual.key} exec rhumb load --model rhumb-house --rate 4 --duration 20m --json "
                "--output-tokens 40")
        with subprocess.Popen(self.laptop.command(line), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as load:
            try:
                eventually("requests run", lambda: any(
                    node["running"] for node in json.loads(self.laptop.attempt("rhumb status --json").stdout)["nodes"]))
                yield
            finally:
                for pid in Path(f"/proc/{load.pid}/task/{load.pid}/children").read_text().split():
                    os.kill(int(pid), signal.SIGINT)
            report, complaints = load.communicate(timeout=60)
        assert report, complaints
        print(f"under load: {json.dumps(requests := json.loads(report)['requests'])}")
        assert requests["served"] == requests["scheduled"] - requests["abandoned"] > 0, report

    def engines(self) -> list[int]:
        pages = [self.hosts[name].run("curl --silent 127.0.0.1:9102/replicas") for name in ("us1", "eu1", "ap1")]
        return [replica["pid"] for page in pages for replica in json.loads(page)["replicas"]]

    def set_up(self) -> None:
        began, commands = time.monotonic(), len(self.manual.sections["Set up three hosts"])
        printed = self.manual.follow("Set up three hosts")
        print(f"\n{commands} commands, {time.monotonic() - began:.0f} s to the first answer")
        assert commands <= 8 and "completion_tokens" in printed and "3, which survive the loss of 1" in printed
        self.manual.follow("Operators")
        self.ap2.run("sudo apt install ./rhumb_*.deb")
        join = self.laptop.run("rhumb invite --region ap-south").splitlines()[-1]
        for address, why in (("10.2.0.77", "did not respond in time"), (ADDRESSES["ap1"], "another host or process listens")):
            assert why in (refused := self.ap2.attempt(f"{join} --address {address}").stdout), refused
        self.ap2.run("sudo apt purge --yes rhumb")
        self.until_well()

    def every_day(self) -> None:
        printed = self.manual.follow("Daily operations")
        assert "edge started" in printed and "us-east/us1" in printed
        self.manual.follow("Take a GPU host out for repair")
        self.laptop.run("rhumb deployment apply --model rhumb-house --step-time 50ms")
        eventually("the slower engines serve", lambda: len(self.engines()) == 3)
        self.until_well()

    def upgrade(self) -> None:
        (source := self.folder / "source-of-packages").mkdir()
        shutil.copy(next(self.packages.glob("*.deb")), source)
        # Its edge and agent work, so the upgrade has the most to take back.
        (broken := self.folder / "broken").write_bytes(self.binary.read_bytes().replace(b"image.redb", b"log/////.\0"))
        for binary, version in ((self.binary, "0.2.0"), (broken, "0.3.0")):
            call(REPOSITORY / "packaging/build", binary, source, "--version", version, "--only-deb", "--fast")
        (keys := self.folder / "keys").mkdir(mode=0o700)
        signing = os.environ | {"GNUPGHOME": str(keys)}
        call("gpg", "--batch", "--passphrase", "", "--quick-generate-key", "packages", "ed25519", env=signing)
        call(REPOSITORY / "packaging/repository", source, "packages", env=signing)
        call("gpgconf", "--kill", "gpg-agent", env=signing)
        for host in (self.us1, self.eu1, self.ap1):
            call("cp", "--archive", source, host.disk / "srv/packages")
            (host.disk / "etc/apt/sources.list.d/rhumb.list").write_text(
                "deb [signed-by=/srv/packages/rhumb.gpg] file:/srv/packages ./\n")

        with (signed := next((self.eu1.disk / "srv/packages").glob("*0.3.0*"))).open("r+b") as forged:
            forged.write(b"!<arch>\ndebian-binary   1111")
        refused = self.laptop.attempt("rhumb upgrade 0.3.0 --host eu-west/eu1").stdout
        assert "with a valid signature; nothing was changed" in refused, (signed, refused)
        engines = self.engines()
        with self.under_load():
            assert "2 hosts were upgraded to 0.2.0" in self.manual.follow("Upgrades")
            print("laptop$ rhumb upgrade 0.3.0\n" + (failed := self.laptop.attempt("rhumb upgrade 0.3.0").stdout), end="")
            assert "the control-plane did not become ready with 0.3.0; the host rolled back to 0.2.0" in failed
            self.until_well()
        listed = json.loads(self.laptop.run("rhumb host list --json"))
        releases = [it["release"] for host in listed for it in host["processes"]]
        assert releases == ["0.2.0"] * 9 and self.engines() == engines, (releases, engines)

    def change_authority(self) -> None:
        old = self.laptop.disk / f"home/{USER}/old"
        call("cp", "--archive", self.laptop.disk / f"home/{USER}/.config/rhumb", old)
        with self.under_load():
            self.manual.follow("Rotate the CA")
        assert "certificate" in (refused := self.laptop.attempt("rhumb get --context old/context.toml")).stdout
        assert refused.returncode == 1
        self.until_well()

    def hang(self) -> None:
        """Also after a handover, systemd watches the right process."""
        main = "systemctl show --value --property MainPID rhumb-edge"
        before = self.eu1.run(main).strip()
        self.eu1.run(f"sudo sh -c 'kill -STOP {before}'")
        eventually("the watchdog has replaced the edge", lambda: self.eu1.run(main).strip() not in (before, "0"), 90)
        self.until_well()

    def disk_full(self) -> None:
        call("mount", "-o", "remount,size=256m", self.eu1.state)
        subprocess.run(["dd", "if=/dev/zero", f"of={self.eu1.state}/ballast", "bs=1M"], check=False, capture_output=True)
        for number in range(20):
            self.laptop.run(f"rhumb tenant create while-full-{number}")
        assert "the disk of this host has 0 MB left" in self.manual.follow("A disk is full")
        call("mount", "-o", "remount,size=4g", self.eu1.state)
        self.until_well()

    def clock_wrong(self) -> None:
        """Containers share the kernel's clock, so only the command sees a wrong one."""
        (wrapper := self.eu1.disk / "usr/local/bin/rhumb").write_text(
            '#!/bin/sh\nDONT_FAKE_MONOTONIC=1 exec faketime -f -1h /usr/bin/rhumb "$@"\n')
        wrapper.chmod(0o755)
        assert "the clock of this host is 60 minutes behind" in self.manual.follow("A clock is wrong")
        wrapper.unlink()

    def certificate_expired(self) -> None:
        """The host is off, and its certificates are made 40 days older."""
        self.eu1.power_off()
        authority = self.us1.state / "control-plane/authority"
        for certificate in self.eu1.state.glob("*/identity/cert.pem"):
            request = certificate.with_name("request.pem")
            call("openssl", "x509", "-x509toreq", "-in", certificate, "-key", certificate.with_name("key.pem"),
                 "-copy_extensions", "copy", "-out", request)
            certificate.write_text(call("faketime", "-f", "-40d", "openssl", "x509", "-req", "-in", request, "-days", 7,
                                        "-copy_extensions", "copy", "-CA", authority / "ca.pem",
                                        "-CAkey", authority / "ca-key.pem"))
            request.unlink()
        self.eu1.boot()
        self.eu1.until_booted()
        assert "certificates of this host have expired" in self.manual.follow("A certificate has expired")
        self.until_well()

    def disk_lost(self) -> None:
        """Loses the disk of the first host, which created the CA."""
        self.us1.power_off()
        call("find", self.us1.state, "-mindepth", 1, "-delete")
        self.us1.boot()
        self.us1.until_booted()
        assert "3, which survive the loss of 1" in self.manual.follow("A disk is lost")
        self.until_well()

    def host_moved(self) -> None:
        ADDRESSES["eu1"] = "10.1.0.9"
        self.network.move("eu1", ADDRESSES["eu1"])
        self.manual.follow("A host has moved")
        self.until_well()

    def host_lost(self) -> None:
        self.ap1.power_off()
        self.manual.follow("A host is lost")
        # Both versions have the same program.
        self.ap2.run("sudo sh -c 'echo RHUMB_PACKAGE=0.2.0 >/usr/lib/rhumb/package.env; systemctl restart rhumb-*'")
        self.until_well("us1", "eu1", "ap2")

    def two_voters_lost(self) -> None:
        for host in (self.eu1, self.ap2):
            host.run("sudo systemctl stop rhumb-control-plane && sudo rm -r /var/lib/rhumb/control-plane/data")
        self.manual.follow("Two voters are lost")
        self.until_well("us1", "eu1", "ap2")
        assert "while-full-19" in self.laptop.run("rhumb tenant list")

    def lost_certificate(self) -> None:
        self.manual.follow("Revoke a lost certificate")
        self.until_well("us1", "eu1", "ap2")
        assert re.search(r"entries 1 to \d+ are intact", self.manual.follow("See who changed what"))

    def take_out(self) -> None:
        self.manual.follow("Remove a host")
        assert "eu1" not in self.laptop.run("rhumb host list; rhumb member list; rhumb get node")
        assert not list(self.eu1.state.glob("*/identity"))

    def copied_host(self) -> None:
        call("cp", "--archive", self.ap2.state / "edge", self.eu1.state)
        call("cp", "--archive", *(self.ap2.disk / "etc/rhumb").glob("edge*"), self.eu1.disk / "etc/rhumb")
        self.eu1.run("sudo systemctl start rhumb-edge")

        def is_reported() -> bool:
            return "ap-south/ap1 runs more than once" in self.laptop.attempt("rhumb doctor").stdout

        eventually("the copy is found", is_reported)
        self.eu1.run("sudo rhumb leave --local")
        eventually("the copy is gone", lambda: not is_reported())

    def name_server(self) -> None:
        """It joins, is upgraded, stays over a reboot, and leaves when its host powers off."""
        join = self.laptop.run("rhumb invite --region eu-west --roles dns").splitlines()[-1]
        self.eu1.run(f"{join} --name ns1 --leave-at-shutdown")
        self.laptop.run("rhumb domain setup api.rhumb.test --no-check")
        check = "rhumb domain check --resolver 127.0.0.1:1"

        def until_it_responds() -> None:
            words = f"at {ADDRESSES['eu1']}:53 responds over UDP and TCP"
            eventually("the name server responds", lambda: words in self.laptop.attempt(check).stdout)

        until_it_responds()
        self.laptop.run("rhumb upgrade 0.1.0 --host eu-west/ns1")
        assert "name server started" in self.laptop.run("rhumb logs dns eu-west")
        self.eu1.shut_down("reboot")
        self.eu1.boot()
        self.eu1.until_booted()
        until_it_responds()
        self.eu1.shut_down("poweroff")
        eventually("it has left", lambda: "ns1" not in self.laptop.run("rhumb host list; rhumb domain show"))
