#!/usr/bin/env python3
"""Tests the console in Chromium, against a sandbox: tests/console/run [--short] [--pictures DIR] [TEST…]

Needs Debian's chromium. Installs Playwright from PyPI, and axe-core and an OIDC provider from npm. `RHUMB` names the
binary; target/debug/rhumb by default. --pictures saves each page that is checked.
"""

import argparse, contextlib, gzip, json, os, re, shutil, signal, statistics, subprocess, sys, tempfile, time, traceback, urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
os.environ["RHUMB"] = str(Path(os.environ.get("RHUMB", ROOT / "target/debug/rhumb")).resolve())
sys.path += [str(ROOT / it) for it in ("scripts", "tests", "tests/clients", "tests/bench")]

import cache
from harness.batches import Batches, line
from peers import exit_on_sigterm, free_port
from rig import FAILURES, HERE, MODULES, NODE, Rig, check_accessibility, expect
from world import RHUMB, eventually

HOSTILE = "<img src=x onerror=alert(1)> it's $(id)"
CANARY = "zebracanary"


def check(page, name):
    if OPTIONS.pictures:
        for scheme in ["dark", "light"]:
            page.emulate_media(color_scheme=scheme)
            page.screenshot(path=OPTIONS.pictures / f"{name}-{scheme}.png", full_page=True)
    check_accessibility(page)


def shows(page, text):
    expect(page.locator("main")).to_contain_text(text)


def press(page, name, role="button"):
    """By keyboard."""
    page.get_by_role(role, name=name, exact=True).press("Enter")


def drains(rig):
    return {it["scope"]: it["reason"] for it in rig.sandbox.status()["drains"]}


def the_script_passes_its_linter_and_type_checker(rig):
    script = ROOT / "control-plane/console/assets/console.js"
    subprocess.run([NODE / "bin/node", MODULES / ".bin/tsc", "--noEmit", "--allowJs", "--strict", "--target", "es2022", script], check=True)
    subprocess.run([NODE / "bin/node", MODULES / ".bin/oxlint", "--deny-warnings", script, HERE], check=True, stdout=sys.stderr)


def every_page_has_its_data_and_is_accessible(rig):
    rig.rhumb("model", "price", rig.sandbox.model, "--input", "400", "--output", "1600")
    rig.rhumb("tenant", "create", "acme", "--regions", "eu-west", "--requests-per-minute", "600", "--budget-per-month", "500")
    page = rig.open()
    for path, text in {"": "All is well", "regions/us-east": "us-east/n1", "models": rig.sandbox.model,
                       f"models/{rig.sandbox.model}": "eu-west/n1", "history?range=15m": "Time for each further token", "edges": "api.rhumb.test", "rollouts": "rhumb rollout start",
                       "tenants": "600 requests per minute", "tenants/default": "Tokens in each hour, by key", "requests": "The latest", "drills": "region-loss",
                       "audit": "added tenant acme", "try": "Prompt", "regions/mars": "no region mars"}.items():
        page.goto(rig.url + path)
        shows(page, text)
        check(page, re.sub("[/?=]", "-", path) or "overview")
        page.set_viewport_size({"width": 360, "height": 700})
        assert page.evaluate("document.documentElement.scrollWidth") <= 360, f"/{path} is too wide for a phone"
        assert page.locator("header").bounding_box()["height"] < 100
        assert len(gzip.compress(page.content().encode())) < 140_000, f"/{path} is too large"
        if OPTIONS.pictures:
            page.screenshot(path=OPTIONS.pictures / f"{re.sub('[/?=]', '-', path) or 'overview'}-phone.png", full_page=True)
        page.set_viewport_size({"width": 1360, "height": 860})
    size = sum(len(gzip.compress(urllib.request.urlopen(rig.url + it).read())) for it in ["", "assets/console.css", "assets/console.js", "assets/icon.svg"])
    print(f"      the first page has {size / 1000:.1f} kB compressed")
    assert size < 90_000


