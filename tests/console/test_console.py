"""The console in Chromium, against a sandbox under load. The cases share that sandbox, and run in this order."""

import gzip
import json
import re
import shutil
import signal
import statistics
import subprocess
import tempfile
import time
import urllib.request
from argparse import Namespace
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import cache
import pytest

from harness import Sandbox, eventually, free_port, get, request, tools
from harness.batches import Batches, line

from .browser import Browser, cut_off, expect, launch_chromium, press, shows

# They expect a cluster without a slow request.
pytestmark = [pytest.mark.console, pytest.mark.alone, pytest.mark.xdist_group("console")]
HERE = Path(__file__).parent
MODEL = "rhumb-house"
REGIONS = ["us-east", "eu-west", "ap-south"]
HOSTILE = "<img src=x onerror=alert(1)> it's $(id)"
CANARY = "zebracanary"


@pytest.fixture(scope="module")
def sandbox(shared_sandbox: Sandbox) -> Sandbox:
    sandbox = shared_sandbox.start("--regions", ",".join(REGIONS))
    sandbox.spawn("load", [sandbox.binary, "load", "--rate", "6", "--duration", "1h", *sandbox.at])
    return sandbox


@pytest.fixture(scope="module")
def chromium() -> Iterator[Any]:
    with launch_chromium() as chromium:
        yield chromium


@pytest.fixture
def browser(sandbox: Sandbox, chromium: Any, options: Namespace) -> Iterator[Browser]:
    """The case fails if one of its pages has logged an error, or opened a dialog."""
    browser = Browser(chromium, sandbox, options.pictures)
    yield browser
    browser.close_pages()
    assert not browser.errors


def drains(sandbox: Sandbox) -> dict[str, str]:
    return {it["scope"]: it["reason"] for it in sandbox.status()["drains"]}


def invite(sandbox: Sandbox, name: str, level: str) -> Path:
    """Returns the operator's context file."""
    words = re.search(r"rhumb (login .*)", sandbox.run("operator", "invite", name, "--level", level))[1].split()
    context = sandbox.directory / name / "context.toml"
    sandbox.run(*words, "--context", context)
    return context


def follow(sandbox: Sandbox, commands: list[str]) -> None:
    """Runs what a page has printed."""
    for command in commands:
        subprocess.run(re.sub("^rhumb", str(sandbox.binary), command), shell=True, check=True, capture_output=True)


def chat_status(sandbox: Sandbox, key: str) -> int:
    body = {"model": MODEL, "max_tokens": 4, "messages": [{"role": "user", "content": "Hello"}]}
    with request(sandbox.facts["endpoint"].split("/")[2], "/v1/chat/completions", body, key=key, timeout=30) as response:
        return response.status


def start_provider(sandbox: Sandbox, port: int, redirect: str) -> None:
    """Starts a real provider of OpenID Connect."""
    sandbox.spawn(f"provider-{port}", [cache.node(), HERE / "provider.mjs", tools.node_modules(), port, redirect])
    eventually("the provider runs", lambda: get(f"127.0.0.1:{port}", "/jwks")[0] == 200)


@pytest.mark.short
def test_the_script_passes_its_linter_and_type_checker() -> None:
    script = tools.ROOT / "control-plane/console/assets/console.js"
    subprocess.run([cache.node(), tools.node_modules() / ".bin/tsc", "--noEmit", "--allowJs", "--strict", "--target", "es2022", script], check=True)
    subprocess.run([cache.node(), tools.node_modules() / ".bin/oxlint", "--deny-warnings", script, HERE], check=True)


