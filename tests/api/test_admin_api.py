"""What the admin API promises, tried as a program would. The cases share a sandbox, and run in this order."""

import json
import re
import socket
import subprocess
import urllib.parse
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness import Sandbox, eventually, tools
from harness.web import Json, key_status

pytestmark = [pytest.mark.api, pytest.mark.xdist_group("api")]


@pytest.fixture(scope="module")
def sandbox(shared_sandbox: Sandbox) -> Sandbox:
    return shared_sandbox.start("--rtt", "0")


def first_result(response: Json) -> Json:
    """Without the one field that depends on when it was asked."""
    return {**response, "unconfirmed_edges": None}


@pytest.mark.short
def test_the_commands_of_its_page_work_as_printed(sandbox: Sandbox) -> None:
    script = "\n".join(re.findall(r"```sh\n(.*?)```", (tools.ROOT / "docs/tasks/admin-api.md").read_text(), re.S))
    # Only the subnet differs, so that other sandboxes may run.
    subnet = re.search(r"127\.\d+\.", sandbox.edge)[0]
    script = f'rhumb() {{ "{sandbox.binary}" "$@"; }}\n' + re.sub(r"127\.0\.(?=\d+\.\d)", subnet, script)
    (sandbox.directory / ".rhumb").symlink_to(sandbox.data)
    done = subprocess.run(["bash", "-euxo", "pipefail", "-c", script], cwd=sandbox.directory, text=True,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=120)
    assert done.returncode == 0 and '"chat.completion"' in done.stdout, done.stdout


@pytest.mark.short
def test_tokens_are_checked(sandbox: Sandbox) -> None:
    brief = sandbox.admin_api("brief", "--expires-in", "1s")
    viewer = sandbox.admin_api("viewer")
    viewer.fails(401, "missing_token", "GET", "/tenants", authorization=None)
    other_secret = viewer.token.rsplit("_", 1)[0] + "_" + brief.token.rsplit("_", 1)[1]
    for wrong in ["", f"Basic {viewer.token}", f"Bearer {sandbox.key}", f"Bearer {other_secret}"]:
        viewer.fails(401, "invalid_token", "GET", "/tenants", authorization=wrong)
    viewer.fails(403, "permission_denied", "POST", "/tenants", {"name": "never"})
    viewer.fails(403, "permission_denied", "GET", "/resources")
    eventually("the token expires", lambda: brief.call("GET", "/token")[0] != 200, 10)
    brief.fails(401, "expired_token", "GET", "/token")
    viewer.ok("GET", "/tenants", voter=2)
    sandbox.run("api-token", "revoke", "viewer")
    viewer.fails(401, "invalid_token", "GET", "/tenants", voter=2)
    assert "operator/api-viewer  refused: this needs a token of level operator" in " ".join(
        "  ".join([entry["by"], entry["what"]]) for entry in sandbox.json("audit", "list"))


@pytest.mark.short
def test_a_token_sees_only_its_tenants(sandbox: Sandbox) -> None:
    shop = sandbox.admin_api("all-tenants", "--level", "operator")
    portal = sandbox.admin_api("portal", "--level", "operator", "--scope", "keys", "--tenant", "mine,mine-too")
    keys = {}
    for tenant in ["mine", "mine-too", "theirs"]:
        shop.ok("POST", "/tenants", {"name": tenant})
        keys[tenant] = [shop.ok("POST", "/keys", {"tenant": tenant})["id"] for _ in range(2)]
    assert [tenant["name"] for tenant in portal.all("/tenants?limit=1")] == ["mine", "mine-too"]
    assert [key["id"] for key in portal.all("/keys?limit=1")] == sorted(keys["mine"] + keys["mine-too"])
    assert [key["id"] for key in shop.all("/keys?tenant=theirs&limit=1")] == sorted(keys["theirs"])
    for method, body in [("GET", None), ("PATCH", {"models": []}), ("DELETE", None)]:
        portal.fails(404, "not_found", method, f"/keys/{keys['theirs'][0]}", body)
    for request in [("GET", "/tenants/theirs"), ("GET", "/keys?tenant=theirs"), ("POST", "/keys", {"tenant": "theirs"}),
                    ("GET", "/usage"), ("GET", "/usage?tenant=theirs"), ("PATCH", "/tenants/mine", {}),
                    ("DELETE", "/tenants/mine/usage"), ("GET", "/status"), ("PUT", "/drains/us-east", {})]:
        portal.fails(403, "permission_denied", *request)
    portal.ok("DELETE", f"/keys/{keys['mine'][0]}")