def the_map_shows_a_dead_region_and_its_commands_bring_it_back(rig):
    page = rig.open()
    shows(page, "All is well")
    page.get_by_role("link", name="eu-west").focus()
    rig.kill(["eu-west"])
    began = time.monotonic()
    page.locator(".marker.bad", has_text="eu-west · down").wait_for()
    print(f"      shown after {time.monotonic() - began:.1f} s")
    expect(page.get_by_role("link", name="eu-west")).to_be_focused()
    check(page, "region-down")
    rig.follow(page.locator(".problems li", has_text="region eu-west is down").locator(".command").all_text_contents())
    expect(page.locator(".marker.good")).to_have_count(3)


def a_drain_shows_its_command_and_the_second_operator_is_told(rig):
    page, late = rig.open(rig.url + "regions/ap-south"), rig.open(rig.url + "change?drain=ap-south")
    press(page, "Drain ap-south", "link")
    page.get_by_label("Reason").fill(HOSTILE)
    command = page.locator(".command").text_content()
    check(page, "drain")
    assert not drains(rig)
    page.get_by_role("button", name="Drain ap-south").click()
    shows(page, "Done")
    press(late, "Drain ap-south")
    shows(late, "Nothing was changed, because it has changed")
    assert drains(rig) == {"ap-south": HOSTILE}
    page.goto(rig.url)
    shows(page, HOSTILE)
    rig.follow(page.locator(".problems li", has_text="is drained").locator(".command").all_text_contents())
    rig.follow([command])
    assert drains(rig) == {"ap-south": HOSTILE}, "the command does the same"
    page.goto(rig.url + "change?undrain=ap-south")
    press(page, "Undrain ap-south")
    shows(page, "Done")
    assert not drains(rig)


def a_drain_of_the_last_place_warns_and_is_a_fault(rig):
    for region in ["eu-west", "ap-south"]:
        rig.rhumb("region", "drain", region)
    page = rig.open(rig.url + "change?drain=us-east/n1")
    shows(page, f"Nothing else serves {rig.sandbox.model}")
    rig.rhumb("region", "drain", "us-east")
    page.goto(rig.url)
    expect(page.locator(".problems .bad").first).to_contain_text("No region accepts requests")
    for region in drains(rig):
        rig.rhumb("region", "undrain", region)
    page.goto(rig.url + "change?drain=us-east")
    assert "Nothing else" not in page.content()


