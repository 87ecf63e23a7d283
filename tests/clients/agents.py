"""Coding agents, unmodified, edit a file through Rhumb."""

import json
import os
import subprocess
import tempfile
from pathlib import Path

from cases import case, equal, run_cases
from puppet import MODEL
from world import World

WORLD = World(os.environ["RHUMB_CLIENTS_WORLD"])
MODULES = Path(os.environ["RHUMB_CLIENTS_MODULES"])


def edit(home: Path, command: list, environment: dict[str, str]) -> None:
    """Runs an agent that has none of this user's settings or keys."""
    inherited = {name: value for name, value in os.environ.items() if name == "PATH" or name.lower().endswith("_proxy")}
    done = subprocess.run(command, cwd=home, env=inherited | {"HOME": str(home)} | environment, text=True, check=False,
                          stdin=subprocess.DEVNULL, capture_output=True, timeout=90)
    assert done.returncode == 0 and "The tool said" in done.stdout, done.stdout + done.stderr
    equal((home / "note.txt").read_text().strip(), "north")


@case
def codex_edits_a_file() -> None:
    with tempfile.TemporaryDirectory() as folder:
        home = Path(folder)
        (home / "note.txt").write_text("south")
        (home / ".codex").mkdir()
        (home / ".codex/config.toml").write_text(f"""
            model = "{MODEL}"
            model_provider = "rhumb-edge"
            check_for_update_on_startup = false
            analytics.enabled = false
            model_providers.rhumb-edge = {{ name = "Rhumb", base_url = "{WORLD.endpoint}", env_key = "RHUMB_KEY" }}
        """)
        call = "CALL exec_command " + json.dumps({"cmd": "sed -i s/south/north/ note.txt"})
        # Its own sandbox needs features of the kernel that containers lack.
        command = [next(MODULES.glob("@openai/codex-*/vendor/*/*/codex")), "exec", "--skip-git-repo-check",
                   "--sandbox", "danger-full-access", call]
        edit(home, command, {"RHUMB_KEY": WORLD.key})


@case
def claude_code_edits_a_file() -> None:
    with tempfile.TemporaryDirectory() as folder:
        call = "CALL Write " + json.dumps({"file_path": f"{folder}/note.txt", "content": "north"})
        command = [min(MODULES.glob("@anthropic-ai/claude-code-*/claude")), "--print", call, "--model", "claude-sonnet-4-5",
                   "--permission-mode", "acceptEdits"]
        edit(Path(folder), command, {"ANTHROPIC_BASE_URL": WORLD.endpoint.removesuffix("/v1"), "ANTHROPIC_API_KEY": WORLD.key,
                                     "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1"})


run_cases()
