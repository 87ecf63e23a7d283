"""What stands between an application and an edge: a browser, and proxies that close silent connections."""

import functools
import json
import os
import subprocess
import tempfile
import threading
import urllib.request
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from cases import case, run_cases
from puppet import MODEL
from world import World, eventually

WORLD = World(os.environ["RHUMB_CLIENTS_WORLD"])
MODULES = Path(os.environ["RHUMB_CLIENTS_MODULES"])
PAGE = f"""<body><script type="module">
import OpenAI from "/openai/index.mjs";
const client = new OpenAI({{ baseURL: "{WORLD.edge}", apiKey: "{WORLD.key}", dangerouslyAllowBrowser: true, maxRetries: 0 }});
const asked = client.responses.create({{ model: "{MODEL}", input: "Hi" }});
document.body.textContent = await asked.then((answer) => `${{answer.output_text}} ${{answer._request_id?.length}}`, String);
</script>"""


def configure_edge(setting: str) -> None:
    file = Path(WORLD.data, "regions", WORLD.name, "edge/edge.toml")
    lines = [line for line in file.read_text().splitlines() if not line.startswith(setting.split()[0])]
    file.write_text("\n".join([setting, *lines]))
    WORLD.kill("edge")
    # The sandbox does not start what it still sees running.
    eventually("the edge is gone", lambda: not any(WORLD.pids("edge")), 10)
    WORLD.start("edge")
    WORLD.until_healthy(nodes=2)


@case
def thoughts_that_a_client_does_not_get_leave_no_silence() -> None:
    configure_edge("keep_alive_seconds = 1")
    body = {"model": MODEL, "max_tokens": 9, "stream": True, "messages": [{"role": "user", "content": "THINK LONG"}]}
    request = urllib.request.Request(f"{WORLD.edge}/messages", json.dumps(body).encode(), {"x-api-key": WORLD.key})
    with urllib.request.urlopen(request, timeout=30) as stream:
        events = stream.read().decode()
    assert ": keep-alive" in events.split("message_start")[-1] and "message_stop" in events, events


@case
def a_page_of_a_listed_origin_can_use_the_npm_sdk() -> None:
    (MODULES / "page.html").write_text(PAGE)
    server = ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(SimpleHTTPRequestHandler, directory=MODULES))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    origin = f"http://127.0.0.1:{server.server_port}"

    def shown() -> str:
        quiet = ["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
                 "--disable-component-update", "--disable-sync", *(["--no-sandbox"] if os.geteuid() == 0 else [])]
        with tempfile.TemporaryDirectory() as profile:
            command = ["chromium", "--headless", *quiet, f"--user-data-dir={profile}", "--virtual-time-budget=20000",
                       "--dump-dom", f"{origin}/page.html"]
            return subprocess.run(command, capture_output=True, text=True, timeout=90, check=True).stdout

    assert "Connection error" in (page := shown()), page
    configure_edge(f'cors_origins = ["{origin}"]')
    assert "1 messages 32" in (page := shown()), page


run_cases()