def outages_are_named_and_dated_everywhere_and_outlast_the_voters(rig):
    model, endpoint = rig.sandbox.model, rig.sandbox.facts["endpoint"]
    rig.rhumb("tenant", "create", "initech")
    rig.rhumb("tenant", "create", "umbrella", "--regions", "ap-south")
    revoked, stranded = (json.loads(rig.rhumb("key", "create", "--tenant", it, "--json")) for it in ["initech", "umbrella"])
    page = rig.open()

    def send(*keys):
        body = {"model": model, "max_tokens": 1, "messages": [{"role": "user", "content": "Hello"}]}
        return [page.request.post(f"{endpoint}/chat/completions", data=body, headers={"authorization": f"Bearer {it}"}).status for it in keys]

    def findings(*command):
        printed = subprocess.run([RHUMB, *command, "--json", "--data", rig.sandbox.data], capture_output=True, timeout=60).stdout
        return {it["subject"]: it for it in json.loads(printed)["findings"] if it["kind"].endswith("-outage")}

    keys = revoked["key"], stranded["key"], "rk_" + "a" * 16 + "_" + "b" * 43
    eventually("both are served", 10, lambda: send(*keys) == [200, 200, 401])
    rig.rhumb("key", "revoke", revoked["id"])
    rig.rhumb("region", "drain", "ap-south")
    began = time.time()
    eventually("both are named", 30, lambda: send(*keys * 2) and len(findings("doctor")) == 2)
    print(f"      named after {time.time() - began:.1f} s")
    for found in [findings("doctor"), findings("status")]:
        assert {name: it["is_fault"] for name, it in found.items()} == {"initech": False, "umbrella": True}, found
        assert all(abs(it["since_unix_ms"] / 1000 - began) < 5 for it in found.values()), (began, found)
    send(*keys)
    expect(page.locator(".problems .warn", has_text="initech")).to_contain_text(f"key {revoked['id']} was revoked")
    expect(page.locator(".problems .bad", has_text="tenant umbrella")).to_contain_text("rhumb region undrain ap-south")
    metrics = rig.sandbox.facts["regions"][0]["admin"].replace(":9101", ":9103") + "/metrics"
    alerted = 'rhumb_finding{kind="tenant-outage",severity="fault",subject="umbrella"} 1'
    eventually("alerts have it", 20, lambda: send(*keys) and alerted in page.request.get(metrics).text())
    rig.rhumb("region", "undrain", "ap-south")
    eventually("it has ended", 20, lambda: send(stranded["key"]) and findings("history")["umbrella"]["has_ended"])
    regions = [it["name"] for it in rig.sandbox.facts["regions"]]
    rig.kill(regions, ["control-plane"], signal.SIGTERM)
    eventually("they have exited", 20, lambda: '"control-plane"' not in rig.rhumb("sandbox", "ps", "--json"))
    for region in regions:
        rig.rhumb("sandbox", "start", "control-plane", region)
    page.goto(rig.url + "history?range=15m&region=us-east")
    expect(page.locator(".events li", has_text="tenant umbrella gets only errors")).to_contain_text(re.compile(r"\d:\d\d, for \d+ s"))
    expect(page.locator(".legend li", has_text="failed")).to_contain_text("up to")
    rig.errors = [it for it in rig.errors if "net::ERR_" not in it]
    page.goto(rig.url)
    shows(page, "All is well")


def a_voter_tries_a_model_and_misses_a_dead_edge(rig):
    page, url = rig.sign_in(rig.context)
    page.goto(url + "try")
    page.get_by_label("API key").fill(rig.sandbox.key)
    press(page, "Send")
    shows(page, "tokens, the first after")
    page.goto(url)
    expect(page.locator(".figures dd").first).to_have_text(re.compile(r"\d"))
    rig.kill(["ap-south"], ["edge"])
    began = time.monotonic()
    page.get_by_text("No edge in ap-south responds").wait_for()
    print(f"      shown after {time.monotonic() - began:.1f} s")
    rig.rhumb("sandbox", "start", "edge", "ap-south")


def a_link_signs_in_once_and_levels_count_at_every_step(rig):
    ada = rig.invite("ada", "viewer")
    link = rig.run_as(ada, "console").strip()
    stranger = rig.open(link.split("login")[0] + "tenants")
    shows(stranger, "rhumb console")
    check(stranger, "login")
    stranger.goto(link)
    press(stranger, "Sign in as ada")
    shows(page := stranger, "Tenants")
    shows(rig.open(link), "used already")
    page.goto(change := link.split("login")[0] + "change?drain=ap-south")
    shows(page, "This needs level operator")
    for then, text in [(["set", "ada", "--level", "viewer"], "needs level operator"), (["remove", "ada"], "Nothing was changed: the access of operator ada")]:
        rig.rhumb("operator", "set", "ada", "--level", "operator")
        eventually("the voter knows", 10, lambda: page.goto(change) and page.get_by_label("Reason").count())
        rig.rhumb("operator", *then)
        eventually("the voter knows", 10, lambda: "Reason" not in page.evaluate("fetch(location).then(it => it.text())"))
        press(page, "Drain ap-south")
        shows(page, text)
    assert not drains(rig)


def other_sites_can_neither_post_nor_read(rig):
    page = rig.open(rig.url + "change?drain=ap-south")
    form = page.locator("main form").evaluate("form => (form.action = location.href, form.outerHTML)")
    page.route(other := "http://127.0.0.1:1234/", lambda route: route.fulfill(content_type="text/html", body=form))
    page.goto(other)
    page.get_by_role("button").click()
    expect(page.locator("body")).to_contain_text("not sent from the console")
    assert not drains(rig)
    rebound = page.request.get(rig.url, headers={"host": "rebound.example:7000"})
    assert rebound.status == 403 and "us-east" not in rebound.text()


