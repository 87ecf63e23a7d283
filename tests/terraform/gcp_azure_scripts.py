#!/usr/bin/env python3
"""Runs the scripts of hosts on Google Cloud and Azure against a mock of each cloud's metadata, secrets and buckets."""

import base64
import json
import subprocess
import sys
import tempfile
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

MODULES = Path(__file__).resolve().parents[2] / "terraform/modules"
SECRET = b'{"tokens": {"a": "rhj1_x"}}'
# Not text, and with a name that a URL must escape.
PACKAGE, PACKAGE_NAME = bytes(range(256)) * 1000, "rhumb_0.1.0+a b_amd64.deb"
Response = tuple[int, object]


class Cloud(BaseHTTPRequestHandler):
    def respond(self, path: str, query: dict[str, str]) -> Response:
        raise NotImplementedError

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        status, body = self.respond(unquote(url.path), dict(parse_qsl(url.query)))
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data[:9] if url.path.endswith("/cut") else data)

    do_POST = do_GET

    def log_message(self, *_: object) -> None:
        pass

    def stored(self, name: str) -> Response:
        return (200, PACKAGE) if name in (PACKAGE_NAME, "cut") else (404, b"no such object")


class Google(Cloud):
    def respond(self, path: str, query: dict[str, str]) -> Response:
        if path.startswith("/computeMetadata/v1/instance/"):
            if self.headers["Metadata-Flavor"] != "Google":
                return 403, b"Missing Metadata-Flavor:Google header."
            return {
                "zone": (200, b"projects/123/zones/us-central1-b"),
                "service-accounts/default/token": (200, {"access_token": "edge", "expires_in": 3599}),
            }.get(path.removeprefix("/computeMetadata/v1/instance/"), (404, b""))
        if self.headers["Authorization"] != "Bearer edge":
            return 401, b"UNAUTHENTICATED"
        if path.startswith("/packages/"):
            return self.stored(path.removeprefix("/packages/"))
        if path == "/v1/projects/123/secrets/edge/versions/latest:access":
            return 200, {"payload": {"data": base64.b64encode(SECRET).decode()}}
        return 403, b"Permission 'secretmanager.versions.access' denied"


class Azure(Cloud):
    # What each poll for events gets, and what the host has done.
    polls: list[list[dict[str, object]]]
    log: Path

    def respond(self, path: str, query: dict[str, str]) -> Response:
        if path.startswith("/metadata/"):
            if self.headers["Metadata"] != "true" or "api-version" not in query:
                return 400, b"Required metadata header or api-version not specified"
            return self.metadata(path.removeprefix("/metadata/"), query)
        if path.startswith("/packages/"):
            if self.headers.get("x-ms-version", "") < "2017-11-09":
                return 403, b"Authentication scheme Bearer is not supported in this version."
            if self.headers["Authorization"] != "Bearer edge for https://storage.azure.com":
                return 401, b"InvalidAuthenticationInfo"
            return self.stored(path.removeprefix("/packages/"))
        if self.headers["Authorization"] != "Bearer edge for https://vault.azure.net":
            return 401, b"Invalid audience"
        if "api-version" not in query:
            return 400, b"api-version must be specified"
        return (200, {"value": SECRET.decode()}) if path == "/secrets/edge" else (403, b"ForbiddenByRbac")

    def metadata(self, path: str, query: dict[str, str]) -> Response:
        match self.command, path:
            case "GET", "identity/oauth2/token" if query.get("client_id") == "edge":
                return 200, {"access_token": f"edge for {query['resource'].rstrip('/')}"}
            case "GET", "identity/oauth2/token":
                return 400, b"Identity not found"
            case "GET", "instance/compute":
                return 200, {"name": "rhumb-edge_1", "zone": "2"}
            case "GET", "scheduledevents":
                return 200, {"Events": self.polls.pop(0)}
            case "POST", "scheduledevents":
                requests = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["StartRequests"]
                with self.log.open("a") as log:
                    log.writelines(f"approve {it['EventId']}\n" for it in requests)
                return 200, b""
        return 404, b""


