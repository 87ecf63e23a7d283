"""The life of each kind of resource."""

import json
import os
import re
import resource
import runpy
import secrets
import shutil
import subprocess
import threading
import urllib.request
from pathlib import Path

import tools
from harness.web import key_status
from world import RHUMB, eventually

from .servers import Server
from .workspace import Workspace, case

EVERYTHING = """
resource "rhumb_region" "north" {
  name      = "eu-north"
  latitude  = 59.3293235
  longitude = 18.0686
  store     = "file:///dev/null/store"
}
resource "rhumb_model" "chat" {
  name                = "meta/chat:8b"
  batch_price_percent = 50
  provider_prices     = { us-east = { input = "0.1", cached_input = "0.05", output = "0.4" } }
  first_token_seconds = 20
}
resource "rhumb_model_version" "v1" {
  model  = rhumb_model.chat.name
  name   = "v1"
  engine = { kind = "vllm", args = ["meta/chat", "--max-model-len", "8192"], gpus = 1 }
  price  = { input = "0.150", output = "0.60" }
}
resource "rhumb_deployment" "chat" {
  model   = rhumb_model.chat.name
  version = rhumb_model_version.v1.version
  engine  = { slots = 64 }
  scaling = { max = 4, budget_per_hour = "12.50", weights = { price = 10 }, targets = { first_token_ms = 500 } }
  schedule = [{ min = 1, days = ["mon"], from = "08:00", to = "08:01", time_zone = "Europe/Berlin" }]
  placements = [
    { region = rhumb_region.north.name, price_per_hour = "2.50" },
    { region = "us-east", price_per_hour = "3", scaler = { kind = "keda" } },
  ]
}
resource "rhumb_model" "small" {
  name = "small"
}
resource "rhumb_node" "small" {
  node      = "${rhumb_region.north.name}/small"
  zone      = "b"
  kind      = "openai"
  base_url  = "http://127.0.0.1:SERVER/v1"
  models    = [rhumb_model.small.name]
  served_as = { small = "/data/small" }
}
resource "rhumb_policy" "gold" {
  name       = "gold"
  regions    = ["us-east", rhumb_region.north.name]
  priority   = "interactive"
  near_limit = { from_percent = 80, action = "cap-output", max_tokens = 256 }
}
resource "rhumb_tenant" "acme" {
  name         = "acme"
  policy       = rhumb_policy.gold.name
  limits       = { requests_per_minute = 600, budget_per_month = "250.00" }
  model_limits = { (rhumb_model.chat.name) = { tokens_per_day = 1000000000000 } }
}
resource "rhumb_domain" "api" {
  name    = "api.example.com"
  records = [{ name = "@", type = "TXT", value = "hello" }]
}
"""
IDS = {
    "rhumb_region.north": "eu-north",
    "rhumb_model.chat": "meta/chat:8b",
    "rhumb_model_version.v1": "meta/chat:8b/v1",
    "rhumb_deployment.chat": "meta/chat:8b",
    "rhumb_model.small": "small",
    "rhumb_node.small": "eu-north/small",
    "rhumb_policy.gold": "gold",
    "rhumb_tenant.acme": "acme",
    "rhumb_domain.api": "api.example.com",
}


def written(w: Workspace) -> list[str]:
    """What operators have written, with its revisions."""
    by_leader = ("pool/", "frontend/", "rollout/", "formerstore/")
    return [f"{it['id']} {it['revision']}" for it in w.api.all("/resources?limit=1000") if not it["id"].startswith(by_leader)]