@pytest.mark.short
def test_a_tenants_token_cannot_overrule_the_operator(sandbox: Sandbox) -> None:
    shop = sandbox.admin_api("landlord", "--level", "operator", "--scope", "cluster")
    own = sandbox.admin_api("lodger", "--level", "admin", "--scope", "tenants", "--tenant", "lodger")
    shop.ok("POST", "/tenants", {"name": "lodger"})
    given = shop.ok("POST", "/keys", {"tenant": "lodger", "limits": {"requests_per_minute": 9}})
    made = own.ok("POST", "/keys", {"tenant": "lodger", "name": "=1+1", "limits": {"requests_per_minute": 9}})
    assert made["created_by"] == shop.ok("GET", f"/keys/{made['id']}", voter=1)["created_by"] == "operator/api-lodger"
    own.ok("PATCH", f"/keys/{made['id']}", {"limits": None})
    own.ok("PATCH", f"/keys/{given['id']}", {"name": "renamed", "limits": {"requests_per_minute": 8}})
    own.fails(403, "permission_denied", "PATCH", f"/keys/{given['id']}", {"limits": None})
    shop.ok("PATCH", f"/keys/{given['id']}", {"suspended": True, "networks": ["10.0.0.0/8"]})
    for change in {"suspended": False}, {"networks": ["0.0.0.0/0"]}:
        own.fails(403, "permission_denied", "PATCH", f"/keys/{given['id']}", change)
    assert own.all("/keys?suspicious=true") == []
    for change in [{"models": None}, {"private_models": ["a"]}, {"suspended": False}, {"share_usage": True}, {"engine_fields": True},
                   {"guards": None}, {"suspend_suspicious_keys": False}]:
        own.fails(403, "permission_denied", "PATCH", "/tenants/lodger", change)

    probes = [{"aliases": {"a": "secret"}}, {"model_limits": {"secret": {"tokens_per_day": 5}}}]
    replies = lambda: [own.fails(422, "invalid_value", "PATCH", "/tenants/lodger", it) for it in probes]
    unknown = replies()
    shop.ok("POST", "/resources", {"model": {"name": "secret", "private": True}})
    assert replies() == unknown

    shop.ok("PATCH", "/tenants/lodger", {"suspended": True})
    eventually("the edge rejects the tenant", lambda: key_status(sandbox.facts["regions"][0]["edge"], made["key"]) == 403, 10)
    for request in [("POST", "/keys", {"tenant": "lodger"}), ("PATCH", f"/keys/{made['id']}", {}), ("DELETE", "/tenants/lodger")]:
        own.fails(403, "permission_denied", *request)
    for key in (given, made):
        own.ok("DELETE", f"/keys/{key['id']}")
    shop.ok("DELETE", "/resources/tenant/lodger")
    shop.ok("POST", "/tenants", {"name": "lodger"})
    own.fails(401, "invalid_token", "GET", "/token")