@pytest.mark.short
def test_every_page_has_its_data_and_is_accessible(sandbox: Sandbox, browser: Browser) -> None:
    sandbox.run("model", "price", MODEL, "--input", "400", "--output", "1600")
    sandbox.run("tenant", "create", "acme", "--regions", "eu-west", "--requests-per-minute", "600", "--budget-per-month", "500")
    page = browser.open()
    for path, text in {"": "All is well", "regions/us-east": "us-east/n1", "models": MODEL,
                       f"models/{MODEL}": "eu-west/n1", "history?range=15m": "Time for each further token", "edges": "api.rhumb.test", "rollouts": "rhumb rollout start",
                       "tenants": "600 requests per minute", "tenants/default": "Tokens in each hour, by key", "requests": "The latest", "drills": "region-loss",
                       "nodes": "eu-west/n1", "guards": "rhumb guard set", "issuers": "rhumb issuer set", "tools": "rhumb tool set", "batches": "Batches",
                       "audit": "added tenant acme", "try": "Prompt", "regions/mars": "no region mars"}.items():
        page.goto(browser.url + path)
        shows(page, text)
        browser.check(page, re.sub("[/?=]", "-", path) or "overview")
        assert not cut_off(page)
        page.set_viewport_size({"width": 360, "height": 700})
        assert page.evaluate("document.documentElement.scrollWidth") <= 360, f"/{path} is too wide for a phone"
        assert page.locator("header").bounding_box()["height"] < 100
        assert len(gzip.compress(page.content().encode())) < 140_000, f"/{path} is too large"
        if browser.pictures:
            page.screenshot(path=browser.pictures / f"{re.sub('[/?=]', '-', path) or 'overview'}-phone.png", full_page=True)
        page.set_viewport_size({"width": 1360, "height": 860})
    size = sum(len(gzip.compress(urllib.request.urlopen(browser.url + it).read())) for it in ["", "assets/console.css", "assets/console.js", "assets/icon.svg"])
    print(f"the first page has {size / 1000:.1f} kB compressed")
    assert size < 90_000


@pytest.mark.short
def test_a_drain_shows_its_command_and_the_second_operator_is_told(sandbox: Sandbox, browser: Browser) -> None:
    page, late = browser.open(browser.url + "regions/ap-south"), browser.open(browser.url + "change?drain=ap-south")
    press(page, "Drain ap-south", "link")
    page.get_by_label("Reason").fill(HOSTILE)
    command = page.locator(".command").text_content()
    browser.check(page, "drain")
    assert not drains(sandbox)
    page.get_by_role("button", name="Drain ap-south").click()
    shows(page, "Done")
    press(late, "Drain ap-south")
    shows(late, "Nothing was changed, because it has changed")
    assert drains(sandbox) == {"ap-south": HOSTILE}
    page.goto(browser.url)
    shows(page, HOSTILE)
    follow(sandbox, page.locator(".problems li", has_text="is drained").locator(".command").all_text_contents())
    follow(sandbox, [command])
    assert drains(sandbox) == {"ap-south": HOSTILE}, "the command does the same"
    page.goto(browser.url + "change?undrain=ap-south")
    press(page, "Undrain ap-south")
    shows(page, "Done")
    assert not drains(sandbox)


@pytest.mark.short
def test_a_link_signs_in_once_and_levels_count_at_every_step(sandbox: Sandbox, browser: Browser) -> None:
    ada = invite(sandbox, "ada", "viewer")
    link = browser.link(ada)
    stranger = browser.open(link.split("login")[0] + "tenants")
    shows(stranger, "rhumb console")
    browser.check(stranger, "login")
    stranger.goto(link)
    press(stranger, "Sign in as ada")
    shows(page := stranger, "Tenants")
    shows(browser.open(link), "used already")
    page.goto(change := link.split("login")[0] + "change?drain=ap-south")
    shows(page, "This needs level operator")
    for then, text in [(["set", "ada", "--level", "viewer"], "needs level operator"), (["remove", "ada"], "Nothing was changed: the access of operator ada")]:
        sandbox.run("operator", "set", "ada", "--level", "operator")
        eventually("the voter knows", lambda: page.goto(change) and page.get_by_label("Reason").count(), 10)
        sandbox.run("operator", *then)
        eventually("the voter knows", lambda: "Reason" not in page.evaluate("fetch(location).then(it => it.text())"), 10)
        press(page, "Drain ap-south")
        shows(page, text)
    assert not drains(sandbox)