@case(short=True)
def every_kind_is_applied_changed_imported_and_destroyed(w: Workspace) -> None:
    before = written(w)
    w.write(EVERYTHING.replace("SERVER", str(w.enter_context(Server()).port)))
    w.apply()
    assert w.stored("tenant/acme")["limits"] == {"requests_per_minute": 600, "budget_per_month": "250"}
    assert w.stored("region/eu-north")["latitude_e6"] == 59329324
    assert w.stored("node/eu-north/small")["models"] == [{"name": "small", "served_as": "/data/small"}]
    engine = w.stored("deployment/meta/chat:8b")["engine"]
    assert (engine["kind"], engine["slots"], engine["args"][0]) == ("vllm", 64, "meta/chat"), engine
    assert w.state()["rhumb_domain.api"]["name_servers"], "the sandbox has one"
    w.has_no_drift()

    w.edit("max = 4", "max = 6")
    w.edit('priority   = "interactive"', 'priority   = "batch"')
    assert w.plan() == {"rhumb_deployment.chat": ["scaling"], "rhumb_policy.gold": ["priority"]}
    w.run("apply", "plan")
    assert (w.stored("deployment/meta/chat:8b")["scaling"]["max"], w.stored("policy/gold")["priority"]) == (6, "batch")

    w.rhumb("tenant", "set", "acme", "--requests-per-minute", "5")
    w.api.ok("DELETE", "/resources/node/eu-north/small")
    # These two are for incidents, and no drift.
    w.rhumb("deployment", "pause", "meta/chat:8b")
    w.rhumb("domain", "weight", "us-east", "50", "--domain", "api.example.com")
    assert w.plan() == {"rhumb_tenant.acme": ["limits"], "rhumb_node.small": ["create"]}
    assert "requests_per_minute = 5 -> 600" in w.output() and "budget_per_month" not in w.output(), w.output()
    w.edit("max = 6", "max = 8")
    w.edit('"hello"', '"bye"')
    w.apply()
    assert w.stored("tenant/acme")["limits"]["requests_per_minute"] == 600
    assert w.stored("deployment/meta/chat:8b")["scaling"]["paused"]
    assert w.stored("domain/api.example.com")["weights"] == {"us-east": 50}

    w.forget()
    applied = written(w)
    (w.folder / "imports.tf").write_text("".join(f'import {{\n  to = {to}\n  id = "{id}"\n}}\n' for to, id in IDS.items()))
    # Only what the configuration spells otherwise than the cluster differs, and that causes no write.
    assert w.plan() == {
        "rhumb_region.north": ["latitude"],
        "rhumb_model_version.v1": ["price"],
        "rhumb_deployment.chat": ["placements", "scaling"],
        "rhumb_tenant.acme": ["limits"],
    }
    w.run("apply", "plan")
    assert written(w) == applied
    w.has_no_drift()
    (w.folder / "imports.tf").unlink()
    w.destroy()
    assert written(w) == before


@case()
def an_issuer_has_rules_and_a_cleared_cache_is_no_drift(w: Workspace) -> None:
    w.write("""
resource "rhumb_policy" "it" {
  name          = "federated"
  cache_seconds = 600
}
resource "rhumb_tenant" "it" {
  name   = "federated"
  policy = rhumb_policy.it.name
}
ephemeral "rhumb_key" "random" {}
resource "rhumb_key" "it" {
  tenant            = rhumb_tenant.it.name
  no_secret         = true
  secret_wo         = ephemeral.rhumb_key.random.key
  secret_wo_version = 1
}
resource "rhumb_issuer" "it" {
  name     = "corp"
  url      = "http://127.0.0.1:1"
  audience = "rhumb"
  rules    = [{ claim = "groups", has = "ml", key = rhumb_key.it.id, subject_limits = { requests_per_minute = 9 } }]
}""")
    w.apply()
    [rule] = w.stored("issuer/corp")["rules"]
    assert w.stored(f"key/{rule['key']}")["tenant"] == "federated" and rule["subject_limits"] == {"requests_per_minute": 9}
    assert w.stored("policy/federated")["cache_seconds"] == 600
    w.rhumb("cache", "clear", "--tenant", "federated")
    w.has_no_drift()
    w.rhumb("issuer", "disallow", "corp", "groups=ml")
    w.apply()
    assert w.stored("issuer/corp")["rules"] == [rule]
    w.destroy()


