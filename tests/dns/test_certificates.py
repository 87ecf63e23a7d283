"""Certificates from Pebble, the test CA of Let's Encrypt, and from an operator."""

import json
import socket
import ssl
import urllib.request
from pathlib import Path

from peers import eventually
from world import EU, HOSTS, NAME, US, World, output, until_answered

DIRECTORY = "https://127.0.0.1:14000/dir"


def self_signed(world: World, name: str, alternative: str, *before: str) -> tuple[Path, Path]:
    certificate, key = world.folder / f"{name}.pem", world.folder / f"{name}.key"
    output(*before, "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", 30, "-subj", f"/CN={name}", "-out", certificate,
           "-keyout", key, "-addext", f"subjectAltName={alternative}", "-addext", "basicConstraints=critical,CA:FALSE")
    return certificate, key


class Pebble:
    """It asks the name server in eu-west, and rejects a third of all nonces."""

    def __init__(self, world: World) -> None:
        self.world, (self.certificate, key) = world, self_signed(world, "pebble", "IP:127.0.0.1")
        self.options = ["--acme", DIRECTORY, "--acme-directory-ca", self.certificate, "--acme-contact", "ops@rhumb.test"]
        settings = {"listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000", "httpPort": 80,
                    "tlsPort": 443, "certificate": str(self.certificate), "privateKey": str(key)}
        (world.folder / "pebble.json").write_text(json.dumps({"pebble": settings}))

    def start(self) -> Path:
        """Returns its root, which is new at each start."""
        env = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "33", "PEBBLE_AUTHZREUSE": "0"}
        self.world.spawn(("pebble",), "pebble", "-config", self.world.folder / "pebble.json", "-dnsserver", f"{EU}:53", env=env)
        root, trusting = self.world.folder / "root.pem", ssl.create_default_context(cafile=self.certificate)
        eventually("Pebble is up", lambda: root.write_bytes(urllib.request.urlopen("https://127.0.0.1:15000/roots/0", context=trusting).read()))
        return root

    def issued(self) -> int:
        return (self.world.folder / "pebble.log").read_text().count("Issued certificate serial")


def until_trusted(root: Path, name: str) -> None:
    def serial(address: str) -> str:
        with socket.create_connection((address, 443), timeout=5) as plain:
            return ssl.create_default_context(cafile=root).wrap_socket(plain, server_hostname=name).getpeercert()["serialNumber"]

    eventually(f"all edges have one certificate for {name}", lambda: len(set(map(serial, HOSTS.values()))) == 1, 120)


def one_certificate_for_the_cluster(world: World) -> None:
    world.found()
    pebble = Pebble(world)
    world.set_up("--dnssec", *pebble.options)
    world.until_doctor_says(f"the order of a certificate for {NAME} has failed")
    root = pebble.start()
    until_trusted(root, NAME)
    world.run("domain", "setup", NAME, "--no-check", "--residency", "eu=eu-west")
    until_trusted(root, f"eu.{NAME}")
    assert pebble.issued() == 2, "one order each time, not one for each edge"
    eventually("the proofs are gone", lambda: not output("dig", f"@{US}", f"_acme-challenge.{NAME}", "TXT", "+short"))

    (certificate, key), (_, other_key) = self_signed(world, "own", "DNS:*.llm.example"), self_signed(world, "other", "DNS:a.example")
    expired = self_signed(world, "expired", "DNS:*.llm.example", "faketime", "-f", "-40d")
    world.fails("has expired", "tls", "add", expired[0], "--key", expired[1])
    world.fails("not for llm.example, but for *.llm.example", "tls", "add", certificate, "--key", key, "--name", "llm.example")
    world.fails("does not belong", "tls", "add", certificate, "--key", other_key)
    world.fails("no private key", "tls", "add", certificate)
    world.run("tls", "add", certificate, "--key", key)
    until_trusted(certificate, "api.llm.example")
    bare = self_signed(world, "bare", "DNS:llm.example")
    world.fails("is valid for *.llm.example", "tls", "add", bare[0], "--key", bare[1])
    assert "PRIVATE" not in world.attempt("domain", "setup", NAME, "--acme-directory-ca", key).stderr
    world.show("tls", "list")
    world.assert_hidden(key.read_text().splitlines()[5])

    for region in HOSTS:
        world.kill(region, "control-plane")
    world.start("us-east", "edge")
    until_trusted(root, NAME)


def any_edge_proves_the_name_and_a_forgotten_account_is_replaced(world: World) -> None:
    world.found()
    pebble = Pebble(world)
    root = pebble.start()
    world.set_up()
    until_answered(US, US)
    world.run("domain", "setup", NAME, "--no-check", *pebble.options, "--acme-challenge", "tls-alpn-01")
    until_trusted(root, NAME)
    root = pebble.start()
    world.run("domain", "setup", NAME, "--no-check", "--residency", "asia=ap-south")
    until_trusted(root, f"asia.{NAME}")
    assert "eu-west" in output("curl", "--silent", "--cacert", root, "--resolve", f"{NAME}:443:{EU}", f"https://{NAME}/readyz")


CASES = [one_certificate_for_the_cluster, any_edge_proves_the_name_and_a_forgotten_account_is_replaced]