class Host(unittest.TestCase):
    cloud: type[Cloud]
    script: str

    def setUp(self) -> None:
        server = ThreadingHTTPServer(("127.0.0.1", 0), self.cloud)
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        self.url = f"http://127.0.0.1:{server.server_port}"
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def call(self, *arguments: str) -> subprocess.CompletedProcess[bytes]:
        # Nothing of this machine: neither its metadata service, nor its proxy, nor its systemctl.
        environment = {
            "GCE_METADATA_HOST": urlsplit(self.url).netloc,
            "AZURE_POD_IDENTITY_AUTHORITY_HOST": self.url,
            "PATH": str(self.folder),
        }
        command = [sys.executable, MODULES / self.script, *arguments]
        return subprocess.run(command, env=environment, capture_output=True, timeout=30, check=False)

    def prints(self, expected: bytes, *arguments: str) -> None:
        done = self.call(*arguments)
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertTrue(done.stdout == expected, done.stdout[:200])

    def fails(self, why: str, *arguments: str) -> None:
        done = self.call(*arguments)
        self.assertEqual((done.returncode, done.stdout), (1, b""))
        self.assertIn(why, done.stderr.decode())


class OnGoogle(Host):
    cloud, script = Google, "gcp-region/files/gcp.py"

    def test_a_host_reads_its_zone_its_secret_and_a_package(self) -> None:
        self.prints(b"us-central1-b\n", "zone")
        self.prints(SECRET, "secret", f"{self.url}/v1/projects/123/secrets/edge/versions/latest:access")
        self.prints(PACKAGE, "object", f"{self.url}/packages", PACKAGE_NAME)

    def test_a_failure_prints_nothing_and_says_why(self) -> None:
        self.fails("secretmanager.versions.access", "secret", f"{self.url}/v1/projects/123/secrets/voter-1/versions/latest:access")
        self.fails("404", "object", f"{self.url}/packages", "absent")
        self.fails("IncompleteRead", "object", f"{self.url}/packages", "cut")
        self.fails("rhumb-gcp secret URL", "secret")


class OnAzure(Host):
    cloud, script = Azure, "azure-region/files/azure.py"

    def test_a_host_reads_its_zone_its_secret_and_a_package(self) -> None:
        self.prints(b"zone-2\n", "zone")
        self.prints(SECRET, "secret", "edge", f"{self.url}/secrets/edge")
        self.prints(PACKAGE, "blob", "edge", f"{self.url}/packages", PACKAGE_NAME)

    def test_a_failure_prints_nothing_and_says_why(self) -> None:
        self.fails("ForbiddenByRbac", "secret", "edge", f"{self.url}/secrets/voter-1")
        self.fails("Identity not found", "secret", "voter", f"{self.url}/secrets/voter-1")
        self.fails("404", "blob", "edge", f"{self.url}/packages", "absent")
        self.fails("IncompleteRead", "blob", "edge", f"{self.url}/packages", "cut")

    def drain(self, *polls: list[tuple[str, ...]], programs: tuple[str, ...] = ("systemctl", "rhumb")) -> list[str]:
        """Each event is its type and its instances. The programs only record their call, and fail."""
        Azure.log = self.folder / "log"
        Azure.polls = [[{"EventId": f"{kind} {' '.join(names)}", "EventType": kind, "Resources": names} for kind, *names in it] for it in polls]
        for name in programs:
            (self.folder / name).write_text(f'#!/bin/sh\necho {name} "$@" >> {Azure.log}\nexit 75\n')
            (self.folder / name).chmod(0o755)
        self.prints(b"", "drain")
        self.assertEqual(Azure.polls, [])
        return Azure.log.read_text().splitlines()

    def test_a_host_leaves_only_for_its_own_end_and_approves_it_afterwards(self) -> None:
        others = [("Terminate", "rhumb-edge_11"), ("Freeze", "rhumb-edge_1"), ("Reboot", "rhumb-edge_1")]
        self.assertEqual(
            self.drain(others, [*others, ("Terminate", "rhumb-edge_1")]),
            ["systemctl stop rhumb-boot", "rhumb leave --yes", "approve Terminate rhumb-edge_1"],
        )

    def test_an_event_that_it_shares_is_not_approved(self) -> None:
        self.assertEqual(self.drain([("Preempt", "rhumb-edge_1", "rhumb-edge_2")]), ["systemctl stop rhumb-boot", "rhumb leave --yes"])

    def test_a_host_that_has_not_installed_rhumb_yet_ends_at_once(self) -> None:
        done = self.drain([("Terminate", "rhumb-edge_1")], programs=("systemctl",))
        self.assertEqual(done, ["systemctl stop rhumb-boot", "approve Terminate rhumb-edge_1"])


if __name__ == "__main__":
    unittest.main()