def a_model_is_tried_and_its_request_explained(rig):
    page = rig.open(rig.url + "try")
    page.get_by_label("Model").fill(HOSTILE)
    press(page, "Send")
    shows(page, "Failed: ")
    page.get_by_label("Model").fill(rig.sandbox.model)
    page.get_by_label("Prompt").fill(f"What is Rhumb? {CANARY}")
    page.get_by_label("API key").fill(rig.sandbox.key)
    press(page, "Send")
    shows(page, "tokens, the first after")
    assert page.locator("#response").text_content()
    check(page, "tried")
    press(page, "Explain this request", "link")
    shows(page, "attempt 1 to")
    check(page, "request")
    pages = [page.content(), *(page.request.get(rig.url + it).text() for it in ["", "audit", "requests", "tenants/default", f"requests?id={rig.sandbox.key}"]),
             *(page.request.get(f"{rig.url}{it}?q=Bearer {rig.sandbox.key}").text() for it in ["tenants", "tenants/default", "audit", "regions/us-east"]),
             *(page.request.get(rig.url + it + rig.sandbox.key).text() for it in ["tenants/", "regions/", "change?abort=", "audit?q=API_KEY_"])]
    logs = [it.read_text() for it in Path(rig.sandbox.data).rglob("*.log")]
    assert not any(word in text for text in pages + logs for word in (CANARY, rig.sandbox.key[-20:]))


def fits_a_phone(page, name):
    page.set_viewport_size({"width": 390, "height": 844})
    assert page.evaluate("document.documentElement.scrollWidth") <= 390, f"{name} is too wide for a phone"
    check(page, name)
    page.set_viewport_size({"width": 1360, "height": 860})


def chat_status(rig, key):
    body = {"model": rig.sandbox.model, "max_tokens": 4, "messages": [{"role": "user", "content": "Hello"}]}
    request = urllib.request.Request(f"{rig.sandbox.endpoint}/chat/completions", json.dumps(body).encode(), {"authorization": f"Bearer {key}"})
    try:
        return urllib.request.urlopen(request, timeout=30).status
    except urllib.error.HTTPError as error:
        return error.code