@pytest.mark.short
def test_guards_are_resources_that_tenants_name(sandbox: Sandbox) -> None:
    api = sandbox.admin_api("warden", "--level", "operator", "--scope", "cluster")
    api.fails(422, "invalid_value", "POST", "/resources", {"guard": {"name": "words", "patterns": ["("]}})
    api.ok("POST", "/resources", {"model": {"name": "judge"}})
    guard = {"name": "words", "patterns": ["secret"], "model": "judge", "threshold": 0.7}
    api.ok("POST", "/resources", {"guard": guard})
    assert api.ok("GET", "/resources/guard/words")["resource"]["guard"].items() >= guard.items()
    assert api.ok("POST", "/tenants", {"name": "watched", "guards": ["words"]})["guards"] == ["words"]
    assert api.ok("PATCH", "/tenants/watched", {"priority": "batch"})["guards"] == ["words"]
    own = sandbox.admin_api("watched", "--level", "operator", "--tenant", "watched")
    own.ok("PATCH", "/tenants/watched", {"regions": None})
    sandbox.run("guard", "set", "words", "--on-failure", "allow")
    own.fails(403, "permission_denied", "PATCH", "/tenants/watched", {"regions": None})
    for used in "guard/words", "model/judge":
        api.fails(409, "conflict", "DELETE", f"/resources/{used}")
    assert api.ok("PATCH", "/tenants/watched", {"guards": None})["guards"] == []
    for path in "/tenants/watched", "/resources/guard/words", "/resources/model/judge":
        api.ok("DELETE", path)


@pytest.mark.short
def test_issuers_and_caches_are_for_the_operator_to_set(sandbox: Sandbox) -> None:
    api = sandbox.admin_api("federator", "--level", "operator", "--scope", "cluster")
    assert api.ok("POST", "/tenants", {"name": "federated", "cache_seconds": 600})["cache_seconds"] == 600
    key = api.ok("POST", "/keys", {"tenant": "federated", "no_secret": True})
    rule = {"claim": "groups", "has": "ml", "key": key["id"], "subject_limits": {"requests_per_minute": 9}}
    issuer = {"name": "corp", "url": "http://127.0.0.1:1", "audience": "rhumb", "rules": [rule]}
    for wrong in {"url": "ftp://127.0.0.1"}, {"audience": ""}, {"jwks": "{}"}, {"rules": [rule, rule]}:
        api.fails(422, "invalid_value", "POST", "/resources", {"issuer": issuer | wrong})
    own = sandbox.admin_api("federated", "--level", "operator", "--tenant", "federated")
    own.fails(403, "permission_denied", "POST", "/resources", {"issuer": issuer})
    own.fails(403, "permission_denied", "PATCH", "/tenants/federated", {"cache_seconds": 6000})
    api.ok("POST", "/resources", {"issuer": issuer})
    assert api.ok("GET", "/resources/issuer/corp")["resource"]["issuer"] == issuer and not key["key"]
    before = api.ok("GET", "/tenants/federated")["revision"]
    assert own.ok("PATCH", "/tenants/federated", {"clear_cache": True})["revision"] > before
    assert api.ok("PATCH", "/tenants/federated", {"cache_seconds": None})["cache_seconds"] is None
    for path in f"/keys/{key['id']}", "/resources/issuer/corp", "/tenants/federated":
        api.ok("DELETE", path)


@pytest.mark.short
def test_an_old_file_does_not_bring_back_a_private_model_as_a_public_one(sandbox: Sandbox) -> None:
    api = sandbox.admin_api("curator", "--level", "operator", "--scope", "cluster")
    api.ok("POST", "/resources", {"model": {"name": "withdrawn"}})
    file = sandbox.directory / "withdrawn.toml"
    file.write_text(sandbox.run("get", "model/withdrawn"))
    sandbox.apply({"model": [{"name": "withdrawn", "private": True}]})
    api.ok("DELETE", "/resources/model/withdrawn")
    assert "model/withdrawn: was removed at revision" in sandbox.attempt("apply", "-f", file, "--yes").stderr
    api.fails(404, "not_found", "GET", "/resources/model/withdrawn")
    sandbox.run("apply", "-f", file, "--yes", "--restore")
    api.ok("DELETE", "/resources/model/withdrawn")


