"""Causes the faults that the runbook shows. Each has a tenant, a model and servers of its own, so that all can share a cluster."""

import contextlib
import http.client
import threading
import time
from collections.abc import Callable

from harness import Cluster, eventually, request
from harness.bucket import Bucket, reply
from harness.issuer import Issuer, Signer
from harness.rhumb import toml
from harness.servers import Exchange, Stage
from promises.dependencies import PAUSE_SECONDS, fails_with, generate


class Customer:
    """A tenant whose client keeps sending requests, whatever it gets."""

    def __init__(self, cluster: Cluster, bucket: Bucket, tenant: str, model: str) -> None:
        self.cluster = cluster
        self.bucket = bucket
        self.tenant = tenant
        self.model = model
        self.run = cluster.run
        self.running: dict[str, contextlib.ExitStack] = {}
        self.send: Callable[[], int] = self.chat

    def apply(self, **resources: object) -> None:
        file = self.cluster.directory / f"{self.tenant}.toml"
        file.write_text(toml(resources))
        self.run("apply", "-f", file, "--yes")

    def add_region(self, name: str, **fields: object) -> None:
        self.apply(region=[{"name": name, "latitude_e6": 0, "longitude_e6": 0} | fields], zone=[{"region": name, "name": "a"}])

    def serve(self, node: str, model: str | None = None) -> Stage:
        model = model or self.model
        self.running[node] = self.cluster.enter_context(contextlib.ExitStack())
        server = self.running[node].enter_context(Stage(generate=generate))
        fields = {"node": node, "zone": "a", "kind": "openai", "base_url": f"http://{server.address}/v1"}
        self.apply(model=[{"name": model}], node=[fields | {"models": [{"name": model, "served_as": "m"}]}])
        return server

    def stop(self, node: str) -> None:
        self.running[node].close()

    def create(self, *options: str) -> None:
        self.run("tenant", "create", self.tenant, *options)
        self.credential = self.cluster.json("key", "create", "--tenant", self.tenant)["key"]

    def sign_in(self, name: str) -> Issuer:
        issuer = self.cluster.enter_context(Issuer())
        issuer.admit(self.cluster, self.tenant, name=name)
        self.credential = issuer.token(exp=int(time.time()) + 86400)
        return issuer

    def chat(self) -> int:
        # Guards remember their verdicts, so each prompt is new.
        return self.cluster.ask(self.model, {"messages": [{"role": "user", "content": str(time.time_ns())}]}, self.credential).status

    def list_files(self) -> int:
        with request(self.cluster.edge, "/v1/files", key=self.credential) as response:
            return response.status

    def begin(self) -> None:
        """Returns once the tenant has been served for a while, as before a real fault."""
        has_ended = threading.Event()
        self.cluster.callback(has_ended.set)
        statuses = []

        def send() -> None:
            with contextlib.suppress(OSError, http.client.HTTPException):
                statuses.append(self.send())

        def keep_sending() -> None:
            while not has_ended.wait(PAUSE_SECONDS):
                threading.Thread(target=send, daemon=True).start()

        eventually(f"{self.tenant} is served", lambda: self.send() == 200, 120)
        threading.Thread(target=keep_sending, daemon=True).start()
        eventually(f"{self.tenant} has been served for a while", lambda: statuses.count(200) >= 15, 120)


def deny(call: Exchange) -> None:
    reply(call, 403, b"<Error><Code>AccessDenied</Code></Error>")


def dead_server_of_a_guard(it: Customer) -> None:
    it.serve("us-east/gpu-1")
    it.serve("us-east/gpu-2", "toxic-bert")
    it.apply(guard=[{"name": "insults", "model": "toxic-bert", "on_failure": "refuse"}])
    it.create("--guards", "insults")
    it.begin()
    it.stop("us-east/gpu-2")


def dead_server(it: Customer) -> None:
    it.serve("us-east/gpu-3")
    it.create()
    it.begin()
    it.stop("us-east/gpu-3")


def slow_model(it: Customer) -> None:
    server = it.serve("us-east/gpu-4")
    it.create()
    it.begin()
    server.generate = lambda body: threading.Event().wait(3) or generate(body)


def unreadable_verdicts(it: Customer) -> None:
    it.serve("us-east/gpu-5")
    classifier = it.serve("us-east/gpu-6", "shield")
    it.apply(guard=[{"name": "safety", "model": "shield", "on_failure": "allow"}])
    it.create("--guards", "safety")
    it.begin()
    classifier.generate = lambda _: (200, {"another": "dialect"})


def pattern_that_matches_everything(it: Customer) -> None:
    it.serve("us-east/gpu-7")
    it.run("guard", "set", "private", "--mask", "secrets")
    it.create("--guards", "private")
    it.begin()
    it.run("guard", "set", "private", "--pattern", ".")


def mistyped_audience(it: Customer) -> None:
    it.serve("us-east/gpu-8")
    it.create()
    it.sign_in("corp")
    it.begin()
    it.run("issuer", "set", "corp", "--audience", "rumb")


def full_server_with_a_fallback(it: Customer) -> None:
    server = it.serve("us-east/gpu-9")
    it.serve("us-east/provider", "hosted")
    it.run("model", "set", it.model, "--fallbacks", "hosted")
    it.create("--fallbacks")
    it.begin()
    server.generate = fails_with(429)


def spent_budget(it: Customer) -> None:
    """One request takes 95 % of the budget."""
    it.serve("us-east/gpu-10")
    it.run("model", "price", it.model, "--input", "0", "--output", "950000")
    it.create()
    eventually("it is spent", lambda: it.chat() == 200, 120)
    it.run("tenant", "set", it.tenant, "--budget-per-month", "5")


def budget_without_a_price(it: Customer) -> None:
    it.serve("us-east/gpu-11")
    it.create("--budget-per-month", "250")
    it.begin()


def issuer_behind_a_proxy(it: Customer) -> None:
    it.serve("us-east/gpu-12")
    it.create()
    issuer = it.sign_in("partners")
    it.begin()
    issuer.instead = lambda exchange: exchange.send(200, "<html>Sign in to the proxy</html>")
    it.credential = issuer.token(Signer("second"))


def forbidden_bucket(it: Customer) -> None:
    it.add_region("eu-north", store="s3://files/eu-north?region=eu-north-1")
    it.serve("eu-north/gpu-1")
    it.create("--regions", "eu-north", "--keep-files", "1d")
    it.send = it.list_files
    it.begin()
    it.bucket.respond = deny


def key_in_many_networks(it: Customer) -> None:
    it.create()
    for network in range(1, 51):
        def is_accepted(address: str = f"127.7.{network}.1") -> bool:
            with contextlib.closing(http.client.HTTPConnection(it.cluster.edge, timeout=30, source_address=(address, 0))) as connection:
                connection.request("GET", "/v1/models", headers={"authorization": f"Bearer {it.credential}"})
                return connection.getresponse().status == 200

        eventually("the edge accepts the key", is_accepted)


def lost_region(it: Customer) -> None:
    it.add_region("ap-south")
    it.serve("ap-south/gpu-1")
    it.serve("ap-south/gpu-2")
    it.create("--regions", "ap-south")
    it.begin()
    it.stop("ap-south/gpu-1")
    it.stop("ap-south/gpu-2")
