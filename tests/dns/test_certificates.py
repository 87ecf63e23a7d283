"""Certificates from Pebble, and from an operator."""

import pytest

from harness import Cluster, eventually

from .domain import EU, HOSTS, NAME, US, assert_hidden, found, output, set_up, until_answered, until_doctor_says
from .pebble import Pebble, self_signed, until_trusted

pytestmark = pytest.mark.dns


@pytest.mark.isolated()
@pytest.mark.short
def test_one_certificate_for_the_cluster(new_cluster: Cluster) -> None:
    cluster = new_cluster
    found(cluster)
    pebble = Pebble(cluster)
    set_up(cluster, "--dnssec", *pebble.options)
    until_doctor_says(cluster, f"the order of a certificate for {NAME} has failed")
    root = pebble.start()
    until_trusted(root, NAME)
    cluster.run("domain", "setup", NAME, "--no-check", "--residency", "eu=eu-west")
    until_trusted(root, f"eu.{NAME}")
    assert pebble.issued() == 2, "one order each time, not one for each edge"
    eventually("the proofs are gone", lambda: not output("dig", f"@{US}", f"_acme-challenge.{NAME}", "TXT", "+short"))

    (certificate, key), (_, other_key) = self_signed(cluster, "own", "DNS:*.llm.example"), self_signed(cluster, "other", "DNS:a.example")
    expired = self_signed(cluster, "expired", "DNS:*.llm.example", "faketime", "-f", "-40d")
    cluster.fails("has expired", "tls", "add", expired[0], "--key", expired[1])
    cluster.fails("not for llm.example, but for *.llm.example", "tls", "add", certificate, "--key", key, "--name", "llm.example")
    cluster.fails("does not belong", "tls", "add", certificate, "--key", other_key)
    cluster.fails("no private key", "tls", "add", certificate)
    cluster.run("tls", "add", certificate, "--key", key)
    until_trusted(certificate, "api.llm.example")
    bare = self_signed(cluster, "bare", "DNS:llm.example")
    cluster.fails("is valid for *.llm.example", "tls", "add", bare[0], "--key", bare[1])
    assert "PRIVATE" not in cluster.attempt("domain", "setup", NAME, "--acme-directory-ca", key).stderr
    cluster.show("tls", "list")
    assert_hidden(cluster, key.read_text().splitlines()[5])

    for region in HOSTS:
        cluster.hosts[region].kill("control-plane")
    cluster.hosts["us-east"].kill("edge")
    cluster.hosts["us-east"].start("edge")
    until_trusted(root, NAME)


@pytest.mark.isolated()
def test_any_edge_proves_the_name_and_a_forgotten_account_is_replaced(new_cluster: Cluster) -> None:
    cluster = new_cluster
    found(cluster)
    pebble = Pebble(cluster)
    root = pebble.start()
    set_up(cluster)
    until_answered(US, US)
    cluster.run("domain", "setup", NAME, "--no-check", *pebble.options, "--acme-challenge", "tls-alpn-01")
    until_trusted(root, NAME)
    root = pebble.start()
    cluster.run("domain", "setup", NAME, "--no-check", "--residency", "asia=ap-south")
    until_trusted(root, f"asia.{NAME}")
    assert "eu-west" in output("curl", "--silent", "--cacert", root, "--resolve", f"{NAME}:443:{EU}", f"https://{NAME}/readyz")