@case()
def a_deployment_has_prefill_replicas_and_a_tenant_an_adapter(w: Workspace) -> None:
    w.write("""
resource "rhumb_tenant" "it" { name = "tuned" }
resource "rhumb_model" "all" {
  for_each = toset(["base", "otter"])
  name     = each.key
  private  = each.key == "otter"
}
resource "rhumb_deployment" "it" {
  model      = rhumb_model.all["base"].name
  engine     = { kind = "vllm", args = ["org/base", "--enable-lora"] }
  placements = [{ region = "us-east" }]
  scaling    = { max = 2 }
  prefill    = { max = 3, from_tokens = 500 }
}
resource "rhumb_model_version" "it" {
  model   = rhumb_model.all["otter"].name
  origin  = "s3://models/otter"
  adapter = { base = rhumb_deployment.it.model, tenant = rhumb_tenant.it.name, rank = 8 }
  files   = { for name in ["adapter_config.json", "adapter_model.safetensors"] : name => { bytes = 9, digest = "sha256:${sha256(name)}" } }
}""")
    w.apply()
    assert w.stored("deployment/base")["prefill"] == {"max": 3, "from_tokens": 500} and "s3://models/otter" in w.rhumb("adapter", "list")
    w.has_no_drift()
    w.edit("rank = 8", "rank = 16")
    w.apply()
    assert w.stored(f"version/{w.state()['rhumb_model_version.it']['version']}")["adapter"]["rank"] == 16
    w.destroy()


@case()
def a_deployment_has_two_kinds_of_hardware_in_one_region(w: Workspace) -> None:
    w.write("""
resource "rhumb_model" "it" { name = "mixed" }
resource "rhumb_deployment" "it" {
  model   = rhumb_model.it.name
  engine  = { kind = "vllm", args = ["org/mixed"] }
  needs   = { gpus = 1, gpu_share_mib = 8000 }
  scaling = { max = 4, priority = 5 }
  hardware = [
    { name = "spot", slots = 16, needs = { labels = { market = "spot" } } },
    { name = "large", args = ["org/mixed", "--max-model-len", "8192"], needs = { gpus = 1, gpu_share_mib = 16000 } },
  ]
  placements = [
    { region = "us-east", hardware = "spot", price_per_hour = "1.2" },
    { region = "us-east", hardware = "large", price_per_hour = "6" },
    { region = "us-east", price_per_hour = "4" },
  ]
}""")

    def prices() -> dict[str | None, float]:
        return {it.get("hardware"): float(it["price_per_hour"]) for it in w.stored("deployment/mixed")["placements"]}

    w.apply()
    stored = w.stored("deployment/mixed")
    spot, large = stored["hardware"]
    assert (stored["scaling"]["priority"], stored["needs"]["gpu_share_mib"]) == (5, 8000), stored
    assert (spot["name"], spot["slots"], spot["needs"]["labels"]) == ("spot", 16, {"market": "spot"}), spot
    assert (large["name"], large["args"][-1], large["needs"]["gpu_share_mib"]) == ("large", "8192", 16000), large
    assert prices() == {"spot": 1.2, "large": 6, None: 4}
    w.has_no_drift()

    w.edit("slots = 16", "slots = 32")
    w.edit("priority = 5", "priority = 7")
    w.edit("gpu_share_mib = 8000", "gpu_share_mib = 6000")
    w.edit('"1.2"', '"1.5"')
    assert w.plan() == {"rhumb_deployment.it": ["hardware", "needs", "placements", "scaling"]}
    w.run("apply", "plan")
    stored = w.stored("deployment/mixed")
    assert (stored["hardware"][0]["slots"], stored["scaling"]["priority"], stored["needs"]["gpu_share_mib"]) == (32, 7, 6000), stored
    assert prices() == {"spot": 1.5, "large": 6, None: 4}

    w.forget()
    applied = written(w)
    (w.folder / "imports.tf").write_text("".join(f'import {{\n  to = rhumb_{it}.it\n  id = "mixed"\n}}\n' for it in ("model", "deployment")))
    assert w.plan() == {}
    w.run("apply", "plan")
    assert written(w) == applied
    w.has_no_drift()
    (w.folder / "imports.tf").unlink()
    w.destroy()


