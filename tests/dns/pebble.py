"""Pebble, the test CA of Let's Encrypt."""

import json
import socket
import ssl
import urllib.request
from pathlib import Path

from harness import Cluster, Process, eventually

from .domain import EU, HOSTS, output

DIRECTORY = "https://127.0.0.1:14000/dir"


def self_signed(cluster: Cluster, name: str, alternative: str, *before: str) -> tuple[Path, Path]:
    certificate, key = cluster.directory / f"{name}.pem", cluster.directory / f"{name}.key"
    output(*before, "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", 30, "-subj", f"/CN={name}", "-out", certificate,
           "-keyout", key, "-addext", f"subjectAltName={alternative}", "-addext", "basicConstraints=critical,CA:FALSE")
    return certificate, key


class Pebble:
    """It asks the name server in eu-west, and rejects a third of all nonces."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.process: Process | None = None
        self.certificate, key = self_signed(cluster, "pebble", "IP:127.0.0.1")
        self.options = ["--acme", DIRECTORY, "--acme-directory-ca", self.certificate, "--acme-contact", "ops@rhumb.test"]
        settings = {"listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000", "httpPort": 80,
                    "tlsPort": 443, "certificate": str(self.certificate), "privateKey": str(key)}
        (cluster.directory / "pebble.json").write_text(json.dumps({"pebble": settings}))

    def start(self) -> Path:
        """Returns its root, which is new at each start."""
        env = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "33", "PEBBLE_AUTHZREUSE": "0"}
        if self.process:
            self.process.end()
        self.process = self.cluster.spawn("pebble", ["pebble", "-config", self.cluster.directory / "pebble.json", "-dnsserver", f"{EU}:53"], env)
        root, trusting = self.cluster.directory / "root.pem", ssl.create_default_context(cafile=self.certificate)
        eventually("Pebble is up", lambda: root.write_bytes(urllib.request.urlopen("https://127.0.0.1:15000/roots/0", context=trusting).read()))
        return root

    def issued(self) -> int:
        return (self.cluster.directory / "pebble.log").read_text().count("Issued certificate serial")


def until_trusted(root: Path, name: str) -> None:
    def serial(address: str) -> str:
        with socket.create_connection((address, 443), timeout=5) as plain:
            return ssl.create_default_context(cafile=root).wrap_socket(plain, server_hostname=name).getpeercert()["serialNumber"]

    eventually(f"all edges have one certificate for {name}", lambda: len(set(map(serial, HOSTS.values()))) == 1, 120)
