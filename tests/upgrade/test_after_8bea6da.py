"""The features from cluster version 22 on, beside processes and a command line that know none of them."""

import shutil
import threading

import pytest
from harness import ask, eventually, tools
from harness.agent_model import AgentModel, plan
from harness.batches import Batches, line, tokens
from harness.issuer import Issuer
from harness.mcp import ToolServer
from harness.servers import Cutter, Plan
from harness.vector_stores import Embedder, VectorStores
from harness.web import Json

from .cluster import HOUSE, Edge, MixedCluster
from .releases import last_before
from .removals import REMEMBERED_SINCE, add_and_remove, assert_brought_back, assert_only_restored
from .roles import REGIONS, assert_same_state
from .stored import adapter

QUESTION = {"model": "m", "input": "Hello", "max_output_tokens": 2}

pytestmark = [pytest.mark.upgrade, pytest.mark.alone, pytest.mark.parametrize("release", [last_before(REMEMBERED_SINCE)])]


def test_no_voter_remembers_a_removed_guard_or_issuer_before_the_version_is_raised(mixed: MixedCluster) -> None:
    """A voter that did would differ from the old ones, and could not roll back."""
    files = []
    for voter in mixed.voters:
        mixed.replace([voter], mixed.new)
        files.append(add_and_remove(mixed, mixed.new.via(voter.region)))
        assert_same_state(mixed.voters)
        for region in REGIONS:
            assert_brought_back(mixed.new.via(region), add_and_remove(mixed, mixed.old.via(region)))
    for voter, file in zip(mixed.voters, files):
        mixed.replace([voter], mixed.old)
        assert_same_state(mixed.voters)
        assert_brought_back(mixed.new.via(voter.region), file)
    mixed.check()


def test_an_old_file_brings_back_no_guard_or_issuer_after_the_version_is_raised(raised: MixedCluster) -> None:
    files = [add_and_remove(raised, command_line) for command_line in (raised.old, raised.new, raised.new)]
    assert_only_restored(raised, raised.new, files[0])
    # The removals are on disk.
    raised.replace(raised.voters, raised.new)
    assert_only_restored(raised, raised.new, files[1])
    if raised.newest_version() >= REMEMBERED_SINCE:
        # The old command line does not ask for such removals, so the voters must reject its write.
        said = raised.old.rejection("apply", "-f", files[2], "--yes")
        assert f"issuer/{files[2].stem}" in said and "removed" in said
    raised.check()
    assert_same_state(raised.voters)
    raised.assert_no_update_was_rejected()


def test_the_health_of_a_guard_is_unknown_while_an_old_edge_runs(mixed: MixedCluster) -> None:
    def is_unknown() -> bool:
        return "health-unknown" in mixed.new.attempt("status", "--json").stdout

    mixed.old.run("guard", "set", "words", "--pattern", "secret")
    mixed.replace(mixed.voters, mixed.new)
    eventually("a finding says so", is_unknown)
    mixed.replace(mixed.edges, mixed.new)
    eventually("it has ended", lambda: not is_unknown())


def test_a_mask_waits_for_the_old_edge_which_rejects_its_tenants_after_a_rollback(raised: MixedCluster) -> None:
    late = raised.edges[0]
    raised.new.run("guard", "set", "cards", "--pattern", "secret")
    raised.new.run("tenant", "create", "guarded", "--guards", "cards")
    key, unguarded = raised.new.new_key("guarded"), raised.new.new_key(raised.first_tenant)
    assert f"edge {late.region}/" in raised.new.rejection("guard", "set", "cards", "--mask", "card")

    raised.replace([late], raised.new)
    eventually("the rule is accepted", lambda: raised.new.attempt("guard", "set", "cards", "--mask", "card").returncode == 0)
    assert "rules: is set" in raised.old.rejection("guard", "set", "cards", "--timeout-ms", "900")

    raised.replace([late], raised.old)
    eventually(f"the old {late} rejects only that tenant", lambda: late.accepts(unguarded) and not late.accepts(key))
    assert f"edge {late.region}/" in raised.new.rejection("tenant", "set", raised.first_tenant, "--guards", "cards")
    raised.replace([late], raised.new)
    client = Batches(late.address, key)
    eventually(f"the new {late} has the rule", lambda: b'"card":true' in client.send("POST", "moderations", b'{"input": "4111111111111111"}')[1])
    assert isinstance(client.call("POST", "responses", QUESTION), dict)
    raised.assert_no_update_was_rejected()


