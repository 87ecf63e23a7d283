"""The runbook shows each fault as `rhumb doctor` prints it. These cases cause the faults in one cluster, and compare."""

import re
import shutil
import subprocess
import tempfile
from argparse import Namespace
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from harness import Cluster, eventually
from harness.bucket import Bucket
from harness.cluster import Host
from harness.web import metric
from promises.dependencies import each

from . import faults
from .samples import DOCS, Sample, fault

pytestmark = pytest.mark.xdist_group("runbook")

AGE_RECIPIENT = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"


class Row(NamedTuple):
    section: str
    # Which of the section's samples it is.
    number: int
    cause: Callable[[faults.Customer], None]
    tenant: str
    model: str
    # Matches the finding once it is complete.
    pattern: str


ROWS = [
    Row("There is a fault", 0, faults.dead_server_of_a_guard, "acme", "qwen", "^fault: server us-east/gpu-2.*since:.*effect:.*effect:"),
    Row("Requests fail", 0, faults.dead_server, "globex", "llama", "^fault: server us-east/gpu-3.*since:.*effect: model"),
    Row("First tokens are slow", 0, faults.slow_model, "initech", "mistral", "^warning: model mistral.*since:"),
    Row("A guard fails", 0, faults.unreadable_verdicts, "hooli", "gemma", "^fault: guard safety.*since:"),
    Row("Clients are locked out", 0, faults.pattern_that_matches_everything, "umbrella", "phi", "^fault: guard private.*after:.*effect:"),
    Row("Clients are locked out", 1, faults.mistyped_audience, "stark", "granite", "^fault: tokens of issuer corp.*after:.*effect:"),
    Row("Fallbacks or decode servers take everything", 0, faults.full_server_with_a_fallback, "wonka", "deepseek", "deepseek.*fallbacks.*since:"),
    Row("A budget runs out", 0, faults.spent_budget, "tyrell", "kimi", "tyrell has spent.*since:"),
    Row("A budget runs out", 1, faults.budget_without_a_price, "soylent", "olmo", "olmo has no price.*since:"),
    Row("An issuer cannot be reached", 0, faults.issuer_behind_a_proxy, "aperture", "falcon", "issuer partners.*since:"),
    Row("A store fails", 0, faults.forbidden_bucket, "cyberdyne", "command", "store of eu-north.*since:.*effect:"),
    Row("A key may have leaked", 0, faults.key_in_many_networks, "oscorp", "", "leaked.*since:"),
    Row("A region is lost", 0, faults.lost_region, "vandelay", "glm", "^fault: region ap-south(.*effect:){3}"),
]
# The samples whose cases have clusters of their own.
OF_HOSTS = ["A process fails", "A voter is missing", "Usage is lost", "Backups fail", "A disk is full", "A clock is wrong", "A disk is lost",
            "A host is lost", "Two voters are lost", "A certificate expires soon", "A certificate has expired"]