def a_tenant_and_its_key_are_created_used_and_suspended(rig):
    name, (page, url) = "=" + HOSTILE, rig.sign_in(rig.context)
    page.goto(url + "tenants")
    press(page, "New tenant", "link")
    page.locator("[name=name]").fill("globex")
    page.get_by_label("Share usage").select_option("true")
    page.get_by_label("Tokens per day").fill("many")
    press(page, "Review")
    shows(page, "Nothing was changed. Tokens per day: ")
    fits_a_phone(page, "tenant-form")
    page.get_by_label("Tokens per day").fill("")
    press(page, "Review")
    shows(page, "rhumb tenant create globex --share-usage=true")
    press(page, "Create a tenant")
    press(page, "To the tenant", "link")
    press(page, "New key globex", "link")
    page.locator("[name=name]").fill(name)
    page.get_by_label("Requests per minute").fill("1")
    press(page, "Review")
    command = page.locator(".command").text_content()
    fits_a_phone(page, "key-review")
    press(page, "Create a key for globex")
    key = page.locator("#secret").text_content()
    page.reload()
    shows(page, "has already created")
    assert key not in page.content()
    rig.follow([f"{command} --context {rig.context}"])
    assert [it["name"] for it in json.loads(rig.rhumb("key", "list", "--tenant", "globex", "--json"))] == [name] * 2

    assert [chat_status(rig, key) for _ in range(2)] == [200, 429]
    page.goto(url + "tenants/globex")
    for text in [name, "this hour", "Requests get 429 for the limit on requests per minute of key"]:
        shows(page, text)
    check(page, "tenant-at-its-limit")
    fits_a_phone(page, "tenant-on-a-phone")
    with page.expect_download() as download:
        press(page, "Download CSV")
    assert f"""","'{name}","{rig.sandbox.model}",1,""" in download.value.path().read_text()

    unlimited = rig.rhumb("key", "create", "--tenant", "globex").strip()
    rig.rhumb("tenant", "set", "globex", "--cache", "10m", "--keep-files", "1d")
    api = Batches(rig.sandbox.edge.split("/")[2], unlimited)
    eventually("it may keep files", 30, lambda: api.send("GET", "files")[0] == 200)
    batch = api.until(api.create([line(1, url="/v1/missing")]), "failed")["id"]
    rig.rhumb("issuer", "set", "corp", "--url", "http://127.0.0.1:1", "--audience", "rhumb")
    rig.rhumb("issuer", "allow", "corp", "groups=ml", "--key", unlimited.split("_")[1])
    rig.rhumb("guard", "set", "everything", "--pattern", ".")
    rig.rhumb("tenant", "set", "globex", "--guards", "everything")
    assert chat_status(rig, unlimited) == 400
    page.reload()
    expect(page.get_by_role("group", name="Blocked requests")).to_contain_text("everything", timeout=15_000)
    for text in [batch, "Response cache", "0 of its latest", "also for tokens of corp with groups=ml"]:
        shows(page, text)
    fits_a_phone(page, "tenant-with-a-guard")
    rig.rhumb("issuer", "remove", "corp", "--yes")

    own = rig.open(rig.sandbox.endpoint.removesuffix("v1") + "usage")
    own.get_by_label("API key").fill(key)
    press(own, "Show usage")
    for text in [f"Key {name}", "Tenant globex", "Requests per minute", rig.sandbox.model]:
        shows(own, text)
    fits_a_phone(own, "own-usage")

    press(page, "Suspend globex", "link")
    press(page, "Suspend tenant globex")
    shows(page, "Done")
    assert chat_status(rig, key) == 403 and "changed tenant globex (suspended)" in rig.rhumb("audit", "list")
    press(own, "Show usage")
    shows(own, "this tenant is suspended")


def signing_out_ends_the_session_and_its_link_at_every_voter(rig):
    link = rig.run_as(rig.context, "console").strip()
    page, (other, _) = rig.open(link), rig.sign_in(rig.context)
    page.get_by_role("button", name="Sign in as").click()
    page.get_by_role("button", name="Sign out").wait_for()
    cookie = "; ".join(f"{it['name']}={it['value']}" for it in page.context.cookies())
    voters = [it["admin_api"][:-2] + "console/" for it in rig.sandbox.facts["regions"]]
    statuses = lambda path, **headers: {page.request.get(it + path, headers=headers).status for it in voters}
    assert statuses("tenants", cookie=cookie) == {200}
    press(page, "Sign out")
    shows(page, "To sign in")
    eventually("all voters reject the cookie", 10, lambda: statuses("tenants", cookie=cookie) == {401})
    assert statuses(link.split("/console/")[1]) == {401}
    assert other.reload().status == 200, "another session of the same operator stays"


def a_key_is_revoked_and_a_rollout_aborted(rig):
    key = json.loads(rig.rhumb("key", "create", "--tenant", "default", "--json"))["id"]
    page, url = rig.sign_in(rig.context)
    page.goto(url + "tenants/default")
    press(page, f"Revoke {key}", "link")
    press(page, f"Revoke {key}")
    shows(page, "Done")
    assert key not in rig.rhumb("key", "list")
    model = rig.sandbox.model
    weights = shutil.copytree(next(Path(rig.sandbox.data).rglob("model.safetensors")).parent, rig.directory / "v2")
    (weights / "manifest.json").unlink()
    with open(weights / "config.json", "a") as config:
        config.write("\n")
    rig.rhumb("model", "add", model, str(weights), "--name", "v2", "--in-place")
    rig.rhumb("rollout", "start", model, "v2", "--steps", "50")
    page.goto(url + "rollouts")
    expect(page.get_by_role("row", name="first-token")).to_contain_text(re.compile(r"of [1-9]\d"), timeout=90_000)
    check(page, "rollout")
    press(page, f"Abort {model}", "link")
    page.get_by_label("Reason").fill("INC-42")
    press(page, f"Abort {model}")
    shows(page, "Done")
    assert "INC-42" in rig.rhumb("rollout", "status", model)