@pytest.mark.short
def test_a_repeated_create_gets_the_first_result(sandbox: Sandbox) -> None:
    api = sandbox.admin_api("repeats", "--level", "operator")
    tenant = {"name": "repeated", "priority": "batch"}
    first = api.ok("POST", "/tenants", tenant, idempotency_key="t")
    api.ok("PATCH", "/tenants/repeated", {"priority": "standard"})
    respelled = b'\xef\xbb\xbf{ "priority": "batch",\r\n "name": "repeated" }'
    status, again, headers = api.call("POST", "/tenants", respelled, voter=1, idempotency_key="t")
    assert (status, again, headers["idempotent-replayed"]) == (201, first, "true")
    api.fails(422, "idempotency_key_reused", "POST", "/tenants", {"name": "other"}, idempotency_key="t")
    api.fails(409, "already_exists", "POST", "/tenants", tenant, idempotency_key="another")

    # The response is lost, and then all voters get the request concurrently.
    create = "POST", "/keys", {"tenant": "repeated"}
    lost = api.send(*create, idempotency_key="lost")
    eventually("the key exists", lambda: api.all("/keys?tenant=repeated"), 10)
    lost.close()
    for name in ["lost", "raced"]:
        with ThreadPoolExecutor(6) as pool:
            key, *others = pool.map(lambda at: api.ok(*create, voter=at % 3, idempotency_key=name), range(6))
        assert all(first_result(other) == first_result(key) for other in others), (key, others)
        late = [edge["edge"].split("/")[0] for edge in key["unconfirmed_edges"]]
        assert all(key_status(it["edge"], key["key"]) == 200 for it in sandbox.facts["regions"] if it["name"] not in late)
    assert len(api.all("/keys?tenant=repeated")) == 2

    api.ok("DELETE", f"/keys/{key['id']}")
    edge = sandbox.facts["regions"][0]["edge"]
    eventually("the edge rejects the key", lambda: key_status(edge, key["key"]) == 401, 10)
    assert first_result(api.ok(*create, idempotency_key="raced")) == first_result(key) and key_status(edge, key["key"]) == 401
    assert sandbox.admin_api("stranger", "--level", "operator").ok(*create, idempotency_key="raced")["id"] != key["id"]
    for token in key["key"], api.token:
        assert not sandbox.files_with(token.rsplit("_", 1)[1])


@pytest.mark.short
def test_revisions_guard_changes(sandbox: Sandbox) -> None:
    api = sandbox.admin_api("revisions", "--level", "operator", "--scope", "cluster")
    etag = api.call("POST", "/tenants", {"name": "guarded", "priority": "batch"})[2]["etag"]
    # Only its policy changes.
    _, changed, headers = api.call("PATCH", "/tenants/guarded", {"priority": "standard"}, if_match=etag)
    assert headers["etag"] == f'"{changed["revision"]}"' == api.call("GET", "/tenants/guarded")[2]["etag"] != etag
    api.fails(412, "stale_revision", "PATCH", "/tenants/guarded", {"limits": {"tokens_per_day": 1}}, if_match=etag)
    api.fails(412, "stale_revision", "DELETE", "/tenants/guarded", if_match=etag)
    limits = {"requests_per_minute": 1, "tokens_per_minute": 2, "tokens_per_day": 3, "concurrent_requests": 4}
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda name: api.ok("PATCH", "/tenants/guarded", {"limits": {name: limits[name]}}), limits))
    assert api.ok("GET", "/tenants/guarded")["limits"] == limits

    path, tenant = "/resources/tenant/guarded", {"tenant": {"name": "guarded"}}
    api.fails(428, "revision_required", "PUT", path, tenant)
    api.fails(412, "stale_revision", "PUT", path, tenant, if_match=etag)
    half = [{"create": {"model": {"name": "half"}}}, {"replace": {"resource": tenant, "revision": 1}}]
    api.fails(412, "stale_revision", "POST", "/writes", {"changes": half})
    api.fails(404, "not_found", "GET", "/resources/model/half")
    replaced = api.ok("PUT", path, tenant, if_match=api.call("GET", path)[2]["etag"])
    assert first_result(replaced) == first_result(api.ok("GET", "/resources/tenant%2Fguarded"))
    api.ok("DELETE", path)
    api.fails(409, "conflict", "POST", "/resources", tenant)
    etag = api.call("PUT", "/drains/ap-south", {"until_unix_ms": None})[2]["etag"]
    for method, body in [("PUT", {}), ("DELETE", None)]:
        api.fails(412, "stale_revision", method, "/drains/ap-south", body, if_match='"1"')
    api.ok("DELETE", "/drains/ap-south", if_match=etag)
    # Edges write the progress of erasures meanwhile, so two listings may be of different states.
    eventually("small pages list the same as a large one", lambda: api.all("/resources?limit=7") == api.all("/resources?limit=1000"))


