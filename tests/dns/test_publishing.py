"""A name that stays with another provider: Route 53 in moto, and a webhook."""

import base64
import hmac
import http.server
import json
import threading
import urllib.request
from xml.etree import ElementTree

import pytest

from harness import Cluster, eventually, tools

from .domain import AP, EU, NAME, US, found, set_up, until_doctor_says

pytestmark = pytest.mark.dns
MOTO, SECRET = "http://127.0.0.1:5000", b"0123456789abcdef0123456789abcdef"


def route53(path: str, body: str | None = None) -> ElementTree.Element:
    # moto takes the service from this header, and checks no signature.
    scope = "AWS4-HMAC-SHA256 Credential=test/20260101/us-east-1/route53/aws4_request, SignedHeaders=host, Signature=0"
    request = urllib.request.Request(f"{MOTO}/2013-04-01/{path}", body and body.encode(), {"authorization": scope, "content-type": "text/xml"})
    return ElementTree.fromstring(urllib.request.urlopen(request).read())


def published(zone: str, name: str) -> set[str]:
    """The addresses that a name can lead to."""
    sets = route53(f"hostedzone/{zone}/rrset").findall(".//{*}ResourceRecordSet")
    of = lambda name: [one for one in sets if one.findtext("{*}Name") == name and one.findtext("{*}Type") == "A"]
    edges = [edge for alias in of(f"{name}.") for edge in of(alias.findtext(".//{*}DNSName"))]
    return {edge.findtext(".//{*}Value") for edge in edges if edge.findtext("{*}Weight") != "0"}


def receiver(pictures: list) -> http.server.HTTPServer:
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["content-length"]))
            signed = f"{self.headers['webhook-id']}.{self.headers['webhook-timestamp']}.".encode() + body
            is_genuine = self.headers["webhook-signature"] == "v1," + base64.b64encode(hmac.digest(SECRET, signed, "sha256")).decode()
            pictures.extend([json.loads(body)] * is_genuine)
            self.send_response_only(204 if is_genuine else 401)
            self.end_headers()

    return http.server.HTTPServer(("127.0.0.1", 5001), Handler)


@pytest.mark.isolated(needs=[tools.moto])
def test_weights_and_health_reach_route53_and_a_webhook(new_cluster: Cluster) -> None:
    cluster = new_cluster
    env = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_ENDPOINT_URL_ROUTE_53": MOTO,
           "RHUMB_SECRET_DNS": "whsec_" + base64.b64encode(SECRET).decode()}
    found(cluster, "control-plane,edge", env=env)
    cluster.spawn("moto", [tools.moto(), "-H", "127.0.0.1", "-p", 5000], env)
    eventually("moto is up", lambda: route53("hostedzone") is not None, 120)
    zone = route53("hostedzone", '<CreateHostedZoneRequest xmlns="https://route53.amazonaws.com/doc/2013-04-01/"><Name>rhumb.test</Name>'
                                 "<CallerReference>1</CallerReference></CreateHostedZoneRequest>").findtext(".//{*}Id")
    set_up(cluster, "--route53-zone", zone, "--residency", "eu=eu-west", "--webhook", "http://127.0.0.1:5001/", "--webhook-secret", "RHUMB_SECRET_DNS")
    zone, pictures = zone.split("/")[-1], []
    eventually("all edges are published", lambda: published(zone, NAME) == {US, EU, AP})
    until_doctor_says(cluster, "cannot publish")
    threading.Thread(target=receiver(pictures).serve_forever, daemon=True).start()

    cluster.hosts["eu-west"].kill("edge")
    cluster.run("domain", "weight", "ap-south", 0)
    eventually("only one is left", lambda: published(zone, NAME) == {US})
    assert published(zone, f"eu.{NAME}") == {EU}
    told = lambda: {edge["address"]: (edge["weight"], edge["is_healthy"]) for picture in pictures[-1:] for edge in picture["edges"]}
    eventually("the webhook is told", lambda: told() == {US: (100, True), EU: (100, False), AP: (0, True)})
    print(json.dumps(pictures[-1]))

    leader = cluster.status()["leader"]
    cluster.hosts[leader].kill("control-plane")
    cluster.hosts["eu-west"].start("edge")
    eventually("the next leader publishes", lambda: published(zone, NAME) == {US, EU})
    cluster.run("domain", "remove", NAME, "--yes")
    eventually("its records are gone", lambda: not published(zone, NAME))