def an_evaluation_signs_in_with_a_real_token_and_its_repetitions_are_hits(rig):
    issuer = f"http://127.0.0.1:{(port := free_port())}"
    rig.start(NODE / "bin/node", HERE / "provider.mjs", MODULES, str(port), issuer)
    eventually("the provider runs", 60, lambda: subprocess.run(["curl", "-sf", f"{issuer}/jwks"], stdout=subprocess.DEVNULL).returncode == 0)
    rig.rhumb("tenant", "create", "evals", "--cache", "10m")
    rig.rhumb("issuer", "set", "real", "--url", issuer, "--audience", "edges")
    rig.rhumb("issuer", "allow", "real", "scope=infer", "--key", rig.rhumb("key", "create", "--tenant", "evals").split("_")[1])
    python = cache.pip("openai", "openai==3.76.1") / "bin/python"
    hits, saved = json.loads(subprocess.check_output([python, HERE / "evaluation.py", issuer, rig.sandbox.edge, rig.sandbox.model]))
    print(f"      {hits} hits in 60 requests saved {saved} tokens")
    page = rig.open(rig.url + "tenants/evals")
    for text in ["40 of its latest 60 requests", f"{saved:,}", "for tokens of real with scope=infer"]:
        shows(page, text)
    check(page, "tenant-with-a-cache")


def a_model_shows_its_roles_and_its_adapters(rig):
    rig.rhumb("tenant", "create", "tuned")
    with tempfile.TemporaryDirectory() as files:
        Path(files, "base.toml").write_text("""model = [{ name = "base" }]\n[[deployment]]\nmodel = "base"\nplacements = [{ region = "us-east" }]
            engine = { kind = "vllm", args = ["org/base", "--enable-lora"] }\nscaling.max = 1\nprefill.max = 1""")
        rig.rhumb("apply", "-f", f"{files}/base.toml", "--yes")
        Path(files, "adapter_config.json").write_text('{"r": 8}')
        Path(files, "adapter_model.safetensors").write_bytes(b"\2\0\0\0\0\0\0\0{}")
        name = rig.rhumb("adapter", "add", "otter", files, "--base", "base", "--tenant", "tuned").strip()
    page = rig.open(rig.url + "models/base")
    for text in ["0 decode replicas", "0 prefill replicas"]:
        shows(page, text)
    check(page, "model-with-an-adapter")
    press(page, name, "link")
    shows(page, "An adapter of base, for the tenant tuned")
    page.goto(rig.url + "regions/us-east")
    shows(page, "base, prefill")
    for words in ["adapter", "remove", name], ["deployment", "remove", "base"], ["model", "remove", "base"]:
        rig.rhumb(*words, "--yes")


def oidc_gives_the_level_of_a_group(rig):
    port, url = free_port(), rig.sandbox.region["admin_api"].removesuffix("/v1") + "/console/"
    rig.start(NODE / "bin/node", HERE / "provider.mjs", MODULES, str(port), url + "login/callback")
    voter = Path(rig.sandbox.data, "regions/us-east/control-plane")
    with open(voter / "control-plane.toml", "a") as config:
        config.write(f'[console.oidc]\nissuer = "http://127.0.0.1:{port}"\nclient_id = "rhumb"\nscopes = ["email", "groups"]\n'
                     'operators = ["group:sre"]\nviewers = ["email:dev@example.net"]\n')
    (voter / "override.env").write_text("RHUMB_OIDC_CLIENT_SECRET=a secret/with+signs\n")
    rig.sandbox.kill("control-plane")
    eventually("it has exited", 10, lambda: not rig.sandbox.pids("control-plane"))
    rig.sandbox.start("control-plane")
    for name, text in [("guest", "neither among the viewers"), ("dev", "This needs level operator"), ("sre", "Reason")]:
        page = rig.open(url + "change?drain=ap-south")
        press(page, "Sign in with single sign-on", "link")
        page.locator("[name=login]").fill(name)
        page.locator("[name=password]").fill("any")
        press(page, "Sign-in")
        press(page, "Continue")
        shows(page, text)
    press(page, "Drain ap-south")
    shows(page, "Done")
    assert re.search(r"operator/sso-sre-\w+ +drained ap-south", rig.rhumb("audit", "list"))
    rig.rhumb("region", "undrain", "ap-south")
    press(page, "Sign out")
    page.goto(url)
    shows(page, "Sign in with single sign-on")


