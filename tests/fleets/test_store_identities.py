"""Usage and backups in Google Cloud Storage and Azure, with the identity of an instance as in the Terraform modules.

The metadata services are mocks on loopback. Google's emulators lack its XML API, which is S3's except for a header, so
moto stands behind a gate that checks tokens and permissions. Azurite checks a token's audience, but knows no roles.
"""

import base64
import http.client
import json
import re
import signal
import ssl
import subprocess
import threading
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

import pytest
from harness import Cluster, eventually, free_port, get, tools
from harness.processes import send as send_signal

from .test_stores import ACCOUNT, KEY, azurite, send, start

pytestmark = pytest.mark.stores
# Google's roles, as far as they concern objects.
VIEWER = {"objects.get", "objects.list"}
USER = VIEWER | {"objects.create", "objects.delete", "multipartUploads.create", "multipartUploads.abort"}
# moto lets only its account read, and does not check signatures.
SIGNED = "AWS4-HMAC-SHA256 Credential=test/20260101/us-east-1/s3/aws4_request, SignedHeaders=host, Signature=0"


class Handler(BaseHTTPRequestHandler):
    def respond(self, status: int, body: bytes, headers: dict[str, str] = {}) -> None:
        self.send_response(status)
        for name, value in ({"content-length": str(len(body))} | headers).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


def serve(cluster: Cluster, handler: type[Handler]) -> str:
    server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    cluster.callback(server.server_close)
    cluster.callback(server.shutdown)
    return f"127.0.0.1:{server.server_port}"


def export_and_back_up(cluster: Cluster, scheme: str, as_edge: dict[str, str]) -> None:
    """Voters and commands have the environment's identity."""
    host = cluster.start().hosts["c1"]
    host.kill("edge")
    host.config("edge").write_text(host.config("edge").read_text().replace("[usage]\n", f'[usage]\nexport = {{ url = "{scheme}://usage/rhumb" }}\n'))
    cluster.env = as_edge
    host.start("edge")
    cluster.add(cluster.engine().address, "--region", "us-east")
    [model] = [it["name"] for it in cluster.json("model", "list")]
    eventually("a request is served", lambda: get(cluster.edge, "/readyz")[0] == 200 and cluster.ask(model, {"max_tokens": 3}).is_done)
    # An edge exports the open hour when it stops.
    send_signal(signal.SIGTERM, [host.processes["edge"].pid])
    assert host.processes["edge"].child.wait(60) == 0
    print(cluster.run("usage", "reconcile", "--raw", f"{scheme}://usage/rhumb", "--open-hours"))
    assert cluster.attempt("usage", "reconcile", "--raw", f"{scheme}://usage/other", "--open-hours").returncode == 1

    (passphrase := cluster.directory / "passphrase").write_text("a passphrase for this test only")
    backup = [f"{scheme}://backups/rhumb/c1.age", "--passphrase-file", passphrase]
    cluster.run("backup", "--to", *backup)
    assert "exists already" in cluster.attempt("backup", "--to", *backup).stderr
    cluster.run("restore", *backup, "--to", cluster.directory / "restored", "--member", "us-east/drill=127.0.0.1:7001")