@pytest.mark.short
def test_other_sites_can_neither_post_nor_read(sandbox: Sandbox, browser: Browser) -> None:
    page = browser.open(browser.url + "change?drain=ap-south")
    form = page.locator("main form").evaluate("form => (form.action = location.href, form.outerHTML)")
    page.route(other := "http://127.0.0.1:1234/", lambda route: route.fulfill(content_type="text/html", body=form))
    page.goto(other)
    page.get_by_role("button").click()
    expect(page.locator("body")).to_contain_text("not sent from the console")
    assert not drains(sandbox)
    rebound = page.request.get(browser.url, headers={"host": "rebound.example:7000"})
    assert rebound.status == 403 and "us-east" not in rebound.text()


@pytest.mark.short
def test_a_model_is_tried_and_its_request_explained(sandbox: Sandbox, browser: Browser) -> None:
    page = browser.open(browser.url + "try")
    page.get_by_label("Model").fill(HOSTILE)
    press(page, "Send")
    shows(page, "Failed: ")
    page.get_by_label("Model").fill(MODEL)
    page.get_by_label("Prompt").fill(f"What is Rhumb? {CANARY}")
    page.get_by_label("API key").fill(sandbox.key)
    press(page, "Send")
    shows(page, "tokens, the first after")
    assert page.locator("#response").text_content()
    browser.check(page, "tried")
    press(page, "Explain this request", "link")
    shows(page, "attempt 1 to")
    browser.check(page, "request")
    pages = [page.content(), *(page.request.get(browser.url + it).text() for it in ["", "audit", "requests", "tenants/default", f"requests?id={sandbox.key}"]),
             *(page.request.get(f"{browser.url}{it}?q=Bearer {sandbox.key}").text() for it in ["tenants", "tenants/default", "audit", "regions/us-east"]),
             *(page.request.get(browser.url + it + sandbox.key).text() for it in ["tenants/", "regions/", "change?abort=", "audit?q=API_KEY_"])]
    logs = [it.read_text() for it in sandbox.directory.rglob("*.log")]
    assert not any(word in text for text in pages + logs for word in (CANARY, sandbox.key[-20:]))