def a_change_waits_for_its_approval(rig):
    bob, eve = rig.invite("bob", "operator"), rig.invite("eve", "admin")
    rig.rhumb("approval", "require", "drain")
    page, url = rig.sign_in(bob)
    page.goto(url + "change?drain=ap-south")
    page.get_by_label("Reason").fill(HOSTILE)
    press(page, "Drain ap-south")
    approve = lambda text: rig.run_as(eve, "approval", "give", re.search(r"approval give (\w+)", text)[1], "--yes")
    shows(page, "needs the approval")
    assert not drains(rig)
    approve(page.content())
    press(page, "Drain ap-south")
    shows(page, "Done")
    with subprocess.Popen([RHUMB, "approval", "off", "--context", rig.context], stderr=subprocess.PIPE, text=True) as waiting:
        approve(waiting.stderr.readline())
        waiting.communicate(timeout=30)
    rig.rhumb("region", "undrain", "ap-south")


def without_a_majority_it_shows_the_last_state_and_its_age(rig):
    page, url = rig.sign_in(rig.context)
    here = next(it["name"] for it in rig.sandbox.facts["regions"] if url.startswith(it["admin_api"][:-2]))
    others = [it["name"] for it in rig.sandbox.facts["regions"] if it["name"] != here]
    rig.kill(others, ["control-plane"])
    shows(page, re.compile(r"no leader: requests continue.*the majority ended \d+ s ago", re.S))
    check(page, "no-majority")
    late, _ = rig.sign_in(rig.context)
    late.goto(url + "tenants")
    shows(late, "default")
    late.goto(url + "change?drain=ap-south")
    shows(late, "Nothing was changed")
    outside = rig.open()
    shows(outside, "ap-south")
    rig.kill([here], ["control-plane"])
    expect(page.get_by_role("alert")).to_contain_text("This is the state of")
    shows(outside, re.compile(r"This is the state of .* s ago.*ap-south", re.S))
    expect(commands := outside.locator(".problems li", has_text="exited").locator(".command")).to_have_count(3)
    rig.follow(commands.all_text_contents())
    expect(page.locator("#offline")).to_be_hidden()
    rig.errors = [it for it in rig.errors if "net::ERR_" not in it]


def top_shows_any_cluster(rig):
    with subprocess.Popen([RHUMB, "top", "--json", "--context", rig.context], stdout=subprocess.PIPE) as top:
        frames = (json.loads(line) for line, _ in zip(top.stdout, range(30)))
        is_whole = lambda regions: {(it["state"], it["edge"]) for it in regions} == {("serving", "ready")} and any(it["requests_per_second"] for it in regions)
        assert any(is_whole(it["regions"]) for it in frames)
        top.terminate()