@pytest.mark.short
def test_google_cloud_storage_with_the_permissions_of_the_module(new_cluster: Cluster) -> None:
    module = (tools.ROOT / "terraform/modules/gcp-region/iam.tf").read_text()
    roles = {"roles/storage.objectViewer": VIEWER, "roles/storage.objectUser": USER}
    granted = {("voter", bucket): roles[role] for bucket, role in re.findall(r'(\w+) = "(roles/storage\.\w+)"[, ]', module)}
    granted["edge", "usage"] = set(re.findall(r'storage\.([\w.]+)', re.findall(r"usage = (\[.*\])", module)[0]))
    start(new_cluster, port := free_port(), [tools.moto(), "-H", "127.0.0.1", "-p", port])
    for bucket in "usage", "backups":
        send("PUT", f"http://127.0.0.1:{port}/{bucket}")

    class Google(Handler):
        def do_GET(self) -> None:
            url = urlsplit(self.path)
            first, _, name = url.path[1:].partition("/")
            if name == "computeMetadata/v1/instance/service-accounts/default/token" and self.headers["Metadata-Flavor"] == "Google":
                return self.respond(200, json.dumps({"access_token": first, "expires_in": 3599}).encode())
            if self.command in ("PUT", "POST") and "content-length" not in self.headers:
                return self.respond(411, b"")
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            # From https://cloud.google.com/storage/docs/access-control/iam-xml.
            match self.command, "upload" in url.query:
                case "GET" | "HEAD", _:
                    needed = {"objects.get" if name else "objects.list"}
                case "DELETE", is_upload:
                    needed = {"multipartUploads.abort" if is_upload else "objects.delete"}
                case _, True:
                    needed = {"multipartUploads.create", "objects.create"}
                case _:
                    # Any upload may be the repetition of one whose response was lost.
                    needed = {"objects.create", "objects.delete"}
            if missing := needed - granted.get((self.headers.get("authorization", "").removeprefix("Bearer "), first), set()):
                return self.respond(403, f"<Error><Code>AccessDenied</Code><Details>{missing}</Details></Error>".encode())
            headers = {name.lower().replace("x-goog-copy", "x-amz-copy"): value for name, value in self.headers.items()}
            moto = http.client.HTTPConnection("127.0.0.1", port)
            moto.request(self.command, self.path, body, headers | {"authorization": SIGNED, "content-type": "application/octet-stream"})
            response = moto.getresponse()
            kept = {name.lower(): value for name, value in response.getheaders() if name.lower() in ("etag", "last-modified")}
            self.respond(response.status, response.read(), kept)

        do_HEAD = do_PUT = do_POST = do_DELETE = do_GET

    address = serve(new_cluster, Google)
    identity = lambda name: {"GCE_METADATA_HOST": f"{address}/{name}", "GCE_METADATA_IP": f"{address}/{name}"}
    new_cluster.export({"GOOGLE_BASE_URL": f"http://{address}", "HOME": str(new_cluster.directory)} | identity("voter"))
    export_and_back_up(new_cluster, "gs", identity("edge"))
    new_cluster.export(identity("edge"))
    denied = new_cluster.attempt("usage", "reconcile", "--raw", "gs://usage/rhumb", "--open-hours")
    assert denied.returncode == 1 and "objects.list" in denied.stderr, denied.stderr


def test_azure_with_a_managed_identity(new_cluster: Cluster) -> None:
    def token(audience: str) -> str:
        now = int(time.time())
        claims = {"aud": audience, "iss": "https://sts.windows.net/tenant/", "iat": now, "nbf": now - 9, "exp": now + 3600}
        return ".".join(base64.urlsafe_b64encode(json.dumps(it).encode()).decode().rstrip("=") for it in [{"alg": "RS256"}, claims, ""])

    class Metadata(Handler):
        def do_GET(self) -> None:
            query = dict(parse_qsl(urlsplit(self.path).query))
            if self.headers["Metadata"] != "true" or query.get("client_id") not in ("voter", "edge"):
                return self.respond(400, b"Identity not found")
            self.respond(200, json.dumps({"access_token": token(query["resource"]), "expires_on": str(int(time.time()) + 3600)}).encode())

    # Azurite takes tokens only over TLS.
    certificate, key, port = new_cluster.directory / "cert.pem", new_cluster.directory / "key.pem", free_port()
    subprocess.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=azurite", "-out", certificate, "-keyout", key,
                    "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"], check=True, capture_output=True)
    store = new_cluster.spawn("store", [*azurite(port), "--oauth", "basic", "--cert", certificate, "--key", key], {"AZURITE_ACCOUNTS": f"{ACCOUNT}:{KEY}"})
    eventually("the store is up", lambda: "listens" in store.log.read_text(), 120)
    url, trust = f"https://127.0.0.1:{port}/{ACCOUNT}", urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=certificate))
    for container in "usage", "backups":
        headers = {"Authorization": f"Bearer {token('https://storage.azure.com')}", "x-ms-version": "2021-08-06"}
        request = urllib.request.Request(f"{url}/{container}?restype=container", headers=headers, method="PUT")
        urllib.request.build_opener(urllib.request.ProxyHandler({}), trust).open(request, timeout=60).close()
    new_cluster.export({"AZURE_STORAGE_ENDPOINT": url, "SSL_CERT_FILE": str(certificate), "AZURE_CLIENT_ID": "voter",
                        "AZURE_MSI_ENDPOINT": f"http://{serve(new_cluster, Metadata)}/metadata/identity/oauth2/token"})
    nameless = new_cluster.attempt("restore", "az://backups/c1.age", "--passphrase-file", key, "--to", new_cluster.directory / "never",
                                   "--member", "us-east/drill=127.0.0.1:7001")
    assert "AZURE_STORAGE_ACCOUNT_NAME is not set" in nameless.stderr, nameless.stderr
    new_cluster.export({"AZURE_STORAGE_ACCOUNT_NAME": ACCOUNT})
    export_and_back_up(new_cluster, "az", {"AZURE_CLIENT_ID": "edge"})