@pytest.mark.short
def test_null_restores_each_default(sandbox: Sandbox) -> None:
    api = sandbox.admin_api("nulls", "--level", "operator", "--scope", "cluster")
    model = sandbox.facts["model"]
    settings = {"limits": {"tokens_per_day": 9}, "model_limits": {model: {"tokens_per_day": 5}}, "regions": ["eu-west"],
                "priority": "interactive", "resume": "off", "on_stale": "open", "aliases": {"chat": model},
                "near_limit": {"from_percent": 80, "action": "lower-class"}, "engine_priority": "class",
                "prompt_cache": "shared", "keep_responses_seconds": 60}
    of = lambda tenant: {field: tenant[field] for field in settings}
    plain = api.ok("POST", "/tenants", {"name": "plain"})
    assert of(api.ok("POST", "/tenants", {"name": "special", **settings})) == settings
    assert of(api.ok("PATCH", "/tenants/special", dict.fromkeys(settings))) == of(plain)

    api.ok("POST", "/resources", {"policy": {"name": "silver", "priority": "interactive"}})
    api.fails(409, "conflict", "POST", "/tenants", {"name": "silver", "priority": "batch"})
    assert api.ok("POST", "/tenants", {"name": "on-plan", "policy": "silver"})["priority"] == "interactive"
    assert api.ok("PATCH", "/tenants/special", {"policy": "silver"})["priority"] == "interactive"
    api.fails(409, "conflict", "PATCH", "/tenants/special", {"priority": "batch"})
    api.fails(422, "invalid_value", "PATCH", "/tenants/special", {"policy": None, "priority": "batch"})
    api.ok("PATCH", "/tenants/special", {"policy": None})
    assert api.ok("PATCH", "/tenants/special", {"priority": "batch"})["policy"] == "special"


@pytest.mark.short
def test_bad_bodies_get_typed_errors(sandbox: Sandbox) -> None:
    api = sandbox.admin_api("bodies", "--level", "operator", "--scope", "cluster")
    for body in [b" " * (2 << 20), b" " * (40 << 20), iter([b" " * (1 << 16)] * 40)]:
        api.fails(413, "body_too_large", "POST", "/tenants", body)
    for body in [b"", b"{", b"[]", b"\xff", b'{"name": "a"} 1', b'{"name":' * 100_000, b'{"name":' + b"[" * 500_000]:
        api.fails(400, "invalid_json", "POST", "/tenants", body)
    for body, cause in [({}, "`name`"), ({"name": "a b"}, "must match"), ({"name": "a", "limit": 1}, "`limit`"),
                        ({"name": "a", "limits": {"tokens_per_day": "1"}}, "limits.tokens_per_day"),
                        ({"name": "a", "regions": ["mars"]}, "region/mars"), ({"name": "a", "regions": []}, "empty"),
                        ({"name": "a", "limits": [5]}, "limits: has an array")]:
        assert cause in api.fails(422, "invalid_value", "POST", "/tenants", body)["message"], body
    api.fails(404, "not_found", "GET", "/resources/policy/a")
    for path in ["/tenants?limit=0", "/keys?tennant=a", "/usage?by=colour", "/keys/rk_"]:
        api.fails(400, "invalid_request", "GET", path)
    api.fails(400, "invalid_request", "DELETE", f"/tenants/{sandbox.facts['tenant']}?dry_run=true")
    api.fails(422, "invalid_value", "POST", "/keys", {"tenant": sandbox.facts["tenant"], "expires_unix_ms": 2 * 10**9})
    api.fails(422, "invalid_value", "POST", "/writes", {"changes": []})
    api.fails(405, "method_not_allowed", "PUT", "/tenants")
    api.fails(404, "not_found", "GET", "/nothing")
    url = urllib.parse.urlparse(api.url)
    with socket.create_connection((url.hostname, url.port), timeout=10) as plain:
        plain.sendall(b"GET / HTTP/1.1\r\n\r\n")
        assert b"use https://" in plain.makefile("rb").read()