def in_eight_drills_the_first_page_names_the_fault_and_a_command(rig):
    for drill, fault, command in [
        ("region-blackout", "region us-east is down", "sandbox start edge us-east"),
        ("edge-freezes", "edge stopped by a signal", "kill -CONT"),
        ("agent-crash", "region-agent exited", "sandbox start region-agent us-east"),
        ("majority-lost", "control-plane exited", "sandbox start control-plane"),
        ("region-isolated", "is cut off", "--heal"),
        ("region-drain", "is drained", "region undrain"),
        ("engine-crash", "attempts fail in us-east", "node drain us-east/n1"),
        ("bad-links", "link between", "--heal"),
    ]:
        page = rig.open()
        expect(page.locator("h1")).to_have_text("All is well", timeout=90_000)
        running = rig.start(RHUMB, "drill", "run", drill, "--data", rig.sandbox.data, "--rate", "6")
        expect(page.locator(".problems li", has_text=fault).first).to_contain_text(command, timeout=90_000)
        page.close()
        running.wait(120)


def a_thousand_nodes_fit_on_the_first_page(rig):
    nodes = "".join(f'[[node]]\nnode = "eu-west/gpu-{it}"\nzone = "a"\ningress = "127.0.0.1:{10_000 + it}"\n'
                    f'server_name = "gpu-{it}.region-agent.eu-west.rhumb.internal"\n' for it in range(1000))
    (file := rig.directory / "nodes.toml").write_text(nodes)
    rig.rhumb("apply", "-f", str(file), "--yes")
    page, url = rig.sign_in(rig.context)
    page.goto(url + "regions/eu-west")
    shows(page, "1 to 100 of 1001")
    page.get_by_label("Name of a node").fill("gpu-999")
    press(page, "Find")
    expect(page.get_by_role("group", name="Nodes").get_by_role("row")).to_have_count(2)
    page.goto(url + "try")
    times = []
    for _ in range(40):
        began = time.monotonic()
        assert len(page.request.get(url).body()) < 90_000
        times.append(1000 * (time.monotonic() - began))
    print(f"      answered in {statistics.median(times):.0f} ms, at most {max(times):.0f} ms")


SHORT = [the_script_passes_its_linter_and_type_checker, every_page_has_its_data_and_is_accessible, a_drain_shows_its_command_and_the_second_operator_is_told,
         a_link_signs_in_once_and_levels_count_at_every_step, other_sites_can_neither_post_nor_read, a_model_is_tried_and_its_request_explained,
         a_tenant_and_its_key_are_created_used_and_suspended, signing_out_ends_the_session_and_its_link_at_every_voter,
         top_shows_any_cluster, outages_are_named_and_dated_everywhere_and_outlast_the_voters, the_map_shows_a_dead_region_and_its_commands_bring_it_back]
LONG = [a_voter_tries_a_model_and_misses_a_dead_edge, a_drain_of_the_last_place_warns_and_is_a_fault,
        a_key_is_revoked_and_a_rollout_aborted, oidc_gives_the_level_of_a_group, a_change_waits_for_its_approval,
        an_evaluation_signs_in_with_a_real_token_and_its_repetitions_are_hits, a_model_shows_its_roles_and_its_adapters,
        without_a_majority_it_shows_the_last_state_and_its_age, in_eight_drills_the_first_page_names_the_fault_and_a_command,
        a_thousand_nodes_fit_on_the_first_page]

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
parser.add_argument("--short", action="store_true")
parser.add_argument("--pictures", type=Path, metavar="DIR")
parser.add_argument("tests", nargs="*", help="parts of their names")
OPTIONS = parser.parse_args()
exit_on_sigterm()
failed = 0
with tempfile.TemporaryDirectory(prefix="rhumb-console-") as directory, contextlib.ExitStack() as stack:
    rig = Rig(Path(directory), stack)
    for test in SHORT if OPTIONS.short else SHORT + LONG:
        if any(part in test.__name__ for part in OPTIONS.tests or [""]):
            began = time.monotonic()
            try:
                with contextlib.ExitStack() as pages:
                    pages.callback(rig.close_pages)
                    test(rig)
                print(f"ok    {test.__name__} ({time.monotonic() - began:.0f} s)", flush=True)
            except FAILURES:
                failed += 1
                print(f"FAIL  {test.__name__}\n{traceback.format_exc()}", flush=True)
sys.exit(1 if failed else 0)