@case()
def a_tenant_gets_a_tool_and_loses_it(w: Workspace) -> None:
    w.write("""
resource "rhumb_tool" "it" {
  name   = "search"
  url    = "https://search.example.net/mcp"
  calls  = ["find"]
  serves = "web_search"
  price  = "0.01"
}
resource "rhumb_tenant" "it" {
  name  = "searching"
  tools = [rhumb_tool.it.name]
}""")
    w.fails("needs the level admin")
    token = w.rhumb("api-token", "create", f"tools-{w.program.name}", "--level", "admin", "--scope", "cluster")
    w.environment["RHUMB_API_TOKEN"] = token.strip()
    w.apply()
    assert (w.stored("tool/search")["price"], w.stored("tenant/searching")["tools"]) == ("0.01", ["search"])
    w.has_no_drift()
    w.edit("[rhumb_tool.it.name]", "[]")
    w.apply()
    assert "tools" not in w.stored("tenant/searching")
    w.destroy()


@case()
def guards_stay_unless_the_configuration_names_others(w: Workspace) -> None:
    w.write("""
resource "rhumb_model" "judge" { name = "judge" }
resource "rhumb_guard" "it" {
  name      = "words"
  patterns  = ["secret"]
  model     = rhumb_model.judge.name
  threshold = 0.7
  canary    = "You are an idiot."
  rules     = [{ name = "secrets", action = "mask" }, { name = "pin", pattern = "pin", roles = ["user"] }]

  allow_unreadable_kinds = ["images"]
}
resource "rhumb_tenant" "it" {
  name   = "guarded"
  guards = [rhumb_guard.it.name]
}
resource "rhumb_region" "it" {
  name       = "eu-south"
  latitude   = 45
  depends_on = [rhumb_guard.it]
}""")
    w.apply()
    assert (w.stored("guard/words")["threshold"], w.stored("tenant/guarded")["guards"]) == (0.7, ["words"])
    assert [rule["action"] for rule in w.stored("guard/words")["rules"]] == ["mask", "block"]
    w.has_no_drift()
    w.rhumb("region", "set", "eu-south", "--guards", "words")
    w.edit("= 45", "= 46")
    w.edit("guards = [rhumb_guard.it.name]", "share_usage = true # guards")
    w.apply()
    assert w.stored("region/eu-south")["guards"] == w.stored("tenant/guarded")["guards"] == ["words"]
    w.edit("# guards", "\n  guards = []")
    w.edit("= 46", "= 46\n  guards = []")
    w.apply()
    assert "guards" not in w.stored("region/eu-south") | w.stored("tenant/guarded")
    w.has_no_drift()
    w.destroy()


@case()
def a_domain_has_names_for_residency(w: Workspace) -> None:
    w.write('resource "rhumb_domain" "it" {\n  name      = "example.org"\n  residency = { us = ["us-east"] }\n}\n')
    w.apply()
    assert w.stored("domain/example.org")["residency"] == {"us": ["us-east"]}
    w.has_no_drift()
    w.destroy()


