"""Runs the commands of the manual as they are printed."""

import re

from machines import REPOSITORY, Host

TOKEN = re.compile(r"rhj1_[a-z2-7]{84}")
OPERATIONS = ["operations.md", *(f"tasks/{name}.md" for name in ("install", "access", "diagnose", "upgrade", "maintenance"))]
KEY = re.compile(r"rk_\w{60}")


class Manual:
    """Commands are the lines `HOST$ …` of a section. Only what a reader would paste is filled in: tokens and the key."""

    def __init__(self, hosts: dict[str, Host], *pages: str) -> None:
        self.hosts, self.key = hosts, ""
        self.tokens: list[str] = []
        self.sections: dict[str, list[tuple[str, str]]] = {}
        page = "".join((REPOSITORY / "docs" / page).read_text() for page in pages or OPERATIONS)
        for section in re.split(r"^#+ ", page.replace("\\\n", ""), flags=re.MULTILINE):
            if commands := re.findall(r"^(\w+)\$ (.*)$", section, flags=re.MULTILINE):
                self.sections[section.partition("\n")[0]] = commands

    def follow(self, title: str) -> str:
        """Returns all that the commands have printed."""
        printed = ""
        for host, line in self.sections.pop(title):
            print(f"{host}$ {line}", flush=True)
            typed = line.replace("rk_…", self.key)
            if "rhj1_…" in typed:
                typed = typed.replace("rhj1_…", self.tokens.pop(0))
            done = self.hosts[host].attempt(typed)
            print(KEY.sub("rk_…", TOKEN.sub("rhj1_…", done.stdout)) if " apt " not in line else "", end="", flush=True)
            # It exits with 1 when it finds the fault.
            assert done.returncode == 0 or line.endswith("rhumb doctor"), done.stdout
            self.tokens = TOKEN.findall(done.stdout) or self.tokens
            self.key = self.key or "".join(KEY.findall(done.stdout))
            printed += done.stdout
        return printed