@pytest.mark.short
def test_a_tenant_and_its_key_are_created_used_and_suspended(sandbox: Sandbox, browser: Browser) -> None:
    name = "=" + HOSTILE
    page, url = browser.sign_in(sandbox.operator_context)
    page.goto(url + "tenants")
    press(page, "New tenant", "link")
    page.locator("[name=name]").fill("globex")
    page.get_by_label("Share usage").select_option("true")
    page.get_by_label("Tokens per day").fill("many")
    press(page, "Review")
    shows(page, "Nothing was changed. Tokens per day: ")
    browser.fits_a_phone(page, "tenant-form")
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
    browser.fits_a_phone(page, "key-review")
    press(page, "Create a key for globex")
    key = page.locator("#secret").text_content()
    page.reload()
    shows(page, "has already created")
    assert key not in page.content()
    follow(sandbox, [f"{command} --context {sandbox.operator_context}"])
    assert [it["name"] for it in sandbox.json("key", "list", "--tenant", "globex")] == [name] * 2

    assert [chat_status(sandbox, key) for _ in range(2)] == [200, 429]
    page.goto(url + "tenants/globex")
    for text in [name, "this hour", "Requests get 429 for the limit on requests per minute of key"]:
        shows(page, text)
    browser.check(page, "tenant-at-its-limit")
    browser.fits_a_phone(page, "tenant-on-a-phone")
    with page.expect_download() as download:
        press(page, "Download CSV")
    assert f"""","'{name}","{MODEL}",1,""" in download.value.path().read_text()

    unlimited = sandbox.run("key", "create", "--tenant", "globex").strip()
    sandbox.run("tenant", "set", "globex", "--cache", "10m", "--keep-files", "1d")
    api = Batches(sandbox.edge, unlimited)
    eventually("it may keep files", lambda: api.send("GET", "files")[0] == 200, 30)
    batch = api.until(api.create([line(1, url="/v1/missing")]), "failed")["id"]
    sandbox.run("issuer", "set", "corp", "--url", "http://127.0.0.1:1", "--audience", "rhumb")
    sandbox.run("issuer", "allow", "corp", "groups=ml", "--key", unlimited.split("_")[1])
    sandbox.run("guard", "set", "everything", "--pattern", ".")
    sandbox.run("tenant", "set", "globex", "--guards", "everything")
    assert chat_status(sandbox, unlimited) == 400
    page.reload()
    expect(page.get_by_role("group", name="Blocked requests")).to_contain_text("everything", timeout=15_000)
    for text in [batch, "Response cache", "0 of its latest", "also for tokens of corp with groups=ml"]:
        shows(page, text)
    browser.fits_a_phone(page, "tenant-with-a-guard")
    sandbox.run("issuer", "remove", "corp", "--yes")

    own = browser.open(sandbox.facts["endpoint"].removesuffix("v1") + "usage")
    own.get_by_label("API key").fill(key)
    press(own, "Show usage")
    for text in [f"Key {name}", "Tenant globex", "Requests per minute", MODEL]:
        shows(own, text)
    browser.fits_a_phone(own, "own-usage")

    press(page, f"Rotate {key.split('_')[1]}", "link")
    page.get_by_label("Overlap").fill("0")
    press(page, "Review")
    shows(page, "--overlap=0")
    press(page, f"Rotate key {key.split('_')[1]}")
    former, key = key, page.locator("#secret").text_content()
    assert chat_status(sandbox, former) == 401
    own.get_by_label("API key").fill(key)
    page.goto(url + "tenants/globex")

    press(page, "Suspend globex", "link")
    press(page, "Suspend tenant globex")
    shows(page, "Done")
    assert chat_status(sandbox, key) == 403 and "changed tenant globex (suspended)" in sandbox.run("audit", "list")
    press(own, "Show usage")
    shows(own, "this tenant is suspended")


@pytest.mark.short
def test_signing_out_ends_the_session_and_its_link_at_every_voter(sandbox: Sandbox, browser: Browser) -> None:
    link = browser.link(sandbox.operator_context)
    page = browser.open(link)
    other, _ = browser.sign_in(sandbox.operator_context)
    page.get_by_role("button", name="Sign in as").click()
    page.get_by_role("button", name="Sign out").wait_for()
    cookie = "; ".join(f"{it['name']}={it['value']}" for it in page.context.cookies())
    voters = [it["admin_api"][:-2] + "console/" for it in sandbox.facts["regions"]]
    statuses = lambda path, **headers: {page.request.get(it + path, headers=headers).status for it in voters}
    assert statuses("tenants", cookie=cookie) == {200}
    press(page, "Sign out")
    shows(page, "To sign in")
    eventually("all voters reject the cookie", lambda: statuses("tenants", cookie=cookie) == {401}, 10)
    assert statuses(link.split("/console/")[1]) == {401}
    assert other.reload().status == 200, "another session of the same operator stays"


@pytest.mark.short
def test_top_shows_any_cluster(sandbox: Sandbox) -> None:
    with subprocess.Popen([sandbox.binary, "top", "--json", "--context", sandbox.operator_context], stdout=subprocess.PIPE) as top:
        frames = (json.loads(line) for line, _ in zip(top.stdout, range(30)))
        is_whole = lambda regions: {(it["state"], it["edge"]) for it in regions} == {("serving", "ready")} and any(it["requests_per_second"] for it in regions)
        assert any(is_whole(it["regions"]) for it in frames)
        top.terminate()