def new_join_token(digit, **fields):
    return {"digest": digit * 64, "region": "sa-east-1", "zone": "b", "roles": ["region-agent"],
            "terms": {"valid_seconds": 600, "uses": 5}, **fields}


@pytest.mark.short
def test_join_tokens_are_created_renewed_and_withdrawn(sandbox: Sandbox) -> None:
    api = sandbox.admin_api("inviter", "--level", "admin", "--scope", "cluster")
    path = "/join-tokens/" + "a" * 12
    first = api.ok("POST", "/join-tokens", new_join_token("a"))
    assert (first["reusable"], first["uses"], first["expire_after_seconds"]) == (True, 5, 3600), first
    assert api.ok("GET", "/resources/region/sa-east-1")["resource"]["region"]["latitude_e6"] == -23_550_000
    assert api.ok("POST", "/join-tokens", new_join_token("a", terms={"valid_seconds": 1, "uses": 1}), voter=1) == first
    api.fails(409, "conflict", "POST", "/join-tokens", new_join_token("a", zone="c"))
    api.fails(409, "conflict", "POST", "/join-tokens", new_join_token("b", roles=["control-plane"]))
    api.fails(409, "conflict", "PUT", path, {"valid_seconds": 10**9, "uses": 5})
    api.fails(422, "invalid_value", "PUT", path, {"valid_seconds": 60, "uses": 5, "expire_after_seconds": 1})
    assert api.ok("GET", path, voter=2) == first, "a rejected renewal leaves the token alone"
    renewed = api.ok("PUT", path, {"valid_seconds": 6000, "uses": 9, "expire_after_seconds": None})
    assert (renewed["uses"], renewed["expire_after_seconds"]) == (9, None), renewed
    assert renewed["expires_unix_ms"] > first["expires_unix_ms"] + 5_000_000
    once = sandbox.json("invite", "--region", "us-east")["id"]
    api.fails(409, "conflict", "PUT", f"/join-tokens/{once}", {"valid_seconds": 60, "uses": 1})
    assert [token["id"] for token in api.all("/join-tokens?limit=1")] == sorted([first["id"], once])
    api.ok("DELETE", path)
    api.fails(404, "not_found", "PUT", path, {"valid_seconds": 60, "uses": 5})
    last = sandbox.json("audit", "list")[-1]
    assert (last["by"], last["what"]) == ("operator/api-inviter", f"withdraw token {first['id']}"), last
    with ThreadPoolExecutor(6) as pool:
        create = lambda at: api.ok("POST", "/join-tokens", new_join_token(str(at), region="af-south", zone="ab"[at % 2]))
        assert len(list(pool.map(create, range(6)))) == 6, "all of them may add the region"
    added = ["zone/sa-east-1/b", "region/sa-east-1", "zone/af-south/a", "zone/af-south/b", "region/af-south"]
    api.ok("POST", "/writes", {"changes": [{"delete": {"id": it}} for it in added], "expect_shrink": True})