@case(short=True)
def a_key_works_and_its_secret_is_stored_nowhere(w: Workspace) -> None:
    first, second, edge = secrets.token_hex(16), secrets.token_hex(16), w.cluster.sandbox.edge
    w.environment["TF_VAR_secret"] = first
    w.write("""
variable "secret" { ephemeral = true }
resource "rhumb_tenant" "shop" { name = "shop" }
ephemeral "rhumb_key" "shop" { secret = var.secret }
resource "rhumb_key" "shop" {
  tenant            = rhumb_tenant.shop.name
  limits            = { concurrent_requests = 4 }
  secret_wo         = ephemeral.rhumb_key.shop.key
  secret_wo_version = 1
  # It stands for a secret store.
  provisioner "local-exec" {
    command     = "echo $KEY > key"
    environment = { KEY = ephemeral.rhumb_key.shop.key }
  }
}
""")
    w.plan()
    w.run("apply", "plan")
    key = (w.folder / "key").read_text().strip()
    assert key_status(edge, key) == 200
    w.rhumb("key", "suspend", key)
    w.edit("concurrent_requests = 4 }", 'concurrent_requests = 8 }\n  networks = ["127.0.0.0/8"]')
    assert w.plan() == {"rhumb_key.shop": ["limits", "networks"]}
    w.run("apply", "plan")
    assert key_status(edge, key) == 403, "an apply lifts no suspension"
    w.rhumb("key", "unsuspend", key)
    assert key_status(edge, key) == 200
    id = w.state()["rhumb_key.shop"]["id"]
    assert key.startswith(f"rk_{id}_") and w.has_stored(id)
    assert not any(map(w.has_stored, [first, key.rsplit("_", 1)[1], w.api.token, w.stored(f"key/{id}")["hash"]]))

    w.edit("secret_wo_version = 1", "secret_wo_version = 2")
    w.fails("replacing a key needs a new secret")
    assert key_status(edge, key) == 200
    w.environment["TF_VAR_secret"] = second
    w.apply()
    rotated = (w.folder / "key").read_text().strip()
    assert (key_status(edge, key), key_status(edge, rotated)) == (401, 200)

    # A replacement that the cluster would reject must not revoke the key that works.
    w.edit("secret_wo_version = 2", "secret_wo_version = 3")
    w.fails("this key was revoked", TF_VAR_secret=first)
    w.edit("concurrent_requests = 8", "concurrent_requests = 0")
    w.fails("to refuse all requests", TF_VAR_secret=first[::-1])
    assert key_status(edge, rotated) == 200
    w.edit("concurrent_requests = 0", "concurrent_requests = 8")
    w.edit("secret_wo_version = 3", "secret_wo_version = 2")

    w.rhumb("key", "revoke", w.state()["rhumb_key.shop"]["id"])
    w.fails("this key was revoked")
    assert key_status(edge, rotated) == 401
    w.destroy()


@case()
def an_apply_undoes_no_rotation_or_restart(w: Workspace) -> None:
    w.environment["TF_VAR_secret"] = secrets.token_hex(16)
    w.write("""
variable "secret" { ephemeral = true }
resource "rhumb_tenant" "it" {
  name   = "rotating"
  limits = { budget_per_month = "100", extra_budget = { month = "2026-11", amount = "50.00" } }
}
ephemeral "rhumb_key" "it" { secret = var.secret }
resource "rhumb_key" "it" {
  tenant            = rhumb_tenant.it.name
  limits            = { concurrent_requests = 4 }
  secret_wo         = ephemeral.rhumb_key.it.key
  secret_wo_version = 1
  provisioner "local-exec" {
    command     = "echo $KEY > key"
    environment = { KEY = ephemeral.rhumb_key.it.key }
  }
}
resource "rhumb_model" "it" {
  name               = "restarted"
  aliases            = ["newest", "default"]
  default_max_tokens = 20
  largest_max_tokens = 50
  query_prefix       = "query: "
}
resource "rhumb_deployment" "it" {
  model      = rhumb_model.it.name
  engine     = { kind = "vllm", args = ["org/model"] }
  placements = [{ region = "us-east" }]
  scaling    = { max = 2 }
}""")
    w.apply()
    id = w.state()["rhumb_key.it"]["id"]
    first = (w.folder / "key").read_text().strip()
    second = w.rhumb("key", "rotate", id).strip()
    w.rhumb("deployment", "restart", "restarted")
    w.has_no_drift()

    def statuses() -> list[int]:
        return [key_status(w.cluster.sandbox.edge, secret) for secret in (first, second)]

    w.edit("concurrent_requests = 4", "concurrent_requests = 8")
    w.edit("max = 2", "max = 3")
    w.apply()
    assert statuses() == [200, 200] and w.stored("deployment/restarted")["engine"]["restarts"] == 1

    # A plan from during the overlap does not begin it again.
    w.edit("concurrent_requests = 8", "concurrent_requests = 9")
    assert w.plan() == {"rhumb_key.it": ["limits"]}
    w.rhumb("key", "set", id, "--end-overlap")
    w.run("apply", "plan")
    assert statuses() == [401, 200]
    stored = w.stored(f"key/{id}")
    assert not w.has_stored(stored["hash"]) and not w.has_stored(stored["rotation"]["former_hash"])
    w.destroy()


