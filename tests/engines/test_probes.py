"""Probes never load, unload or wake a model, and still learn what routing needs."""

import json
from concurrent.futures import ThreadPoolExecutor

from harness import Agent, Sandbox, ask, eventually, free_port, get, throughout, tools
from harness.servers import Stage

SLEEPY = ["--sleep-idle-seconds", "2"]


def after_probes(server: Stage, count: int) -> list[str]:
    """Waits for more probes. Returns the models that were asked for tokens so far."""
    wanted = server.paths.count("/v1/models") + count
    eventually("it was probed", lambda: server.paths.count("/v1/models") >= wanted)
    return [body["model"] for body in server.bodies]


def llama_cpp(sandbox: Sandbox, *arguments: object) -> str:
    """Starts the real one. Returns its address."""
    port = free_port()
    sandbox.spawn("llama", [tools.llama_server(), "--threads", 1, "--metrics", "--host", "127.0.0.1", "--port", port, *arguments])
    eventually("llama.cpp is up", lambda: get(f"127.0.0.1:{port}", "/v1/models")[0] == 200)
    return f"127.0.0.1:{port}"


def sleeps(address: str) -> bool:
    return json.loads(get(address, "/props")[1])["is_sleeping"]


def test_llama_cpp_sleeps_until_a_request_comes(sandbox: Sandbox) -> None:
    address = llama_cpp(sandbox, "--model", tools.gguf(), "--alias", "single", *SLEEPY)
    eventually("it sleeps", lambda: sleeps(address))
    sandbox.until_server(sandbox.add(address), state="serving", running=0)
    throughout("neither `node add` nor an edge wakes it", lambda: sleeps(address))
    assert sandbox.ask("single").is_done
    eventually("it sleeps again", lambda: sleeps(address), 10)

    agent = Agent(sandbox, "llama.cpp")
    agent.start("hosted", args=agent.args + SLEEPY)
    address = agent.servers()["hosted"]["addr"]
    eventually("it sleeps under an agent", lambda: sleeps(address), 20)
    throughout("its agent does not wake it", lambda: sleeps(address))
    assert sandbox.ask("m").is_done and agent.servers()["hosted"]["starts"] == 1


def test_the_router_of_llama_cpp_loads_only_what_clients_ask_for(sandbox: Sandbox) -> None:
    (models := sandbox.directory / "models").mkdir()
    for name in ("first", "second"):
        (models / f"{name}.gguf").symlink_to(tools.gguf())
    address = llama_cpp(sandbox, "--models-dir", models, "--models-max", 1)

    def states() -> list[str]:
        return [model["status"]["value"] for model in json.loads(get(address, "/v1/models")[1])["data"]]

    sandbox.until_server(node := sandbox.add(address), state="serving")
    throughout("nothing is loaded", lambda: states() == ["unloaded", "unloaded"])
    with ThreadPoolExecutor(6) as pool:
        assert all(answer.is_done for answer in pool.map(lambda _: sandbox.ask("second", {"max_tokens": 200}), range(6)))
    sandbox.until_server(node, running=0)
    throughout("it keeps its model", lambda: states() == ["unloaded", "loaded"])
    assert ask(address, {"model": "first"}).is_done
    throughout("another client's too", lambda: states() == ["loaded", "unloaded"])
    sandbox.until_server(sandbox.add_unasked("wrong", address, "third"), state="wrong-model")


def test_a_sleeping_vllm_is_tested_when_it_wakes(sandbox: Sandbox) -> None:
    metrics = 'vllm:num_requests_running 0\nvllm:engine_sleep_state{sleep_state="awake"} %d\n'
    vllm = sandbox.stage("vllm", pages={"/metrics": metrics % 0})
    sandbox.add(vllm.address)
    assert after_probes(vllm, 4) == []
    vllm.pages["/metrics"] = metrics % 1
    eventually("it is tested", lambda: vllm.bodies)


def test_only_clients_make_vllm_load_an_adapter(sandbox: Sandbox) -> None:
    metrics = "# TYPE vllm:lora_requests_info gauge\nvllm:num_requests_running 0\n"
    vllm = sandbox.stage("vllm", [{"id": "base"}, {"id": "listed", "parent": "base"}], {"/metrics": metrics})
    sandbox.until_server(sandbox.add_unasked("lora", vllm.address, "lazy", "listed"), state="serving")
    assert set(after_probes(vllm, 4)) == {"base"}
    # The others ask how the server continues a chat.
    assert [body["model"] for body in vllm.bodies if not body.keys() & {"messages", "tokens", "chat_request"}] == ["base"]
    assert sandbox.ask("lazy").is_done


def test_sglang_is_asked_for_an_adapter_with_its_base_model(sandbox: Sandbox) -> None:
    sglang = sandbox.stage("sglang", [{"id": "base"}, {"id": "sql", "parent": "base"}])
    sandbox.add(sglang.address)
    sandbox.until_server(sandbox.add(sglang.address, "--model", "long=base:sql", "--model", "short=sql"), state="serving")
    assert all(sandbox.ask(model).is_done for model in ("base", "sql", "long", "short"))
    sandbox.run("node", "remove", "us-east/sglang-1", "--yes")
    sandbox.until_server(sandbox.add_unasked("by-file", sglang.address, "sql"), state="serving")
    assert sandbox.ask("sql").is_done
    # The edge's own chats ask how the server continues a response.
    chats = [body for body in sglang.bodies if "messages" in body and body.get("cache_salt") != "rhumb"]
    assert [body["model"] for body in chats] == ["base"] + ["base:sql"] * 4


def test_a_server_is_asked_once_whether_it_is_ollama(sandbox: Sandbox) -> None:
    servers = [sandbox.stage(), sandbox.stage(pages={"/api/version": {"version": "0.24.0"}})]
    for server, node, engine in zip(servers, sandbox.model(*servers)[1], (None, "ollama"), strict=True):
        assert (after_probes(server, 4), server.paths.count("/api/version")) == ([], 1)
        assert json.loads(sandbox.attempt("node", "test", node, "--json").stdout)["engine"] == engine