def test_an_old_edge_serves_a_tenant_that_has_chosen_live_tool_calls(raised: MixedCluster) -> None:
    raised.new.run("tenant", "create", "live", "--live-tool-calls")
    key = raised.new.new_key("live")
    eventually("all edges accept its key", lambda: all(edge.accepts(key) for edge in raised.edges))
    assert "live_tool_calls: is set" in raised.old.rejection("tenant", "set", "live", "--resume", "off")
    raised.assert_no_update_was_rejected()


def test_a_long_sampled_chat_continues_between_agents_of_both_releases(raised: MixedCluster) -> None:
    """Only new agents shorten the ids of a prompt, and only for new edges. Old agents do not pass `/tokenize` on."""
    engine = raised.engine(derenders=True, has_parsers=True, prefill=0, context=1 << 16)
    plan = Plan(loses_hedges=True)
    cutters = [raised.enter_context(Cutter(engine.address, plan)) for _ in raised.agents[:2]]
    raised.new.apply({"model": [{"name": "long"}], "node": [
        {"node": f"{agent.region}/long", "zone": "a", "agent": "n1", "kind": "attach", "address": cutter.address,
         "models": [{"name": "long", "served_as": "m"}]} for agent, cutter in zip(raised.agents, cutters)]})
    eventually("new edges know how the servers continue", lambda: len(plan.probed) == 2)
    # This samples, and yet has only one response.
    chat = {"model": "long", "messages": [{"role": "user", "content": "north " * 8000}], "temperature": 1e-9}
    with_tools = chat | {"tools": [{"type": "function", "function": {"name": "note"}}]}

    def cut_at_each_edge() -> None:
        for edge, nearest in zip(raised.edges, cutters):
            eventually(f"{edge} can use both servers", lambda: edge.has_routes("long"))
            first_servers = set()
            for body in chat, with_tools:
                undisturbed = ask(engine.address, body | {"model": "m"})
                for cut in range(4, len(undisturbed.chunks) - 1, 4):
                    # Uncut responses in between keep the circuit breakers closed.
                    for cuts in [cut], [], []:
                        plan.cuts = cuts
                        response = ask(edge.address, body, raised.key)
                        assert response.is_done and response.joined() == undisturbed.joined(), (str(edge), cut, response)
                        if response.resumed:
                            first_servers.add(plan.cut_at)
            assert nearest in first_servers

    plan.has_begun.set()
    cut_at_each_edge()
    raised.replace(raised.agents[:1], raised.new)
    raised.replace(raised.agents[1:2], raised.old)
    cut_at_each_edge()


def test_a_deployed_version_still_ignores_the_sampling_defaults_of_its_files(mixed: MixedCluster) -> None:
    files = shutil.copytree(tools.MODEL / "house", mixed.directory / "sampled", ignore=shutil.ignore_patterns("manifest.json"))
    (files / "generation_config.json").write_text('{"top_k": 1}')
    version = mixed.old.run("model", "add", "sampled", files).strip()
    mixed.old.run("deployment", "apply", "--model", "sampled", "--version", version, "--regions", ",".join(f"{it}=1" for it in REGIONS), "--yes")

    def texts() -> list[str]:
        eventually("it serves", lambda: mixed.edges[0].has_routes("sampled"))
        body = {"model": "sampled", "prompt": "zq", "temperature": 2, "max_tokens": 12, "min_tokens": 12}
        responses = [ask(mixed.edges[0].address, body | {"seed": seed}, mixed.key) for seed in range(4)]
        assert all(response.is_done for response in responses), [(it.status, it.error) for it in responses]
        return [response.joined()["text"] for response in responses]

    before = texts()
    assert len(set(before)) == 4
    mixed.replace(mixed.roles, mixed.new)
    assert texts() == before
    # Until the version is raised, an agent may be rolled back.
    assert mixed.new.run("model", "add", "sampled", files).strip() == version
    mixed.try_to_raise_version()
    following = mixed.new.run("model", "add", "sampled", files).strip()
    mixed.new.run("deployment", "set", "sampled", "--version", following, "--yes")
    eventually("the new version follows its files", lambda: len(set(texts())) == 1)