@case()
def an_imported_key_is_kept_and_a_random_one_works(w: Workspace) -> None:
    tenant, edge = w.cluster.sandbox.facts["tenant"], w.cluster.sandbox.edge
    old = w.api.ok("POST", "/keys", {"tenant": tenant})
    w.write(f"""
resource "rhumb_key" "old" {{
  tenant            = "{tenant}"
  secret_wo_version = 1
}}
ephemeral "rhumb_key" "new" {{}}
resource "rhumb_key" "new" {{
  tenant            = "{tenant}"
  secret_wo         = ephemeral.rhumb_key.new.key
  secret_wo_version = 1
  provisioner "local-exec" {{
    command     = "echo $KEY > key"
    environment = {{ KEY = ephemeral.rhumb_key.new.key }}
  }}
}}
""")
    w.fails("A new key needs a whole key", "plan")
    w.run("import", "rhumb_key.old", old["id"])
    w.apply()
    w.has_no_drift()
    keys = old["key"], (w.folder / "key").read_text().strip()
    assert [key_status(edge, key) for key in keys] == [200, 200]
    w.destroy()
    assert [key_status(edge, key) for key in keys] == [401, 401]


@case()
def an_imported_server_keeps_its_stored_key(w: Workspace) -> None:
    server = w.enter_context(Server())
    (w.folder / "key").write_text("sk-of-the-server")
    w.rhumb("node", "add", server.url, "--name", "keyed", "--model", "keyed=m", "--key-file", str(w.folder / "key"))
    w.write(f"""
resource "rhumb_model" "it" {{ name = "keyed" }}
resource "rhumb_node" "it" {{
  node      = "us-east/keyed"
  zone      = "a"
  kind      = "openai"
  base_url  = "{server.url}"
  models    = [rhumb_model.it.name]
  served_as = {{ keyed = "m" }}
  slots     = 7
}}
""")
    w.fails("Cannot import non-existent remote object", "import", "rhumb_node.it", "us-east/other")
    w.run("import", "rhumb_node.it", "us-east/keyed")
    w.apply()
    assert {"slots": 7, "key": "stored"}.items() <= w.stored("node/us-east/keyed").items()
    w.destroy()


@case(short=True)
def data_sources_read_what_exists(w: Workspace) -> None:
    sandbox = w.cluster.sandbox
    w.write(f"""
data "rhumb_region" "it" {{ name = "us-east" }}
data "rhumb_node" "it" {{ node = "us-east/n1" }}
data "rhumb_tenant" "it" {{ name = "{sandbox.facts["tenant"]}" }}
data "rhumb_key" "it" {{ id = "{sandbox.key.split("_")[1]}" }}
data "rhumb_deployment" "it" {{ model = "{sandbox.model}" }}
data "rhumb_model_version" "it" {{
  model = "{sandbox.model}"
  name  = data.rhumb_deployment.it.version
}}
""")
    w.apply()
    found = {name.removeprefix("data.rhumb_").removesuffix(".it"): it for name, it in w.state().items()}
    assert (found["region"]["latitude"], found["node"]["kind"]) == (39.04, "agent"), found
    assert found["key"]["tenant"] == found["tenant"]["name"] and "hash" not in found["key"], found
    assert len(found["deployment"]["placements"]) == 1 and found["model_version"]["source"].startswith("file://"), found
    w.edit('"us-east" }', '"nowhere" }')
    w.fails("region/nowhere does not exist", "plan")