@pytest.fixture(scope="module")
def broken(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A cluster with the faults of all selected rows. A finding takes seconds to appear, so they are caused together."""
    rows = [item.callspec.params["row"] for item in request.session.items if "broken" in item.fixturenames]
    with tempfile.TemporaryDirectory(prefix="rhumb-") as path, Bucket() as bucket:
        with Cluster(request.config.option.binary.resolve(), Path(path)) as cluster:
            cluster.start(bucket.env)
            each(lambda row: row.cause(faults.Customer(cluster, bucket, row.tenant, row.model)), rows)
            yield cluster


def check(sample: Sample, pattern: str, doctor: Callable[[], str], options: Namespace) -> None:
    """Waits for a finding that matches the pattern, and then for that finding to be the sample."""
    last = ""

    def is_complete() -> bool:
        nonlocal last
        # The failed attempts of a region are those of all its faults together.
        findings = re.split(r"(?m)^(?=\S)", re.sub(r"  effect: attempts fail .*\n.*\n", "", doctor()))
        matching = [finding for finding in findings if re.search(pattern, finding, re.DOTALL)]
        last = matching[0] if matching else "".join(findings)
        # A finding names any change of the minute before, and so on a fast host those that have set its scene.
        if "after:" not in pattern:
            last = re.sub(r"(?m)^  after: .*\n", "", last)
        return bool(matching) and (options.rewrite or not sample.differences(last))

    try:
        eventually("the finding is complete", is_complete, 120)
    except TimeoutError:
        pytest.fail(f"no finding matches {pattern!r} and the sample:\n{sample.differences(last)}")
    sample.check(last, options.rewrite)


def in_cluster(cluster: Cluster) -> Callable[[], str]:
    return lambda: cluster.attempt("doctor", "--quick").stdout.replace(str(cluster.directory), "")


def on_host(host: Host, *wrapper: object) -> Callable[[], str]:
    """Without credentials, `doctor` examines only the host."""
    command = [*wrapper, host.cluster.binary, "doctor", "--quick", "--root", host.root, "--context", host.root / "none.toml"]
    return lambda: subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False).stdout.replace(str(host.root), "")


def openssl(*arguments: object, days_ago: int = 0) -> None:
    subprocess.run(["faketime", "-f", f"-{days_ago}d", "openssl", *map(str, arguments)], capture_output=True, check=True)


@pytest.mark.short
def test_every_sample_has_a_case() -> None:
    sections = re.split(r"(?m)^## ", (DOCS / "operations.md").read_text())
    shown = [section.partition("\n")[0] for section in sections for _ in range(section.count("```text"))]
    assert sorted(shown) == sorted([row.section for row in ROWS] + OF_HOSTS)


def test_a_dead_edge_and_then_a_dead_host(cluster: Cluster, options: Namespace) -> None:
    host = cluster.join("eu1", "eu-west", "edge,region-agent")
    host.start("edge")
    host.start("region-agent")
    cluster.join("eu2", "eu-west", "edge").start("edge")
    eventually("all report", lambda: sum(len(it["processes"]) for it in cluster.json("host", "list")) == 5)
    host.kill("edge")
    check(fault("A process fails"), "eu1.*since:", in_cluster(cluster), options)
    host.kill()
    check(fault("A host is lost"), "edge, region-agent.*since:", in_cluster(cluster), options)


def test_one_and_then_two_lost_voters(cluster: Cluster, options: Namespace) -> None:
    cluster.add_two_voters()
    cluster.hosts["c3"].kill()
    check(fault("A voter is missing"), "c3.*since:.*effect:", in_cluster(cluster), options)
    cluster.hosts["c2"].kill()
    check(fault("Two voters are lost"), "control plane has no leader.*since:", in_cluster(cluster), options)


def test_backups_and_usage_that_cannot_be_written(new_cluster: Cluster, options: Namespace) -> None:
    bucket = new_cluster.enter_context(Bucket())
    bucket.respond = faults.deny
    (new_cluster.directory / "mnt").write_text("not a directory")
    backup = {"to": f"file://{new_cluster.directory}/mnt/backups", "every": "6h", "recipients": [AGE_RECIPIENT]}
    cluster = new_cluster.start(bucket.env, backup=backup)
    check(fault("Backups fail"), "backup.*since:", in_cluster(cluster), options)

    host = cluster.hosts["c1"]
    host.kill("edge")
    small = 'spool_bytes = 1048576\nexport = { url = "s3://usage/rhumb" }'
    host.config("edge").write_text(re.sub(r"(?m)^spool_bytes = .*", small, host.config("edge").read_text()))
    host.start("edge")
    customer = faults.Customer(cluster, bucket, "acme", "qwen")
    customer.serve("us-east/gpu-1")
    customer.create()
    eventually("the usage log is full", lambda: [customer.chat() for _ in range(200)] and metric(f"{host.address}:9101", "rhumb_edge_usage_full"), 300)

    def under_load() -> str:
        """The log finds room for a few records again when requests end."""
        for _ in range(200):
            customer.chat()
        return in_cluster(cluster)()

    check(fault("Usage is lost"), "usage log.*since:", under_load, options)


def test_faults_of_one_host(cluster: Cluster, options: Namespace) -> None:
    host = cluster.join("eu1", "eu-west", "edge")
    state, public = host.root / "var/lib/rhumb/edge", host.root / "etc/rhumb/edge/public"
    openssl("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=api.example.com", "-addext", "subjectAltName=DNS:api.example.com",
            "-days", 5, "-keyout", public / "key.pem", "-out", public / "cert.pem")
    host.start("edge")
    check(fault("A certificate expires soon"), "clients see.*since:", in_cluster(cluster), options)
    host.kill()

    check(fault("A clock is wrong"), "clock", on_host(host, "env", "DONT_FAKE_MONOTONIC=1", "faketime", "-f", "-1h"), options)

    # Only the command sees this file system.
    on_full_disk = "unshare", "--map-root-user", "--mount", "sh", "-c", 'mount -t tmpfs -o size=4k full "$0" && exec "$@"', state / "data"
    check(fault("A disk is full"), "disk", on_host(host, *on_full_disk), options)

    authority = cluster.hosts["c1"].root / "var/lib/rhumb/control-plane/authority"
    certificate, request = state / "identity/cert.pem", cluster.directory / "request.pem"
    openssl("x509", "-x509toreq", "-in", certificate, "-key", state / "identity/key.pem", "-copy_extensions", "copy", "-out", request)
    openssl("x509", "-req", "-in", request, "-days", 7, "-copy_extensions", "copy", "-CA", authority / "ca.pem",
            "-CAkey", authority / "ca-key.pem", "-out", certificate, days_ago=40)
    check(fault("A certificate has expired"), "expired", on_host(host), options)

    voter = cluster.hosts["c1"]
    voter.kill()
    shutil.rmtree(voter.root / "var/lib/rhumb/control-plane/data")
    check(fault("A disk is lost"), "no data", on_host(voter), options)


# Last, so that its cluster does not run beside those of the other cases.
@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.cause.__name__)
def test_a_fault_looks_as_the_runbook_shows(broken: Cluster, options: Namespace, row: Row) -> None:
    check(fault(row.section, row.number), row.pattern, in_cluster(broken), options)