def test_no_version_truncates_while_an_old_edge_could_send_it_the_text_of_a_guard(raised: MixedCluster) -> None:
    command = "model", "add", "triage", tools.MODEL / "variants/bert", "--truncate"
    assert f"edge {raised.edges[0].region}/" in raised.new.rejection(*command)
    raised.replace(raised.edges[:1], raised.new)
    eventually("it is accepted", lambda: raised.new.attempt(*command).returncode == 0)


def test_an_old_edge_shows_nobody_what_a_subject_has_stored_at_a_new_one(mixed: MixedCluster) -> None:
    """Before the version is raised, and with old voters."""
    for region in REGIONS:
        mixed.old.run("region", "set", region, "--store", f"file://{mixed.directory}/stores/{region}")
    mixed.old.run("tenant", "create", "corp", "--keep-files", "1d", "--keep-responses", "1d")
    issuer = mixed.enter_context(Issuer())
    issuer.admit(mixed.old, "corp")
    secret = mixed.old.new_key("corp")
    mixed.until_accepted(secret)
    ann, bob = issuer.token(sub="ann"), issuer.token(sub="bob")
    old, new, _ = mixed.edges

    def store(edge: Edge) -> tuple[Json, str]:
        client = Batches(edge.address, ann)
        return client.until(client.create([line(1)])), client.call("POST", "responses", QUESTION)["id"]

    def seen(edge: Edge, key: str, stored: tuple[Json, str]) -> list[bool]:
        """Whether it lists the batch, reads its output by id, and continues the response."""
        client = Batches(edge.address, key)
        batch, response = stored
        return [batch["id"] in [one["id"] for one in client.call("GET", "batches")["data"]],
                client.send("GET", f"files/{batch['output_file_id']}/content")[0] == 200,
                isinstance(client.call("POST", "responses", QUESTION | {"previous_response_id": response}), dict)]

    before = store(new)
    mixed.replace([new], mixed.new)
    assert [seen(new, key, before) for key in (secret, ann)] == [[True, True, True], [False, True, True]]
    after = store(new)
    assert seen(new, ann, after) == [True] * 3
    for edge, key in (old, bob), (old, secret), (new, bob), (new, secret):
        assert seen(edge, key, after) == [False] * 3, edge
    # Keys with a secret go on sharing with old edges.
    client = Batches(new.address, secret)
    shared = client.until(client.create([line(1)])), client.call("POST", "responses", QUESTION)["id"]
    assert [seen(old, secret, shared), seen(new, ann, shared)] == [[True] * 3, [False] * 3]


def test_new_edges_end_and_erase_the_jobs_that_an_old_one_has_begun(raised: MixedCluster) -> None:
    old, new, _ = raised.edges
    stores = raised.directory / "stores"
    raised.new.run("region", "set", old.region, "--store", f"file://{stores}/former")
    raised.new.run("tenant", "create", "corp", "--keep-files", "1d")
    key = raised.new.new_key("corp")
    at_old = Batches(old.address, key)
    at_new = Batches(new.address, key)
    raised.imitation.control(step=0.2, slots=8)
    response = at_old.call("POST", "responses", QUESTION | {"background": True, "max_output_tokens": 400})["id"]
    batch = at_old.create(map(line, range(400)))
    eventually("it has stored results", lambda: at_new.completed(batch))
    assert raised.new.json("batch", "show", batch)["edge"].startswith(old.region)
    raised.replace([old], raised.new)
    raised.new.run("region", "set", old.region, "--store", f"file://{stores}/current")
    assert at_new.completed(batch) < 400
    raised.imitation.control(step=0)
    results = at_new.results(at_new.until(batch))
    assert len(results) == 400
    usage = eventually("the response has ended", lambda: at_new.call("GET", f"responses/{response}")["usage"], 120)
    prompts, completions = tokens(results)
    expected = [prompts + usage["input_tokens"], completions + usage["output_tokens"]]
    eventually("the ledger equals the outputs", lambda: raised.new.billed("corp") == expected)
    raised.new.run("tenant", "set", "corp", "--keep-files", "0", "--yes")
    eventually("all of it is erased", lambda: {path.name for path in stores.rglob("*") if path.is_file() and "corp" in str(path)} == set())