@case()
def a_region_is_drained_before_it_is_removed(w: Workspace) -> None:
    server = w.enter_context(Server())
    w.write("""
resource "rhumb_region" "it" {
  name          = "ca-central"
  drain_timeout = "1s"
}
""")
    w.apply()
    w.api.ok("POST", "/writes", {"changes": [
        {"create": {"zone": {"region": "ca-central", "name": "a"}}},
        {"create": {"model": {"name": "slow"}}},
        {"create": {"node": {"node": "ca-central/s", "zone": "a", "kind": "openai", "base_url": server.url, "models": ["slow"]}}},
        {"restore": {"policy": {"name": "canada", "regions": ["ca-central"]}}},
    ]})
    w.callback(w.api.ok, "DELETE", "/resources/model/slow")
    w.fails("is used by policy/canada", "destroy", "-auto-approve")
    assert not w.stored("drain/ca-central")
    w.api.ok("DELETE", "/resources/policy/canada")

    sandbox, statuses = w.cluster.sandbox, []
    eventually("the edge routes to the server", lambda: chat(sandbox, "slow") == 200, 30)
    server.may_finish.clear()
    client = threading.Thread(target=lambda: statuses.append(chat(sandbox, "slow")), daemon=True)
    client.start()
    w.fails("1 requests still run", "destroy", "-auto-approve")
    assert w.stored("drain/ca-central") and w.state()
    server.may_finish.set()
    client.join()
    w.destroy()
    assert statuses == [200] and not w.stored("region/ca-central") and not w.stored("node/ca-central/s")


@case()
def the_last_region_is_not_destroyed(w: Workspace) -> None:
    w.write('resource "rhumb_region" "it" { name = "us-east" }')
    assert "adopted an existing resource" in w.apply()
    w.api.ok("POST", "/resources", {"region": {"name": "drained", "latitude_e6": 0, "longitude_e6": 0}})
    w.callback(w.api.ok, "DELETE", "/resources/region/drained")
    w.api.ok("PUT", "/drains/drained", {})
    w.callback(w.api.ok, "DELETE", "/drains/drained")
    w.fails("cannot destroy us-east: it is the last region", "plan", "-destroy")


@case()
def a_thousand_tenants_are_planned_within_15_seconds(w: Workspace) -> None:
    w.write("""
resource "rhumb_tenant" "many" {
  count  = 1000
  name   = "tenant-${count.index}"
  limits = { requests_per_minute = 600, budget_per_month = "250.00" }
}
""")
    applied = w.timed("apply", "-auto-approve")
    used = lambda: sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    before, seconds = used(), w.timed("plan", "-detailed-exitcode")
    print(f"      1,000 tenants: apply {applied:.1f} s, plan {seconds:.1f} s with {used() - before:.1f} s of CPU time, "
          f"at a load of {os.getloadavg()[0]:.1f}")
    w.api.ok("POST", "/writes", {"changes": [{"delete": {"id": f"tenant/tenant-{at}"}} for at in range(1000)], "expect_shrink": True})
    assert seconds <= 15


