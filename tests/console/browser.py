"""Chromium in front of a sandbox's consoles: the open one of `rhumb up`, and those of its voters. Needs Debian's chromium."""

import contextlib
import functools
import importlib
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from harness import Sandbox, tools

Page = Any
DESKTOP = {"width": 1360, "height": 860}
# The pages of the OIDC provider link to a font, so no name may resolve.
FLAGS = ["--disable-gpu", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*"]


@functools.cache
def playwright() -> Any:
    """Installs and imports Playwright at its first use, since pytest imports this file for other suites too."""
    sys.path.append(str(tools.playwright()))
    module = importlib.import_module("playwright.sync_api")
    module.expect.set_options(timeout=30_000)
    return module


@contextlib.contextmanager
def launch_chromium() -> Iterator[Any]:
    program = shutil.which("chromium")
    assert program, "cannot find chromium"
    with playwright().sync_playwright() as driver:
        yield driver.chromium.launch(executable_path=program, args=FLAGS)


def expect(locator: Any) -> Any:
    return playwright().expect(locator)


def shows(page: Page, text: str | re.Pattern[str]) -> None:
    expect(page.locator("main")).to_contain_text(text)


def press(page: Page, name: str, role: str = "button") -> None:
    """By keyboard."""
    page.get_by_role(role, name=name, exact=True).press("Enter")


def cut_off(page: Page) -> list[str]:
    """What scrolls sideways on a laptop or a phone. It leaves the page at the width of the phone."""
    found = []
    for width in 1280, 390:
        page.set_viewport_size({"width": width, "height": 844})
        found += page.evaluate("""[...document.querySelectorAll("html, nav, .scrolls")].filter(it => it.scrollWidth > it.clientWidth + 1)
            .map(it => `${location.pathname} at ${innerWidth}: ${it.ariaLabel ?? it.tagName}`)""")
    return found


class Browser:
    """The pages of one case, and the errors that they have logged."""

    def __init__(self, chromium: Any, sandbox: Sandbox, pictures: Path | None) -> None:
        self.chromium = chromium
        self.sandbox = sandbox
        self.pictures = pictures
        self.url = sandbox.facts["console"]
        self.errors: list[str] = []

    def open(self, url: str | None = None) -> Page:
        """In a context of its own, which knows no cookie."""
        page = self.chromium.new_context(ignore_https_errors=True, viewport=DESKTOP).new_page()
        # Chromium also logs each status above 399, and some pages have one on purpose.
        is_expected = lambda it: re.search(r"status of (40[1349]|422|503)", it.text) and "/assets/" not in it.location["url"] or "/console/" not in page.url
        page.on("console", lambda it: it.type in ("error", "warning") and not is_expected(it) and self.errors.append(it.text))
        page.on("pageerror", lambda it: self.errors.append(str(it)))
        page.on("dialog", lambda it: self.errors.append(f"a script ran: {it.message}"))
        page.goto(url or self.url)
        return page

    def close_pages(self) -> None:
        for context in self.chromium.contexts:
            context.close()

    def forget_lost_connections(self) -> None:
        """For a case that stops the voters, whose pages log that as errors."""
        self.errors = [it for it in self.errors if "net::ERR_" not in it]

    def link(self, context: Path) -> str:
        """The link that signs in the operator with this context file."""
        return self.sandbox.run("console", "--context", context).strip()

    def sign_in(self, context: Path) -> tuple[Page, str]:
        """Returns the page, and the URL of that voter's console."""
        page = self.open(self.link(context))
        page.get_by_role("button", name="Sign in as").click()
        expect(page.get_by_role("heading", name="Regions")).to_be_visible()
        return page, page.url

    def check(self, page: Page, name: str) -> None:
        """Checks the page with axe-core. With --pictures, saves it under this name."""
        # Unlike a script in the page, this is exempt from its content security policy.
        page.evaluate((tools.node_modules() / "axe-core/axe.min.js").read_text())
        for scheme in ["dark", "light"]:
            page.emulate_media(color_scheme=scheme)
            if self.pictures:
                page.screenshot(path=self.pictures / f"{name}-{scheme}.png", full_page=True)
            options = {"runOnly": ["color-contrast"]} if scheme == "dark" else {}
            found = page.evaluate("options => axe.run({ ...options, preload: false })", options)["violations"]
            assert not found, (page.url, scheme, [(it["id"], it["nodes"][0]["html"], it["nodes"][0]["failureSummary"]) for it in found])

    def fits_a_phone(self, page: Page, name: str) -> None:
        assert not cut_off(page), name
        self.check(page, name)
        page.set_viewport_size(DESKTOP)