@pytest.mark.short
def test_only_admins_manage_hosts(sandbox: Sandbox) -> None:
    api = sandbox.admin_api("upgrader", "--level", "admin", "--scope", "cluster")
    voters, hosts = api.ok("GET", "/voters"), api.ok("GET", "/hosts")
    assert [(it["votes"], it["healthy"]) for it in voters["members"]] == [(True, True)] * 3, voters
    assert api.ok("POST", "/cluster-version/raise")["now"] == voters["supported_version"]
    upgrade = {"host": hosts[0]["name"], "version": "99.0"}
    assert api.ok("GET", f"/upgrades?version={hosts[0]['processes'][0]['release']}")["upgraded"] == []
    assert "package" in api.fails(409, "conflict", "POST", "/upgrades", upgrade)["message"]
    api.fails(404, "not_found", "POST", "/upgrades", {**upgrade, "host": "no/where"})
    api.fails(422, "invalid_value", "POST", "/upgrades", {**upgrade, "version": "latest"})
    operations = [(method.upper(), path.removeprefix("/v1").replace("{id}", "a"))
                  for path, methods in api.ok("GET", "/openapi.json")["paths"].items()
                  for method, operation in methods.items() if operation["tags"][0] in ("hosts", "join-tokens")]
    assert len(operations) == 11, operations
    for level, scope in [("operator", "cluster"), ("admin", "tenants")]:
        lesser = sandbox.admin_api(f"{level}-{scope}", "--level", level, "--scope", scope)
        for operation in operations:
            lesser.fails(403, "permission_denied", *operation)


@pytest.mark.short
def test_approvals_apply_to_tokens(sandbox: Sandbox) -> None:
    api = sandbox.admin_api("approved", "--level", "operator")
    invitation = sandbox.json("operator", "invite", "grace", "--level", "admin")
    grace = lambda *words: sandbox.run(*words, "--context", sandbox.data / "grace.toml")
    grace("login", invitation["voter"], invitation["token"])
    admin = sandbox.admin_api("approved-admin", "--level", "admin", "--scope", "cluster")
    token = admin.ok("POST", "/join-tokens", new_join_token("c", region="us-east"))
    sandbox.run("guard", "set", "approved", "--pattern", "a")
    sandbox.run("approval", "require", "key,policy")
    create = "POST", "/keys", {"tenant": sandbox.facts["tenant"]}
    try:
        api.fails(400, "invalid_request", *create)
        request = api.fails(409, "approval_required", *create, idempotency_key="a")["approval"]
        own = sandbox.attempt("approval", "give", request, "--yes")
        assert "API token that you created" in own.stderr, own
        grace("approval", "give", request, "--yes")
        api.fails(409, "approval_required", *create, idempotency_key="b")
        key = api.ok(*create, voter=1, idempotency_key="a")
        last = sandbox.json("audit", "list")[-1]
        assert (last["by"], last["what"]) == ("operator/api-approved", f"put key/{key['id']}"), last
        admin.fails(409, "approval_required", "DELETE", "/resources/guard/approved")
        admin.fails(409, "approval_required", "PATCH", f"/tenants/{key['tenant']}", {"guards": ["approved"]})
        admin.fails(409, "approval_required", "POST", "/cluster-version/raise")
        admin.fails(409, "approval_required", "POST", "/join-tokens", new_join_token("d"))
        renew = "PUT", f"/join-tokens/{token['id']}", {"valid_seconds": 60, "uses": 2}
        request = admin.fails(409, "approval_required", *renew)["approval"]
        assert admin.ok("GET", renew[1]) == token, "the token works while its renewal waits"
        grace("approval", "give", request, "--yes")
        assert admin.ok(*renew)["uses"] == 2
    finally:
        with subprocess.Popen([sandbox.binary, "approval", "off", *sandbox.at], stdout=subprocess.DEVNULL,
                              stderr=subprocess.PIPE) as off:
            grace("approval", "give", off.stderr.readline().decode().split("give ")[1][:12], "--yes")