@case()
def the_examples_of_the_page_apply(w: Workspace) -> None:
    page = (tools.REPOSITORY / "docs/tasks/terraform-provider.md").read_text()
    w.write("\n".join(re.findall(r"```hcl\n(.*?)```", page.split("## Resources")[1].split("## Approvals")[0], re.S)))
    w.environment["TF_VAR_acme_secret"] = secrets.token_hex(16)
    w.apply()
    w.has_no_drift()
    w.edit('"2"]', '"4"]')
    assert w.plan()["rhumb_model_version.v1"] == ["delete", "create"]
    w.fails("is used by deployment/qwen")
    w.destroy()


@case()
def the_scalers_of_all_clouds_fit_into_one_list(w: Workspace) -> None:
    """Only a plan, since the voters would call the clouds."""
    w.write("""
resource "rhumb_model" "it" { name = "clouds" }
resource "rhumb_deployment" "it" {
  model   = rhumb_model.it.name
  engine  = { kind = "vllm", args = ["/m"] }
  scaling = { max = 3 }
  placements = [
    { region = "us-east", scaler = { kind = "aws", region = "us-east-1", group = "gpus" } },
    { region = "eu-west", scaler = { kind = "gcp", project = "acme", region = "europe-west3", group = "gpus" } },
    { region = "ap-south", scaler = { kind = "azure", subscription = "0b1f6471-1bf0-4dda-aec3-cb9272f09590", resource_group = "llm", scale_set = "gpus" } },
  ]
}""")
    assert w.plan()["rhumb_deployment.it"] == ["create"]
    w.edit('scale_set = "gpus"', 'group = "gpus"')
    w.fails("unknown field `group`", "plan")


@case()
def the_example_with_spot_instances_plans_for_each_cloud(w: Workspace) -> None:
    """Only a plan, since the voters would call the clouds. The tests of the modules have the same outputs."""
    page = (tools.REPOSITORY / "docs/tasks/terraform.md").read_text()
    _, deployment = re.findall(r"```hcl\n(.*?)```", page.split("## Use spot instances")[1].split("\n## ")[0], re.S)
    for scaler in (
        'kind = "aws", region = "us-east-1", group',
        'kind = "gcp", project = "acme", region = "us-central1", group',
        'kind = "azure", subscription = "0b1f6471-1bf0-4dda-aec3-cb9272f09590", resource_group = "llm", scale_set',
    ):
        w.write(deployment.replace("module.us", "local.us") + f"""
resource "rhumb_model" "qwen" {{ name = "qwen" }}
locals {{
  us = {{ region = {{ name = "us-east" }}, scalers = {{ for it in ["gpus", "gpus-spot"] : it => {{ {scaler} = "rhumb-${{it}}" }} }} }}
}}""")
        assert w.plan()["rhumb_deployment.qwen"] == ["create"]


@case()
def the_zip_installs_without_any_setting(w: Workspace) -> None:
    pack = runpy.run_path(tools.REPOSITORY / "packaging/build")["provider"]
    archive = pack(Path(RHUMB).with_name("terraform-provider-rhumb"), tools.VERSION, w.folder, 1)
    (plugins := w.folder / "home/.terraform.d/plugins").mkdir(parents=True)
    subprocess.run(["unzip", "-q", archive, "-d", plugins], check=True)
    del w.environment["TF_CLI_CONFIG_FILE"]
    w.environment |= {"HOME": str(w.folder / "home"), "CHECKPOINT_DISABLE": "1"}
    shutil.rmtree(w.folder / ".terraform")
    (w.folder / ".terraform.lock.hcl").unlink()
    w.write('data "rhumb_region" "it" { name = "us-east" }')
    w.run("init")
    w.apply()


def chat(sandbox, model: str) -> int:
    body = json.dumps({"model": model, "messages": [{"role": "user", "content": "Hello"}]}).encode()
    headers = {"authorization": f"Bearer {sandbox.key}", "content-type": "application/json"}
    try:
        with urllib.request.urlopen(urllib.request.Request(f"{sandbox.edge}/chat/completions", body, headers)) as response:
            response.read()
            return response.status
    except urllib.error.HTTPError as error:
        return error.status
