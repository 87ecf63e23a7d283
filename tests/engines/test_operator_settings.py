"""Rotated keys, extra budgets, usage by user, bounds of `max_tokens` and aliases, on all three APIs."""

import json
import re

import pytest
from harness import Sandbox, eventually
from harness.batches import Batches, line
from harness.servers import stream
from harness.web import request

pytestmark = [pytest.mark.short, pytest.mark.xdist_group("operator-settings")]
MESSAGES = [{"role": "user", "content": "a"}]
USAGE = {"prompt_tokens": 7, "completion_tokens": 3, "total_tokens": 10}


@pytest.fixture(scope="module")
def sandbox(shared_sandbox: Sandbox) -> Sandbox:
    return shared_sandbox.start()


def serve(sandbox):
    """A new model, on which each request costs 10, and its server."""
    server = sandbox.stage(generate=lambda _: (200, stream({"content": "Hi"}, usage=USAGE)))
    model, _ = sandbox.model(server)
    sandbox.run("model", "price", model, "--input", 10**6, "--output", 10**6)
    return model, server


def post(sandbox, path, body, key=None):
    with request(sandbox.edge, f"/v1/{path}", body | {"stream": True}, key=key or sandbox.key) as response:
        assert response.status == 200, response.read()
        return response.read().decode()


def test_a_rotated_key_keeps_its_spending_and_files_and_no_file_brings_its_secret_back(sandbox: Sandbox) -> None:
    model, _ = serve(sandbox)
    sandbox.run("region", "set", "us-east", "--store", f"file://{sandbox.directory}/store")
    tenant = sandbox.tenant("--keep-files", "1d")
    first = tenant.key
    key = first.split("_")[1]
    before = re.sub(r"(?m)^revision = .*", "", sandbox.run("get", f"key/{key}"))
    file = Batches(sandbox.edge, first).upload(line(1).encode())["id"]

    def statuses(*secrets):
        return [sandbox.ask("missing", {}, secret).status for secret in secrets]

    assert sandbox.ask(model, key=first).is_done
    second = sandbox.run("key", "rotate", key).strip()
    assert second.split("_")[1] == key and statuses(first, second) == [404, 404]
    assert sandbox.ask(model, key=second).is_done
    assert Batches(sandbox.edge, second).call("GET", f"files/{file}")["id"] == file
    eventually("one key has both requests", lambda: sandbox.json("usage", "--key", key)["requests"] == 2)

    sandbox.run("key", "set", key, "--end-overlap")
    eventually("the former secret ends", lambda: statuses(first, second) == [401, 404])
    sandbox.fails("hash", "apply", "-f", sandbox.file(before), "--yes")
    third = sandbox.run("key", "rotate", key, "--overlap", "2s").strip()
    eventually("the overlap ends", lambda: statuses(first, second, third) == [401, 401, 404])

    api = sandbox.admin_api("rotates", "--level", "operator")
    once, again = (api.ok("POST", f"/keys/{key}/secrets", {"overlap_seconds": 0}, idempotency_key="r")["key"] for _ in range(2))
    assert once == again and statuses(third, once) == [401, 404]


def test_no_rotation_cuts_a_customer_off_or_waits_to_end_a_secret(new_sandbox: Sandbox) -> None:
    sandbox = new_sandbox.start()
    tenant = sandbox.tenant()
    key = tenant.key.split("_")[1]
    expired = sandbox.json("key", "create", "--tenant", tenant.name, "--expires-in", "1s")
    eventually("it has expired", lambda: "expired" in sandbox.run("key", "show", expired["id"]))
    sandbox.fails("has expired", "key", "rotate", expired["id"])

    sandbox.run("key", "rotate", key)
    token = sandbox.json("access", "operator", "invite", "second", "--level", "admin")["token"]
    sandbox.run("login", sandbox.edge.split(":")[0], token, "--context", sandbox.directory / "second/context.toml")
    sandbox.run("access", "approval", "require", "key")
    sandbox.export({"RHUMB_APPROVAL_TIMEOUT": "0"})
    sandbox.fails("approval", "key", "rotate", key, "--overlap", "2s")
    eventually("it is too late", lambda: "the overlap has passed" in sandbox.attempt("key", "rotate", key, "--overlap", "2s").stderr)
    assert sandbox.ask("missing", {}, tenant.key).status == 404
    sandbox.run("key", "set", key, "--end-overlap")
    assert sandbox.ask("missing", {}, tenant.key).status == 401