@pytest.mark.short
def test_outages_are_named_and_dated_everywhere_and_outlast_the_voters(sandbox: Sandbox, browser: Browser) -> None:
    endpoint = sandbox.facts["endpoint"]
    sandbox.run("tenant", "create", "initech")
    sandbox.run("tenant", "create", "umbrella", "--regions", "ap-south")
    revoked, stranded = (sandbox.json("key", "create", "--tenant", it) for it in ["initech", "umbrella"])
    page = browser.open()

    def send(*keys):
        body = {"model": MODEL, "max_tokens": 1, "messages": [{"role": "user", "content": "Hello"}]}
        return [page.request.post(f"{endpoint}/chat/completions", data=body, headers={"authorization": f"Bearer {it}"}).status for it in keys]

    def findings(*command):
        printed = sandbox.attempt(*command, "--json").stdout
        return {it["subject"]: it for it in json.loads(printed)["findings"] if it["kind"].endswith("-outage")}

    keys = revoked["key"], stranded["key"], "rk_" + "a" * 16 + "_" + "b" * 43
    eventually("both are served", lambda: send(*keys) == [200, 200, 401], 10)
    sandbox.run("key", "revoke", revoked["id"])
    sandbox.run("region", "drain", "ap-south")
    began = time.time()
    eventually("both are named", lambda: send(*keys * 2) and len(findings("doctor")) == 2, 30)
    print(f"named after {time.time() - began:.1f} s")
    for found in [findings("doctor"), findings("status")]:
        assert {name: it["is_fault"] for name, it in found.items()} == {"initech": False, "umbrella": True}, found
        assert all(abs(it["since_unix_ms"] / 1000 - began) < 5 for it in found.values()), (began, found)
    send(*keys)
    expect(page.locator(".problems .warn", has_text="initech")).to_contain_text(f"key {revoked['id']} was revoked")
    expect(page.locator(".problems .bad", has_text="tenant umbrella")).to_contain_text("rhumb region undrain ap-south")
    metrics = sandbox.facts["regions"][0]["admin"].replace(":9101", ":9103") + "/metrics"
    alerted = 'rhumb_finding{kind="tenant-outage",severity="fault",subject="umbrella"} 1'
    eventually("alerts have it", lambda: send(*keys) and alerted in page.request.get(metrics).text(), 20)
    sandbox.run("region", "undrain", "ap-south")
    eventually("it has ended", lambda: send(stranded["key"]) and findings("history")["umbrella"]["has_ended"], 20)
    sandbox.kill("control-plane", regions=REGIONS, how=signal.SIGTERM)
    eventually("they have exited", lambda: not sandbox.pids("control-plane", regions=REGIONS), 20)
    for region in REGIONS:
        sandbox.run("sandbox", "start", "control-plane", region)
    page.goto(browser.url + "history?range=15m&region=us-east")
    expect(page.locator(".events li", has_text="tenant umbrella gets only errors")).to_contain_text(re.compile(r"\d:\d\d, for \d+ s"))
    expect(page.locator(".legend li", has_text="failed")).to_contain_text("up to")
    browser.forget_lost_connections()
    page.goto(browser.url)
    shows(page, "All is well")


@pytest.mark.short
def test_the_map_shows_a_dead_region_and_its_commands_bring_it_back(sandbox: Sandbox, browser: Browser) -> None:
    page = browser.open()
    shows(page, "All is well")
    page.get_by_role("link", name="eu-west").focus()
    sandbox.kill("control-plane", "region-agent", "edge", regions=["eu-west"])
    began = time.monotonic()
    page.locator(".marker.bad", has_text="eu-west · down").wait_for()
    print(f"shown after {time.monotonic() - began:.1f} s")
    expect(page.get_by_role("link", name="eu-west")).to_be_focused()
    browser.check(page, "region-down")
    follow(sandbox, page.locator(".problems li", has_text="region eu-west is down").locator(".command").all_text_contents())
    expect(page.locator(".marker.good")).to_have_count(3)