def test_an_adapter_stays_in_its_directory_until_the_version_is_raised(mixed: MixedCluster) -> None:
    for region in REGIONS:
        mixed.old.run("region", "set", region, "--store", f"file://{mixed.directory}/stores/{region}")
    check = adapter(mixed)
    [weights] = (mixed.directory / "stores").rglob("*.safetensors")
    others = [region for region in REGIONS if region not in weights.parts]
    assert "cluster version 26" in mixed.new.attempt("tenant", "set", "tuned", "--regions", ",".join(others), "--yes").stderr
    assert [*(mixed.directory / "stores").rglob("*.safetensors")] == [weights]
    mixed.new.run("tenant", "set", "tuned", "--regions", ",".join(REGIONS))
    check()


def test_an_old_edge_takes_a_new_secret_and_an_old_command_line_undoes_no_rotation(raised: MixedCluster) -> None:
    former = raised.key_of_new_tenant(raised.new)
    key = former.split("_")[1]
    raised.until_accepted(former)
    current = raised.new.json("key", "rotate", key)["key"]
    raised.until_accepted(current)
    assert [edge.accepts(former) for edge in raised.edges[:2]] == [False, True]
    assert "rotation" in raised.old.rejection("key", "set", key, "--name", "renamed")
    raised.new.run("deployment", "restart", HOUSE)
    raised.until_accepted(raised.key_of_new_tenant(raised.new))
    raised.assert_no_update_was_rejected()


def test_an_old_edge_serves_a_tenant_with_tools_as_one_without(raised: MixedCluster) -> None:
    old, new = raised.edges[:2]
    tool = raised.enter_context(ToolServer(note=lambda _: "noted"))
    raised.new.run("node", "add", f"http://{raised.enter_context(AgentModel()).address}", "--model", "agent=m", "--region", new.region)
    raised.new.run("tool", "create", "notes", "--url", tool.url, "--calls", "note")
    key = raised.key_of_new_tenant(raised.new, "--tools", "notes")
    body = {"model": "agent", "input": plan([("note", {})]), "tools": [{"type": "mcp", "server_label": "notes", "require_approval": "never"}]}

    def kinds_at(edge: Edge) -> list[str]:
        client = Batches(edge.address, key)
        response: Json = eventually("it serves", lambda: it if isinstance(it := client.call("POST", "responses", body), dict) else {})
        return [item["type"] for item in response["output"]]

    assert kinds_at(old) == ["message"] and not tool.calls
    assert kinds_at(new) == ["mcp_list_tools", "mcp_call", "message"]
    raised.assert_no_update_was_rejected()


def test_vector_stores_wait_for_the_old_edge_which_leaves_them_alone_after_a_rollback(raised: MixedCluster) -> None:
    late, new = raised.edges[:2]
    embedder = raised.enter_context(Embedder())
    raised.new.run("node", "add", f"http://{embedder.address}", "--model", "embedder=m", "--region", new.region)
    raised.new.run("region", "set", late.region, "--store", f"file://{raised.directory}/store")
    raised.new.run("tenant", "create", "corp", "--keep-files", "1d")
    key = raised.new.new_key("corp")
    allow = ["tenant", "set", "corp", "--embedder", "embedder"]
    assert f"edge {late.region}/" in raised.new.rejection(*allow)

    raised.replace([late], raised.new)
    eventually("the embedder is accepted", lambda: raised.new.attempt(*allow).returncode == 0)
    at_late = VectorStores(late.address, key)
    eventually("it has vector stores", lambda: isinstance(at_late.call("GET", "vector_stores"), dict))
    may_embed = threading.Event()
    embedder.before = lambda _: may_embed.wait(120)
    file = at_late.document("The harbour master keeps a parrot.")
    path = "vector_stores/" + at_late.call("POST", "vector_stores", {"file_ids": [file]})["id"]

    raised.replace([late], raised.old)
    may_embed.set()
    assert at_late.send("GET", path)[0] == 404
    assert at_late.until(at_late.create([line(1)]))["status"] == "completed"
    assert VectorStores(new.address, key).ended(path, 120)["file_counts"]["completed"] == 1
    raised.assert_no_update_was_rejected()