def test_an_extra_budget_serves_a_tenant_whose_budget_is_spent(sandbox: Sandbox) -> None:
    model, _ = serve(sandbox)
    tenant = sandbox.tenant("--budget-per-month", 100)

    def is_spent():
        return sandbox.ask(model, {"max_tokens": 3, "messages": MESSAGES}, tenant.key).error == "insufficient_quota"

    eventually("the budget is spent", lambda: is_spent() and sum(sandbox.billed(tenant.name)) >= 70)
    sandbox.run("tenant", "set", tenant.name, "--extra-budget", 50)
    eventually("the extra is spent too", lambda: is_spent() and sum(sandbox.billed(tenant.name)) >= 120)
    assert sum(sandbox.billed(tenant.name)) <= 150
    assert "50 more in" in sandbox.run("tenant", "show", tenant.name)


def test_users_of_all_apis_are_counted_and_their_names_kept_nowhere(sandbox: Sandbox) -> None:
    model, _ = serve(sandbox)
    tenant, other = sandbox.tenant(), sandbox.tenant()
    address, formula = "zoë@example.com", "=HYPERLINK(1)"
    for path, fields in [("chat/completions", {"messages": MESSAGES, "user": address}),
                         ("responses", {"input": "a", "store": False, "safety_identifier": address}),
                         ("messages", {"messages": MESSAGES, "max_tokens": 9, "metadata": {"user_id": address}}),
                         ("chat/completions", {"messages": MESSAGES, "user": formula}),
                         ("chat/completions", {"messages": MESSAGES})]:
        post(sandbox, path, {"model": model} | fields, tenant.key)
    post(sandbox, "chat/completions", {"model": model, "messages": MESSAGES, "user": address}, other.key)

    def by_user(name):
        return {row["user"]: row["requests"] for row in sandbox.json("usage", "--tenant", name, "--by", "user")["by"]}

    eventually("all are counted", lambda: sorted(by_user(tenant.name).values()) == [1, 1, 3] and by_user(other.name))
    assert by_user(tenant.name)["unknown"] == 1 and not by_user(tenant.name).keys() & by_user(other.name).keys()
    assert sandbox.json("usage", "--tenant", tenant.name, "--user", address)["requests"] == 3
    assert sandbox.files_with("@example.com") == [] and "HYPERLINK" not in sandbox.run("usage", "--by", "user", "--csv")
    sandbox.fails("not by day", "usage", "--by", "user,day")


def test_no_api_and_no_alias_gets_past_the_max_tokens_of_a_model(sandbox: Sandbox) -> None:
    model, server = serve(sandbox)
    sandbox.run("model", "set", model, "--aliases", "short", "--default-max-tokens", 20, "--largest-max-tokens", 50)
    eventually("the alias is known", lambda: sandbox.ask("short").is_done)
    for name in model, "short":
        for path, fields, expected in [("chat/completions", {"messages": MESSAGES}, 20),
                                       ("chat/completions", {"messages": MESSAGES, "max_tokens": 30}, 30),
                                       ("chat/completions", {"messages": MESSAGES, "max_completion_tokens": 900}, 50),
                                       ("responses", {"input": "a", "store": False}, 20),
                                       ("responses", {"input": "a", "store": False, "max_output_tokens": 900}, 50),
                                       ("messages", {"messages": MESSAGES, "max_tokens": 32_000}, 50)]:
            post(sandbox, path, {"model": name} | fields)
            assert {server.bodies[-1].get(it) for it in ("max_tokens", "max_completion_tokens")} - {None} == {expected}, (name, fields)


def test_an_alias_moves_between_models_and_gives_no_access(sandbox: Sandbox) -> None:
    (old, _), (new, _) = serve(sandbox), serve(sandbox)
    tenant = sandbox.tenant()
    sandbox.run("tenant", "set", tenant.name, "--models", old)

    def listed():
        with request(sandbox.edge, "/v1/models", key=tenant.key) as response:
            return {model["id"] for model in json.load(response)["data"]}

    sandbox.run("model", "set", old, "--aliases", "latest")
    eventually("the alias serves", lambda: sandbox.ask("latest", key=tenant.key).is_done)
    assert listed() == {old, "latest"}
    sandbox.run("model", "set", new, "--aliases", "latest")
    eventually("it stands for the other model", lambda: sandbox.ask("latest", key=tenant.key).status == 403)
    assert listed() == {old} and sandbox.ask("latest").is_done
    sandbox.run("model", "restrict", new, "--tenants", sandbox.tenant().name)
    eventually("a private model has no public name", lambda: sandbox.ask("latest").status == 404)