def test_a_voter_tries_a_model_and_misses_a_dead_edge(sandbox: Sandbox, browser: Browser) -> None:
    page, url = browser.sign_in(sandbox.operator_context)
    page.goto(url + "try")
    page.get_by_label("API key").fill(sandbox.key)
    press(page, "Send")
    shows(page, "tokens, the first after")
    page.goto(url)
    expect(page.locator(".figures dd").first).to_have_text(re.compile(r"\d"))
    sandbox.kill("edge", regions=["ap-south"])
    began = time.monotonic()
    page.get_by_text("No edge in ap-south responds").wait_for()
    print(f"shown after {time.monotonic() - began:.1f} s")
    sandbox.run("sandbox", "start", "edge", "ap-south")


def test_a_drain_of_the_last_place_warns_and_is_a_fault(sandbox: Sandbox, browser: Browser) -> None:
    for region in ["eu-west", "ap-south"]:
        sandbox.run("region", "drain", region)
    page = browser.open(browser.url + "change?drain=us-east/n1")
    shows(page, f"Nothing else serves {MODEL}")
    sandbox.run("region", "drain", "us-east")
    page.goto(browser.url)
    expect(page.locator(".problems .bad").first).to_contain_text("No region accepts requests")
    for region in drains(sandbox):
        sandbox.run("region", "undrain", region)
    page.goto(browser.url + "change?drain=us-east")
    assert "Nothing else" not in page.content()


def test_a_key_is_revoked_and_a_rollout_aborted(sandbox: Sandbox, browser: Browser) -> None:
    key = sandbox.json("key", "create", "--tenant", "default")["id"]
    page, url = browser.sign_in(sandbox.operator_context)
    page.goto(url + "tenants/default")
    press(page, f"Revoke {key}", "link")
    press(page, f"Revoke {key}")
    shows(page, "Done")
    assert key not in sandbox.run("key", "list")
    weights = shutil.copytree(next(sandbox.data.rglob("model.safetensors")).parent, sandbox.directory / "v2")
    (weights / "manifest.json").unlink()
    with open(weights / "config.json", "a") as config:
        config.write("\n")
    sandbox.run("model", "add", MODEL, str(weights), "--name", "v2", "--in-place")
    sandbox.run("rollout", "start", MODEL, "v2", "--steps", "50")
    page.goto(url + "rollouts")
    expect(page.get_by_role("row", name="first-token")).to_contain_text(re.compile(r"of [1-9]\d"), timeout=90_000)
    browser.check(page, "rollout")
    press(page, f"Abort {MODEL}", "link")
    page.get_by_label("Reason").fill("INC-42")
    press(page, f"Abort {MODEL}")
    shows(page, "Done")
    assert "INC-42" in sandbox.run("rollout", "status", MODEL)


def test_oidc_gives_the_level_of_a_group(sandbox: Sandbox, browser: Browser) -> None:
    port = free_port()
    url = sandbox.facts["regions"][0]["admin_api"].removesuffix("/v1") + "/console/"
    start_provider(sandbox, port, url + "login/callback")
    voter = sandbox.data / "regions/us-east/control-plane"
    with open(voter / "control-plane.toml", "a") as config:
        config.write(f'[console.oidc]\nissuer = "http://127.0.0.1:{port}"\nclient_id = "rhumb"\nscopes = ["email", "groups"]\n'
                     'operators = ["group:sre"]\nviewers = ["email:dev@example.net"]\n')
    (voter / "override.env").write_text("RHUMB_OIDC_CLIENT_SECRET=a secret/with+signs\n")
    sandbox.kill("control-plane")
    eventually("it has exited", lambda: not sandbox.pids("control-plane"), 10)
    sandbox.run("sandbox", "start", "control-plane", "us-east")
    for name, text in [("guest", "neither among the viewers"), ("dev", "This needs level operator"), ("sre", "Reason")]:
        page = browser.open(url + "change?drain=ap-south")
        press(page, "Sign in with single sign-on", "link")
        page.locator("[name=login]").fill(name)
        page.locator("[name=password]").fill("any")
        press(page, "Sign-in")
        press(page, "Continue")
        shows(page, text)
    press(page, "Drain ap-south")
    shows(page, "Done")
    assert re.search(r"operator/sso-sre-\w+ +drained ap-south", sandbox.run("audit", "list"))
    sandbox.run("region", "undrain", "ap-south")
    press(page, "Sign out")
    page.goto(url)
    shows(page, "Sign in with single sign-on")