@pytest.mark.short
def test_a_voter_without_a_majority_changes_nothing(sandbox: Sandbox) -> None:
    api = sandbox.admin_api("minority", "--level", "operator", "--scope", "cluster")
    create = "POST", "/keys", {"tenant": sandbox.facts["tenant"]}
    key = api.ok(*create, idempotency_key="before")
    others = ["eu-west", "ap-south"]
    sandbox.kill("control-plane", regions=others)
    try:
        with ThreadPoolExecutor(2) as pool:
            status = pool.submit(api.ok, "GET", "/status")
            assert "outcome_unknown" not in api.fails(503, "unavailable", "POST", "/tenants", {"name": "minority"})
            assert status.result()["healthy"] is False
        assert any(api.ok("GET", "/history/series?by=region")["seconds"])
        is_noted = lambda events: not events["has_all_marks"] and "voter" in {it["kind"] for it in events["findings"]}
        eventually("the history has the lost voters", lambda: is_noted(api.ok("GET", "/history/events")), 30)
        api.fails(422, "invalid_value", "GET", "/history/series?from_unix_ms=0")
    finally:
        for region in others:
            sandbox.run("sandbox", "start", "control-plane", region)
    eventually("all voters serve again", lambda: all(api.call("GET", "/token", voter=voter)[0] == 200 for voter in range(3)))
    api.fails(404, "not_found", "GET", "/tenants/minority", voter=2)
    assert first_result(api.ok(*create, voter=2, idempotency_key="before")) == first_result(key)


def test_only_an_admins_token_runs_reads_and_removes_a_job(sandbox: Sandbox) -> None:
    admin, operator = [sandbox.admin_api(f"jobs-{level}", "--level", level, "--scope", "cluster") for level in ("admin", "operator")]
    order = {"name": "otter", "program": "trl", "needs": {"gpus": 1}, "region": "us-east"}
    assert operator.call("POST", "/jobs", order)[0] == 403
    job = admin.ok("POST", "/jobs", order)
    admin.fails(409, "conflict", "POST", "/jobs", order)
    assert admin.ok("GET", "/jobs/otter")["id"] == job["id"]
    assert admin.ok("GET", "/jobs/otter/log") == {"text": ""} and operator.call("GET", "/jobs/otter/log")[0] == 403
    assert operator.ok("GET", "/jobs/otter")["state"] == "waiting"
    assert admin.ok("POST", "/jobs/otter/cancel")["state"] == "cancelled"
    assert operator.call("DELETE", "/resources/job/otter")[0] == 403
    admin.ok("DELETE", "/jobs/otter")
    assert operator.call("GET", "/jobs/otter")[0] == 404


def run_schemathesis(sandbox: Sandbox, seed: int, examples: int, phases: str) -> None:
    """Sends what the OpenAPI description allows, and what it does not. That may change anything, so these cases come last."""
    api = sandbox.admin_api(f"fuzz-{examples}", "--level", "admin", "--scope", "transcripts")
    description = json.dumps(api.ok("GET", "/openapi.json"))
    subprocess.run([tools.schemathesis() / "openapi-spec-validator", "-"], input=description, text=True, check=True)
    subprocess.run([tools.schemathesis() / "schemathesis", "--config-file", Path(__file__).with_name("schemathesis.toml"), "run",
                    f"{api.url}/openapi.json", "--tls-verify", sandbox.authority, "--seed", str(seed),
                    "--header", f"Authorization: Bearer {api.token}", "--max-examples", str(examples), "--phases", phases],
                   cwd=sandbox.data, check=True)


@pytest.mark.short
def test_it_follows_its_description_in_a_few_examples(sandbox: Sandbox) -> None:
    run_schemathesis(sandbox, seed=1, examples=5, phases="fuzzing")


def test_it_follows_its_description_in_all_phases_of_schemathesis(sandbox: Sandbox, options: Namespace) -> None:
    run_schemathesis(sandbox, seed=options.seed, examples=100, phases="coverage,fuzzing,stateful")


@pytest.mark.short
def test_a_viewer_lists_suspensions_and_only_an_operator_lifts_them(sandbox: Sandbox) -> None:
    viewer, operator = (sandbox.admin_api(f"suspensions-{level}", "--level", level, "--scope", "cluster") for level in ("viewer", "operator"))
    assert viewer.call("GET", "/suspensions?tenant=acme")[:2] == (200, {"suspensions": [], "silent_edges": []})
    calls = [(viewer, {}), (operator, {"tenant": "acme"}), (operator, {"tenat": "acme"})]
    assert [api.call("POST", "/suspensions/lift", body)[0] for api, body in calls] == [403, 200, 422]
