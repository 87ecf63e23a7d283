"""The pages of things that requests depend on, while some of them are broken."""

from argparse import Namespace

import pytest
from harness import Sandbox
from harness.batches import Batches, line
from harness.bucket import Bucket
from promises.dependencies import Guard, Site, Store, Tokens, Tool

from .browser import Browser, cut_off, expect, launch_chromium, shows

pytestmark = [pytest.mark.console, pytest.mark.alone, pytest.mark.xdist_group("console")]


def test_a_wrong_audience_a_broken_guard_a_dead_store_and_a_dead_tool_are_on_their_pages(new_sandbox: Sandbox, options: Namespace) -> None:
    bucket = new_sandbox.enter_context(Bucket())
    new_sandbox.export(bucket.env)
    site = Site(new_sandbox.start(), bucket)
    things = tokens, guard, store, tool = [kind(site, "main") for kind in (Tokens, Guard, Store, Tool)]
    site.start(things)
    batch = Batches(store.edge, store.credential).create([line(1, {"model": store.model})])
    with launch_chromium() as chromium:
        browser = Browser(chromium, new_sandbox, options.pictures)
        page = browser.open(browser.url + f"tenants/{store.tenant}")
        shows(page, batch)
        tokens.loudly()
        guard.silently()
        store.loudly()
        tool.loudly()
        page.goto(browser.url)
        expect(page.locator("h1")).to_contain_text("4 faults")
        new_sandbox.show("doctor", "--quick")
        too_wide = []
        for path, text in {
            "": "changed issuer tokens-main (audience)", f"tenants/{tokens.tenant}": "its claim 'aud'",
            f"tenants/{guard.tenant}": "pass unchecked", f"tenants/{store.tenant}": "cannot use the store",
            "guards": guard.name, f"guards/{guard.name}": "pass unchecked", "issuers": tokens.name, f"issuers/{tokens.name}": "its claim 'aud'",
            "batches": "cannot use the store", "nodes": guard.name, f"nodes/us-east/{guard.name}": "serving", "requests": tokens.tenant,
            "models": guard.name, "audit": "audience", "tenants": guard.tenant, "tools": tool.tenant,
        }.items():
            page = browser.open(browser.url + path)
            shows(page, text)
            if path.startswith("tenants/"):
                expect(page.locator(".problems > li")).to_have_count(1)
            name = "broken-" + (path.replace("/", "-") or "overview")
            browser.check(page, name)
            too_wide += cut_off(page)
            browser.check(page, f"{name}-phone")
            page.close()
        assert not too_wide and not browser.errors