def test_a_change_waits_for_its_approval(sandbox: Sandbox, browser: Browser) -> None:
    bob, eve = invite(sandbox, "bob", "operator"), invite(sandbox, "eve", "admin")
    sandbox.run("approval", "require", "drain")
    page, url = browser.sign_in(bob)
    page.goto(url + "change?drain=ap-south")
    page.get_by_label("Reason").fill(HOSTILE)
    press(page, "Drain ap-south")
    approve = lambda text: sandbox.run("approval", "give", re.search(r"approval give (\w+)", text)[1], "--yes", "--context", eve)
    shows(page, "needs the approval")
    assert not drains(sandbox)
    approve(page.content())
    press(page, "Drain ap-south")
    shows(page, "Done")
    with subprocess.Popen([sandbox.binary, "approval", "off", "--context", sandbox.operator_context], stderr=subprocess.PIPE, text=True) as waiting:
        approve(waiting.stderr.readline())
        waiting.communicate(timeout=30)
    sandbox.run("region", "undrain", "ap-south")


def test_an_evaluation_signs_in_with_a_real_token_and_its_repetitions_are_hits(sandbox: Sandbox, browser: Browser) -> None:
    port = free_port()
    issuer = f"http://127.0.0.1:{port}"
    start_provider(sandbox, port, issuer)
    sandbox.run("tenant", "create", "evals", "--cache", "10m")
    sandbox.run("issuer", "set", "real", "--url", issuer, "--audience", "edges")
    sandbox.run("issuer", "allow", "real", "scope=infer", "--key", sandbox.run("key", "create", "--tenant", "evals").split("_")[1])
    edge = sandbox.facts["regions"][0]["edge"]
    hits, saved = json.loads(subprocess.check_output([tools.openai(), HERE / "evaluation.py", issuer, edge, MODEL]))
    print(f"{hits} hits in 60 requests saved {saved} tokens")
    page = browser.open(browser.url + "tenants/evals")
    for text in ["40 of its latest 60 requests", f"{saved:,}", "for tokens of real with scope=infer"]:
        shows(page, text)
    browser.check(page, "tenant-with-a-cache")


def test_a_job_shows_what_it_waits_for(sandbox: Sandbox, browser: Browser) -> None:
    sandbox.run("job", "run", "otter", "--program", "trl", "--region", "us-east")
    page = browser.open(browser.url + "jobs")
    shows(page, "no node has trl")
    browser.check(page, "jobs")
    sandbox.run("job", "cancel", "otter")
    shows(page, "cancelled")
    sandbox.run("job", "remove", "otter", "--yes")


def test_a_model_shows_its_roles_and_its_adapters(sandbox: Sandbox, browser: Browser) -> None:
    sandbox.run("tenant", "create", "tuned")
    with tempfile.TemporaryDirectory() as files:
        Path(files, "base.toml").write_text("""model = [{ name = "base" }]\n[[deployment]]\nmodel = "base"\nplacements = [{ region = "us-east" }]
            engine = { kind = "vllm", args = ["org/base", "--enable-lora"] }\nscaling.max = 1\nprefill.max = 1""")
        sandbox.run("apply", "-f", f"{files}/base.toml", "--yes")
        Path(files, "adapter_config.json").write_text('{"r": 8}')
        Path(files, "adapter_model.safetensors").write_bytes(b"\2\0\0\0\0\0\0\0{}")
        name = sandbox.run("adapter", "add", "otter", files, "--base", "base", "--tenant", "tuned").strip()
    # The day before yesterday, so that no replica is wanted now.
    day = time.strftime("%a", time.gmtime(time.time() - 2 * 86400)).lower()
    sandbox.run("deployment", "set", "base", "--schedule", f"{day} 08:00-18:00 Europe/Berlin=1", "--yes")
    eventually("it is planned", lambda: any(plan.get("schedule") for plan in sandbox.json("deployment", "explain")))
    page = browser.open(browser.url + "models/base")
    for text in ["0 decode replicas", "0 prefill replicas", f"At least 1 from 08:00 to 18:00 in Europe/Berlin, {day}."]:
        shows(page, text)
    browser.check(page, "model-with-an-adapter")
    press(page, name, "link")
    shows(page, "An adapter of base, for the tenant tuned")
    page.goto(browser.url + "regions/us-east")
    shows(page, "base, prefill")
    for words in ["adapter", "remove", name], ["deployment", "remove", "base"], ["model", "remove", "base"]:
        sandbox.run(*words, "--yes")


def test_without_a_majority_it_shows_the_last_state_and_its_age(sandbox: Sandbox, browser: Browser) -> None:
    page, url = browser.sign_in(sandbox.operator_context)
    here = next(it["name"] for it in sandbox.facts["regions"] if url.startswith(it["admin_api"][:-2]))
    others = [it["name"] for it in sandbox.facts["regions"] if it["name"] != here]
    sandbox.kill("control-plane", regions=others)
    shows(page, re.compile(r"no leader: requests continue.*the majority ended \d+ s ago", re.S))
    browser.check(page, "no-majority")
    late, _ = browser.sign_in(sandbox.operator_context)
    late.goto(url + "tenants")
    shows(late, "default")
    late.goto(url + "change?drain=ap-south")
    shows(late, "Nothing was changed")
    outside = browser.open()
    shows(outside, "ap-south")
    sandbox.kill("control-plane", regions=[here])
    expect(page.get_by_role("alert")).to_contain_text("This is the state of")
    shows(outside, re.compile(r"This is the state of .* s ago.*ap-south", re.S))
    expect(commands := outside.locator(".problems li", has_text="exited").locator(".command")).to_have_count(3)
    follow(sandbox, commands.all_text_contents())
    expect(page.locator("#offline")).to_be_hidden()
    browser.forget_lost_connections()


def test_in_eight_drills_the_first_page_names_the_fault_and_a_command(sandbox: Sandbox, browser: Browser) -> None:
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
        page = browser.open()
        expect(page.locator("h1")).to_have_text("All is well", timeout=90_000)
        running = sandbox.spawn(drill, [sandbox.binary, "drill", "run", drill, *sandbox.at, "--rate", "6"])
        expect(page.locator(".problems li", has_text=fault).first).to_contain_text(command, timeout=90_000)
        page.close()
        running.child.wait(120)


def test_a_thousand_nodes_fit_on_the_first_page(sandbox: Sandbox, browser: Browser) -> None:
    nodes = "".join(f'[[node]]\nnode = "eu-west/gpu-{it}"\nzone = "a"\ningress = "127.0.0.1:{10_000 + it}"\n'
                    f'server_name = "gpu-{it}.region-agent.eu-west.rhumb.internal"\n' for it in range(1000))
    (file := sandbox.directory / "nodes.toml").write_text(nodes)
    sandbox.run("apply", "-f", str(file), "--yes")
    page, url = browser.sign_in(sandbox.operator_context)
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
    print(f"answered in {statistics.median(times):.0f} ms, at most {max(times):.0f} ms")
